"""Tests for task submission and manual retries."""

from time import process_time

import msgspec
import pytest

from quorate.consensus.protocol.commands import (
    Cancel,
    Finish,
    FinishedDependency,
    Limits,
    RetryTask,
    SetLimits,
    SetResult,
    StageTasks,
    Submit,
)
from quorate.scheduling.model.task import State, TaskId
from quorate.scheduling.model.types import MAX_MS
from tests.consensus.fsm.harness import START_MS, LogHarness, check_invariants, id_of, new


def test_task_without_dependencies_is_ready_immediately() -> None:
    log = LogHarness()
    assert log.submit(new(1)) == [id_of(1)]
    assert log.state(1) == "ready"
    assert log.kinds() == ["submitted"]


def test_initial_state_follows_task_options() -> None:
    log = LogHarness()
    log.submit(new(1, held=True), new(2, not_before_ms=START_MS + 60_000), new(3, after=(1,)), new(4))
    assert [log.state(number) for number in (1, 2, 3, 4)] == ["held", "scheduled", "blocked", "ready"]
    assert log.machine.counts() == {"default": {State.HELD: 1, State.SCHEDULED: 1, State.BLOCKED: 1, State.READY: 1}}
    check_invariants(log.machine)


def test_delay_starts_at_the_commit_and_a_repeated_request_does_not_move_it() -> None:
    log = LogHarness()
    log.wait(7_000)
    log.submit(new(1, key="k", digest=b"x", delay_ms=5_000))
    start_ms = log.wall_ms + 5_000
    log.wait(3_000)
    assert log.submit(new(2, key="k", digest=b"x", delay_ms=5_000)) == [id_of(1)]
    assert log.task(1).not_before_ms == start_ms
    log.wait(start_ms - log.wall_ms - 2)
    assert log.state(1) == "scheduled"
    log.wait(0)
    assert log.state(1) == "ready"


def test_largest_delay_keeps_the_state_restorable() -> None:
    log = LogHarness()
    log.submit(new(1, delay_ms=MAX_MS))
    check_invariants(log.machine)


def test_repeated_idempotency_key_returns_original_task_even_after_it_ends() -> None:
    log = LogHarness()
    log.open()
    log.submit(new(1, key="k", digest=b"x"))
    assert log.submit(new(2, key="k", digest=b"x")) == [id_of(1)]
    log.run(1)
    assert log.submit(new(3, key="k", digest=b"x")) == [id_of(1)]
    assert log.machine.last_seq == 1


def test_key_reused_with_different_body_is_rejected() -> None:
    log = LogHarness()
    log.submit(new(1, key="k", digest=b"x"))
    log.rejected(Submit((new(2, key="k", digest=b"y"),)), "key_reused", "key")


def test_idempotency_keys_are_scoped_by_namespace() -> None:
    log = LogHarness()
    log.submit(new(1, key="k", digest=b"x"))
    assert log.submit(new(2, key="k", digest=b"y", namespace="other")) == [id_of(2)]


def test_duplicate_key_in_one_request_creates_one_task() -> None:
    log = LogHarness()
    assert log.submit(new(1, key="k"), new(2, key="k")) == [id_of(1), id_of(1)]
    assert list(log.machine.tasks) == [id_of(1)]


def test_dependency_on_deduplicated_task_resolves_to_original_task(log: LogHarness) -> None:
    log.submit(new(1, key="k"))
    args = b'{"x":{"$result":"%s"}}'
    log.submit(new(2, key="k"), new(3, after=(2,), args=args % id_of(2).encode()))
    assert log.task(3).after == (id_of(1),)
    assert log.task(3).args == args % id_of(1).encode()
    log.run(1)
    assert log.machine.results_for(log.task(3)) == {id_of(1): b"1"}


def test_submission_is_atomic() -> None:
    log = LogHarness()
    log.submit(new(1))
    log.rejected(Submit((new(2), new(1))), "duplicate_id", "id")
    log.rejected(Submit((new(2), new(3, after=(9,)))), "unknown_dependency", "after")
    log.rejected(Submit((new(2), new(2))), "duplicate_id", "id")


def test_id_of_ended_task_cannot_be_reused() -> None:
    log = LogHarness()
    log.submit(new(1))
    log.cancel(1)
    log.rejected(Submit((new(1),)), "duplicate_id", "id")


def test_dependency_cycle_is_rejected_and_reported() -> None:
    log = LogHarness()
    rejection = log.rejected(Submit((new(1, after=(2,)), new(2, after=(3,)), new(3, after=(1,)))), "cycle", "after")
    assert f"{id_of(1)} -> {id_of(2)} -> {id_of(3)}" in rejection.detail
    log.rejected(Submit((new(1, after=(1,)),)), "cycle", "after")


