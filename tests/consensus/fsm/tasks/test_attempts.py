"""Tests for claiming, finishing, cancelling and readying tasks."""

from typing import Any

import msgspec
import pytest

from quorate.consensus.protocol.commands import (
    Cancel,
    Claim,
    Done,
    Finish,
    FinishOp,
    Limits,
    MakeReady,
    Requeue,
    SetError,
    SetLimits,
    SetResult,
    StageTasks,
)
from quorate.consensus.protocol.events import TaskEvent
from quorate.scheduling.model.history import RetentionFloor
from quorate.scheduling.model.task import Retry, TaskError, TimelineEvent
from tests.consensus.fsm.harness import START_MS, LogHarness, check_invariants, id_of, new, running

BROKEN = SetError(TaskError("Broken", "it broke"), 1_000)


def test_only_one_of_two_competing_claims_is_granted() -> None:
    log = LogHarness()
    log.open("a")
    log.open("b")
    log.submit(new(1))
    change = log.entry([log.op(Claim(peer, 1, ((id_of(1), 0),)), peer) for peer in "ba"])
    assert [outcome for *_, outcome in change.results] == [Done(["1"]), Done([""])]
    assert log.task(1).peer == "b"


def test_claim_with_outdated_attempt_number_is_rejected() -> None:
    log = running()
    log.done(Finish(id_of(1), 1, (Requeue("full"),)))
    assert log.done(Claim("a", 1, ((id_of(1), 0),))) == [""]
    assert log.done(Claim("a", 1, ((id_of(1), 1),))) == ["2"]


def test_batch_claim_grants_or_denies_each_task_independently(log: LogHarness) -> None:
    log.submit(new(1), new(2, held=True), new(3))
    claims = tuple((id_of(number), 0) for number in (1, 2, 9, 3, 1))
    assert log.done(Claim("a", 1, claims)) == ["1", "", "", "2", ""]


def test_peer_cannot_claim_more_tasks_than_it_has_worker_slots() -> None:
    log = LogHarness()
    log.open(slots=2)
    log.submit(new(1), new(2), new(3))
    claims = tuple((id_of(number), 0) for number in (1, 2, 3))
    assert log.done(Claim("a", 1, claims)) == ["1", "2", ""]
    log.succeed(1)
    assert log.done(Claim("a", 1, claims)) == ["", "", "3"]
    check_invariants(log.machine)


def test_claim_requires_live_session() -> None:
    log = LogHarness()
    log.submit(new(1))
    log.rejected(Claim("a", 1, ((id_of(1), 0),)), "no_session")
    log.open("a", 2)
    log.rejected(Claim("a", 1, ((id_of(1), 0),)), "no_session")


def test_fencing_tokens_increase_across_tasks(log: LogHarness) -> None:
    log.submit(new(1), new(2))
    fences = []
    for number in (1, 2, 1, 2, 1):
        fences.append(log.claim(number))
        log.done(Finish(id_of(number), fences[-1], (Requeue("full"),)))
    assert fences == [1, 2, 3, 4, 5]


def test_committing_result_finishes_task_and_adds_it_to_task_history() -> None:
    log = running(labels={"b": "1", "a": "2"})
    log.succeed(1, b"42")
    (row,) = log.changes[-1].ended
    assert (row.state, row.result, row.attempt, row.fence, row.peer, row.end_seq) == ("succeeded", b"42", 1, 1, "a", 1)
    assert log.machine.tombstones[id_of(1)].record == row
    assert not log.machine.tasks
    check_invariants(log.machine)


def test_duplicate_finish_is_rejected() -> None:
    log = running()
    log.succeed(1)
    log.rejected(Finish(id_of(1), 1, (SetResult(b"2"),)), "stale_fence", "fence")
    assert log.machine.tombstones[id_of(1)].result == b"1"


@pytest.mark.parametrize("fence", [0, 2])
def test_finishing_task_requires_current_fencing_token(fence: int) -> None:
    running().rejected(Finish(id_of(1), fence, (SetResult(b"2"),)), "stale_fence", "fence")


@pytest.mark.parametrize(
    "ops",
    [
        (),
        (SetResult(b"1"), SetResult(b"2")),
        (StageTasks(()),),
        (StageTasks(()), BROKEN),
        (StageTasks(()), Requeue("full")),
    ],
)
def test_finish_command_with_invalid_combination_of_operations_is_rejected(ops: tuple[FinishOp, ...]) -> None:
    running().rejected(Finish(id_of(1), 1, ops), "malformed", "ops")


def test_requeued_attempt_does_not_count_as_failure() -> None:
    log = running(priority=5)
    log.done(Finish(id_of(1), 1, (Requeue("draining"),)))
    task = log.task(1)
    assert (task.state, task.peer, task.failures, task.peer_failures, task.attempt) == ("ready", "", 0, 0, 1)
    check_invariants(log.machine)


def test_failed_attempt_is_retried_after_delay_up_to_max() -> None:
    log = running(retry=Retry(max=2))
    for _ in range(2):
        log.fail(1, retry_ms=1_000)
        assert log.state(1) == "scheduled"
        log.wait(998)
        assert log.state(1) == "scheduled"
        log.wait(0)
        assert log.state(1) == "ready"
        log.claim(1)
    log.fail(1, retry_ms=1_000)
    assert log.state(1) == "failed"
    assert log.changes[-1].ended[0].failures == 3
    check_invariants(log.machine)


