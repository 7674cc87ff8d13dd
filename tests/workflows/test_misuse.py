"""The guards against the misuse of asyncio report a mistake promptly, and accept correct code that resembles one."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import pytest

import quorate
from quorate.node.workflows import body as body_module
from quorate.testing import Cluster
from tests.workflows.test_natural_code import HOUR, approval, double, double_async, run


@quorate.step
async def fetch(n: int) -> int:
    return n


async def stop_at_first_success() -> None:
    for attempt in [fetch(0), fetch(1), fetch(2)]:
        if await attempt:
            break


async def close_on_purpose() -> None:
    fetch(1).close()


async def cancel_before_start() -> None:
    async def limit(call: Awaitable[int]) -> int:
        return await call

    tasks = [asyncio.create_task(limit(fetch(n))) for n in range(3)]
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


async def abandon_generator() -> None:
    async def generate() -> AsyncIterator[int]:
        for call in [fetch(1), fetch(2)]:
            yield await call

    async for _ in generate():
        break


async def time_out_with_spare_calls() -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(HOUR):
            for call in [asyncio.sleep(2 * HOUR), fetch(1)]:
                await call


@pytest.mark.exhaustive
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize(
    "part", [stop_at_first_success, close_on_purpose, cancel_before_start, abandon_generator, time_out_with_spare_calls]
)
def test_body_may_drop_coroutines_that_it_does_not_need(cluster: Cluster, part: Callable[[], Any]) -> None:
    async def body() -> int:
        await part()
        await asyncio.sleep(HOUR)
        return await fetch(7)

    assert run(cluster, body) == 7


def poll_handle() -> None:
    handle = double.submit(1)
    while not handle.done():
        pass


def poll_signal() -> None:
    while True:
        with contextlib.suppress(TimeoutError):
            approval.get(timeout=0)


async def poll_and_yield() -> None:
    handle = double.submit(1, 30)
    while not handle.done():  # noqa: ASYNC110
        await asyncio.sleep(0)


@pytest.mark.parametrize("body", [poll_handle, poll_signal, poll_and_yield])
def test_busy_wait_fails(cluster: Cluster, body: Callable[[], Any], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(body_module, "POLLS_MAX", 10)
    with pytest.raises(quorate.TaskFailedError, match="busy wait"):
        run(cluster, body)


def test_body_may_poll_between_sleeps(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    async def body() -> int:
        handle = double.submit(1, 30)
        await asyncio.gather(*[asyncio.sleep(0) for _ in range(20)])
        while not handle.done():
            await asyncio.sleep(0)
            await asyncio.sleep(1)
        return await handle

    monkeypatch.setattr(body_module, "POLLS_MAX", 10)
    assert run(cluster, body) == 2


def test_synchronous_body_cannot_await_a_call_in_its_own_event_loop(cluster: Cluster) -> None:
    async def main() -> int:
        return await double_async(1)

    with pytest.raises(quorate.TaskFailedError, match=r"inside `asyncio\.run`"):
        run(cluster, lambda: asyncio.run(main()))
