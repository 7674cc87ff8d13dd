"""The pool: every attempt is reported once, in time, and nothing a handler does harms the loop."""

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


async def test_an_ending_is_reported_once_on_the_loop_and_not_from_inside_start() -> None:
    async with pool_harness() as watched:
        attempt = watched.start("t.add", {"a": 1})
        assert not watched.outcomes
        assert value_of(await watched.outcome(attempt)) == 2
        await watched.pool.stop(1.0)
        assert len(watched.outcomes[attempt.task, attempt.fence]) == 1


async def test_a_handler_unknown_here_fails_by_name_and_not_from_inside_start() -> None:
    async with pool_harness() as watched:
        attempt = watched.start("nobody.knows")
        assert not watched.outcomes
        assert error_type(await watched.outcome(attempt)) == "UnknownHandler"


async def test_an_attempt_of_a_version_that_this_peer_has_not_is_handed_back_and_not_failed() -> None:
    """The cluster may not have heard yet which versions there are here."""
    async with pool_harness() as watched:
        ending = await watched.run("t.add", {"a": 1}, version="7")
        assert ending == Returned("this peer has no version 7 of t.add")


async def test_a_burst_of_endings_wakes_the_loop_once(monkeypatch: pytest.MonkeyPatch) -> None:
    loop = asyncio.get_running_loop()
    wake_ups: list[object] = []
    real = loop.call_soon_threadsafe

    def counted(callback: Callable[..., object], *args: object) -> asyncio.Handle:
        wake_ups.append(callback)
        return real(callback, *args)

    async with pool_harness(threads=(1, 1)) as watched:
        monkeypatch.setattr(loop, "call_soon_threadsafe", counted)
        attempts = [watched.start("t.add", {"a": n}) for n in range(200)]
        last = attempts[-1]
        # The loop is kept from looking until the worker has ended them all.
        done = watched.pool._threads._done
        eventually(lambda: len(done) == 200, within_s=20, what="all have ended")
        assert len(wake_ups) == 1
        assert value_of(await watched.outcome(last)) == 200
        assert all(len(endings) == 1 for endings in watched.outcomes.values())


async def test_blocking_work_is_given_threads_up_to_the_bound_and_no_further() -> None:
    async with pool_harness(threads=(1, 4)) as watched:
        gate = close_gate("a")
        attempts = [watched.start("t.gate", {"name": "a"}) for _ in range(6)]
        await watched.wait_until(lambda: watched.pool.busy == 4, "four handlers run at once")
        assert watched.pool.queued == 2
        assert watched.pool.threads == 4
        gate.set()
        for attempt in attempts:
            assert value_of(await watched.outcome(attempt)) == "a"


