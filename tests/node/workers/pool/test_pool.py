"""The worker pool reports every attempt exactly once and on time, with in-process and separate workers alike."""

import asyncio
import threading
import time
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from functools import partial

import pytest

from quorate.consensus.protocol.commands import Refused
from quorate.node.system.clock import BOOT_CLOCK
from quorate.node.workers.pool.estimates import SHORT_WORK_MS, HandlerEstimate
from quorate.node.workers.protocol.messages import FromWorker
from quorate.scheduling.model.task import Returned
from tests.node.workers.harness import PoolHarness, error_type, pool_harness, unstarted, value_of

OpenPool = Callable[..., AbstractAsyncContextManager[PoolHarness]]


@pytest.fixture(params=["in_process", pytest.param("processes", marks=pytest.mark.slow)])
def open_pool(request: pytest.FixtureRequest) -> OpenPool:
    return partial(pool_harness, processes=request.param == "processes")


async def test_outcome_is_reported_asynchronously(open_pool: OpenPool) -> None:
    async with open_pool() as harness:
        attempt = harness.start("t.add", {"a": 1})
        assert not harness.outcomes
        assert value_of(await harness.outcome(attempt)) == 2


async def test_unknown_handler_fails_asynchronously() -> None:
    async with pool_harness() as harness:
        attempt = harness.start("t.unknown")
        assert not harness.outcomes
        assert error_type(await harness.outcome(attempt)) == "UnknownHandler"


async def test_attempt_for_unknown_handler_version_is_requeued() -> None:
    """The leader may assign a task based on an outdated list of the peer's handler versions."""
    async with pool_harness() as harness:
        outcome = await harness.run("t.add", {"a": 1}, version="7")
        assert outcome == unstarted("this peer has no version 7 of t.add")


async def test_attempts_started_together_are_sent_in_one_batch(monkeypatch: pytest.MonkeyPatch) -> None:
    async with pool_harness(processes=True) as harness:
        await harness.run("t.add", {"a": 1})
        harness.pool._estimates["t.add"].cpu_ms = 0.0
        (worker,) = harness.workers
        sent: list[int] = []
        received: list[int] = []
        transmit, on_messages = worker._transmit, harness.pool.supervisor.on_messages

        def count_received(_worker: object, messages: list[FromWorker]) -> None:
            received.append(len(messages))
            on_messages(worker, messages)

        monkeypatch.setattr(worker, "_transmit", lambda batch: (sent.append(len(batch)), transmit(batch)))  # type: ignore[func-returns-value]
        monkeypatch.setattr(harness.pool.supervisor, "on_messages", count_received)
        attempts = [harness.start("t.add", {"a": n}) for n in range(200)]
        assert [value_of(await harness.outcome(attempt)) for attempt in attempts] == list(range(1, 201))
        assert sent[0] >= 200
        assert len(received) < 200


async def test_at_most_max_threads_attempts_run_at_once(open_pool: OpenPool) -> None:
    async with open_pool(max_threads=4, max_processes=2) as harness:
        attempts = [harness.start_gated() for _ in range(6)]
        await harness.wait_until_started(*attempts[:4])
        assert [await harness.outcome(attempt) for attempt in attempts[4:]] == [unstarted("no_free_thread")] * 2
        harness.open_gates()
        assert all([value_of(await harness.outcome(attempt)) for attempt in attempts[:4]])


async def test_prefetched_attempts_are_requeued_when_all_threads_stay_busy(open_pool: OpenPool) -> None:
    async with open_pool(max_threads=2) as harness:
        await harness.run("t.add", {"a": 1})
        await harness.wait_until_started(harness.start_gated(), harness.start_gated())
        waiting = [harness.start("t.add", {"a": n}) for n in range(3)]
        assert [await harness.outcome(attempt) for attempt in waiting] == [unstarted("no_free_thread")] * 3