def test_non_retryable_error_fails_task_immediately() -> None:
    log = running(retry=Retry(max=2))
    log.fail(1, retry_ms=None)
    assert log.state(1) == "failed"


def test_task_retried_without_delay_becomes_ready_in_same_log_entry() -> None:
    log = running(retry=Retry(max=1))
    log.fail(1, retry_ms=0)
    assert log.kinds() == ["retrying", "ready"]


def test_attempt_fails_after_timeout_and_grace_period() -> None:
    log = running(timeout_ms=2_000, retry=Retry(max=1, schedule=(3,)))
    log.wait(4_000)
    log.open("a")
    log.wait(2_990)
    assert log.state(1) == "running"
    log.wait(10)
    assert log.state(1) == "scheduled"
    error = log.task(1).error
    assert error is not None
    assert error.type == "TimeoutError"
    log.rejected(Finish(id_of(1), 1, (SetResult(b"2"),)), "stale_fence", "fence")
    assert log.machine.sessions["a"].running == 0
    check_invariants(log.machine)


def test_attempt_without_timeout_keeps_running_while_session_of_its_peer_is_alive() -> None:
    log = running(timeout_ms=0)
    for _ in range(1_000):
        log.wait(4_000)
        log.open("a")
    assert log.state(1) == "running"


@pytest.mark.parametrize("state", ["held", "scheduled", "blocked", "ready", "running"])
def test_task_can_be_cancelled_in_every_unfinished_state(log: LogHarness, state: str) -> None:
    options: dict[str, dict[str, Any]] = {
        "held": {"held": True},
        "scheduled": {"not_before_ms": START_MS * 2},
        "blocked": {"after": (2,)},
    }
    log.submit(new(2), new(1, **options.get(state, {})))
    if state == "running":
        log.claim(1)
    assert log.state(1) == state
    log.done(Cancel(id_of(1), "enough"))
    assert log.state(1) == "cancelled"
    assert log.changes[-1].ended[0].reason == "enough"
    event = log.changes[-1].events[0]
    assert isinstance(event, TaskEvent)
    assert (event.kind, event.peer) == ("cancelled", "a" if state == "running" else "")
    check_invariants(log.machine)


def test_cancel_succeeds_for_already_cancelled_task_but_is_rejected_for_succeeded_task(log: LogHarness) -> None:
    log.submit(new(1), new(2))
    log.run(1)
    log.cancel(2)
    log.cancel(2)
    log.rejected(Cancel(id_of(1)), "already_ended")
    log.rejected(Cancel(id_of(3)), "not_found")


def test_finish_is_rejected_after_cancel() -> None:
    log = running()
    log.cancel(1)
    log.rejected(Finish(id_of(1), 1, (SetResult(b"2"),)), "stale_fence", "fence")


def test_held_task_that_is_made_ready_still_waits_for_start_time_and_dependencies() -> None:
    log = LogHarness()
    log.submit(new(1, held=True), new(2, held=True), new(3, held=True, after=(1,)))
    log.done(MakeReady(id_of(1)))
    log.done(MakeReady(id_of(2), log.wall_ms + 60_000))
    log.done(MakeReady(id_of(3)))
    assert [log.state(number) for number in (1, 2, 3)] == ["ready", "scheduled", "blocked"]
    log.wait(60_000)
    assert log.state(2) == "ready"
    check_invariants(log.machine)


def test_ready_is_rejected_for_task_that_is_not_on_hold() -> None:
    log = LogHarness()
    log.submit(new(1), new(2))
    log.cancel(2)
    log.rejected(MakeReady(id_of(1)), "not_held")
    log.rejected(MakeReady(id_of(2)), "already_ended")
    log.rejected(MakeReady(id_of(3)), "not_found")


def test_timeline_keeps_last_64_events_and_total_count() -> None:
    log = running()
    for _ in range(100):
        log.done(Finish(id_of(1), log.task(1).fence, (Requeue("full"),)))
        log.claim(1)
    task = log.task(1)
    events = msgspec.msgpack.decode(b"\xdc\x00\x40" + task.timeline, type=list[TimelineEvent])
    assert task.event_count == 202
    assert [event.kind for event in events[-2:]] == ["handed_back", "running"]
    assert [event.attempt for event in events[-2:]] == [100, 101]
    check_invariants(log.machine)


def test_set_limits_command_changes_cluster_limits() -> None:
    log = LogHarness()
    log.done(SetLimits(Limits(live_tasks=7)))
    assert log.machine.limits.live_tasks == 7
    check_invariants(log.machine)


def test_history_pruning_cutoff_follows_row_and_age_limits() -> None:
    log = running()
    log.done(SetLimits(Limits(history_rows=3)))
    log.succeed(1)
    log.submit(new(2), new(3))
    log.cancel(2)
    log.cancel(3)
    day_ms = 24 * 3_600_000
    assert log.machine.history_floor() == RetentionFloor(-1, -1)
    assert log.machine.history_floor(40 * day_ms) == RetentionFloor(33 * day_ms, 10 * day_ms)
    log.done(SetLimits(Limits(history_rows=2, history_ms=1_000)))
    assert log.machine.history_floor(40 * day_ms) == RetentionFloor(
        40 * day_ms - 1_000, 10 * day_ms, {(False, "default"): 1}
    )
