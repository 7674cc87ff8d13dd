"""Checks that the work per operation does not grow with the number of tasks.

The tests count work instead of timing it, so a busy host cannot make them fail.
"""

from collections.abc import Callable

import pytest

from quorate.consensus.fsm.history.tombstones import IDLE_DELAY_MS
from quorate.consensus.protocol.commands import Claim, Submit
from quorate.scheduling.model.task import Retry
from tests.consensus.fsm.harness import TTL_MS, LogHarness, id_of, is_due, new, ready_head

BUDGET = 1_000


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["retries", "starts", "attempts", "tombstones"])
def test_cleanup_work_per_log_entry_is_bounded(kind: str) -> None:
    log = LogHarness()
    count = 2_500
    prepare: dict[str, Callable[[], object]] = {
        "starts": lambda: log.submit(*[new(n, not_before_ms=log.wall_ms + 60_000) for n in range(1, count)]),
        "retries": lambda: create_retries(log, count),
        "attempts": lambda: create_attempts(log, count),
        "tombstones": lambda: create_tombstones(log, count),
    }
    prepare[kind]()
    log.wait(60_000 + (IDLE_DELAY_MS if kind == "tombstones" else 0))
    entries = 1
    while is_due(log.machine, log.elapsed, log.wall_ms):
        tasks, tombstones = len(log.machine.tasks), len(log.machine.tombstones)
        log.entry([])
        entries += 1
        assert (
            len(log.changes[-1].events) + tombstones - len(log.machine.tombstones) - (tasks - len(log.machine.tasks))
            <= BUDGET
        )
    assert entries >= 3


def open_many(log: LogHarness, count: int) -> list[str]:
    peers = [f"p{number}" for number in range(count // 900 + 1)]
    for peer in peers:
        log.open(peer, slots=900)
    return peers


def create_attempts(log: LogHarness, count: int) -> None:
    peers = open_many(log, count)
    log.submit(*[new(number, timeout_ms=1) for number in range(1, count)])
    for nth, peer in enumerate(peers):
        claims = tuple((id_of(number), 0) for number in range(1 + nth * 900, min(count, 1 + (nth + 1) * 900)))
        log.done(Claim(peer, 1, claims), peer)


def create_retries(log: LogHarness, count: int) -> None:
    peers = open_many(log, count)
    log.submit(*[new(number, retry=Retry(max=1)) for number in range(1, count)])
    for number in range(1, count):
        log.claim(number, peers[number // 900])
        log.fail(number, retry_ms=50_000 - number)


def create_tombstones(log: LogHarness, count: int) -> None:
    log.submit(*[new(number) for number in range(1, count)])
    for number in range(1, count):
        log.cancel(number)


# Slow because it creates a million records.
@pytest.mark.slow
@pytest.mark.timeout(900)
def test_million_tasks_can_be_submitted_claimed_and_snapshotted() -> None:
    log = LogHarness()
    log.open(slots=999)
    for first in range(1, 1_000_001, 10_000):
        log.done(Submit(tuple(new(number, priority=number % 7) for number in range(first, first + 10_000))))
        log.entries[-1] = b""
        log.changes[-1].events.clear()
    machine = log.machine
    assert len(machine.tasks) == machine.ready_count == 1_000_000
    head = ready_head(machine, ("h", "other"), 100)
    assert len(log.done(Claim("a", 1, tuple((task.id, 0) for task in head)))) == 100
    assert len(machine.running_on("a")) == 100
    writer = machine.begin_snapshot()
    longest, chunks = 0, 0
    while (chunk := writer.chunk(256 * 1024)) is not None:
        longest, chunks = max(longest, len(chunk)), chunks + 1
        if chunks == 3:
            log.wait(TTL_MS)
    assert machine.ready_count == 1_000_000
    assert chunks > 400
    assert longest < 512 * 1024
