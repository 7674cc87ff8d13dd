"""Tests for task dependencies."""

from quorate.consensus.protocol.commands import RetryTask, Submit
from tests.consensus.fsm.harness import LogHarness, check_invariants, content, copy_of, id_of, is_due, new

BUDGET = 1_000


def test_task_is_blocked_until_all_dependencies_end() -> None:
    log = LogHarness()
    log.open()
    log.submit(new(1), new(2), new(3, after=(1, 2)))
    log.run(1)
    assert log.state(3) == "blocked"
    log.run(2)
    assert log.kinds() == ["succeeded", "ready"]
    assert log.machine.results_for(log.task(3)) == {id_of(1): b"1", id_of(2): b"1"}


def test_failure_propagates_along_dependency_chain(log: LogHarness) -> None:
    log.submit(new(1), *[new(number, after=(number - 1,)) for number in range(2, 50)])
    log.claim(1)
    log.fail(1)
    rows = log.changes[-1].ended
    assert [row.id for row in rows] == [id_of(number) for number in range(1, 50)]
    for row, cause in zip(rows[1:], rows, strict=False):
        assert row.error is not None
        assert (row.error.type, row.reason) == ("DependencyFailed", f"dependency_failed: {cause.id}")
        assert cause.id in row.error.text
    check_invariants(log.machine)


def test_cancelled_dependency_counts_as_failed() -> None:
    log = LogHarness()
    log.submit(new(1), new(2, after=(1,)), new(3, after=(1,), held=True), new(4, after=(1,), run_after_failure=True))
    log.cancel(1)
    assert [log.state(number) for number in (2, 3, 4)] == ["failed", "failed", "ready"]


def test_task_allowed_to_run_after_failed_dependency_receives_only_successful_results(log: LogHarness) -> None:
    log.submit(new(1), new(2), new(3, after=(1, 2), run_after_failure=True))
    log.cancel(1)
    log.run(2)
    assert log.machine.results_for(log.task(3)) == {id_of(2): b"1"}


def test_task_still_waits_for_its_start_time_after_its_dependencies_finish(log: LogHarness) -> None:
    log.submit(new(1), new(2, after=(1,), not_before_ms=log.wall_ms + 60_000))
    log.run(1)
    assert log.kinds() == ["succeeded", "scheduled"]
    log.wait(60_000)
    assert log.state(2) == "ready"


def test_result_is_retained_until_last_dependent_ends(log: LogHarness) -> None:
    log.submit(new(1), new(2, after=(1,)), new(3, after=(1,)))
    log.run(1)
    log.open()
    log.wait(60_000)
    assert id_of(1) in log.machine.tombstones
    log.cancel(2)
    assert log.machine.results_for(log.task(3)) == {id_of(1): b"1"}
    log.cancel(3)
    assert id_of(1) not in log.machine.tombstones
    check_invariants(log.machine)


def wide(count: int) -> LogHarness:
    """Return a harness in which task 1 is running and has `count` dependents."""
    log = LogHarness()
    log.open()
    log.submit(new(1), *[new(number, after=(1,)) for number in range(2, count + 2)])
    log.claim(1)
    return log


def test_many_dependents_are_unblocked_in_ordered_batches() -> None:
    log = wide(2_500)
    log.succeed(1)
    assert log.machine.ready_count == BUDGET
    assert is_due(log.machine, log.elapsed, log.wall_ms)
    assert log.tasks_of("ready") == [id_of(number) for number in range(2, BUDGET + 2)]
    log.entry([])
    assert log.machine.ready_count == 2 * BUDGET
    log.entry([])
    assert log.machine.ready_count == 2_500
    assert not is_due(log.machine, log.elapsed, log.wall_ms)
    check_invariants(log.machine)


def test_unblocking_dependents_continues_after_snapshot_restore() -> None:
    log = wide(2_500)
    log.succeed(1)
    log.submit(new(9_000, after=(1,)))
    other = copy_of(log.machine, 100_000)
    while is_due(log.machine, log.elapsed, log.wall_ms):
        log.entry([])
        other.apply(len(log.entries), 1, log.entries[-1])
        assert other.dump() == log.machine.dump()
    assert log.machine.ready_count == 2_501


def test_dependent_submitted_while_other_dependents_are_being_unblocked_is_also_unblocked() -> None:
    log = wide(1_500)
    log.succeed(1)
    log.submit(new(9_000, after=(1,)))
    log.entry([])
    assert log.state(9_000) == "ready"
    check_invariants(log.machine)


def test_retrying_failed_task_stops_its_failure_from_spreading_to_remaining_dependents() -> None:
    log = wide(1_500)
    log.fail(1)
    log.done(RetryTask(id_of(1)))
    assert len(log.machine.tasks) == 1 + 500
    log.claim(1)
    log.succeed(1)
    log.wait(0)
    assert log.machine.ready_count == 500
    check_invariants(log.machine)


def test_replica_restored_from_snapshot_does_same_cleanup_per_log_entry_as_original(log: LogHarness) -> None:
    """The original replica's cleanup queues contain obsolete items, which a snapshot omits.

    If those items counted towards the cleanup limit per log entry, the original and the restored replica would diverge.
    """
    log.submit(*[new(number) for number in range(1, 1_201)])
    for number in range(1, 1_201, 2):
        log.cancel(number)
    log.submit(*[new(2_000 + number, after=(number,), run_after_failure=True) for number in range(1, 101, 2)])
    log.claim(2)
    log.fail(2)
    log.done(RetryTask(id_of(2)))
    log.claim(2)
    log.fail(2)
    log.wait(14_000)
    other = copy_of(log.machine)
    for _ in range(5):
        log.wait(700)
        other.apply(len(log.entries), 1, log.entries[-1])
        assert other.dump() == log.machine.dump()


def test_rejected_submission_registers_no_dependents() -> None:
    log = LogHarness()
    log.submit(new(1))
    before = content(log.machine)
    log.rejected(Submit((new(2, after=(1,)), new(3, after=(7,)))), "unknown_dependency", "after")
    assert content(log.machine) == before
    assert list(log.machine.dependents_of(id_of(1))) == []


def test_dependent_retried_while_other_dependents_are_being_unblocked_becomes_ready(log: LogHarness) -> None:
    """When a task finishes, its dependents are unblocked in batches, and each dependent is visited only once.

    A dependent that is retried after its visit must therefore not be blocked again, because nothing would unblock it.
    """
    log.submit(new(1), *[new(number, after=(1,)) for number in range(2, 8 * BUDGET)])
    log.run(1)
    assert log.state(2) == "ready"
    log.claim(2)
    log.fail(2)
    log.done(RetryTask(id_of(2)))
    assert log.state(8 * BUDGET - 1) == "blocked", "notification must still be in progress"
    while log.state(8 * BUDGET - 1) == "blocked":
        log.wait(1)
    assert log.state(2) == "ready"
    check_invariants(log.machine)


def test_retried_dependent_of_cancelled_task_fails_again() -> None:
    log = LogHarness()
    log.submit(new(1), *[new(number, after=(1,)) for number in range(2, 8 * BUDGET)])
    log.cancel(1)
    assert log.state(2) == "failed"
    log.done(RetryTask(id_of(2)))
    assert log.state(8 * BUDGET - 1) == "blocked", "notification must still be in progress"
    assert log.state(2) == "failed"
    while log.state(8 * BUDGET - 1) == "blocked":
        log.wait(1)
    assert log.state(2) == "failed"
