"""The state machine's part of throttled workflows, and its search for deadlocks."""

from collections.abc import Iterator
from random import Random
from typing import Any

import pytest

from quorate.consensus.protocol.commands import Cancel, Claim, MakeReady, RetryTask, SetNamespace
from quorate.scheduling.model.journal import CallCancelled, Restart, Suspend, encode_subset
from quorate.scheduling.model.options import HandlerCall, TaskOptions, Throttle
from quorate.scheduling.model.task import NewTask
from tests.consensus.fsm.harness import check_invariants, copy_of, id_of, new
from tests.consensus.fsm.workflows.workflow_harness import WorkflowHarness


def limit(key: str = "k", running: int = 1, **fields: Any) -> TaskOptions:
    return TaskOptions(throttle=Throttle(key, running), **fields)


class ThrottleHarness(WorkflowHarness):
    def children(self, number: int) -> list[Any]:
        record = self.machine.workflows.get(id_of(number))
        assert record is not None
        return record.children

    def wait_for(self, number: int, *awaited: int) -> None:
        bitmap = encode_subset(set(map(id_of, awaited)), self.children(number))
        self.end(number, Suspend(self.status(number), None, "children", awaited_children=bitmap))

    def is_throttled(self, number: int) -> bool:
        return self.machine.blocking_reason(self.task(number)) == "throttled"


@pytest.fixture
def log() -> Iterator[ThrottleHarness]:
    harness = ThrottleHarness()
    yield harness
    check_invariants(harness.machine)


def test_long_queue_has_no_timer_and_no_entry_in_the_ready_queue(log: ThrottleHarness) -> None:
    log.start(1, options=limit())
    log.suspend(1)
    log.submit(*[new(number, handler="flow", options=limit()) for number in range(2, 2_002)])
    for machine in (log.machine, copy_of(log.machine, 1 << 20)):
        assert (machine.ready_count, machine._housekeeper.next_due()) == (0, (None, None))
    log.signal(1)
    assert (log.machine.ready_count, log.is_throttled(1)) == (1, False)


def test_holder_can_make_a_call_although_its_queue_fills_the_quota(log: ThrottleHarness) -> None:
    log.done(SetNamespace("default", live=3))
    log.start(1, options=limit())
    log.submit(*[new(number, handler="flow", options=limit()) for number in (2, 3)])
    log.call(1, new(4))
    log.rejected(log.calling(1, new(5)), "quota", "namespace")


def test_failure_handler_runs_before_the_next_workflow(log: ThrottleHarness) -> None:
    log.start(1, options=limit(on_failure=HandlerCall("h", b"{}")))
    log.submit(new(2, options=limit()))
    log.wait(10)
    log.raise_error(1)
    assert log.is_throttled(2)
    log.run(1)
    assert not log.is_throttled(2)


def test_retry_that_waits_for_its_key_is_cancelled_at_once(log: ThrottleHarness) -> None:
    log.start(1, options=limit())
    log.raise_error(1)
    log.start(2, options=limit())
    log.done(RetryTask(id_of(1)))
    log.cancel(1)
    assert log.state(1) == "cancelled"


def test_retry_behind_its_own_stopping_child_is_not_deadlocked(log: ThrottleHarness) -> None:
    log.start(1, options=limit())
    log.call(1, new(2))
    log.claim(2)
    log.raise_error(1)
    log.done(RetryTask(id_of(1)))
    assert log.is_throttled(1)


def test_deadlock_is_found_when_a_delay_ends(log: ThrottleHarness) -> None:
    log.start(1, options=limit())
    log.call(1, new(2, options=limit(), delay_ms=100))
    log.wait_for(1, 2)
    log.wait(100)
    assert (log.state(1), log.state(2)) == ("ready", "failed")


def test_deadlock_is_found_when_the_limit_is_lowered(log: ThrottleHarness) -> None:
    log.start(1, options=limit(running=2))
    log.call(1, new(2, options=limit(running=2)))
    log.wait_for(1, 2)
    log.submit(new(3, options=limit()))
    assert (log.state(2), log.state(3)) == ("failed", "ready")


def test_child_that_depends_on_the_queue_fails_instead_of_its_dependency(log: ThrottleHarness) -> None:
    log.start(1, options=limit())
    log.submit(new(2, options=limit()), new(3))
    log.call(1, new(4, after=(2, 3)))
    log.wait_for(1, 4)
    assert log.state(4) == "blocked"
    log.run(3)
    assert (log.state(2), log.state(4)) == ("ready", "failed")


def test_child_that_will_expire_is_not_deadlocked(log: ThrottleHarness) -> None:
    log.start(1, options=limit())
    log.call(1, new(2, options=limit(expires_in_ms=100)))
    log.wait_for(1, 2)
    log.wait(100)
    assert log.ended(2).reason == "expired"


def draw_workflow(rng: Random, number: int, live: list[int]) -> NewTask:
    options = rng.choice((None, limit("a"), limit("b", 2), limit("c", rng.choice((1, 2)))))
    after = rng.sample(live, min(len(live), rng.choice((0, 0, 0, 2))))
    return new(number, handler="flow", options=options, after=after, held=rng.random() < 0.1)


def finish_randomly(log: ThrottleHarness, rng: Random, number: int, child: NewTask, live: list[int]) -> None:
    children = log.children(number)
    if children and rng.random() < 0.2:
        log.done(log.writing(number, CallCancelled(rng.choice(children))))
    action = rng.choice(("call",) * 5 + ("return", "raise", "restart"))
    if action == "call":
        log.call(number, child)
        log.wait_for(number, live[-1], *rng.sample(live, len(live) // 2))
    elif action == "restart":
        log.end(number, Restart(log.status(number), b"{}"))
    elif action == "return":
        log.succeed(number)
    else:
        log.raise_error(number)


@pytest.mark.parametrize("seed", [0, *[pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 8)]])
def test_random_workflows_leave_no_deadlock_and_restore_from_every_snapshot(log: ThrottleHarness, seed: int) -> None:
    rng = Random(seed)
    for step in range(1, 120):
        live = [number for number in range(step) if id_of(number) in log.machine.tasks]
        startable = [number for number in live if log.state(number) == "ready" and not log.is_throttled(number)]
        workflow = draw_workflow(rng, step, live)
        if startable:
            number = rng.choice(startable)
            log.done(Claim("a", 1, ((id_of(number), log.task(number).started_attempts),)))
            finish_randomly(log, rng, number, workflow, [*live, step])
        else:
            log.submit(workflow)
        check_invariants(log.machine)
        target, held = id_of(rng.randrange(step)), [number for number in live if log.state(number) == "held"]
        release = MakeReady(id_of(held[0]) if held else target)
        log.do(rng.choice((release, release, RetryTask(target), Cancel(target, force=rng.random() < 0.5))))
    errors = [each.record.error for each in log.machine.tombstones.values() if each.record is not None]
    assert "ThrottleDeadlockError" in [error.type for error in errors if error is not None]
