"""Timeouts and cancellations of handlers that do not watch their context."""

import pytest

from quorate.consensus.protocol.handler_rpc import ValueReply
from quorate.scheduling.model.task import Attempt
from tests.node.workers.harness import PoolHarness, error_type, is_alive, pool_harness, value_of

pytestmark = pytest.mark.timeout(120)


def start_repeating(
    harness: PoolHarness, activity: str, handler: str = "t.repeat", *, isolated: bool = False
) -> Attempt:
    harness.pool.request_listener = lambda _request, reply: reply(ValueReply(None, 0))
    args = {"path": str(harness.directory / "cleanup"), "activity": activity}
    return harness.start(handler, args, timeout_s=0.3, isolated=isolated)


def read_cleanup(harness: PoolHarness) -> list[str]:
    return (harness.directory / "cleanup").read_text().split()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("handler", "activity"),
    [
        *[("t.repeat", activity) for activity in ("compute", "nap", "request", "log", "print", "command")],
        ("t.repeat", "pipeline"),
        ("t.async_repeat", "nap"),
        ("t.gathered_repeat", "nap"),
        ("t.threaded_repeat", "nap"),
    ],
)
async def test_timeout_shows_the_stack_and_interrupts_the_handler_once(handler: str, activity: str) -> None:
    async with pool_harness(interrupt_in_process=True) as harness:
        attempt = start_repeating(harness, activity, handler)
        assert "in repeat" in (await harness.stopping(attempt)).stack
        assert error_type(await harness.outcome(attempt)) == "TimeoutError"
        exception, *frames = read_cleanup(harness)
        assert exception == "Interrupted"
        assert not {"call_peer", "callHandlers", "record_text", "_emit"} & set(frames), (
            "it was raised inside Quorate's code"
        )


async def test_stack_of_an_async_handler_shows_what_it_awaits() -> None:
    async with pool_harness() as harness:
        stack = (await harness.stopping(harness.start("t.async_wait", timeout_s=0.2))).stack
        assert "in async_wait" in stack
        assert "in wait" in stack


async def test_in_process_handler_is_not_interrupted_by_default(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.node.invocation.interruption.INTERRUPT_AFTER_S", 0.0)
    async with pool_harness() as harness:
        attempt = harness.start_gated()
        await harness.wait_until_started(attempt)
        harness.pool.cancel(attempt.task, attempt.fence)
        await harness.stopping(attempt)
        await harness.run("t.nap", {"seconds": 0.2})
        harness.open_gates()
        assert value_of(await harness.outcome(attempt))


@pytest.mark.slow
@pytest.mark.parametrize("activity", ["block", "backtrack"])
async def test_isolated_handler_is_interrupted_in_a_blocking_call(activity: str) -> None:
    async with pool_harness(processes=True) as harness:
        attempt = start_repeating(harness, activity, isolated=True)
        assert "in repeat" in (await harness.stopping(attempt)).stack
        assert error_type(await harness.outcome(attempt)) == "TimeoutError"
        if activity == "block":
            assert read_cleanup(harness)[0] == "Interrupted"


@pytest.mark.slow
@pytest.mark.parametrize("activity", ["nap", "block"])
async def test_worker_finishes_its_healthy_attempts_and_is_replaced(
    activity: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("quorate.node.workers.pool.pool.CLEANUP_S", 0.0)
    async with pool_harness(processes=True) as harness:
        healthy, hung = harness.start_gated(), start_repeating(harness, activity)
        (worker,) = harness.workers
        await harness.wait_until(lambda: worker.is_draining, "the worker drains")
        assert value_of(await harness.run("t.pid")) != worker.pid
        if activity == "block":
            assert (hung.task, hung.fence) not in harness.outcomes, "the handler is still running"
        harness.open_gates()
        assert value_of(await harness.outcome(healthy)) == worker.pid
        assert error_type(await harness.outcome(hung)) == "TimeoutError"
        await harness.wait_until(lambda: not is_alive(worker.pid), "the worker has exited")


@pytest.mark.slow
async def test_free_slots_are_used_however_many_workers_drain() -> None:
    async with pool_harness(processes=True, max_threads=2) as harness:
        healthy = []
        for _ in range(harness.pool.settings.max_workers + 1):
            healthy.append(harness.start_gated(handler="t.async_gate"))
            await harness.wait_until_started(healthy[-1])
            await harness.outcome(start_repeating(harness, "nap"))
        assert harness.pool.supervisor.draining == len(healthy)
        assert harness.pool.slots_for("t.pid") > len(healthy)
        assert value_of(await harness.run("t.pid"))
        harness.open_gates()
        assert all([value_of(await harness.outcome(attempt)) for attempt in healthy])
