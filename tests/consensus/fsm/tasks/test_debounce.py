"""Tests for debounced tasks, which later submissions with the same unique key replace and postpone."""

from typing import Any

import pytest
from msgspec.structs import replace

from quorate.consensus.protocol.commands import Claim, Limits, Refused, RetryTask, SetLimits, Submit, WithdrawClaim
from quorate.consensus.protocol.commands.resources import SetNamespace
from quorate.scheduling.model.options import HandlerCall, Throttle
from quorate.scheduling.model.task import NewTask, Retry, TaskOptions
from tests.consensus.fsm.harness import LogHarness, check_invariants, copy_of, id_of, new, ready_head

OPTIONS = TaskOptions(unique_key="u", debounce_ms=100, debounce_max_ms=300)


def debounced(number: int, options: TaskOptions = OPTIONS, **overrides: Any) -> NewTask:
    return new(number, options=options, **{"args": b"[%d]" % number} | overrides)


def start_first(log: LogHarness, **overrides: Any) -> None:
    log.submit(debounced(1, **overrides))
    log.wait(100)
    log.claim(1)


def test_duplicate_replaces_the_arguments_and_restarts_the_wait(log: LogHarness) -> None:
    log.submit(debounced(1))
    log.wait(80)
    assert (log.submit(debounced(2)), log.kinds(), log.task(1).args) == ([id_of(1)], ["debounced"], b"[2]")
    log.wait(98)
    assert log.state(1) == "scheduled"
    log.wait(0)
    assert log.state(1) == "ready"


@pytest.mark.parametrize("later_max_ms", [0, 300, 9_000])
def test_limit_counts_from_the_first_submission_even_after_a_restore(log: LogHarness, later_max_ms: int) -> None:
    log.submit(debounced(1))
    for number in range(2, 7):
        log.wait(48)
        log.machine = copy_of(log.machine)
        log.submit(debounced(number, replace(OPTIONS, debounce_max_ms=later_max_ms)))
    log.wait(48)
    assert log.state(1) == "scheduled"
    log.wait(0)
    assert log.state(1) == "ready"


def test_step_of_the_wall_clock_does_not_end_the_wait(log: LogHarness) -> None:
    log.submit(debounced(1))
    log.wall_ms += 3_000
    log.submit(debounced(2))
    log.wall_ms += 3_000
    log.wait(50)
    assert log.state(1) == "scheduled"


def test_claim_that_loses_the_race_with_a_duplicate_is_not_granted(log: LogHarness) -> None:
    log.submit(debounced(1))
    log.wait(100)
    log.submit(debounced(2))
    assert (log.done(Claim("a", 1, ((id_of(1), 0),))), log.state(1)) == ([""], "scheduled")


def test_overdue_task_keeps_its_place_in_the_queue(log: LogHarness) -> None:
    log.submit(debounced(1))
    log.wait(300)
    log.submit(new(2))
    log.submit(debounced(3))
    assert [task.args for task in ready_head(log.machine, ["h"], 2)] == [b"[3]", b"{}"]


@pytest.mark.parametrize("end", [LogHarness.succeed, LogHarness.fail, LogHarness.cancel])
def test_submission_after_the_start_creates_a_task_that_runs_afterwards(log: LogHarness, end: Any) -> None:
    start_first(log)
    assert log.submit(debounced(2)) == log.submit(debounced(3)) == [id_of(2)]
    log.wait(400)
    assert (log.task(1).args, log.task(2).args, log.state(2)) == (b"[1]", b"[3]", "blocked")
    check_invariants(log.machine)
    end(log, 1)
    assert log.state(2) == "ready"


def test_retry_with_older_arguments_cannot_follow_the_next_task(log: LogHarness) -> None:
    start_first(log, retry=Retry(max=1))
    log.fail(1, retry_ms=500)
    assert log.submit(debounced(2)) == [id_of(2)]
    log.wait(500)
    assert (log.state(1), log.state(2)) == ("ready", "blocked")
    log.claim(1)
    log.fail(1)
    log.rejected(RetryTask(id_of(1)), "superseded_task")


def test_next_task_supersedes_a_debounced_one_behind_which_a_retry_waits(log: LogHarness) -> None:
    log.submit(new(9, options=TaskOptions(unique_key="u")))
    log.claim(9)
    log.fail(9)
    start_first(log)
    assert not isinstance(log.retry_from_history(9), Refused)
    log.submit(debounced(2))
    log.cancel(2)
    log.fail(1)
    log.wait(0)
    log.rejected(RetryTask(id_of(1), lookup_index=log.machine.index), "superseded_task")


def test_held_task_is_not_replaced_by_a_later_one_in_its_batch(log: LogHarness) -> None:
    assert log.submit(debounced(1, held=True), debounced(2)) == [id_of(1), id_of(2)]
    assert (log.state(1), log.state(2)) == ("held", "blocked")


