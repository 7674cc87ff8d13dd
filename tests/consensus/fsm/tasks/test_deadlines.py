"""Tests for task deadlines and total timeouts."""

from typing import Any

import pytest

from quorate.scheduling.model.options import HandlerCall
from quorate.scheduling.model.task import NewTask, Retry, State, Task, TaskOptions
from tests.consensus.fsm.harness import START_MS, LogHarness, check_invariants, id_of, is_due, new, ready_head

SOON_MS = 5_000


def due(number: int, at_deadline: str, **overrides: Any) -> NewTask:
    return new(number, deadline_ms=START_MS + SOON_MS, options=TaskOptions(at_deadline=at_deadline), **overrides)  # type: ignore[arg-type]


def total(number: int, total_ms: int, **overrides: Any) -> NewTask:
    return new(number, options=TaskOptions(total_timeout_ms=total_ms), **overrides)


def ended(log: LogHarness, number: int) -> Task:
    record = log.machine.tombstones[id_of(number)].record
    assert record is not None
    return record


def in_every_state() -> LogHarness:
    """Return a test harness with one task in each unfinished state.

    Each task is set to be cancelled at its deadline.
    """
    log = LogHarness()
    log.open()
    log.submit(
        due(1, "cancel", held=True),
        due(2, "cancel", not_before_ms=START_MS + 60_000),
        due(3, "cancel", after=(1,)),
        due(4, "cancel"),
        due(5, "cancel"),
    )
    log.claim(5)
    return log


def test_deadline_cancels_task_in_any_state() -> None:
    log = in_every_state()
    log.wait(SOON_MS - 100)
    assert [log.state(number) for number in range(1, 6)] == ["held", "scheduled", "blocked", "ready", "running"]
    log.wait(200)
    assert {(ended(log, number).state, ended(log, number).reason) for number in range(1, 6)} == {
        (State.CANCELLED, "deadline")
    }
    check_invariants(log.machine)


def plans(task: Task) -> list[tuple[str, str, str]]:
    assert task.runtime is not None
    return [(plan.failure, plan.action, plan.outcome) for plan in task.runtime.plans]


def test_task_records_which_action_was_taken_when_its_deadline_or_total_timeout_passed() -> None:
    log = in_every_state()
    handled = TaskOptions(total_timeout_ms=SOON_MS, on_failure=HandlerCall("h", b"{}"))
    log.submit(total(6, SOON_MS, held=True), new(7, options=handled), due(8, "cancel", retry=Retry(1)))
    log.claim(8)
    log.fail(8, retry_ms=SOON_MS)
    log.wait(SOON_MS + 100)
    for number in range(1, 6):
        assert plans(ended(log, number))[-1:] == [("deadline", "cancel", "ended")]
    assert plans(ended(log, 6)) == [("deadline", "fail", "ended")]
    assert plans(log.task(7)) == [("deadline", "failure_handler", "")]
    assert plans(ended(log, 8)) == [("handler_error", "retry", "failed_again"), ("deadline", "cancel", "ended")]
    check_invariants(log.machine)


def test_state_machine_schedules_timer_for_task_deadline() -> None:
    log = in_every_state()
    _, by_wall = log.machine.next_due()
    assert by_wall == START_MS + SOON_MS
    assert not is_due(log.machine, log.elapsed, START_MS + SOON_MS - 1)
    assert is_due(log.machine, log.elapsed, START_MS + SOON_MS)


def test_missed_deadline_can_raise_task_priority_without_stopping_the_running_attempt(log: LogHarness) -> None:
    log.submit(new(1, priority=50), due(2, "escalate"), due(3, "escalate"), due(4, "escalate", held=True))
    log.claim(3)
    log.wait(SOON_MS // 2)
    log.open()
    log.wait(SOON_MS // 2)
    assert [task.id for task in ready_head(log.machine, ["h"], 9)] == [id_of(2), id_of(1)]
    assert (log.state(3), log.state(4), log.task(4).priority) == ("running", "held", 100)
    log.wait(60_000)
    assert log.kinds().count("escalated") == 0, "a deadline must fire only once"
    check_invariants(log.machine)


def test_missed_deadline_has_no_effect_on_task_if_no_action_is_configured() -> None:
    log = LogHarness()
    log.submit(due(1, "nothing"), new(2, deadline_ms=START_MS + SOON_MS))
    log.wait(SOON_MS * 2)
    assert (log.state(1), log.state(2)) == ("ready", "ready")


def test_total_timeout_includes_retry_delays(log: LogHarness) -> None:
    log.submit(total(1, SOON_MS, retry=Retry(max=100, schedule=(2.0,))))
    for _ in range(2):
        log.claim(1)
        log.fail(1, retry_ms=2_000)
        log.wait(2_000)
    assert log.state(1) == "ready"
    log.wait(1_000)
    assert log.state(1) == "failed"
    assert ended(log, 1).error is not None
    assert ended(log, 1).error.type == "TotalTimeout"  # type: ignore[union-attr]


def test_manual_retry_restarts_total_timeout() -> None:
    from quorate.consensus.protocol.commands import RetryTask

    log = LogHarness()
    log.submit(total(1, SOON_MS))
    log.wait(SOON_MS)
    assert log.state(1) == "failed"
    log.done(RetryTask(id_of(1)))
    log.wait(SOON_MS - 100)
    assert log.state(1) == "ready"
    log.wait(200)
    assert log.state(1) == "failed"


def test_wall_clock_jump_affects_deadlines_but_not_total_timeouts() -> None:
    log = LogHarness()
    log.submit(due(1, "cancel"), total(2, SOON_MS))
    log.wall_ms += 10 * SOON_MS
    log.entry([])
    assert (log.state(1), log.state(2)) == ("cancelled", "ready")
    log.elapsed += SOON_MS
    log.entry([])
    assert log.state(2) == "failed"


@pytest.mark.parametrize("at_deadline", ["cancel", "escalate"])
def test_simultaneous_deadlines_are_processed_in_batches(at_deadline: str) -> None:
    log = LogHarness()
    log.submit(*[due(number, at_deadline) for number in range(1, 2_501)])
    log.wait(SOON_MS)
    for _ in range(4):
        assert is_due(log.machine, log.elapsed, log.wall_ms)
        log.entry([])
        if not is_due(log.machine, log.elapsed, log.wall_ms):
            break
    kind = "cancelled" if at_deadline == "cancel" else "escalated"
    met = [sum(event.kind == kind for event in change.events) for change in log.changes]
    assert sum(met) == 2_500
    assert max(met) <= 1_000
