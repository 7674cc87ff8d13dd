"""Tests for `expires`, which drops a task that has not started in time."""

from typing import Any

import pytest

from quorate.consensus.protocol.commands import Claim, Pause, RetryTask
from quorate.scheduling.model.options import Constraint, HandlerCall, TaskOptions, Throttle
from quorate.scheduling.model.task import NewTask, Retry
from tests.consensus.fsm.harness import START_MS, LogHarness, check_invariants, copy_of, id_of, new

LIMIT_MS = 1_000
RELATIVE: dict[str, Any] = {"expires_in_ms": LIMIT_MS}
ABSOLUTE: dict[str, Any] = {"expires_at_ms": START_MS + LIMIT_MS}
BOTH = pytest.mark.parametrize("limit", [RELATIVE, ABSOLUTE], ids=["relative", "absolute"])
GATE = Throttle("gate", running=1)


def expiring(number: int, limit: dict[str, Any] = RELATIVE, **overrides: Any) -> NewTask:
    return new(number, options=TaskOptions(**limit), **overrides)


@BOTH
@pytest.mark.parametrize(
    ("fields", "options"),
    [
        pytest.param({}, {}, id="ready"),
        pytest.param({"held": True}, {}, id="held"),
        pytest.param({"after": (1,)}, {}, id="blocked"),
        pytest.param({"delay_ms": 60_000}, {}, id="scheduled"),
        pytest.param({"queue": "paused"}, {}, id="paused"),
        pytest.param({}, {"throttle": GATE}, id="throttled"),
        pytest.param({}, {"where": (Constraint("region", "=", ("mars",)),)}, id="no eligible peer"),
        pytest.param({}, {"on_failure": HandlerCall("h", b"{}")}, id="failure handler"),
    ],
)
def test_waiting_task_expires_and_fails_its_dependents(
    limit: dict[str, Any], fields: dict[str, Any], options: dict[str, Any]
) -> None:
    log = LogHarness()
    log.done(Pause("queue", "default/paused"))
    log.submit(new(1, options=TaskOptions(throttle=GATE)), expiring(2, limit | options, **fields), new(3, after=(2,)))
    log.wait(LIMIT_MS - 20)
    log.machine = copy_of(log.machine)
    assert log.state(2) != "cancelled"
    log.wait(20)
    expired = log.machine.tombstones[id_of(2)].record
    assert expired is not None
    assert (expired.state, expired.reason, log.state(3)) == ("cancelled", "expired", "failed")
    check_invariants(log.machine)


@BOTH
def test_claim_in_the_entry_that_passes_the_limit_is_rejected(log: LogHarness, limit: dict[str, Any]) -> None:
    log.submit(expiring(1, limit))
    log.elapsed += LIMIT_MS
    log.wall_ms += LIMIT_MS
    assert log.done(Claim("a", 1, ((id_of(1), 0),)), "a") == [""]
    assert log.state(1) == "cancelled"


@BOTH
def test_started_task_and_its_retry_do_not_expire(log: LogHarness, limit: dict[str, Any]) -> None:
    log.submit(expiring(1, limit), expiring(2, limit, retry=Retry(max=1)))
    log.claim(1)
    log.claim(2)
    log.fail(2, retry_ms=10)
    log.wait(2 * LIMIT_MS)
    assert (log.state(1), log.state(2)) == ("running", "ready")
    check_invariants(log.machine)


def test_wall_clock_jump_affects_only_an_absolute_limit() -> None:
    log = LogHarness()
    log.submit(expiring(1), expiring(2, ABSOLUTE))
    log.wall_ms += 100 * LIMIT_MS
    log.entry([])
    assert (log.state(1), log.state(2)) == ("ready", "cancelled")
    log.elapsed += LIMIT_MS
    log.entry([])
    assert log.state(1) == "cancelled"


def test_failure_handler_and_manual_retry_of_a_task_that_never_started_do_not_expire(log: LogHarness) -> None:
    handled = expiring(2, RELATIVE | {"on_failure": HandlerCall("h", b"{}")}, after=(1,))
    log.submit(new(1), handled, expiring(3, after=(1,)))
    log.claim(1)
    log.fail(1)
    for number in (1, 3):
        log.done(RetryTask(id_of(number)))
    log.wait(2 * LIMIT_MS)
    assert (log.state(2), log.state(3)) == ("ready", "blocked")
    check_invariants(log.machine)
