"""The event stream: whoever resumes gets every event after the one he saw, or is told that there is a gap."""

import pytest

from quorate.consensus.protocol.events import Event, SessionEvent
from quorate.consensus.replica.reactor import IndexedEvent, Reactor


def events(count: int) -> list[Event]:
    return [SessionEvent("renewed", "a", 1, number) for number in range(count)]


@pytest.mark.parametrize("kept", [1, 7, 10])
@pytest.mark.parametrize("sizes", [(3, 4), (12,), (5, 12), (1, 1, 1, 20, 2), (10, 11)])
def test_a_resumed_stream_is_whole_or_says_that_it_is_not(kept: int, sizes: tuple[int, ...]) -> None:
    """Entries of any size, also larger than all that is kept."""
    reactor = Reactor(kept)
    addresses: list[tuple[int, int]] = []
    for index, size in enumerate(sizes, start=1):
        reactor.publish(index, events(size))
        addresses += [(index, n) for n in range(size)]
    whole = 0
    for place, seen in enumerate(addresses):
        got: list[IndexedEvent] = []
        subscription = reactor.subscribe(seen, got.extend)
        subscription.close()
        told = [(stamped.at, stamped.n) for stamped in got]
        assert subscription.gap == (told != addresses[place + 1 :])
        whole += not subscription.gap
    assert whole == min(kept + 1, len(addresses))


def test_who_resumes_at_a_replica_that_is_behind_is_told_nothing_twice() -> None:
    """Its later events come by only now; what the reader has seen elsewhere is left out, also within an entry."""
    reactor = Reactor(100)
    reactor.publish(1, events(2))
    got: list[IndexedEvent] = []
    subscription = reactor.subscribe((3, 1), got.extend)
    for index in (2, 3, 4):
        reactor.publish(index, events(3))
    assert not subscription.gap
    assert [(stamped.at, stamped.n) for stamped in got] == [(3, 2), (4, 0), (4, 1), (4, 2)]


def test_who_follows_while_a_snapshot_is_installed_is_told_that_events_are_missing() -> None:
    """An empty batch, at its place; who has seen events beyond the snapshot misses none of it."""
    reactor = Reactor(100)
    batches: list[list[int]] = []
    ahead: list[list[int]] = []
    reactor.subscribe(None, lambda told: batches.append([each.at for each in told]))
    reactor.subscribe((12, 0), lambda told: ahead.append([each.at for each in told]))
    reactor.publish(1, events(1))
    reactor.restart(9)
    for index in (10, 12, 13):
        reactor.publish(index, events(1))
    assert batches == [[1], [], [10], [12], [13]]
    assert ahead == [[13]]