async def test_attempt_waits_for_a_thread_if_the_host_refuses_another(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(_thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    async with pool_harness() as harness:
        await harness.run("t.add", {"a": 1})
        with monkeypatch.context() as patch:
            patch.setattr(threading.Thread, "start", refuse)
            attempts = [harness.start("t.add", {"a": n}) for n in range(3)]
            assert [value_of(await harness.outcome(attempt)) for attempt in attempts] == [1, 2, 3]


async def test_idle_threads_are_stopped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.node.workers.process.thread_pool.IDLE_TIMEOUT_S", 0.05)
    before = set(threading.enumerate())

    def count_threads() -> int:
        return sum(thread.name.startswith("quorate-worker") for thread in set(threading.enumerate()) - before)

    async with pool_harness(min=1, max_threads=4) as harness:
        await harness.wait_until_started(*[harness.start_gated() for _ in range(4)])
        assert count_threads() == 4
        harness.open_gates()
        await harness.wait_until(lambda: count_threads() == 1, "the pool is back at its lower bound")
        assert value_of(await harness.run("t.add", {"a": 1})) == 2


async def test_timeout_is_reported_immediately_and_late_result_is_discarded(open_pool: OpenPool) -> None:
    async with open_pool(max_threads=1) as harness:
        attempt = harness.start_gated(handler="t.stubborn", timeout_s=0.1)
        assert (await harness.stopping(attempt)).timeout is not None
        assert harness.still_running == 1
        # The thread is replaced even though the maximum is one thread.
        assert value_of(await harness.run("t.add", {"a": 1})) == 2
        harness.open_gates()
        await harness.wait_until(lambda: not harness.still_running, "the stuck handler ended")
        assert error_type(await harness.outcome(attempt)) == "TimeoutError"


async def test_timeout_does_not_affect_other_attempts(open_pool: OpenPool) -> None:
    async with open_pool() as harness:
        unlimited = harness.start_gated(timeout_s=0)
        assert error_type(await harness.run("t.wait", timeout_s=0.05)) == "TimeoutError"
        harness.open_gates()
        assert value_of(await harness.outcome(unlimited))


async def test_queue_time_does_not_count_toward_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.node.workers.pool.pool.NO_PROGRESS_S", 60.0)
    async with pool_harness(max_threads=1) as harness:
        harness.start_gated()
        second = harness.start("t.wait", timeout_s=0.2)
        expired_at = time.monotonic() + 0.3
        await harness.wait_until(lambda: time.monotonic() > expired_at, "it has queued longer than its timeout")
        unblocked_at = time.monotonic()
        harness.gate().touch()
        assert error_type(await harness.outcome(second)) == "TimeoutError"
        assert time.monotonic() - unblocked_at >= 0.2


async def test_in_process_pool_refuses_work_while_too_many_timed_out_handlers_run(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("quorate.node.workers.pool.supervisor.MAX_STUCK_THREADS", 2)
    monkeypatch.setattr("quorate.node.workers.pool.pool.CLEANUP_S", 0.0)
    async with pool_harness(max_threads=2) as harness:
        for _ in range(3):
            await harness.stopping(harness.start_gated(timeout_s=0.05))
        assert harness.pool.problem == "3 handlers are still running after a timeout or cancellation"
        assert harness.pool.slots == 0
        assert await harness.run("t.add", {"a": 1}) == unstarted("no_worker")
        harness.open_gates()
        await harness.wait_until(lambda: not harness.pool.problem, "the stuck handlers ended")
        assert value_of(await harness.run("t.add", {"a": 1})) == 2


@pytest.mark.parametrize("handler", ["t.wait", "t.async_wait"])
async def test_cancellation_is_not_a_failure(open_pool: OpenPool, handler: str) -> None:
    async with open_pool() as harness:
        attempt = harness.start(handler)
        await harness.wait_until_started(attempt)
        harness.pool.cancel(attempt.task, attempt.fence)
        assert await harness.outcome(attempt) == Returned("cancelled")


async def test_cancel_with_different_fencing_token_does_not_affect_attempt() -> None:
    async with pool_harness() as harness:
        attempt = harness.start("t.nap", {"seconds": 0.1})
        harness.pool.cancel(attempt.task, attempt.fence + 1)
        assert value_of(await harness.outcome(attempt)) is True


async def test_attempt_cancelled_while_queued_never_runs(open_pool: OpenPool) -> None:
    async with open_pool(max_threads=1) as harness:
        harness.start_gated()
        waiting = harness.start("t.add", {"a": 1})
        harness.pool.cancel(waiting.task, waiting.fence)
        assert await harness.outcome(waiting) == unstarted("cancelled")


async def test_sleeping_handler_wakes_on_cancellation(open_pool: OpenPool) -> None:
    async with open_pool() as harness:
        attempt = harness.start("t.nap", {"seconds": 3600})
        await harness.wait_until_started(attempt)
        harness.pool.cancel(attempt.task, attempt.fence)
        assert value_of(await harness.outcome(attempt)) is False


async def test_handlers_are_notified_of_lease_loss_and_their_results_are_still_reported(open_pool: OpenPool) -> None:
    async with open_pool() as harness:
        attempts = [harness.start("t.wait_lost") for _ in range(2)]
        await harness.wait_until_started(*attempts)
        harness.pool.notify_lease_lost()
        for attempt in attempts:
            assert value_of(await harness.outcome(attempt)) == "finished all the same"


@pytest.mark.slow  # The async handler has a grace period.
async def test_worker_detects_lease_expiry_without_a_message(open_pool: OpenPool) -> None:
    async with open_pool() as harness:
        leased, waiting = harness.start("t.wait_lost"), harness.start("t.async_wait")
        offline = harness.start_gated(handler="t.async_gate", fence=0)
        await harness.wait_until_started(leased, waiting, offline)
        harness.pool.supervisor.set_lease(BOOT_CLOCK.monotonic() + 0.1)
        assert value_of(await harness.outcome(leased)) == "finished all the same"
        assert await harness.outcome(waiting) == Returned("lost")
        harness.open_gates()
        assert value_of(await harness.outcome(offline)), "an attempt that started without a lease cannot lose it"


@pytest.mark.parametrize("prefetched", [False, True])
async def test_queued_attempts_run_by_priority_then_fifo(prefetched: bool) -> None:
    async with pool_harness(max_threads=1) as harness:
        if prefetched:
            await harness.run("t.add", {"a": 1})
            harness.outcomes.clear()
        first = harness.start_gated()
        await harness.wait_until_started(first)
        waiting = []
        for n, priority in enumerate((0, 5, 0, 9, 5)):
            waiting.append(harness.start("t.add", {"a": n}, priority=priority))
            await asyncio.sleep(0)
        harness.open_gates()
        for attempt in waiting:
            await harness.outcome(attempt)
        order = [first, *(waiting[n] for n in (3, 1, 4, 0, 2))]
        assert list(harness.outcomes) == [(attempt.task, attempt.fence) for attempt in order]


async def test_attempts_beyond_max_jobs_are_requeued() -> None:
    async with pool_harness(max_threads=1, max_async=1) as harness:
        for _ in range(harness.pool.max_jobs):
            harness.start_gated()
        assert harness.pool.slots == 0
        assert await harness.run("t.add", {"a": 1}) == unstarted("full")


async def test_drain_finishes_running_attempts_and_requeues_the_rest(open_pool: OpenPool) -> None:
    async with open_pool(max_threads=1) as harness:
        running = harness.start_gated()
        await harness.wait_until_started(running)
        waiting = harness.start("t.add", {"a": 1})
        drained = asyncio.create_task(harness.pool.drain(20.0))
        assert await harness.outcome(waiting) == unstarted("draining")
        harness.open_gates()
        await drained
        assert value_of(await harness.outcome(running))
        assert await harness.run("t.add", {"a": 1}) == unstarted("draining")


@pytest.mark.slow
async def test_drain_requeues_handlers_that_do_not_finish_in_time(open_pool: OpenPool) -> None:
    async with open_pool() as harness:
        attempts = [harness.start_gated(), harness.start("t.wait"), harness.start("t.async_wait")]
        await harness.wait_until_started(*attempts)
        await harness.pool.drain(0.1)
        assert list(harness.outcomes.values()) == [[Returned("draining")]] * 3


async def test_pool_prefetches_only_short_tasks() -> None:
    async with pool_harness(max_threads=1) as harness:
        assert harness.pool.slots_for("t.add") == 1
        for _ in range(50):
            await harness.run("t.add", {"a": 1})
        assert harness.pool.slots_for("t.add") > 1
        assert harness.pool.slots_for("t.gate") == 1, "no prefetch for a handler of unknown duration"
        harness.start_gated()
        await harness.wait_until(lambda: harness.pool.slots_for("t.add") == 1, "the stall is detected")


async def test_workflow_that_waits_for_its_journal_counts_as_short_and_a_slow_task_does_not() -> None:
    slow_s = 4 * SHORT_WORK_MS / 1000

    def reject_slowly(_request: object, reply: Callable[[Refused], None]) -> None:
        asyncio.get_running_loop().call_later(slow_s, reply, Refused("stale_fence", ""))

    async with pool_harness() as harness:
        harness.pool.request_listener = reject_slowly
        assert harness.pool.short_slots_for("t.flow") == 0
        await harness.run("t.flow")
        await harness.run("t.nap", {"seconds": slow_s})
        assert harness.pool.short_slots_for("t.flow") > 1
        assert harness.pool.short_slots_for("t.nap") == 0


async def test_no_attempt_counts_as_short_once_one_is_overdue() -> None:
    async with pool_harness() as harness:
        harness.pool._estimates["t.gate"] = estimate = HandlerEstimate()
        estimate.add(0.1, 0.1)
        assert harness.pool.short_slots_for("t.gate")
        attempt = harness.start_gated()
        harness.pool._jobs[attempt.task, attempt.fence].progress_at -= SHORT_WORK_MS / 2 / 1000
        assert harness.pool.short_slots_for("t.gate") == 0


async def test_pool_does_not_prefetch_again_after_it_has_returned_attempts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.node.workers.pool.pool.NO_PROGRESS_S", 0.05)
    async with pool_harness(max_threads=1) as harness:
        for _ in range(50):
            await harness.run("t.add", {"a": 1})
        await harness.wait_until_started(harness.start_gated())
        assert await harness.run("t.add", {"a": 1}) == unstarted("no_free_thread")
        assert harness.pool.slots_for("t.add") == 1


async def test_race_between_timeout_and_completion_reports_one_outcome() -> None:
    async with pool_harness(max_threads=4) as harness:
        attempts = [harness.start("t.nap", {"seconds": 0.03}, timeout_s=0.02) for _ in range(40)]
        for attempt in attempts:
            await harness.outcome(attempt)
        await harness.wait_until(lambda: not harness.still_running, "all threads are back")
        assert [len(outcomes) for outcomes in harness.outcomes.values()] == [1] * 40


async def test_context_variables_do_not_leak_into_the_next_attempt() -> None:
    async with pool_harness(max_threads=1) as harness:
        assert [value_of(await harness.run("t.set_variable")) for _ in range(3)] == ["unset"] * 3


# --- Async handlers ---


async def test_async_attempts_overlap_on_one_loop_without_using_threads(open_pool: OpenPool) -> None:
    async with open_pool(max_threads=1, max_async=300) as harness:
        attempts = [harness.start_gated(handler="t.async_gate") for _ in range(301)]
        await harness.wait_until_started(*attempts[:300])
        assert not harness.has_started(attempts[300])
        assert harness.pool.slots_for("t.async_gate") == 300
        assert harness.pool.slots_for("t.gate") == 302
        assert value_of(await harness.run("t.add", {"a": 1})) == 2
        harness.open_gates()
        loops = {value_of(await harness.outcome(attempt)) for attempt in attempts}
        assert loops == {value_of(await harness.outcome(harness.start_gated(handler="t.async_gate")))}


async def test_async_handler_under_a_regular_decorator_runs_on_the_shared_loop(open_pool: OpenPool) -> None:
    async with open_pool() as harness:
        harness.gate().touch()
        loop = value_of(await harness.outcome(harness.start_gated(handler="t.async_gate")))
        attempt = harness.start("t.decorated")
        assert value_of(await harness.outcome(attempt)) == [attempt.task, loop]


async def test_timeout_cancels_async_handler_and_lets_it_clean_up(open_pool: OpenPool) -> None:
    async with open_pool() as harness:
        attempt = harness.start_gated("cleaned", handler="t.async_cleanup", timeout_s=0.1)
        assert error_type(await harness.outcome(attempt)) == "TimeoutError"
        await harness.wait_until(harness.gate("cleaned").exists, "the `finally` block has run")


async def test_handler_cannot_stop_the_shared_loop(open_pool: OpenPool) -> None:
    async with open_pool() as harness:
        bystander = harness.start_gated(handler="t.async_gate")
        assert value_of(await harness.run("t.sabotage_loop")) is None
        harness.open_gates()
        assert value_of(await harness.outcome(bystander))