def test_dependency_may_appear_later_in_request(log: LogHarness) -> None:
    log.submit(new(1, after=(2,)), new(2))
    log.run(2)
    assert log.state(1) == "ready"


def test_number_and_total_size_of_unfinished_tasks_are_limited() -> None:
    log = LogHarness()
    log.done(SetLimits(Limits(live_tasks=2, live_bytes=100)))
    log.submit(new(1))
    log.rejected(Submit((new(2), new(3))), "too_many_tasks")
    log.rejected(Submit((new(2, args=b"x" * 99),)), "too_many_bytes")
    log.submit(new(2, args=b"x" * 98))
    log.cancel(1)
    log.rejected(Submit((new(3, args=b"x"),)), "too_many_bytes")
    log.wait(16_000)
    log.submit(new(3, args=b"x"))
    check_invariants(log.machine)


def ended_long_ago(number: int = 1, **overrides: object) -> LogHarness:
    """Return a test harness in which a task finished so long ago that the state machine no longer remembers it."""
    log = LogHarness()
    log.open()
    log.submit(new(number, **overrides))
    log.run(number)
    log.wait(16_000)
    assert not log.machine.tombstones
    return log


def test_submission_based_on_outdated_read_of_task_history_is_rejected() -> None:
    log = ended_long_ago(key="k")
    floor = log.machine.lookup_floor
    assert 0 < floor < log.machine.index
    log.rejected(Submit((new(2, key="k"),), floor - 1), "stale_lookup")
    log.rejected(Submit((new(2, after=(1,)),), floor - 1), "stale_lookup")
    log.done(Submit((new(2, key="k"),), floor))


def test_task_history_is_not_needed_to_submit_keyless_tasks_that_depend_only_on_each_other() -> None:
    log = ended_long_ago()
    log.done(Submit((new(2), new(3, after=(2,))), 0))


def test_task_receives_result_of_dependency_that_is_already_archived() -> None:
    log = ended_long_ago()
    found = (FinishedDependency(id_of(1), State.SUCCEEDED, b"41"),)
    log.done(Submit((new(2, after=(1,)),), log.machine.index, found))
    assert log.state(2) == "ready"
    check_invariants(log.machine)
    log.wait(60_000)
    assert log.machine.results_for(log.task(2)) == {id_of(1): b"41"}
    log.cancel(2)
    assert id_of(1) not in log.machine.tombstones
    log.rejected(Submit((new(3, after=(4,)),), log.machine.index, found), "unknown_dependency", "after")


def test_task_fails_immediately_if_it_depends_on_archived_task_that_failed() -> None:
    log = ended_long_ago()
    found = (FinishedDependency(id_of(1), State.FAILED, None),)
    log.done(Submit((new(2, after=(1,)), new(3, after=(1,), run_after_failure=True)), log.machine.index, found))
    assert [log.state(2), log.state(3)] == ["failed", "ready"]
    assert log.kinds() == ["submitted", "submitted", "failed"]
    check_invariants(log.machine)


def test_submission_is_rejected_if_it_describes_an_archived_dependency_as_still_running() -> None:
    log = LogHarness()
    log.rejected(
        Submit((new(2, after=(1,)),), 1, (FinishedDependency(id_of(1), State.RUNNING, None),)),
        "unknown_dependency",
        "after",
    )


def test_empty_submission_succeeds() -> None:
    log = LogHarness()
    assert log.done(Submit(())) == []


def test_child_tasks_staged_by_handler_commit_with_its_result(log: LogHarness) -> None:
    log.submit(new(1))
    fence = log.claim(1)
    ops = (StageTasks((new(2), new(3, after=(1, 2)))), SetResult(b"7"))
    assert log.done(Finish(id_of(1), fence, ops)) == []
    assert [log.state(number) for number in (1, 2, 3)] == ["succeeded", "ready", "blocked"]
    log.run(2)
    assert log.machine.results_for(log.task(3)) == {id_of(1): b"7", id_of(2): b"1"}
    check_invariants(log.machine)


def test_parent_attempt_fails_and_creates_no_tasks_if_a_child_task_is_rejected() -> None:
    log = LogHarness()
    log.open()
    log.submit(new(1))
    fence = log.claim(1)
    ops = (StageTasks((new(2),)), StageTasks((new(3, after=(9,)),)), SetResult(b"7"))
    assert log.done(Finish(id_of(1), fence, ops)) == ["staged_refused", "unknown_dependency"]
    record = log.machine.tombstones[id_of(1)].record
    assert record is not None
    assert record.error is not None
    assert (record.state, record.error.type, record.error.code) == ("failed", "StagedRefused", "unknown_dependency")
    assert record.result is None
    assert not log.machine.tasks


