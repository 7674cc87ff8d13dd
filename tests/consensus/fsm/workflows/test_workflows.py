"""Tests for the replicated state of workflows."""

from collections.abc import Iterator

import pytest
from msgspec.structs import replace

from quorate.consensus.execution.planner import find_successors
from quorate.consensus.fsm.history.tombstones import TOMBSTONE_MS
from quorate.consensus.fsm.records.sort_keys import effective_priority
from quorate.consensus.fsm.store.workflows import CHUNK_BYTES
from quorate.consensus.fsm.workflows import journals
from quorate.consensus.protocol.commands import (
    AppendJournal,
    Cancel,
    Claim,
    CloseSession,
    Finish,
    FinishRollout,
    Limits,
    MakeReady,
    ReportStop,
    Requeue,
    RetryTask,
    SendSignal,
    SetError,
    SetLimits,
    SetPriority,
    SetResult,
    SetRollout,
    Submit,
)
from quorate.scheduling.model.breaker import BreakerRule
from quorate.scheduling.model.effects import PutValue
from quorate.scheduling.model.failures import describe_as_call
from quorate.scheduling.model.journal import (
    MAX_DEPTH,
    MAX_UNFINISHED_CHILDREN,
    AcceptCancel,
    CallCancelled,
    Called,
    CancelRequested,
    Ended,
    FinalWrite,
    Hold,
    Raised,
    Released,
    Restart,
    Retried,
    Signalled,
    Started,
    Suspend,
    Tick,
    TimedOut,
    WorkflowStatus,
)
from quorate.scheduling.model.options import HandlerCall, TaskOptions
from quorate.scheduling.model.task import Retry, StartSignal, TaskError, TaskId
from tests.consensus.fsm.harness import START_MS, check_invariants, encode, id_of, is_due, new
from tests.consensus.fsm.workflows.workflow_harness import WorkflowHarness

DAY_MS = 86_400_000
ONE = id_of(1)


@pytest.fixture
def log() -> Iterator[WorkflowHarness]:
    log = WorkflowHarness()
    yield log
    check_invariants(log.machine)


# --- The journal


def test_only_first_claim_starts_the_journal_and_signals_may_precede_it(log: WorkflowHarness) -> None:
    log.submit(new(1, handler="flow"), new(2))
    log.signal()
    log.claim(1)
    log.suspend(wake_at_ms=0)
    log.claim(1)
    log.claim(2)
    assert [type(event) for event in log.events()] == [Signalled, Started]
    assert log.machine.workflows.get(id_of(2)) is None


def test_resent_append_changes_nothing_and_numbers_start_again_with_each_attempt(log: WorkflowHarness) -> None:
    log.start()
    command = log.calling(1, new(2))
    log.done(command)
    log.done(command)
    log.suspend(wake_at_ms=0)
    log.rejected(command, "stale_fence", "fence")
    log.claim(1)
    log.done(replace(log.writing(1, Tick()), number=0))
    assert [type(event) for event in log.events()] == [Started, Called, Tick]


def test_append_with_a_rejected_effect_creates_no_child(log: WorkflowHarness) -> None:
    log.start()
    log.rejected(log.calling(1, new(2), effects=(PutValue("default", "k", b"1", 7),)), "version_mismatch", "expect")
    log.rejected(log.calling(1, new(2, key="k")), "malformed")
    log.done(log.calling(1, new(2), effects=(PutValue("default", "k", b"1"),)))
    assert log.machine.kv.value("default", "k") is not None


def test_reads_start_at_any_position_and_are_bounded_in_bytes(log: WorkflowHarness) -> None:
    log.start()
    for size in range(1, 60):
        log.signal(value=b"1" * size * 7)
    everything = log.machine.workflows.read(ONE).entries
    for start in range(62):
        assert log.machine.workflows.read(ONE, start).entries == everything[start:]
        page = log.machine.workflows.read(ONE, start, 1)
        assert page.entries == everything[start : start + len(page.entries)]
        assert (page.length, bool(page.entries)) == (60, start < 60)
        assert len(encode(page.entries)) <= CHUNK_BYTES + 3


