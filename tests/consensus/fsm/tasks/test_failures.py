"""Tests for retries, failure handlers, snoozes and recovery plans."""

import pytest

from quorate.consensus.fsm.tasks import failures
from quorate.consensus.protocol.commands import (
    Finish,
    OpenSession,
    OutcomeOp,
    PeerDescriptor,
    RetryTask,
    SnoozeAttempt,
)
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.model.options import HandlerCall, TaskOptions
from quorate.scheduling.model.task import Retry
from tests.consensus.fsm.harness import LogHarness, check_invariants, id_of, new

HANDLED = TaskOptions(on_failure=HandlerCall("g", b'{"x":1}'))


def finish(log: LogHarness, number: int, outcome: OutcomeOp) -> None:
    log.done(Finish(id_of(number), log.task(number).fence, (outcome,)))


def log_with_running_task(**overrides: object) -> LogHarness:
    log = LogHarness()
    log.open()
    log.submit(new(1, **overrides))
    return log


def test_snoozing_task_counts_towards_snooze_limit_but_not_retry_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(failures, "SNOOZES_MAX", 2)
    log = log_with_running_task()
    for _ in range(2):
        log.claim(1)
        finish(log, 1, SnoozeAttempt(500, "not yet"))
        assert (log.state(1), log.task(1).failures) == ("scheduled", 0)
        log.wait(500)
    log.claim(1)
    finish(log, 1, SnoozeAttempt(500))
    assert log.state(1) == "failed"
    error = log.record(1).error
    assert error is not None
    assert (error.type, error.text) == ("TooManySnoozes", "the task reached the limit of 2 snoozes")


def test_task_can_be_cancelled_during_failure_handler() -> None:
    log = log_with_running_task(options=HANDLED)
    log.claim(1)
    log.fail(1)
    log.claim(1)
    log.cancel(1)
    assert log.state(1) == "cancelled"


def test_manual_retry_runs_task_handler_instead_of_failure_handler() -> None:
    log = log_with_running_task(options=HANDLED)
    log.claim(1)
    log.fail(1)
    log.claim(1)
    log.succeed(1)
    assert log.state(1) == "failed"
    log.done(RetryTask(id_of(1)))
    assert (log.task(1).current_handler, log.task(1).failures) == ("h", 0)


def test_failure_handler_of_task_starts_immediately_when_its_dependency_fails(log: LogHarness) -> None:
    log.submit(new(1), new(2), new(3, after=(1, 2), options=HANDLED))
    log.claim(1)
    log.fail(1)
    assert (log.state(3), log.task(3).current_handler, log.task(3).pending_dependencies) == ("ready", "g", 0)
    log.run(2)
    log.claim(3)
    log.succeed(3)
    error = log.record(3).error
    assert (log.state(3), error and error.type) == ("failed", "DependencyFailed")
    check_invariants(log.machine)


def test_failure_handler_starts_when_task_attempt_times_out() -> None:
    log = log_with_running_task(timeout_ms=100, options=HANDLED)
    log.claim(1)
    log.leases.peers["a"] = 1 << 40
    log.wait(100 + log.machine.limits.attempt_grace_ms)
    task = log.task(1)
    assert task.current_handler == "g"
    assert task.runtime is not None
    assert [(entry.failure, entry.action) for entry in task.runtime.plans] == [("timeout", "failure_handler")]


def test_task_keeps_its_latest_recovery_decisions_with_their_outcomes() -> None:
    log = log_with_running_task(retry=Retry(max=9, schedule=(0,)))
    log.submit(new(2, after=(1,)))
    for _ in range(5):
        log.claim(1)
        log.fail(1, 0)
        log.wait(0)
    log.run(1)
    runtime = log.record(1).runtime
    assert runtime is not None
    assert [(entry.attempt, entry.outcome, entry.dependents) for entry in runtime.plans] == [
        (2, "failed_again", 1),
        (3, "failed_again", 1),
        (4, "failed_again", 1),
        (5, "succeeded", 1),
    ]


def test_task_interrupted_by_peer_failure_is_requeued_without_using_a_retry() -> None:
    log = log_with_running_task()
    log.claim(1)
    log.wait(10_000)
    task = log.task(1)
    assert (task.state, task.failures) == ("ready", 0)
    assert task.runtime is not None
    assert [(entry.failure, entry.action) for entry in task.runtime.plans] == [("peer_lost", "retry")]


def test_latest_declaration_is_used_when_peers_declare_different_handler_options() -> None:
    log = LogHarness()
    for peer, timeout_ms in (("a", 1_000), ("b", 2_000)):
        info = PeerDescriptor("", 1, ("h",), declared=(Declaration("h", timeout_ms=timeout_ms),))
        log.done(OpenSession(peer, 1, 5_000, info), peer)
    log.open("c")
    declared = log.machine.handlers["h"].declared
    assert declared == Declaration("h", timeout_ms=2_000)
    assert log.machine.sessions["b"].info.declared == (), "declarations are stored only in the handler table"
    check_invariants(log.machine)