def test_parent_task_can_resend_result_rejected_for_outdated_duplicate_check_of_child_task() -> None:
    log = ended_long_ago()
    log.open()
    log.submit(new(2))
    fence = log.claim(2)
    log.rejected(Finish(id_of(2), fence, (StageTasks((new(3, key="k"),)), SetResult(b"1"))), "stale_lookup")
    log.done(Finish(id_of(2), fence, (StageTasks((new(3, key="k"),), log.machine.index), SetResult(b"1"))))


def failed_once() -> LogHarness:
    log = LogHarness()
    log.open()
    log.submit(new(1, key="k"))
    log.claim(1)
    log.fail(1)
    return log


def test_manual_retry_keeps_task_id_and_sequence_number_and_attempt_count() -> None:
    log = failed_once()
    log.done(RetryTask(id_of(1)))
    task = log.task(1)
    assert (task.state, task.seq, task.attempt, task.failures, task.error) == ("ready", 1, 1, 0, None)
    check_invariants(log.machine)
    log.run(1)
    assert log.machine.tombstones[id_of(1)].state == "succeeded"
    check_invariants(log.machine)


def test_archived_task_can_be_retried_manually() -> None:
    log = failed_once()
    record = msgspec.msgpack.encode(log.changes[-1].ended[0])
    log.wait(16_000)
    log.rejected(RetryTask(id_of(1)), "not_found")
    log.rejected(RetryTask(id_of(1), record, log.machine.lookup_floor - 1), "stale_lookup")
    log.done(RetryTask(id_of(1), record, log.machine.index))
    assert log.state(1) == "ready"
    assert log.machine.by_key("default", "k") == id_of(1)
    check_invariants(log.machine)


@pytest.mark.parametrize(
    "change", [{"id": id_of(2)}, {"seq": 99}, {"seq": 0}, {"fence": 99}, {"attempt": 9}, {"event_count": 1 << 40}]
)
def test_manual_retry_rejects_malformed_history_record(change: dict[str, object]) -> None:
    log = failed_once()
    record = log.changes[-1].ended[0]
    log.wait(16_000)
    for name, value in change.items():
        setattr(record, name, value)
    log.rejected(RetryTask(id_of(1), msgspec.msgpack.encode(record), log.machine.index), "malformed", "record")
    log.rejected(RetryTask(id_of(1), b"\x91" * 5_000, log.machine.index), "malformed")


def test_only_failed_tasks_can_be_retried(log: LogHarness) -> None:
    log.submit(new(1), new(2))
    log.rejected(RetryTask(id_of(1)), "not_ended")
    log.run(1)
    log.rejected(RetryTask(id_of(1)), "not_failed")
    log.done(Cancel(id_of(2)))
    log.rejected(RetryTask(id_of(2)), "not_failed")
    log.rejected(RetryTask(TaskId("unknown")), "not_found")


def test_blocked_dependent_waits_for_retried_dependency(log: LogHarness) -> None:
    log.submit(new(1), new(2), new(3, after=(1, 2), run_after_failure=True))
    log.claim(1)
    log.fail(1)
    assert log.task(3).pending_dependencies == 1
    log.done(RetryTask(id_of(1)))
    assert log.task(3).pending_dependencies == 2
    log.run(1)
    assert log.state(3) == "blocked"
    log.run(2)
    assert log.state(3) == "ready"
    check_invariants(log.machine)


def test_retried_dependent_waits_for_retried_dependency(log: LogHarness) -> None:
    log.submit(new(1), new(2, after=(1,)))
    log.claim(1)
    log.fail(1)
    assert log.state(2) == "failed"
    log.done(RetryTask(id_of(1)))
    log.done(RetryTask(id_of(2)))
    assert log.state(2) == "blocked"
    log.run(1)
    assert log.state(2) == "ready"
    check_invariants(log.machine)


def test_submission_with_many_duplicates_is_not_quadratic() -> None:
    log = LogHarness()
    count = 2_000
    log.submit(*[new(n, key=f"k{n}", digest=b"d") for n in range(1, count + 1)])
    duplicates = [new(10_000 + n, key=f"k{n}", digest=b"d") for n in range(1, count + 1)]
    args = msgspec.json.encode({"x": {"$result": id_of(10_001)}, "y": "y" * 1_000})
    waiting = [new(20_000 + n, after=(10_001,), args=args) for n in range(1, count + 1)]
    began = process_time()
    log.submit(*duplicates, *waiting)
    assert process_time() - began < 3
    assert id_of(1).encode() in log.task(20_001).args
    assert log.task(20_001).after == (id_of(1),)
