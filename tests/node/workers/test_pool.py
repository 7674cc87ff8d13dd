"""The worker pool reports every attempt exactly once and on time, whatever the handler does."""

import asyncio
import threading
import time
from collections.abc import Callable

import pytest

from quorate.scheduling.model.task import Failed, Returned
from tests.node.workers.handlers import GATES
from tests.node.workers.harness import error_type, pool_harness, value_of
from tests.polling import eventually


def close_gate(name: str) -> threading.Event:
    GATES[name] = threading.Event()
    return GATES[name]


async def test_outcome_is_reported_once_and_asynchronously() -> None:
    async with pool_harness() as harness:
        attempt = harness.start("t.add", {"a": 1})
        assert not harness.outcomes
        assert value_of(await harness.outcome(attempt)) == 2
        await harness.pool.stop(1.0)
        assert len(harness.outcomes[attempt.task, attempt.fence]) == 1


async def test_unknown_handler_fails_asynchronously() -> None:
    async with pool_harness() as harness:
        attempt = harness.start("t.unknown")
        assert not harness.outcomes
        assert error_type(await harness.outcome(attempt)) == "UnknownHandler"


async def test_attempt_for_unknown_handler_version_is_requeued() -> None:
    """The leader may assign a task based on an outdated list of the peer's handler versions.

    That is not the task's fault, so the worker pool requeues the task instead of failing it.
    """
    async with pool_harness() as harness:
        outcome = await harness.run("t.add", {"a": 1}, version="7")
        assert outcome == Returned("this peer has no version 7 of t.add")


async def test_burst_of_completions_wakes_event_loop_once(monkeypatch: pytest.MonkeyPatch) -> None:
    loop = asyncio.get_running_loop()
    wake_ups: list[object] = []
    real = loop.call_soon_threadsafe

    def counted(callback: Callable[..., object], *args: object) -> asyncio.Handle:
        wake_ups.append(callback)
        return real(callback, *args)

    async with pool_harness(threads=(1, 1)) as harness:
        monkeypatch.setattr(loop, "call_soon_threadsafe", counted)
        attempts = [harness.start("t.add", {"a": n}) for n in range(200)]
        last = attempts[-1]
        # Block the event loop until the worker has finished all jobs.
        done = harness.pool._threads._done
        eventually(lambda: len(done) == 200, within_s=20, what="all have ended")
        assert len(wake_ups) == 1
        assert value_of(await harness.outcome(last)) == 200
        assert all(len(outcomes) == 1 for outcomes in harness.outcomes.values())


async def test_pool_grows_to_max_threads() -> None:
    async with pool_harness(threads=(1, 4)) as harness:
        gate = close_gate("a")
        attempts = [harness.start("t.gate", {"name": "a"}) for _ in range(6)]
        await harness.wait_until(lambda: harness.pool.busy == 4, "four handlers run at once")
        assert harness.pool.queued == 2
        assert harness.pool.threads == 4
        gate.set()
        for attempt in attempts:
            assert value_of(await harness.outcome(attempt)) == "a"


async def test_idle_threads_are_stopped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.node.workers.thread_pool.SHRINK_AFTER_S", 0.05)
    async with pool_harness(threads=(1, 4)) as harness:
        gate = close_gate("a")
        attempts = [harness.start("t.gate", {"name": "a"}) for _ in range(4)]
        await harness.wait_until(lambda: harness.pool.busy == 4, "four handlers run at once")
        gate.set()
        for attempt in attempts:
            await harness.outcome(attempt)
        await harness.wait_until(lambda: harness.pool.threads == 1, "the pool is back at its lower bound")
        assert value_of(await harness.run("t.add", {"a": 1})) == 2


async def test_timeout_is_reported_immediately_and_late_result_is_discarded() -> None:
    async with pool_harness(threads=(1, 1)) as harness:
        gate = close_gate("stuck")
        started = time.monotonic()
        attempt = harness.start("t.gate", {"name": "stuck"}, timeout_s=0.1)
        outcome = await harness.outcome(attempt)
        assert error_type(outcome) == "TimeoutError"
        assert time.monotonic() - started < 5
        assert harness.pool.abandoned_threads == 1
        # The abandoned thread is replaced even though the maximum is one thread.
        assert value_of(await harness.run("t.add", {"a": 1})) == 2
        gate.set()
        await harness.wait_until(lambda: harness.pool.abandoned_threads == 0, "the stuck handler ended")
        assert harness.outcomes[attempt.task, attempt.fence] == [outcome]