def test_append_during_a_snapshot_copies_only_the_last_chunk(log: WorkflowHarness) -> None:
    log.start()
    log.done(log.writing(1, *[Ended(id_of(number), b"1" * 100) for number in range(1_000)]))
    snapshot = log.machine.begin_snapshot()
    log.signal()
    assert sum([len(image) for _, saved, _ in snapshot._unwritten for image in saved.values()]) < 2 * CHUNK_BYTES
    snapshot.close()


def test_large_signals_leave_the_room_for_calls(log: WorkflowHarness) -> None:
    log.done(SetLimits(Limits(journal_bytes=1_000)))
    log.start()
    log.done(SendSignal(ONE, "go", b"1" * 3_000))
    log.rejected(SendSignal(ONE, "go", b"1"), "journal_full")
    assert log.machine.workflows.read(ONE).room > 0
    log.call(1, new(2))


def test_full_journal_rejects_signals_and_later_calls_but_never_outcomes(log: WorkflowHarness) -> None:
    log.done(SetLimits(Limits(journal_entries=2)))
    log.start()
    log.call(1, new(2))
    assert log.machine.workflows.read(ONE).room == 0
    log.rejected(SendSignal(ONE, "go", b"1"), "journal_full")
    log.call(1, new(3), new(4))
    log.rejected(log.calling(1, new(5)), "journal_full")
    log.run(2)
    log.done(log.writing(1, CallCancelled(id_of(3))))
    log.done(SetLimits(Limits(journal_entries=10)))
    assert log.machine.workflows.read(ONE).room == 3
    log.signal()


def test_signal_is_rejected_by_an_ordinary_task_and_an_ended_workflow(log: WorkflowHarness) -> None:
    log.start()
    log.submit(new(2))
    log.signal()
    log.signal()
    log.done(replace(log.writing(1), status=log.status(go=1)))
    log.succeed(1)
    log.rejected(SendSignal(id_of(2), "go", b"1"), "not_a_workflow")
    log.rejected(SendSignal(ONE, "go", b"1"), "already_ended")
    runtime = log.ended(1).runtime
    assert runtime is not None
    assert runtime.summary.unread_signals == 1


# --- Suspension


@pytest.mark.parametrize(("wake_at_ms", "state"), [(None, "blocked"), (START_MS + DAY_MS, "scheduled")])
def test_signal_wakes_a_suspended_workflow(log: WorkflowHarness, wake_at_ms: int | None, state: str) -> None:
    log.start()
    log.suspend(wake_at_ms=wake_at_ms)
    assert (log.state(1), any(log.machine.next_due())) == (state, wake_at_ms is not None)
    log.signal()
    assert (log.state(1), log.machine.next_due()) == ("ready", (None, None))


def test_event_that_precedes_the_suspension_is_not_lost(log: WorkflowHarness) -> None:
    log.start()
    status = log.status()
    log.signal()
    log.end(1, Suspend(status, None, "signal go"))
    assert log.state(1) == "ready"


def test_sleep_outlasts_the_timeout_and_the_expiry(log: WorkflowHarness) -> None:
    log.start(timeout_ms=60_000, options=TaskOptions(expires_in_ms=1_000))
    log.suspend(wake_at_ms=log.wall_ms + 30 * DAY_MS)
    log.wait(29 * DAY_MS)
    assert log.state(1) == "scheduled"
    log.wait(DAY_MS)
    assert (log.state(1), log.task(1).failures) == ("ready", 0)


@pytest.mark.parametrize("hold", ["journal_full", "needs_intervention"])
def test_held_workflow_ignores_events_until_it_is_released(log: WorkflowHarness, hold: Hold) -> None:
    log.start()
    log.suspend(hold=hold)
    log.signal()
    assert (log.state(1), log.task(1).reason, log.machine.count_parked(["default"])) == ("held", hold, {hold: 1})
    log.done(MakeReady(ONE, skip=True))
    assert (log.state(1), log.events()[-1]) == ("ready", Released(True, hold=hold))


