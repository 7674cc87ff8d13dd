"""Tests for worker hooks in a simulated cluster."""

import asyncio
import contextvars
from collections.abc import Iterator

import pytest

import quorate
from quorate.testing import Cluster
from tests.live import context_handlers


def test_hooks_run_once_before_first_and_after_last_attempt() -> None:
    calls: list[str] = []
    loops: list[asyncio.AbstractEventLoop] = []

    @quorate.on_worker_start
    def open_file() -> None:
        calls.append("open file")

    @quorate.on_worker_start
    async def open_pool() -> None:
        loops.append(asyncio.get_running_loop())
        calls.append("open pool")

    @quorate.on_worker_stop
    def close_file() -> None:
        calls.append("close file")

    @quorate.on_worker_stop
    async def close_pool() -> None:
        loops.append(asyncio.get_running_loop())
        calls.append("close pool")

    @quorate.task("t.work")
    def work() -> None:
        calls.append("work")

    with Cluster() as cluster:
        cluster.register(open_file, open_pool, close_file, close_pool, work)
        cluster.kill("a")
        cluster.restart("a")
        cluster.submit(work).result()
    cluster.close()
    assert calls == ["open file", "open pool", "work", "close pool", "close file"]
    assert loops[0] is loops[1]


def test_start_hook_registered_on_running_cluster_runs_at_once(cluster: Cluster) -> None:
    calls: list[str] = []
    first, second = (quorate.on_worker_start(lambda name=name: calls.append(name)) for name in "ab")  # type: ignore[misc]
    cluster.register(first)
    cluster.run(0)
    cluster.register(first, second)
    assert calls == ["a", "b"]


def test_failing_start_hook_fails_the_test_and_skips_stop_hooks() -> None:
    calls: list[str] = []
    with Cluster() as cluster:
        cluster.register(quorate.on_worker_start(lambda: 1 / 0), quorate.on_worker_stop(lambda: calls.append("stop")))
        with pytest.raises(ZeroDivisionError):
            cluster.submit("builtin.noop")
    assert calls == []


def test_failing_stop_hook_is_raised_after_remaining_hooks() -> None:
    calls: list[str] = []
    cluster = Cluster()
    cluster.register(quorate.on_worker_stop(lambda: calls.append("stop")), quorate.on_worker_stop(lambda: 1 / 0))
    cluster.run(0)
    with pytest.raises(ZeroDivisionError):
        cluster.close()
    assert calls == ["stop"]


def test_attempt_middleware_wraps_handlers_in_virtual_time(cluster: Cluster) -> None:
    durations: dict[str, int] = {}

    @quorate.attempt_middleware
    def measure(context: quorate.Context) -> Iterator[None]:
        started = context.now()
        yield
        durations[context.handler] = round((context.now() - started).total_seconds())

    @quorate.task("t.async_sleep")
    async def sleep() -> None:
        await asyncio.sleep(7)

    cluster.register(measure, sleep)
    cluster.run("builtin.sleep", seconds=5)
    cluster.run(sleep)
    assert durations == {"builtin.sleep": 5, "t.async_sleep": 7}


def test_every_attempt_starts_from_the_context_variables_of_the_startup() -> None:
    def run_test() -> None:
        context_handlers.configure()
        with Cluster() as cluster:
            cluster.register(context_handlers)
            context_handlers.REGION.set("set by the caller")
            for handler in context_handlers.READERS * 2:
                assert cluster.submit(handler).result() == context_handlers.EXPECTED_VARIABLES

    contextvars.Context().run(run_test)
