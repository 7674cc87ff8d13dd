"""An attempt that blocks or ends its shared worker is named, and its neighbours are not charged for it."""

import asyncio
import itertools
import os
import signal
from typing import Any

import pytest
from structlog.testing import capture_logs

from quorate.node.system.host import ThreadUsage
from quorate.node.workers.pool import health
from quorate.node.workers.pool.containment import DUMP_S
from quorate.node.workers.pool.culprits import describe_location
from quorate.node.workers.pool.health import GilHold
from quorate.node.workers.protocol.shared_state import ABANDONED, MAX_ACTIVITIES, Activity, ActivityKind, SharedState
from quorate.scheduling.model.task import Attempt, AttemptOutcome, Failed, Returned
from tests.node.workers import bad_handlers, handlers
from tests.node.workers.harness import PoolHarness, error_type, is_alive, pool_harness, value_of

MODULES = (handlers.__name__, bad_handlers.__name__)
CALL = ActivityKind.CALL
LOOP = ActivityKind.LOOP


def requeued(outcome: AttemptOutcome) -> Returned:
    assert isinstance(outcome, Returned), outcome
    return outcome


def test_abandoned_attempt_enters_no_further_code_and_leaves_no_activity() -> None:
    state = SharedState()
    activity_id = state.enter(7, CALL)
    state.abandon(7)
    assert [(activity.slot, activity.kind) for activity in state.activities()] == [(7, CALL)]
    state.leave(activity_id)
    assert state.enter(7, ActivityKind.LOOP) == ABANDONED
    assert state.activities() == []
    assert state.enter(8, ActivityKind.LOOP) != ABANDONED


def test_threads_beyond_the_limit_run_without_an_entry() -> None:
    state = SharedState()
    activity_ids = [state.enter(0, ActivityKind.CALL) for _ in range(MAX_ACTIVITIES + 1)]
    assert ABANDONED not in activity_ids
    assert len(state.activities()) == MAX_ACTIVITIES
    for activity_id in activity_ids:
        state.leave(activity_id)
    assert state.activities() == []


