"""Tests for the byte limits on finished tasks and for what counts towards `Limits.live_bytes`."""

from typing import Any

import pytest

from quorate.consensus.fsm.history.tombstones import MIN_TOMBSTONE_MS, TOMBSTONE_MS
from quorate.consensus.fsm.records.history import EarlyExpiry
from quorate.consensus.protocol.commands import FinishedDependency, Limits, RetryTask, SetLimits, Submit
from quorate.scheduling.model.options import Constraint, TaskOptions
from quorate.scheduling.model.task import State
from tests.consensus.fsm.harness import LogHarness, check_invariants, copy_of, id_of, is_due, new

MIB = 1024 * 1024
DAY_MS = 24 * 3_600_000
LARGE = b'"' + b"x" * 250_000 + b'"'
EARLY_MS = MIN_TOMBSTONE_MS + 1_000


def run_tasks(log: LogHarness, numbers: range, result: bytes = LARGE) -> None:
    for number in numbers:
        log.submit(new(number, key=f"k{number}"))
        log.claim(number)
        log.succeed(number, result)


def test_oldest_tombstones_expire_early_above_the_byte_limit(log: LogHarness) -> None:
    run_tasks(log, range(1, 101))
    assert len(log.machine.tombstones) == 100
    assert is_due(log.machine, log.elapsed + EARLY_MS, 0)
    log.wait(EARLY_MS)
    assert sorted(log.machine.tombstones) == [id_of(number) for number in range(34, 101)]
    assert log.machine.tombstone_bytes <= 16 * MIB
    check_invariants(log.machine)


def test_small_tombstones_stay_for_the_full_time(log: LogHarness) -> None:
    run_tasks(log, range(1, 101), b"1")
    log.wait(TOMBSTONE_MS - 1_000)
    assert len(log.machine.tombstones) == 100


def test_lookup_that_predates_an_early_expiry_is_rejected(log: LogHarness) -> None:
    log.done(SetLimits(Limits(tombstone_bytes=1_000)))
    looked_up_at = log.machine.index
    run_tasks(log, range(1, 2))
    log.wait(EARLY_MS)
    log.rejected(Submit((new(2, key="k1"),), looked_up_at), "stale_lookup")
    found = (FinishedDependency(id_of(1), State.SUCCEEDED, LARGE),)
    log.done(Submit((new(3, after=(1,)),), log.machine.index, found))
    assert log.machine.results_for(log.task(3)) == {id_of(1): LARGE}


def test_result_with_a_dependent_survives_early_expiry_and_is_freed_with_it(log: LogHarness) -> None:
    log.done(SetLimits(Limits(tombstone_bytes=1_000)))
    log.submit(new(1), new(2, after=(1,), held=True))
    log.claim(1)
    log.succeed(1, LARGE)
    log.wait(EARLY_MS)
    assert log.machine.results_for(log.task(2)) == {id_of(1): LARGE}
    restored = copy_of(log.machine)
    log.cancel(2)
    restored.apply(log.machine.index, log.machine.term, log.entries[-1])
    assert id_of(1) not in log.machine.tombstones
    assert restored.dump() == log.machine.dump()


def retained(log: LogHarness, numbers: range) -> list[int]:
    floor = log.machine.history_floor()
    assert floor == copy_of(log.machine).history_floor()
    return [number for number in numbers if floor.retains(log.row(number))]


def fail_tasks(log: LogHarness, numbers: range, namespace: str = "default") -> None:
    for number in numbers:
        log.submit(new(number, args=LARGE, namespace=namespace))
        log.claim(number)
        log.fail(number)


