"""The guards against the misuse of asyncio report a mistake promptly, and accept correct code that resembles one."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import pytest

import quorate
from quorate.testing import Cluster
from tests.workflows.test_natural_code import HOUR, run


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
