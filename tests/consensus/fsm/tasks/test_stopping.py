"""Attempts that keep what they hold until their handlers have stopped."""

import pytest

from quorate.consensus.protocol.commands import Claim, Finish, Limits, ReportStop, SetError, SetLimits, SetNamespace
from quorate.scheduling.model.options import TaskOptions, Throttle
from quorate.scheduling.model.task import Retry, TaskError
from tests.consensus.fsm.harness import LogHarness, check_invariants, id_of, new


def can_claim(log: LogHarness, number: int) -> bool:
    check_invariants(log.machine)
    return log.done(Claim("b", 1, ((id_of(number), log.task(number).started_attempts),)), "b") != [""]


def two_peers() -> LogHarness:
    log = LogHarness()
    log.open("a")
    log.open("b")
    return log


@pytest.mark.parametrize("restarts", [False, True])
def test_retry_waits_until_the_handler_stops_or_its_peer_is_lost(restarts: bool) -> None:
    log = two_peers()
    log.submit(new(1, retry=Retry(max=1)))
    fence = log.claim(1)
    log.done(Finish(id_of(1), fence, (SetError(TaskError("TimeoutError", ""), 0),), is_running=True))
    assert (log.state(1), can_claim(log, 1)) == ("ready", False)
    log.rejected(ReportStop(id_of(1), fence + 1, "", True), "stale_fence", "fence")
    if restarts:
        log.open("a", 2)
    else:
        log.done(ReportStop(id_of(1), fence, "", True))
    assert can_claim(log, 1)


@pytest.mark.parametrize("options", [TaskOptions(throttle=Throttle("k", running=1)), TaskOptions(unique_key="k")])
def test_cancelled_attempt_blocks_its_throttle_and_unique_key_until_it_stops(options: TaskOptions) -> None:
    log = two_peers()
    log.submit(new(1, options=options))
    fence = log.claim(1)
    log.cancel(1)
    log.submit(new(2, options=options))
    log.done(ReportStop(id_of(1), fence, "stack", False))
    assert not can_claim(log, 2)
    log.done(ReportStop(id_of(1), fence, "", True))
    assert can_claim(log, 2)


def test_stack_replaces_the_record_of_a_cancelled_task() -> None:
    log = two_peers()
    log.submit(new(1))
    fence = log.claim(1)
    log.cancel(1)
    log.done(ReportStop(id_of(1), fence, "stack", False))
    record = log.machine.tombstones[id_of(1)].record
    assert record is not None
    assert (record.state, record.error) == ("cancelled", TaskError("Cancelled", "enough", traceback="stack"))
    check_invariants(log.machine)


def test_stack_does_not_bring_back_a_row_that_has_expired_early() -> None:
    log = two_peers()
    log.done(SetLimits(Limits(history_rows=1)))
    log.submit(new(1), new(2))
    fence = log.claim(1)
    log.cancel(1)
    log.cancel(2)
    log.done(ReportStop(id_of(1), fence, "stack", False))
    assert log.machine.end_seq == 2


def test_stopping_attempt_uses_the_quota_but_is_not_counted_as_a_running_task() -> None:
    log = two_peers()
    log.done(SetNamespace("default", running=1))
    log.submit(new(1), new(2))
    log.claim(1)
    log.cancel(1)
    assert (log.machine.live_in("default"), log.machine.running_in("default")) == (1, 0)
    assert not can_claim(log, 2)