def test_history_cutoff_follows_the_byte_limit(log: LogHarness) -> None:
    log.done(SetLimits(Limits(history_bytes=MIB)))
    run_tasks(log, range(1, 5))
    assert retained(log, range(1, 5)) == [1, 2, 3, 4]
    run_tasks(log, range(5, 11))
    assert retained(log, range(1, 11)) == [7, 8, 9, 10]
    log.done(SetLimits(Limits(history_bytes=MIB // 2)))
    assert retained(log, range(1, 11)) == [9, 10]
    assert log.changes[-1].expired_early == [EarlyExpiry(False, "default", 1, "history_bytes")] * 2
    log.done(SetLimits(Limits()))
    assert retained(log, range(1, 11)) == [9, 10], "deleted rows must not reappear"
    assert log.machine.history_expired_early == 8


@pytest.mark.parametrize("limits", [Limits(history_rows=2), Limits(history_bytes=MIB)])
def test_successes_never_expire_a_failure(log: LogHarness, limits: Limits) -> None:
    log.done(SetLimits(limits))
    fail_tasks(log, range(1, 4))
    run_tasks(log, range(4, 20))
    assert retained(log, range(1, 10)) == [1, 2, 3]
    assert log.machine.failures_expired_early == 0
    check_invariants(log.machine)


def test_namespace_that_fails_most_loses_only_its_own_failures(log: LogHarness) -> None:
    log.done(SetLimits(Limits(failure_bytes=2 * MIB)))
    fail_tasks(log, range(1, 3), "quiet")
    fail_tasks(log, range(3, 21), "noisy")
    assert retained(log, range(1, 21)) == [1, 2, 15, 16, 17, 18, 19, 20]
    assert [share.expired_early for share in log.machine.history_shares.values()] == [0, 12]
    check_invariants(log.machine)


def test_namespace_that_succeeds_most_loses_only_its_own_keys(log: LogHarness) -> None:
    log.done(SetLimits(Limits(history_rows=4)))
    log.submit(new(1, namespace="quiet"))
    log.run(1)
    run_tasks(log, range(2, 11), b"1")
    assert retained(log, range(1, 11)) == [1, 8, 9, 10]


def test_retries_and_purges_free_the_capacity_of_their_failures(log: LogHarness) -> None:
    log.done(SetLimits(Limits(failure_bytes=MIB)))
    fail_tasks(log, range(1, 5))
    log.done(RetryTask(id_of(3)))
    log.purge(4)
    log.purge(4)
    fail_tasks(log, range(5, 7))
    assert retained(log, range(1, 3)) == [1, 2]
    fail_tasks(log, range(7, 8))
    assert retained(log, range(1, 3)) == [2]
    check_invariants(log.machine)


def test_failures_have_their_own_retention_period(log: LogHarness) -> None:
    fail_tasks(log, range(1, 2))
    run_tasks(log, range(2, 3))
    log.wait(29 * DAY_MS)
    assert retained(log, range(1, 3)) == [1]
    assert log.machine.history.ordinary.size_bytes == 0 < log.machine.history.failures.size_bytes
    log.wait(2 * DAY_MS)
    assert retained(log, range(1, 3)) == []
    assert (log.machine.history_shares, log.machine.failures_expired_early) == ({}, 0)


def test_longer_retention_keeps_the_remaining_tasks_and_brings_back_no_expired_one(log: LogHarness) -> None:
    for number in (1, 3):
        log.open()
        run_tasks(log, range(number, number + 1))
        fail_tasks(log, range(number + 1, number + 2))
        log.wait(2 * DAY_MS)
    log.done(SetLimits(Limits(history_ms=3 * DAY_MS, failure_ms=3 * DAY_MS)))
    assert retained(log, range(1, 5)) == [3, 4]
    log.done(SetLimits(Limits(history_ms=90 * DAY_MS)))
    assert retained(log, range(1, 5)) == [3, 4]
    log.wait(80 * DAY_MS)
    assert retained(log, range(1, 5)) == [3, 4]


def test_failures_are_kept_at_least_as_long_as_successes(log: LogHarness) -> None:
    log.done(SetLimits(Limits(history_ms=90 * DAY_MS)))
    fail_tasks(log, range(1, 2))
    log.wait(89 * DAY_MS)
    assert retained(log, range(1, 2)) == [1]


@pytest.mark.parametrize(
    "fields",
    [
        {"labels": {f"label{number}": "x" * 200 for number in range(50)}},
        {"options": TaskOptions(where=(Constraint("region", "in", tuple(f"{n:0200}" for n in range(50))),))},
    ],
    ids=["labels", "constraints"],
)
def test_labels_and_constraints_count_towards_live_bytes(log: LogHarness, fields: dict[str, Any]) -> None:
    log.done(SetLimits(Limits(live_bytes=15_000)))
    log.submit(new(1, **fields))
    log.rejected(Submit((new(2, **fields),)), "too_many_bytes")
    check_invariants(log.machine)
    log.cancel(1)
    log.wait(2 * TOMBSTONE_MS)
    assert log.machine.live_bytes == 0


def test_restored_peer_expires_the_same_rows_after_the_retention_was_shortened(log: LogHarness) -> None:
    """Evicting a block from before the change uncovers one that expires before any timer that housekeeping knows."""
    run_tasks(log, range(1, 2), b"1")
    log.done(SetLimits(Limits(history_ms=10_000, history_rows=1)))
    run_tasks(log, range(2, 3), b"1")
    restored = copy_of(log.machine)
    log.wait(12_000)
    restored.apply(len(log.entries), 1, log.entries[-1])
    assert restored.state_hash == log.machine.state_hash