@pytest.mark.parametrize(
    ("threads", "holders"),
    [
        pytest.param([(CALL, "sleeps"), (CALL, "computes"), (LOOP, "sleeps")], [1], id="one computes"),
        pytest.param([(CALL, "waits"), (CALL, "sleeps"), (CALL, "sleeps")], [1, 2], id="several sleep"),
        pytest.param([(CALL, "sleeps"), (LOOP, "sleeps")], [0, 1], id="an asyncio task may wait for a lock"),
        pytest.param([(CALL, "waits")], [], id="all wait for it"),
    ],
)
def test_holder_of_the_gil_is_found_from_the_usage_of_the_threads(
    monkeypatch: pytest.MonkeyPatch, threads: list[tuple[ActivityKind, str]], holders: list[int]
) -> None:
    after_one_second = {"sleeps": ThreadUsage(0.0, 0), "computes": ThreadUsage(0.5, 0), "waits": ThreadUsage(0.01, 200)}
    monkeypatch.setattr(health, "thread_usage", lambda _pid, _thread: ThreadUsage(0.0, 0))
    hold = GilHold(0, [Activity(slot, slot, slot, 0.0, kind) for slot, (kind, _) in enumerate(threads)], now=0.0)
    monkeypatch.setattr(health, "thread_usage", lambda _pid, thread: after_one_second[threads[thread][1]])
    assert [activity.slot for activity in hold.find_holders(now=1.0)] == holders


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
async def test_holder_of_the_gil_is_named_with_its_stack_although_its_worker_dumps_it_late(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with pool_harness(processes=True, modules=MODULES, unresponsive_s=1.0) as harness:
        (worker,) = harness.workers
        dump_stacks = worker.dump_stacks

        def dump_late(now: float) -> None:
            worker.dumped_at = now
            asyncio.get_running_loop().call_later(2 * DUMP_S, dump_stacks, now)

        monkeypatch.setattr(worker, "dump_stacks", dump_late)
        await harness.wait_until_started(harness.start("b.wait_forever"))
        outcome = await harness.run("b.on_loop", {"fault": "sleep_with_gil"})
        assert "sleep_with_gil (culprits.py:" in requeued(outcome).reason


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
async def test_own_timeout_that_expires_during_a_stall_requeues_the_attempt() -> None:
    async with pool_harness(processes=True, modules=MODULES, unresponsive_s=600.0) as harness:
        victim = harness.start("b.wait_briefly", {"seconds": 3})
        await harness.wait_until_started(victim)
        harness.start_gated(handler="b.block_until")
        await harness.wait_until(lambda: harness.workers[0].watch.loop_blocked_s > 3, "the timeout has expired")
        harness.open_gates()
        assert "other attempts blocked the worker" in requeued(await harness.outcome(victim)).reason
        assert error_type(await harness.run("b.wait_briefly", {"seconds": 0.1})) == "TimeoutError"


@pytest.mark.slow
async def test_unexplained_loss_halves_the_group_and_starts_no_worker_per_suspect() -> None:
    async with pool_harness(processes=True, modules=MODULES) as harness:
        size = 0
        for expected in (32, 16, 8):
            attempts = [harness.start("b.wait_forever", group_size=size) for _ in range(size * 2 or 64)]
            await harness.wait_until_started(*attempts)
            busy = [worker for worker in harness.workers if worker.jobs]
            assert len(busy) == (2 if size else 1)
            assert all(worker.for_suspects == bool(size) for worker in busy)
            await harness.wait_until(lambda: not any(each.state.activities() for each in harness.workers), "all wait")
            for worker in busy:
                os.kill(worker.pid, signal.SIGKILL)
            assert {requeued(await harness.outcome(attempt)).group_size for attempt in attempts} == {expected}
            size = expected


@pytest.mark.slow
async def test_culprit_without_victims_finishes_in_its_worker() -> None:
    async with pool_harness(processes=True, modules=MODULES, unresponsive_s=1.0) as harness:
        culprit = harness.start_gated(handler="b.block_until")
        await harness.wait_until(lambda: bool(harness.workers[0].evacuation_reason), "the worker is replaced")
        assert value_of(await harness.run("t.pid")) != harness.pid_of(culprit)
        harness.open_gates()
        assert value_of(await harness.outcome(culprit)) is None


@pytest.mark.slow
async def test_culprits_without_victims_do_not_use_up_the_workers() -> None:
    async with pool_harness(processes=True, modules=MODULES, unresponsive_s=1.0, max_threads=1) as harness:
        blockers = [harness.start_gated(handler="b.block_until") for _ in range(harness.pool.settings.max_workers)]
        await harness.wait_until(lambda: bool(harness.outcomes), "a culprit has lost its worker")
        assert all(requeued(outcome).group_size == 1 for [outcome] in harness.outcomes.values())
        assert value_of(await harness.run("t.pid"))
        assert not all((each.task, each.fence) in harness.outcomes for each in blockers)


# --- Synchronous handlers that hold the GIL ---


def start_holding(harness: PoolHarness, handler: str = "b.hold_gil_until_opened", **fields: Any) -> Attempt:
    """Start a handler that holds the GIL until `release_gil` is called."""
    os.mkfifo(harness.directory / "gil")
    return harness.start(handler, {"path": str(harness.directory / "gil")}, **fields)


def release_gil(harness: PoolHarness) -> None:
    os.close(os.open(harness.directory / "gil", os.O_WRONLY))


@pytest.mark.slow
async def test_handler_that_holds_the_gil_within_its_timeout_repeats_neither_itself_nor_its_neighbours() -> None:
    async with pool_harness(processes=True, modules=MODULES, unresponsive_s=1.0) as harness:
        neighbours = [harness.start_gated(), harness.start_gated(handler="t.async_gate")]
        await harness.wait_until_started(*neighbours)
        (worker,) = harness.workers
        with capture_logs() as events:
            holder = start_holding(harness)
            await harness.wait_until(lambda: worker.heartbeat.silent_s > 3, "the worker is overdue")
        (named,) = [event for event in events if event["event"] == "culprit_found"]
        assert named["task"] == holder.task
        assert "in hold_gil_until_opened" in named["stack"]
        assert value_of(await harness.run("t.pid")) != worker.pid
        release_gil(harness)
        harness.open_gates()
        assert all([value_of(await harness.outcome(attempt)) for attempt in (holder, *neighbours)])
        await harness.wait_until(lambda: not is_alive(worker.pid), "the worker has been replaced")


@pytest.mark.slow
@pytest.mark.parametrize("handler", ["t.gate", "t.async_gate"])
async def test_neighbour_that_reaches_its_timeout_during_a_gil_hold_is_requeued_and_the_holder_stays(
    handler: str,
) -> None:
    async with pool_harness(processes=True, modules=MODULES, unresponsive_s=600.0) as harness:
        neighbour = harness.start_gated(handler=handler, timeout_s=3)
        await harness.wait_until_started(neighbour)
        pid = harness.pid_of(neighbour)
        holder = start_holding(harness)
        assert isinstance((await harness.stopping(neighbour)).timeout, Returned)
        assert not harness.outcomes, "the next attempt must wait for the frozen handler"
        release_gil(harness)
        assert value_of(await harness.outcome(holder)) == pid
        assert "other attempts blocked the worker" in requeued(await harness.outcome(neighbour)).reason


@pytest.mark.slow
async def test_handler_that_holds_the_gil_beyond_its_timeout_fails_and_its_neighbour_is_requeued(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("quorate.node.workers.pool.pool.CLEANUP_S", 0.5)
    async with pool_harness(processes=True, modules=MODULES, unresponsive_s=600.0) as harness:
        neighbour = harness.start_gated()
        await harness.wait_until_started(neighbour)
        outcome = await harness.outcome(start_holding(harness, timeout_s=1))
        assert isinstance(outcome, Failed)
        assert outcome.error.type == "TimeoutError"
        assert "in hold_gil_until_opened" in outcome.error.traceback
        assert requeued(await harness.outcome(neighbour)).group_size == 0


@pytest.mark.slow
@pytest.mark.parametrize("is_any_holder_found", [True, False])
async def test_timed_out_holder_of_the_gil_is_killed_although_it_cannot_be_told_from_its_neighbour(
    monkeypatch: pytest.MonkeyPatch, is_any_holder_found: bool
) -> None:
    monkeypatch.setattr("quorate.node.workers.pool.pool.CLEANUP_S", 0.5)
    if not is_any_holder_found:
        # Every thread seems to wake all the time, like one that waits for the GIL.
        waits = itertools.count(step=100)
        monkeypatch.setattr(health, "thread_usage", lambda _pid, _thread: ThreadUsage(0.0, next(waits)))
    async with pool_harness(processes=True, modules=MODULES, unresponsive_s=1.0) as harness:
        neighbour = harness.start("b.wait_for_lock")
        await harness.wait_until_started(neighbour)
        (worker,) = harness.workers
        await harness.wait_until(lambda: not worker.core_jobs, "the worker has room for another handler")
        holder = start_holding(harness, timeout_s=1)
        assert requeued(await harness.outcome(neighbour)).group_size == 1
        assert requeued(await harness.outcome(holder)).group_size == 1


@pytest.mark.slow
async def test_timed_out_holder_of_the_gil_is_killed_although_an_async_neighbour_waits_for_a_lock(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("quorate.node.workers.pool.pool.CLEANUP_S", 0.5)
    async with pool_harness(processes=True, modules=MODULES, unresponsive_s=1.0, max_processes=1) as harness:
        neighbour = harness.start_gated()
        await harness.wait_until_started(neighbour)
        holder = harness.start("b.hold_gil_once_loop_waits", timeout_s=5)
        await harness.wait_until_started(holder)
        waiter = harness.start("b.wait_for_lock_on_loop")
        assert requeued(await harness.outcome(neighbour)).group_size == 0
        assert "this attempt held the GIL" not in requeued(await harness.outcome(waiter)).reason


@pytest.mark.slow
async def test_nothing_is_repeated_while_a_synchronous_handler_may_be_the_holder_of_the_gil() -> None:
    async with pool_harness(processes=True, modules=MODULES, unresponsive_s=1.0) as harness:
        neighbour = harness.start_gated(handler="t.async_gate")
        await harness.wait_until_started(neighbour, harness.start("b.wait_for_lock"))
        (worker,) = harness.workers
        holder = start_holding(harness, "b.hold_gil_on_loop_until_opened")
        await harness.wait_until(lambda: worker.retired, "the peer has responded to the stall")
        release_gil(harness)
        harness.open_gates()
        assert value_of(await harness.outcome(holder)) == worker.pid
        assert value_of(await harness.outcome(neighbour))


@pytest.mark.slow
@pytest.mark.parametrize("hold_s", [0.9, 2.0])
async def test_repeated_gil_holds_are_not_taken_for_a_blocked_loop(hold_s: float) -> None:
    async with pool_harness(processes=True, modules=MODULES, unresponsive_s=3.0) as harness:
        neighbour = harness.start_gated(handler="t.async_gate")
        await harness.wait_until_started(neighbour)
        await harness.run("b.hold_gil_repeatedly", {"hold_s": hold_s, "count": round(8 / hold_s)})
        harness.open_gates()
        assert value_of(await harness.outcome(neighbour))
