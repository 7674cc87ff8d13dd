"""An attempt that blocks or ends its shared worker is named, and its neighbours are not charged for it."""

import asyncio
import os
import signal

import pytest
from structlog.testing import capture_logs

from quorate.node.system.host import ThreadUsage
from quorate.node.workers import culprits
from quorate.node.workers.culprits import ActivityWatch, describe_location
from quorate.node.workers.ipc import ABANDONED, NOTES, ActivityKind, SharedState
from quorate.scheduling.model.task import AttemptOutcome, Returned
from tests.node.workers import bad_handlers, handlers
from tests.node.workers.harness import error_type, is_alive, pool_harness, value_of

MODULES = (handlers.__name__, bad_handlers.__name__)


def requeued(outcome: AttemptOutcome) -> Returned:
    assert isinstance(outcome, Returned), outcome
    return outcome


def test_abandoned_attempt_enters_no_further_code_and_leaves_no_note() -> None:
    state = SharedState()
    note = state.enter(7, ActivityKind.STEP)
    state.abandon(7)
    assert [(activity.slot, activity.kind) for activity in state.activities()] == [(7, ActivityKind.STEP)]
    state.leave(note)
    assert state.enter(7, ActivityKind.LOOP) == ABANDONED
    assert state.activities() == []
    assert state.enter(8, ActivityKind.LOOP) != ABANDONED


def test_threads_beyond_the_limit_run_without_a_note() -> None:
    state = SharedState()
    notes = [state.enter(0, ActivityKind.CALL) for _ in range(NOTES + 1)]
    assert ABANDONED not in notes
    assert len(state.activities()) == NOTES
    for note in notes:
        state.leave(note)
    assert state.activities() == []


@pytest.mark.parametrize(
    ("wakes_per_s", "worker_cpu", "is_blocked"),
    [
        pytest.param(0, 0.0, True, id="sleeps"),
        pytest.param(0, 1.0, True, id="sleeps beside threads that compute"),
        pytest.param(100, 0.01, True, id="polls"),
        pytest.param(200, 1.0, False, id="waits for the GIL"),
    ],
)
def test_body_that_waits_for_the_gil_does_not_count_as_blocked(
    monkeypatch: pytest.MonkeyPatch, wakes_per_s: int, worker_cpu: float, is_blocked: bool
) -> None:
    now_s = 0
    monkeypatch.setattr(culprits, "thread_usage", lambda _pid, _thread: ThreadUsage(0.0, wakes_per_s * now_s))
    monkeypatch.setattr(culprits, "process_cpu_s", lambda _pid: worker_cpu * now_s)
    state = SharedState()
    state.enter(7, ActivityKind.BODY)
    watch, found_at = ActivityWatch(state), []
    for now_s in range(8):
        watch.sample(os.getpid(), 1.0)
        if watch.find_blocked(ActivityKind.BODY, 5.0):
            found_at.append(now_s)
    assert found_at == ([6, 7] if is_blocked else [])


def test_location_names_the_innermost_frames_of_the_application_first() -> None:
    stack = "".join(f'  File "/app/shop.py", line {line}, in f{line}\n    code\n' for line in (1, 2, 3))
    stack += f'  File "{asyncio.__file__}", line 4, in sleep\n'
    assert describe_location(stack) == " in f3 (shop.py:3), called from f2 (shop.py:2)"
    assert describe_location("") == ""


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["segfault", "block", "compute_with_gil", "sleep_with_gil"])
@pytest.mark.parametrize("handler", ["b.on_loop", "b.in_child_task"])
async def test_only_the_async_task_that_was_executing_is_blamed(handler: str, fault: str) -> None:
    async with pool_harness(processes=True, modules=MODULES, unresponsive_s=2.0) as harness:
        neighbour = harness.start_gated(handler="t.async_gate")
        await harness.wait_until_started(neighbour)
        with capture_logs() as events:
            culprit = harness.start(handler, {"fault": fault})
            outcome = requeued(await harness.outcome(culprit))
        assert outcome.group_size == 1
        assert f"{fault} (culprits.py:" in outcome.reason
        assert requeued(await harness.outcome(neighbour)).group_size == 0
        (named,) = [event for event in events if event["event"] == "culprit_found"]
        assert named["task"] == culprit.task
        assert f"in {fault}" in named["stack"]


@pytest.mark.slow
async def test_async_task_that_exits_the_process_is_named_although_it_leaves_no_stack() -> None:
    async with pool_harness(processes=True, modules=MODULES) as harness:
        neighbour = harness.start("b.wait_forever")
        await harness.wait_until_started(neighbour)
        with capture_logs() as events:
            culprit = harness.start("b.on_loop", {"fault": "exit_process"})
            assert requeued(await harness.outcome(culprit)).group_size == 1
        assert requeued(await harness.outcome(neighbour)).group_size == 0
        assert [event["task"] for event in events if event["event"] == "culprit_found"] == [culprit.task]