async def test_timeout_does_not_affect_other_attempts() -> None:
    async with pool_harness(threads=(2, 2)) as harness:
        gate = close_gate("long")
        unlimited = harness.start("t.gate", {"name": "long"}, timeout_s=0)
        assert error_type(await harness.run("t.wait", timeout_s=0.05)) == "TimeoutError"
        gate.set()
        assert value_of(await harness.outcome(unlimited)) == "long"


async def test_queue_time_does_not_count_toward_timeout() -> None:
    async with pool_harness(threads=(1, 1)) as harness:
        gate = close_gate("first")
        first = harness.start("t.gate", {"name": "first"})
        second = harness.start("t.add", {"a": 1}, timeout_s=0.05)
        overdue = harness.start("t.wait", timeout_s=0.05)
        expired_at = time.monotonic() + 0.2
        await harness.wait_until(
            lambda: time.monotonic() > expired_at and harness.pool.queued == 2,
            "they have queued longer than their timeout",
        )
        assert not harness.outcomes
        gate.set()
        assert value_of(await harness.outcome(first)) == "first"
        assert value_of(await harness.outcome(second)) == 2
        assert error_type(await harness.outcome(overdue)) == "TimeoutError"


async def test_pool_refuses_work_while_too_many_timed_out_handlers_are_still_running(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("quorate.node.workers.pool.MAX_ABANDONED_THREADS", 2)
    async with pool_harness(threads=(2, 2)) as harness:
        gate = close_gate("stuck")
        for _ in range(3):
            assert error_type(await harness.run("t.gate", {"name": "stuck"}, timeout_s=0.05)) == "TimeoutError"
        assert harness.pool.saturated
        assert (harness.pool.capacity, harness.pool.prefetch, harness.pool.slots) == (0, 0, 0)
        assert await harness.run("t.add", {"a": 1}) == Returned("saturated")
        gate.set()
        await harness.wait_until(lambda: not harness.pool.saturated, "the stuck handlers ended")
        assert harness.pool.capacity > 0
        assert value_of(await harness.run("t.add", {"a": 1})) == 2


async def test_cancellation_is_not_a_failure() -> None:
    async with pool_harness() as harness:
        attempt = harness.start("t.wait")
        await harness.wait_until(lambda: harness.pool.busy == 1 and harness.pool.queued == 0, "the handler is running")
        harness.pool.cancel(attempt.task, attempt.fence)
        assert await harness.outcome(attempt) == Returned("cancelled")


async def test_cancel_with_different_fencing_token_does_not_affect_attempt() -> None:
    async with pool_harness() as harness:
        attempt = harness.start("t.nap", {"seconds": 0.1})
        harness.pool.cancel(attempt.task, attempt.fence + 1)
        assert value_of(await harness.outcome(attempt)) is True


async def test_attempt_cancelled_while_queued_never_runs() -> None:
    async with pool_harness(threads=(1, 1)) as harness:
        gate = close_gate("first")
        harness.start("t.gate", {"name": "first"})
        waiting = harness.start("t.add", {"a": 1})
        harness.pool.cancel(waiting.task, waiting.fence)
        gate.set()
        assert await harness.outcome(waiting) == Returned("cancelled")


async def test_sleeping_handler_wakes_on_cancellation() -> None:
    async with pool_harness() as harness:
        attempt = harness.start("t.nap", {"seconds": 3600})
        await harness.wait_until_started(attempt)
        harness.pool.cancel(attempt.task, attempt.fence)
        assert value_of(await harness.outcome(attempt)) is False


async def test_async_handler_receives_asyncio_cancellation() -> None:
    async with pool_harness() as harness:
        attempt = harness.start("t.async_wait")
        await harness.wait_until(lambda: harness.pool.queued == 0, "the handler is running")
        harness.pool.cancel(attempt.task, attempt.fence)
        assert await harness.outcome(attempt) == Returned("cancelled")


async def test_handlers_are_notified_of_lease_loss_and_their_results_are_still_reported() -> None:
    async with pool_harness(threads=(2, 2)) as harness:
        attempts = [harness.start("t.wait_lost") for _ in range(2)]
        await harness.wait_until_started(*attempts)
        harness.pool.notify_lease_lost()
        for attempt in attempts:
            assert value_of(await harness.outcome(attempt)) == "finished all the same"


async def test_pool_reports_no_outcome_for_attempts_removed_from_its_queue_before_starting() -> None:
    async with pool_harness(threads=(1, 1)) as harness:
        gate = close_gate("first")
        first = harness.start("t.gate", {"name": "first"})
        await harness.wait_until(lambda: harness.pool.queued == 0, "the first runs")
        waiting = [harness.start("t.add", {"a": n}) for n in range(3)]
        assert harness.pool.take_queued() == [(attempt.task, attempt.fence) for attempt in waiting]
        assert (harness.pool.queued, harness.pool.busy) == (0, 1)
        gate.set()
        await harness.outcome(first)
        assert list(harness.outcomes) == [(first.task, first.fence)]


async def test_queued_attempts_run_by_priority_then_fifo() -> None:
    async with pool_harness(threads=(1, 1)) as harness:
        gate = close_gate("first")
        first = harness.start("t.gate", {"name": "first"})
        await harness.wait_until(lambda: harness.pool.queued == 0, "the first runs")
        waiting = [harness.start("t.add", {"a": n}, priority=priority) for n, priority in enumerate((0, 5, 0, 9, 5))]
        gate.set()
        for attempt in waiting:
            await harness.outcome(attempt)
        order = [first, *(waiting[n] for n in (3, 1, 4, 0, 2))]
        assert list(harness.outcomes) == [(attempt.task, attempt.fence) for attempt in order]


async def test_prefetched_attempts_are_requeued_when_all_threads_stay_busy() -> None:
    async with pool_harness(threads=(1, 2)) as harness:
        gate = close_gate("long")
        long = [harness.start("t.gate", {"name": "long"}) for _ in range(2)]
        waiting = [harness.start("t.add", {"a": n}) for n in range(3)]
        for attempt in waiting:
            assert await harness.outcome(attempt) == Returned("no_free_thread")
        gate.set()
        for attempt in long:
            assert value_of(await harness.outcome(attempt)) == "long"


async def test_attempts_beyond_max_jobs_are_requeued() -> None:
    async with pool_harness(threads=(1, 1), processes=1) as harness:
        gate = close_gate("long")
        for _ in range(harness.pool.max_jobs):
            harness.start("t.gate", {"name": "long"})
        assert harness.pool.capacity == 0
        assert await harness.run("t.add", {"a": 1}) == Returned("full")
        gate.set()


async def test_stop_finishes_running_attempts_and_requeues_the_rest() -> None:
    async with pool_harness(threads=(1, 1)) as harness:
        running = harness.start("t.nap", {"seconds": 0.2})
        await harness.wait_until(lambda: harness.pool.queued == 0, "the first runs")
        waiting = harness.start("t.add", {"a": 1})
        await harness.pool.stop(10.0)
        assert value_of(await harness.outcome(running)) is True
        assert await harness.outcome(waiting) == Returned("draining")
        assert await harness.run("t.add", {"a": 1}) == Returned("draining")


async def test_stop_respects_grace_period_with_stuck_handler() -> None:
    async with pool_harness(threads=(2, 2)) as harness:
        close_gate("stuck")
        stuck = harness.start("t.gate", {"name": "stuck"})
        cooperative = harness.start("t.wait")
        await harness.wait_until(lambda: harness.pool.queued == 0, "both run")
        started = time.monotonic()
        await harness.pool.stop(0.5)
        assert time.monotonic() - started < 3
        assert await harness.outcome(stuck) == Returned("draining")
        assert await harness.outcome(cooperative) == Returned("draining")


async def test_pool_prefetches_only_short_tasks() -> None:
    async with pool_harness(threads=(1, 1)) as harness:
        assert harness.pool.prefetch == 0
        for _ in range(20):
            await harness.run("t.add", {"a": 1})
        assert harness.pool.prefetch > 10
        assert harness.pool.mean_run_ms("t.add") is not None
        assert harness.pool.slots_for("t.add") > 10
        assert harness.pool.slots_for("t.gate") == 1, "no prefetch for a handler of unknown duration"
        gate = close_gate("long")
        harness.start("t.gate", {"name": "long"})
        harness.start("t.add", {"a": 1})
        await harness.wait_until(
            lambda: harness.pool.prefetch == 0, "the stall must be detected before any attempt finishes"
        )
        gate.set()


async def test_race_between_timeout_and_completion_reports_one_outcome() -> None:
    async with pool_harness(threads=(4, 4)) as harness:
        attempts = [harness.start("t.nap", {"seconds": 0.02}, timeout_s=0.02) for _ in range(40)]
        for attempt in attempts:
            outcome = await harness.outcome(attempt)
            assert isinstance(outcome, Failed) or value_of(outcome) in {True, False}
        await harness.wait_until(lambda: harness.pool.abandoned_threads == 0, "all threads are back")
        assert all(len(outcomes) == 1 for outcomes in harness.outcomes.values())
        assert len(harness.outcomes) == 40
