"""Tests for resuming the event stream."""

import msgspec
import pytest

from quorate.consensus.protocol.events import Event, SessionEvent, ValueEvent
from quorate.consensus.replica.reactor import IndexedEvent, Reactor
from quorate.scheduling.model.task import Task
from tests.consensus.fsm.harness import LogHarness, id_of, new


def events(count: int) -> list[Event]:
    return [SessionEvent("renewed", "a", 1, number) for number in range(count)]


@pytest.mark.parametrize("capacity", [1, 7, 10])
@pytest.mark.parametrize("sizes", [(3, 4), (12,), (5, 12), (1, 1, 1, 20, 2), (10, 11)])
def test_resumed_stream_is_complete_or_reports_gap(capacity: int, sizes: tuple[int, ...]) -> None:
    reactor = Reactor(capacity, 1 << 20)
    positions: list[tuple[int, int]] = []
    for index, size in enumerate(sizes, start=1):
        reactor.publish(index, events(size))
        positions += [(index, n) for n in range(size)]
    complete = 0
    for offset, seen in enumerate(positions):
        received: list[IndexedEvent] = []
        subscription = reactor.subscribe(seen, received.extend)
        subscription.close()
        delivered = [(indexed.at, indexed.n) for indexed in received]
        assert subscription.gap == (delivered != positions[offset + 1 :])
        complete += not subscription.gap
    assert complete == min(capacity + 1, len(positions))


def test_resuming_on_lagging_replica_delivers_no_duplicates() -> None:
    reactor = Reactor(100, 1 << 20)
    reactor.publish(1, events(2))
    received: list[IndexedEvent] = []
    subscription = reactor.subscribe((3, 1), received.extend)
    for index in (2, 3, 4):
        reactor.publish(index, events(3))
    assert not subscription.gap
    assert [(indexed.at, indexed.n) for indexed in received] == [(3, 2), (4, 0), (4, 1), (4, 2)]


def test_installing_snapshot_notifies_only_subscribers_that_missed_events() -> None:
    reactor = Reactor(100, 1 << 20)
    batches: list[list[int]] = []
    ahead: list[list[int]] = []
    reactor.subscribe(None, lambda delivered: batches.append([item.at for item in delivered]))
    reactor.subscribe((12, 0), lambda delivered: ahead.append([item.at for item in delivered]))
    reactor.publish(1, events(1))
    reactor.restart(9)
    for index in (10, 12, 13):
        reactor.publish(index, events(1))
    assert batches == [[1], [], [10], [12], [13]]
    assert ahead == [[13]]


def test_buffer_does_not_retain_a_result_that_is_added_to_an_earlier_record() -> None:
    log, reactor = LogHarness(), Reactor(100, 1 << 20)
    log.open()
    woken: list[Task | None] = []
    reactor.wait(id_of(1), woken.append)
    for action in (lambda: log.submit(new(1)), lambda: log.claim(1), lambda: log.succeed(1, bytes(200_000))):
        action()
        reactor.publish(log.machine.index, log.changes[-1].events)
    received: list[IndexedEvent] = []
    reactor.subscribe((0, 0), received.extend)
    assert [item.event.kind for item in received] == ["submitted", "running", "succeeded"]
    assert len(msgspec.msgpack.encode(received)) < 2_000
    assert [task and task.result for task in woken] == [bytes(200_000)]


def test_events_dropped_for_their_size_are_reported_as_a_gap() -> None:
    reactor = Reactor(100, 10_000)
    for index in range(1, 11):
        reactor.publish(index, [*events(1), ValueEvent("put", "default", "key", index, bytes(4_000), 0)])
    assert 8_000 <= reactor.buffered_bytes <= 10_000
    received: list[IndexedEvent] = []
    assert not reactor.subscribe((8, 1), received.extend).gap
    assert [(item.at, item.n) for item in received] == [(9, 0), (9, 1), (10, 0), (10, 1)]
    assert reactor.subscribe((8, 0), received.extend).gap
    reactor.publish(11, events(100))
    assert reactor.buffered_bytes == 0