async def test_threads_nobody_needed_for_a_while_are_let_go(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.node.workers.thread_pool.SHRINK_AFTER_S", 0.05)
    async with pool_harness(threads=(1, 4)) as watched:
        gate = close_gate("a")
        attempts = [watched.start("t.gate", {"name": "a"}) for _ in range(4)]
        await watched.wait_until(lambda: watched.pool.busy == 4, "four handlers run at once")
        gate.set()
        for attempt in attempts:
            await watched.outcome(attempt)
        await watched.wait_until(lambda: watched.pool.threads == 1, "the pool is back at its lower bound")
        assert value_of(await watched.run("t.add", {"a": 1})) == 2


async def test_an_attempt_out_of_time_is_told_and_reported_at_once_and_its_late_result_is_discarded() -> None:
    async with pool_harness(threads=(1, 1)) as watched:
        gate = close_gate("deaf")
        began = time.monotonic()
        attempt = watched.start("t.gate", {"name": "deaf"}, timeout_s=0.1)
        ending = await watched.outcome(attempt)
        assert error_type(ending) == "TimeoutError"
        assert time.monotonic() - began < 5
        assert watched.pool.abandoned_threads == 1
        # Its thread is replaced although the bound is one.
        assert value_of(await watched.run("t.add", {"a": 1})) == 2
        gate.set()
        await watched.wait_until(lambda: watched.pool.abandoned_threads == 0, "the deaf handler ended")
        assert watched.outcomes[attempt.task, attempt.fence] == [ending]


async def test_an_attempt_without_timeout_is_left_alone_while_another_runs_out() -> None:
    async with pool_harness(threads=(2, 2)) as watched:
        gate = close_gate("long")
        patient = watched.start("t.gate", {"name": "long"}, timeout_s=0)
        assert error_type(await watched.run("t.wait", timeout_s=0.05)) == "TimeoutError"
        gate.set()
        assert value_of(await watched.outcome(patient)) == "long"


async def test_time_in_the_queue_does_not_count_as_time_of_the_attempt() -> None:
    async with pool_harness(threads=(1, 1)) as watched:
        gate = close_gate("first")
        first = watched.start("t.gate", {"name": "first"})
        second = watched.start("t.add", {"a": 1}, timeout_s=0.05)
        overdue = watched.start("t.wait", timeout_s=0.05)
        over = time.monotonic() + 0.2
        await watched.wait_until(
            lambda: time.monotonic() > over and watched.pool.queued == 2, "their time would be over"
        )
        assert not watched.outcomes
        gate.set()
        assert value_of(await watched.outcome(first)) == "first"
        assert value_of(await watched.outcome(second)) == 2
        assert error_type(await watched.outcome(overdue)) == "TimeoutError"


async def test_too_many_written_off_handlers_close_the_pool_until_some_end(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.node.workers.pool.MAX_ABANDONED_THREADS", 2)
    async with pool_harness(threads=(2, 2)) as watched:
        gate = close_gate("deaf")
        for _ in range(3):
            assert error_type(await watched.run("t.gate", {"name": "deaf"}, timeout_s=0.05)) == "TimeoutError"
        assert watched.pool.saturated
        assert (watched.pool.capacity, watched.pool.prefetch, watched.pool.slots) == (0, 0, 0)
        assert await watched.run("t.add", {"a": 1}) == Returned("saturated")
        gate.set()
        await watched.wait_until(lambda: not watched.pool.saturated, "the deaf handlers ended")
        assert watched.pool.capacity > 0
        assert value_of(await watched.run("t.add", {"a": 1})) == 2


async def test_a_cancelled_handler_is_told_why_and_its_stop_is_no_failure() -> None:
    async with pool_harness() as watched:
        attempt = watched.start("t.wait")
        await watched.wait_until(lambda: watched.pool.busy == 1 and watched.pool.queued == 0, "it runs")
        watched.pool.cancel(attempt.task, attempt.fence)
        assert await watched.outcome(attempt) == Returned("cancelled")


async def test_cancelling_reaches_no_other_attempt_of_the_task() -> None:
    async with pool_harness() as watched:
        attempt = watched.start("t.nap", {"seconds": 0.1})
        watched.pool.cancel(attempt.task, attempt.fence + 1)
        assert value_of(await watched.outcome(attempt)) is True


async def test_an_attempt_cancelled_in_the_queue_never_runs() -> None:
    async with pool_harness(threads=(1, 1)) as watched:
        gate = close_gate("first")
        watched.start("t.gate", {"name": "first"})
        waiting = watched.start("t.add", {"a": 1})
        watched.pool.cancel(waiting.task, waiting.fence)
        gate.set()
        assert await watched.outcome(waiting) == Returned("cancelled")


async def test_a_sleeping_handler_wakes_when_it_is_cancelled() -> None:
    async with pool_harness() as watched:
        attempt = watched.start("t.nap", {"seconds": 3600})
        await watched.wait_until_started(attempt)
        watched.pool.cancel(attempt.task, attempt.fence)
        assert value_of(await watched.outcome(attempt)) is False


async def test_an_async_handler_is_cancelled_as_asyncio_code_expects() -> None:
    async with pool_harness() as watched:
        attempt = watched.start("t.async_wait")
        await watched.wait_until(lambda: watched.pool.queued == 0, "it runs")
        watched.pool.cancel(attempt.task, attempt.fence)
        assert await watched.outcome(attempt) == Returned("cancelled")


async def test_a_lost_session_is_told_to_every_running_handler_and_what_they_return_is_offered_all_the_same() -> None:
    async with pool_harness(threads=(2, 2)) as watched:
        attempts = [watched.start("t.wait_lost") for _ in range(2)]
        await watched.wait_until_started(*attempts)
        watched.pool.notify_lease_lost()
        for attempt in attempts:
            assert value_of(await watched.outcome(attempt)) == "finished all the same"


async def test_what_no_thread_has_taken_can_be_handed_back_and_is_not_reported() -> None:
    async with pool_harness(threads=(1, 1)) as watched:
        gate = close_gate("first")
        first = watched.start("t.gate", {"name": "first"})
        await watched.wait_until(lambda: watched.pool.queued == 0, "the first runs")
        waiting = [watched.start("t.add", {"a": n}) for n in range(3)]
        assert watched.pool.take_queued() == [(attempt.task, attempt.fence) for attempt in waiting]
        assert (watched.pool.queued, watched.pool.busy) == (0, 1)
        gate.set()
        await watched.outcome(first)
        assert list(watched.outcomes) == [(first.task, first.fence)]


async def test_those_that_wait_for_a_thread_go_by_priority_then_in_turn() -> None:
    async with pool_harness(threads=(1, 1)) as watched:
        gate = close_gate("first")
        first = watched.start("t.gate", {"name": "first"})
        await watched.wait_until(lambda: watched.pool.queued == 0, "the first runs")
        waiting = [watched.start("t.add", {"a": n}, priority=priority) for n, priority in enumerate((0, 5, 0, 9, 5))]
        gate.set()
        for attempt in waiting:
            await watched.outcome(attempt)
        order = [first, *(waiting[n] for n in (3, 1, 4, 0, 2))]
        assert list(watched.outcomes) == [(attempt.task, attempt.fence) for attempt in order]


async def test_what_was_claimed_ahead_of_short_tasks_is_returned_when_long_ones_hold_every_thread() -> None:
    async with pool_harness(threads=(1, 2)) as watched:
        gate = close_gate("long")
        long = [watched.start("t.gate", {"name": "long"}) for _ in range(2)]
        waiting = [watched.start("t.add", {"a": n}) for n in range(3)]
        for attempt in waiting:
            assert await watched.outcome(attempt) == Returned("no_free_thread")
        gate.set()
        for attempt in long:
            assert value_of(await watched.outcome(attempt)) == "long"


async def test_more_than_the_pool_can_ever_use_is_returned_instead_of_queued() -> None:
    async with pool_harness(threads=(1, 1), processes=1) as watched:
        gate = close_gate("long")
        for _ in range(watched.pool.max_jobs):
            watched.start("t.gate", {"name": "long"})
        assert watched.pool.capacity == 0
        assert await watched.run("t.add", {"a": 1}) == Returned("full")
        gate.set()


async def test_a_stopping_pool_finishes_what_runs_and_returns_what_waits() -> None:
    async with pool_harness(threads=(1, 1)) as watched:
        running = watched.start("t.nap", {"seconds": 0.2})
        await watched.wait_until(lambda: watched.pool.queued == 0, "the first runs")
        waiting = watched.start("t.add", {"a": 1})
        await watched.pool.stop(10.0)
        assert value_of(await watched.outcome(running)) is True
        assert await watched.outcome(waiting) == Returned("draining")
        assert await watched.run("t.add", {"a": 1}) == Returned("draining")


async def test_a_stopping_pool_keeps_its_limit_whatever_handlers_do() -> None:
    async with pool_harness(threads=(2, 2)) as watched:
        close_gate("deaf")
        deaf = watched.start("t.gate", {"name": "deaf"})
        polite = watched.start("t.wait")
        await watched.wait_until(lambda: watched.pool.queued == 0, "both run")
        began = time.monotonic()
        await watched.pool.stop(0.5)
        assert time.monotonic() - began < 3
        assert await watched.outcome(deaf) == Returned("draining")
        assert await watched.outcome(polite) == Returned("draining")


async def test_a_pool_holds_ahead_of_its_threads_only_while_tasks_are_short() -> None:
    async with pool_harness(threads=(1, 1)) as watched:
        assert watched.pool.prefetch == 0
        for _ in range(20):
            await watched.run("t.add", {"a": 1})
        assert watched.pool.prefetch > 10
        assert watched.pool.mean_run_ms("t.add") is not None
        assert watched.pool.slots_for("t.add") > 10
        assert watched.pool.slots_for("t.gate") == 1, "it may be long: others might have a thread for it"
        gate = close_gate("long")
        watched.start("t.gate", {"name": "long"})
        watched.start("t.add", {"a": 1})
        await watched.wait_until(lambda: watched.pool.prefetch == 0, "the stall is noticed before anything ended")
        gate.set()


async def test_a_timeout_and_the_end_at_the_same_moment_are_one_ending() -> None:
    async with pool_harness(threads=(4, 4)) as watched:
        attempts = [watched.start("t.nap", {"seconds": 0.02}, timeout_s=0.02) for _ in range(40)]
        for attempt in attempts:
            ending = await watched.outcome(attempt)
            assert isinstance(ending, Failed) or value_of(ending) in {True, False}
        await watched.wait_until(lambda: watched.pool.abandoned_threads == 0, "all threads are back")
        assert all(len(endings) == 1 for endings in watched.outcomes.values())
        assert len(watched.outcomes) == 40