def test_diverged_workflow_is_tried_again_for_ten_minutes_and_then_held(log: WorkflowHarness) -> None:
    log.start()
    log.suspend(hold="diverged")
    delays = []
    while log.state(1) == "scheduled":
        delays.append(log.task(1).due_ms - log.machine.age)
        log.wait(delays[-1])
        assert (log.state(1), log.task(1).reason) == ("ready", "diverged")
        log.claim(1)
        log.suspend(hold="diverged")
    assert (delays[0], max(delays), sum(delays) // 60_000) == (1_000, 30_000, 10)
    assert (log.state(1), log.task(1).reason) == ("held", "diverged")
    log.done(MakeReady(ONE))
    log.claim(1)
    log.suspend(hold="diverged")
    assert log.state(1) == "scheduled"


def test_suspension_frees_the_probe_of_a_breaker_without_deciding_it(log: WorkflowHarness) -> None:
    rule = BreakerRule(failures=1, percent=50, window_ms=10_000, open_ms=100, probes=1)
    log.done(SetLimits(Limits(handler_breaker=rule)))
    log.start(1)
    log.raise_error(1)
    log.wait(100)
    log.start(2)
    log.suspend(2)
    assert log.machine.breakers["handler", "flow"].state == "half_open"
    log.start(3)


def test_restart_keeps_only_unread_signals_and_unlinks_the_children(log: WorkflowHarness) -> None:
    log.start()
    first = log.events()[0]
    log.call(1, new(2))
    log.signal(value=b"1")
    log.signal(value=b"2", name="other")
    status = log.status(go=1)
    log.signal(value=b"3")
    log.end(1, Restart(status, b"[12345]"))
    log.run(2)
    log.claim(1)
    *signals, started = log.events()
    assert signals == [Signalled("other", b"2", backlog_number=2), Signalled("go", b"3", backlog_number=3)]
    assert isinstance(started, Started)
    assert (started != first, log.task(1).args) == (True, b"[12345]")


# --- Interrupted attempts


def time_out(log: WorkflowHarness) -> None:
    fence = log.task(1).fence
    log.wait(10_000)
    log.done(ReportStop(ONE, fence, "", True))


@pytest.mark.parametrize(("step_timeout_ms", "allowed_ms"), [(0, 20_000), (1_000, 20_000), (60_000, 60_000)])
def test_write_restarts_the_timeout_of_its_attempt(log: WorkflowHarness, step_timeout_ms: int, allowed_ms: int) -> None:
    log.start(timeout_ms=20_000)
    log.wait(19_000)
    log.done(log.writing(1, step_timeout_ms=step_timeout_ms))
    log.wait(allowed_ms)
    assert log.state(1) == "running"
    time_out(log)
    assert log.events()[-1] == TimedOut()


def test_timeout_fails_a_workflow_only_if_it_has_not_advanced_since_the_last_one(log: WorkflowHarness) -> None:
    log.start(timeout_ms=1_000)
    time_out(log)
    assert (log.state(1), log.events()[-1]) == ("ready", TimedOut())
    log.claim(1)
    log.done(log.writing(1, Ended(id_of(9), b"1")))
    time_out(log)
    log.claim(1)
    log.done(log.writing(1, Tick()))
    time_out(log)
    assert log.state(1) == "failed"


def test_timeout_after_the_end_of_the_function_does_not_replace_its_outcome(log: WorkflowHarness) -> None:
    log.start(timeout_ms=1_000)
    log.done(Cancel(ONE))
    log.done(log.writing(1, Raised()))
    log.end(1, SetError(TaskError("TimeoutError", "the attempt timed out"), None))
    log.claim(1)
    log.done(log.writing(1, Raised()))
    log.end(1, AcceptCancel())
    assert log.state(1) == "cancelled"


def test_workflow_that_times_out_after_the_end_of_every_replay_fails(log: WorkflowHarness) -> None:
    log.start(timeout_ms=1_000)
    log.done(log.writing(1, Raised()))
    time_out(log)
    log.claim(1)
    log.done(log.writing(1, Raised()))
    time_out(log)
    assert log.state(1) == "failed"


def test_error_of_the_function_is_never_retried_even_if_it_is_a_timeout(log: WorkflowHarness) -> None:
    log.start(retry=Retry(max=3))
    log.raise_error(kind="TimeoutError")
    assert log.state(1) == "failed"


@pytest.mark.parametrize("crash", ["peer", "worker"])
def test_only_crashes_without_progress_quarantine_a_workflow(log: WorkflowHarness, crash: str) -> None:
    log.done(SetLimits(Limits(poison_limit=2)))
    log.submit(new(1, handler="flow"))
    for number in range(1, 6):
        log.claim(1, incarnation=number if crash == "peer" else 1)
        if number < 5:
            log.done(log.writing(1, Ended(id_of(9), b"1")))
        if crash == "peer":
            log.open(incarnation=number + 1)
        else:
            log.end(1, SetError(TaskError("ProcessDied", "the worker died"), None))
    assert (log.state(1), log.task(1).reason) == ("held", "quarantined")


# --- Children


def test_parent_receives_the_outcomes_of_children_but_not_of_detached_tasks(log: WorkflowHarness) -> None:
    log.start()
    log.call(1, new(2), new(3), new(4), new(5, after=(3,)))
    log.done(log.writing(1, Called(id_of(6), "detached", "h"), tasks=(new(6),)))
    log.suspend()
    log.run(6)
    assert log.state(1) == "blocked"
    log.run(2)
    assert log.state(1) == "ready"
    log.claim(3)
    log.fail(3)
    log.cancel(4)
    assert log.events()[-4:] == [
        Ended(id_of(2), b"1", peer="a"),
        Ended(
            id_of(3), error=TaskError("Broken", "it broke"), peer="a", failed_calls=(describe_as_call(log.ended(3)),)
        ),
        Ended(id_of(5), error=log.ended(5).error, failed_calls=(describe_as_call(log.ended(5)),)),
        Ended(id_of(4)),
    ]


@pytest.mark.parametrize("has_reported", [True, False])
def test_outcome_of_a_cancelled_child_waits_until_its_handler_has_stopped(
    log: WorkflowHarness, has_reported: bool
) -> None:
    log.open("b")
    log.start()
    log.call(1, new(2))
    fence = log.claim(2, "b")
    log.done(log.writing(1, CallCancelled(id_of(2))))
    log.suspend()
    log.wait(2 * TOMBSTONE_MS)
    assert (log.state(1), id_of(2) in log.machine.tombstones) == ("blocked", False)
    log.done(ReportStop(id_of(2), fence, "", True) if has_reported else CloseSession("b", 1))
    assert (log.state(1), log.events()[-1]) == ("ready", Ended(id_of(2), peer="b"))


def start_chain(log: WorkflowHarness) -> int:
    """Let workflows 1, 2 and 3 call each other, and the last one the task 4. Return the fencing token of that task."""
    log.start()
    for number in (1, 2, 3):
        log.call(number, new(number + 1, handler="flow" if number < 3 else "h"))
        log.claim(number + 1)
    log.suspend()
    return log.task(4).fence


@pytest.mark.parametrize("is_forced", [True, False])
def test_outcome_of_a_child_workflow_waits_until_its_descendants_have_stopped(
    log: WorkflowHarness, is_forced: bool
) -> None:
    fence = start_chain(log)
    if is_forced:
        log.suspend(2)
        log.done(Cancel(id_of(2), force=True))
    else:
        log.raise_error(2)
    ended = log.ended(2)
    log.purge(2)
    assert log.state(1) == "blocked"
    log.end(3, AcceptCancel())
    check_invariants(log.machine)
    assert (log.state(1), log.state(4)) == ("blocked", "cancelled")
    log.done(ReportStop(id_of(4), fence, "", True))
    calls = (describe_as_call(ended),) if ended.error else ()
    assert log.state(1) == "ready"
    outcome = Ended(ended.id, error=ended.error, peer=ended.peer, failed_calls=calls)
    assert log.events()[-1] == replace(outcome, has_completed_calls=ended.error is None)


def test_call_that_fails_together_with_its_workflow_is_not_retried_alone(log: WorkflowHarness) -> None:
    log.start()
    log.call(1, new(2))
    log.claim(2)
    log.raise_error_before(Finish(id_of(2), log.task(2).fence, (SetError(TaskError("Broken", ""), None),)))
    log.rejected(RetryTask(id_of(2)), "call_of_workflow")


def test_replay_does_not_see_the_result_of_a_dependency_that_was_retried(log: WorkflowHarness) -> None:
    log.submit(new(2), new(3), new(1, handler="flow", after=(2, 3), run_after_failure=True))
    log.claim(2)
    log.fail(2)
    log.run(3)
    log.claim(1)
    log.done(RetryTask(id_of(2)))
    log.run(2)
    assert log.machine.results_for(log.task(1)) == {id_of(3): b"1"}


def test_second_half_of_the_task_limit_is_reserved_for_started_workflows(log: WorkflowHarness) -> None:
    log.done(SetLimits(Limits(live_tasks=2)))
    log.start()
    log.rejected(Submit((new(2, handler="flow"),)), "too_many_bytes")
    log.call(1, new(2, handler="flow"))


def test_waiting_parent_is_a_successor_of_its_child(log: WorkflowHarness) -> None:
    log.start()
    log.call(1, new(2))
    log.claim(2)
    assert find_successors(log.machine, id_of(2), []) == [log.task(1)]
    assert find_successors(log.machine, id_of(2), [new(3)]) == [new(3)]
    log.suspend()
    assert find_successors(log.machine, id_of(2), []) == [log.task(1)]


def test_unfinished_children_are_limited(log: WorkflowHarness) -> None:
    log.start()
    log.call(1, *[new(number) for number in range(2, 2 + MAX_UNFINISHED_CHILDREN)])
    log.rejected(log.calling(1, new(5_000)), "delayed")
    log.run(2)
    log.call(1, new(5_000))


def test_nesting_is_limited(log: WorkflowHarness) -> None:
    log.start()
    for number in range(1, MAX_DEPTH):
        log.call(number, new(number + 1, handler="flow"))
        log.suspend(number)
        log.claim(number + 1)
    log.rejected(log.calling(MAX_DEPTH, new(99, handler="flow")), "too_deep")
    log.call(MAX_DEPTH, new(99))


def test_second_half_of_the_memory_is_reserved_for_started_workflows(log: WorkflowHarness) -> None:
    log.done(SetLimits(Limits(live_bytes=10_000)))
    log.start()
    log.signal(value=b"1" * 5_000)
    log.rejected(Submit((new(2, handler="flow"),)), "too_many_bytes")
    log.rejected(SendSignal(ONE, "go", b"1" * 5_000), "too_many_bytes")
    log.call(1, new(2, handler="flow"))
    log.submit(new(3))


# --- Cancellation


def test_cancellation_is_requested_once_and_reaches_descendants_but_not_detached_tasks(log: WorkflowHarness) -> None:
    log.start()
    log.call(1, new(2, handler="flow"), new(3, handler="flow"))
    log.done(log.writing(1, Called(id_of(4), "detached", "h"), tasks=(new(4),)))
    log.suspend(hold="needs_intervention")
    log.claim(2)
    log.call(2, new(5))
    log.suspend(2)
    log.cancel(1)
    log.cancel(1)
    assert (log.state(1), log.events().count(CancelRequested("enough"))) == ("ready", 1)
    log.claim(1)
    log.end(1, AcceptCancel())
    assert [log.state(number) for number in range(1, 6)] == ["cancelled", "ready", "cancelled", "ready", "ready"]
    assert (log.ended(1).reason, log.machine.stopping) == ("enough", {})
    log.claim(2)
    log.end(2, AcceptCancel())
    assert log.state(5) == "cancelled"


def test_cancellation_during_an_attempt_prevents_the_hold_and_survives_a_restart(log: WorkflowHarness) -> None:
    log.start()
    status = log.status()
    log.cancel(1)
    log.end(1, Suspend(status, None, "full", "journal_full"))
    log.claim(1)
    log.end(1, Restart(status, b"[]"))
    assert log.events() == [CancelRequested("enough", restarts=1)]


def test_force_ends_a_workflow_at_once_and_success_leaves_children_running(log: WorkflowHarness) -> None:
    for number in (1, 3):
        log.start(number)
        log.call(number, new(number + 1))
    log.done(Cancel(ONE, force=True))
    log.succeed(3)
    assert [log.state(number) for number in range(1, 5)] == ["cancelled", "cancelled", "succeeded", "ready"]


def test_children_are_cancelled_in_bounded_batches(log: WorkflowHarness) -> None:
    for parent in (1, 2):
        log.start(parent)
        log.call(parent, *[new(parent * 1_000 + number) for number in range(700)])
    log.entry([log.op(Cancel(id_of(parent), force=True)) for parent in (1, 2)])
    assert (len(log.machine.tasks), is_due(log.machine, log.elapsed, log.wall_ms)) == (400, True)
    check_invariants(log.machine)
    log.wait(0)
    assert not log.machine.tasks


@pytest.mark.parametrize(
    ("options", "state"),
    [(TaskOptions(at_deadline="cancel"), "cancelled"), (TaskOptions(total_timeout_ms=1_000), "failed")],
)
def test_time_limit_lets_a_workflow_clean_up(log: WorkflowHarness, options: TaskOptions, state: str) -> None:
    log.start(options=options, deadline_ms=log.wall_ms + 1_000)
    log.suspend()
    log.wait(2_000)
    assert (log.state(1), log.machine.next_due()) == ("ready", (None, None))
    log.claim(1)
    log.end(1, AcceptCancel())
    error = log.ended(1).error
    assert (log.state(1), error and error.type) == (state, "TotalTimeout" if state == "failed" else None)


def test_failure_handler_runs_as_an_ordinary_task_and_leaves_the_journal_for_a_retry(log: WorkflowHarness) -> None:
    log.start(options=TaskOptions(on_failure=HandlerCall("flow", b"{}")))
    log.call(1, new(2))
    log.raise_error()
    events = log.events()
    assert log.state(2) == "cancelled"
    log.claim(1)
    log.rejected(SendSignal(ONE, "go", b"1"), "already_ended")
    log.rejected(log.writing(1), "not_a_workflow")
    log.end(1, Restart(log.status(), b"[]"))
    assert log.state(1) == "failed"
    log.done(RetryTask(ONE))
    assert log.events() == [*events, Retried()]


# --- Retry and retention


def test_repeated_call_cannot_end_as_cancelled_while_its_earlier_handler_runs(log: WorkflowHarness) -> None:
    log.start()
    log.call(1, new(2))
    fence = log.claim(2)
    log.raise_error()
    log.done(RetryTask(ONE))
    log.claim(1)
    cancelled_at_once = (Called(id_of(2), "task", "work", round=1), Ended(id_of(2)))
    log.rejected(log.writing(1, *cancelled_at_once), "delayed")
    log.done(ReportStop(id_of(2), fence, "", True))
    log.done(log.writing(1, *cancelled_at_once))


def test_retry_runs_failed_and_cancelled_children_again_with_their_ids(log: WorkflowHarness) -> None:
    log.start()
    children = (new(4, after=(3,), run_after_failure=True), new(2), new(3))
    log.call(1, *children)
    log.claim(2)
    log.fail(2)
    fence = log.claim(3)
    log.raise_error()
    log.done(RetryTask(ONE))
    log.claim(1)
    log.rejected(log.calling(1, *children, again=True), "delayed")
    log.done(ReportStop(id_of(3), fence, "", True))
    log.call(1, *children, again=True)
    assert [(log.state(number), log.task(number).attempt) for number in (2, 3, 4)] == [
        ("ready", 1),
        ("ready", 1),
        ("blocked", 0),
    ]
    log.run(2)
    assert log.events()[-1] == Ended(id_of(2), b"1", peer="a")


def test_retry_from_the_start_waits_until_the_cancelled_children_have_stopped(log: WorkflowHarness) -> None:
    log.start()
    log.call(1, new(2))
    fence = log.claim(2)
    log.raise_error()
    log.rejected(RetryTask(ONE, choice="start"), "children_running")
    log.done(ReportStop(id_of(2), fence, "", True))
    log.done(RetryTask(ONE, choice="start"))


def test_repeated_call_uses_the_history_and_does_not_repeat_a_success(log: WorkflowHarness) -> None:
    log.start()
    log.call(1, new(2), new(3), new(4))
    for number in (3, 4):
        log.claim(number)
        log.fail(number)
    log.claim(2)
    log.raise_error_before(Finish(id_of(2), log.task(2).fence, (SetResult(b"1"),)))
    log.done(RetryTask(ONE))
    log.claim(1)
    history = {id_of(number): encode(log.ended(number)) for number in (2, 3)}
    length = len(log.events())
    log.wait(2 * TOMBSTONE_MS)
    log.done(log.calling(1, new(2), new(3), new(4, after=(2,)), again=True, history=history))
    assert log.events()[length + 3 :] == [Ended(id_of(2), b"1", peer="a")]
    assert (id_of(2) in log.machine.tasks, log.task(3).attempt, log.task(4).attempt) == (False, 1, 0)
    assert log.machine.results_for(log.task(4)) == {id_of(2): b"1"}


def test_repeated_call_cannot_take_over_a_foreign_task(log: WorkflowHarness) -> None:
    log.start()
    log.submit(new(2))
    log.run(2)
    log.rejected(log.calling(1, new(2), again=True), "duplicate_id", "id")


def test_retry_needs_a_choice_after_a_later_call_and_after_an_interrupted_cleanup(log: WorkflowHarness) -> None:
    log.start()
    log.call(1, new(2, handler="flow"))
    log.claim(2)
    log.suspend(2)
    log.cancel(2)
    log.done(Cancel(id_of(2), force=True))
    log.rejected(log.calling(1, new(2, handler="flow"), again=True), "needs_choice")
    log.raise_error(after_error=("notify",))
    assert "from the failure" in log.rejected(RetryTask(ONE), "needs_choice").detail
    log.done(RetryTask(ONE, choice="failure"))


def test_journal_leaves_the_state_with_a_purge_or_soon_after_the_end(log: WorkflowHarness) -> None:
    for number in (1, 2):
        log.start(number)
        log.succeed(number)
    log.purge(1)
    assert (log.events(1), len(log.events(2))) == ([], 1)
    log.wait(2 * TOMBSTONE_MS)
    assert (log.events(2), log.machine.live_bytes, log.machine.tombstone_bytes) == ([], 0, 0)
    log.wait(8 * DAY_MS)
    assert (log.machine.history_shares, log.machine.next_due()) == ({}, (None, None))


# --- Versions


def version_of(log: WorkflowHarness, number: int) -> str:
    runtime = log.task(number).runtime
    assert runtime is not None
    return runtime.variants.version


def test_workflow_keeps_its_version_through_a_rollout_until_it_restarts(log: WorkflowHarness) -> None:
    log.open(versions=("1", "2"))
    log.start()
    log.suspend(wake_at_ms=0)
    log.done(SetRollout("flow", "handler", "1", "2", 10_000))
    log.start(2)
    log.claim(1)
    assert (version_of(log, 1), version_of(log, 2)) == ("1", "2")
    log.done(FinishRollout("flow", "promoted"))
    log.end(1, Restart(log.status(), b"[]"))
    log.claim(1)
    assert version_of(log, 1) == "2"


def test_rollout_counts_a_workflow_under_its_pinned_version_and_not_its_suspensions(log: WorkflowHarness) -> None:
    log.open(versions=("1", "2"))
    log.start()
    log.done(SetRollout("flow", "handler", "1", "2", 10_000))
    log.suspend(wake_at_ms=0)
    log.run(1)
    rollout = log.machine.rollouts["flow"]
    assert (rollout.old_stats.succeeded, rollout.new_stats.succeeded) == (1, 0)


def test_peer_without_the_pinned_version_is_not_offered_the_workflow(log: WorkflowHarness) -> None:
    log.start()
    log.suspend(wake_at_ms=0)
    log.open(incarnation=2, versions=("2",))
    log.submit(new(2, handler="flow"))
    machine = log.machine
    assert [task.id for task in machine.ready_for(machine.sessions["a"], 5)] == [id_of(2)]
    assert log.done(Claim("a", 2, ((ONE, 1),))) == [""]
    assert machine.blocking_reason(log.task(1)) == "no_suitable_peer"
    assert machine.peer_eligibility(log.task(1))[0].missing == ("version 1 of flow: the peer has 2",)


def test_workflow_keeps_its_latest_group_size_until_it_suspends() -> None:
    log = WorkflowHarness()

    def lose_worker(group_size: int) -> int:
        log.end(1, Requeue("lost", group_size))
        log.claim(1)
        runtime = log.task(1).runtime
        return 0 if runtime is None else runtime.group_size

    log.start()
    for _ in range(2):
        assert [lose_worker(size) for size in (0, 8, 0, 1)] == [0, 8, 8, 1]
        log.suspend()
        log.signal()
        log.claim(1)


def test_child_passes_the_current_priority_of_its_workflow_to_its_dependencies() -> None:
    log = WorkflowHarness()
    log.start()
    log.done(SetPriority(ONE, 50))
    log.call(1, new(2), new(3, after=(2,), inherits_priority=True))
    assert [effective_priority(log.task(number)) for number in (2, 3)] == [50, 50]


def test_workflow_that_has_read_its_signals_ends_without_decoding_its_journal(monkeypatch: pytest.MonkeyPatch) -> None:
    log = WorkflowHarness()
    log.start()
    log.signal()
    outcome = SetResult(b"1", FinalWrite(log.status(go=1), ()))
    monkeypatch.setattr(journals, "read", lambda *_: pytest.fail("the journal was decoded"))
    log.end(1, outcome)
    assert log.ended(1).state == "succeeded"


def test_retry_from_the_start_gives_its_next_run_an_id_that_the_history_does_not_have(log: WorkflowHarness) -> None:
    def fail_after_reading(task: TaskId, name: str, *records: Tick) -> None:
        (fence,) = map(int, log.done(Claim("a", 1, ((task, log.machine.tasks[task].started_attempts),))))
        status = WorkflowStatus(log.machine.workflows.read(task).length, {name: 1})
        log.done(AppendJournal(task, fence, 0, status, (*records, Raised(error_type="Broken"))))
        log.done(Finish(task, fence, (SetError(TaskError("Broken", ""), None),)))

    for number, name in enumerate(["first", "never read", "second"], 1):
        log.submit(new(number, handler="flow", options=TaskOptions(unique_key="k"), signal=StartSignal(name, b"1")))
    fail_after_reading(ONE, "first")
    (earlier_run,) = log.machine.tasks
    log.done(RetryTask(ONE, choice="start"))
    fail_after_reading(earlier_run, "second")
    log.wait(2 * TOMBSTONE_MS)
    fail_after_reading(ONE, "first", Tick())  # The journal is as long as at the first failure.
    (later_run,) = log.machine.tasks
    assert later_run != earlier_run