@pytest.mark.slow
async def test_synchronous_task_outlasts_a_blocked_loop_whose_victims_never_continue() -> None:
    async with pool_harness(processes=True, modules=MODULES, unresponsive_s=1.0) as harness:
        long_task, marker = harness.start_gated("long"), harness.directory / "continued"
        victim = harness.start("b.touch_after", {"gate": str(harness.gate("loop")), "path": str(marker)})
        await harness.wait_until_started(long_task, victim)
        pid = harness.pid_of(long_task)
        culprit = harness.start_gated("loop", handler="b.block_until")
        assert requeued(await harness.outcome(victim)).group_size == 0
        harness.gate("loop").touch()
        assert value_of(await harness.outcome(culprit)) is None
        harness.gate("long").touch()
        assert value_of(await harness.outcome(long_task)) == pid
        await harness.wait_until(lambda: not is_alive(pid), "the worker has been killed")
        assert not marker.exists()


@pytest.mark.slow
@pytest.mark.parametrize("processes", [True, False])
async def test_blocked_loop_does_not_use_up_the_timeout_of_a_neighbour(processes: bool) -> None:
    async with pool_harness(processes=processes, modules=MODULES, unresponsive_s=600.0) as harness:
        victim = harness.start_gated(handler="t.async_gate", timeout_s=2)
        await harness.wait_until_started(victim)
        harness.start_gated("loop", handler="b.block_until")
        assert requeued(await harness.outcome(victim)).group_size == 0


@pytest.mark.slow
async def test_brief_block_postpones_the_timeout_of_a_neighbour_but_not_of_the_culprit() -> None:
    async with pool_harness(processes=True, modules=MODULES) as harness:
        victim = harness.start_gated(handler="t.async_gate", timeout_s=2)
        await harness.wait_until_started(victim)
        job = harness.pool._jobs[victim.task, victim.fence]
        started_at = job.started_at
        culprit = harness.start("b.block_then_wait", {"seconds": 1.2}, timeout_s=2)
        assert error_type(await harness.outcome(culprit)) == "TimeoutError"
        await harness.outcome(victim)
        assert asyncio.get_running_loop().time() - started_at > 2.5


@pytest.mark.slow
async def test_unexplained_loss_halves_the_group_and_starts_no_worker_per_suspect() -> None:
    async with pool_harness(processes=True, modules=MODULES) as harness:
        size = 0
        for expected in (32, 8, 2):  # Each round spreads the attempts over four workers.
            attempts = [harness.start("b.wait_forever", group_size=size) for _ in range(size * 2 or 64)]
            await harness.wait_until_started(*attempts)
            busy = [worker for worker in harness.workers if worker.jobs]
            assert len(busy) == (4 if size else 1)
            assert all(worker.for_suspects == bool(size) for worker in busy)
            await harness.wait_until(lambda: not any(each.state.activities() for each in harness.workers), "all wait")
            for worker in busy:
                os.kill(worker.pid, signal.SIGKILL)
            assert {requeued(await harness.outcome(attempt)).group_size for attempt in attempts} == {expected}
            size = expected


@pytest.mark.slow
async def test_handler_of_a_culprit_stays_out_of_the_ordinary_worker() -> None:
    async with pool_harness(processes=True, modules=MODULES) as harness:
        await harness.run("b.on_loop", {"fault": "segfault"})
        neighbour = harness.start_gated()
        await harness.wait_until_started(neighbour)
        assert requeued(await harness.run("b.on_loop", {"fault": "segfault"})).group_size == 1
        harness.open_gates()
        assert value_of(await harness.outcome(neighbour))


@pytest.mark.slow
async def test_first_doubt_about_a_few_attempts_isolates_none_of_them() -> None:
    async with pool_harness(processes=True, modules=MODULES) as harness:
        attempts = [harness.start_gated(name) for name in ("first", "second")]
        await harness.wait_until_started(*attempts)
        os.kill(harness.pid_of(attempts[0]), signal.SIGKILL)
        assert [requeued(await harness.outcome(attempt)).group_size for attempt in attempts] == [2, 2]


@pytest.mark.slow
async def test_bystander_does_not_wait_for_the_attempts_of_a_suspected_handler() -> None:
    async with pool_harness(processes=True, modules=MODULES) as harness:
        await harness.run("b.on_loop", {"fault": "segfault"})
        culprits = [harness.start("b.on_loop", {"fault": "segfault"}) for _ in range(20)]
        bystander = harness.start("b.wait_forever", group_size=2)
        await harness.wait_until_started(bystander)
        job = harness.pool._jobs[bystander.task, bystander.fence]
        assert job.worker is not None
        assert list(job.worker.jobs.values()) == [job]
        assert any((culprit.task, culprit.fence) in harness.pool._jobs for culprit in culprits)