def test_task_whose_claim_was_withdrawn_is_replaced(log: LogHarness) -> None:
    log.submit(debounced(1))
    log.wait(100)
    (fence,) = log.done(Claim("a", 1, ((id_of(1), 0),), True))
    log.done(WithdrawClaim(id_of(1), int(fence), "busy"))
    assert log.submit(debounced(2)) == [id_of(1)]


def test_task_that_failed_before_its_first_attempt_is_not_replaced(log: LogHarness) -> None:
    log.submit(debounced(1, replace(OPTIONS, total_timeout_ms=50, on_failure=HandlerCall("h", b"{}"))))
    log.wait(50)
    assert log.submit(debounced(2)) == [id_of(2)]


def test_task_does_not_overtake_a_running_one_when_the_task_between_them_times_out(log: LogHarness) -> None:
    start_first(log)
    log.submit(debounced(2, replace(OPTIONS, total_timeout_ms=50, on_failure=HandlerCall("h", b"{}"))))
    log.wait(50)
    log.submit(debounced(3))
    log.run(2)
    log.wait(100)
    assert (log.state(2), ready_head(log.machine, ["h"], 1)) == ("failed", [])
    log.succeed(1)
    log.run(3)


def test_repeated_requests_neither_restore_older_arguments_nor_postpone(log: LogHarness) -> None:
    for number in (1, 2, 3):
        log.submit(debounced(number, key=f"k{number}", digest=b"%d" % number))
    for number in (1, 2):
        assert log.submit(debounced(10 + number, key=f"k{number}", digest=b"%d" % number)) == [id_of(1)]
        assert (log.kinds(), log.task(1).args) == ([], b"[3]")


def test_batch_keeps_its_last_arguments_and_redirects_dependents(log: LogHarness) -> None:
    start_first(log)
    assert log.submit(debounced(2), debounced(3), new(4, after=(3,)), debounced(5)) == list(map(id_of, (2, 2, 4, 2)))
    assert (log.task(2).args, log.task(2).after, log.task(4).after) == (b"[5]", (id_of(1),), (id_of(2),))


def test_other_handlers_and_namespaces_are_not_replaced(log: LogHarness) -> None:
    for task in (debounced(1), debounced(2, handler="g"), debounced(3, namespace="other")):
        assert log.submit(task) == [task.id]


def test_submissions_without_debounce_neither_replace_nor_are_replaced(log: LogHarness) -> None:
    plain = TaskOptions(unique_key="u")
    log.submit(debounced(1, plain))
    assert log.submit(debounced(2)) == log.submit(debounced(3, plain)) == [id_of(2)]
    assert (log.task(1).args, log.task(2).args, log.state(2)) == (b"[1]", b"[2]", "blocked")


def test_options_are_replaced_together_with_the_principal(log: LogHarness) -> None:
    first = replace(OPTIONS, on_failure=HandlerCall("g", b"[0]"), throttle=Throttle("t", 1), at_deadline="cancel")
    log.submit(debounced(1, first, principal="guest", labels={"a": "1"}, deadline_in_ms=150))
    log.wait(100)
    log.submit(debounced(2, principal="admin", queue="vip", priority=5))
    log.wait(100)
    task = log.task(1)
    assert (task.options, task.labels, task.principal, task.queue, task.priority) == (OPTIONS, None, "admin", "vip", 5)


@pytest.mark.parametrize(("limit", "state"), [("expires_in_ms", "cancelled"), ("total_timeout_ms", "failed")])
def test_time_limits_count_from_the_latest_submission(log: LogHarness, limit: str, state: str) -> None:
    options = replace(OPTIONS, **{limit: 150})
    log.submit(debounced(1, options))
    log.wait(90)
    log.submit(debounced(2, options))
    log.wait(140)
    assert log.state(1) == "ready"
    log.wait(10)
    assert log.state(1) == state


def test_only_growth_counts_towards_the_size_limit(log: LogHarness) -> None:
    log.submit(debounced(1, args=b"1" * 900))
    log.done(SetLimits(Limits(live_bytes=1_000)))
    log.submit(debounced(2, args=b"2" * 1_000))
    log.rejected(Submit((debounced(3, args=b"3" * 1_001),), log.machine.index), "too_many_bytes")
    log.done(SetLimits(Limits(live_bytes=100)))
    log.submit(debounced(4, args=b"4" * 500))
    assert log.machine._store.live_bytes == 500


def test_duplicate_needs_no_quota_but_an_open_namespace(log: LogHarness) -> None:
    log.done(SetNamespace("default", live=1, rate=1))
    assert log.submit(debounced(1)) == log.submit(debounced(2))
    log.done(SetNamespace("default", closed=True))
    log.rejected(Submit((debounced(3),), log.machine.index), "namespace_closed", "namespace")
