"""Handlers used by the benchmarks."""

import asyncio
import functools
import time

import quorate

CHECK_EVERY = 10_000


@quorate.task("bench.hog", timeout=600)
def hog(seconds: float) -> int:
    """Run a CPU-bound Python loop for `seconds`."""
    until, count = time.monotonic() + seconds, 0
    while time.monotonic() < until:
        for n in range(CHECK_EVERY):
            count += n & 1
    return count


@quorate.task("bench.timestamp")
def timestamp() -> float:
    """Return the Unix time at which the handler started."""
    return time.time()


@quorate.task("bench.timestamp_async")
async def timestamp_async() -> float:
    return time.time()


@quorate.task("bench.echo")
def echo(number: int) -> int:
    return number


@quorate.task("bench.total")
def total(numbers: list[int]) -> int:
    return sum(numbers)


@quorate.task("bench.size")
def size(content: bytes) -> int:
    return len(content)


@quorate.step
def increment(number: int) -> int:
    return number + 1


@quorate.workflow("bench.steps")
def steps(count: int) -> int:
    return functools.reduce(lambda number, _: increment(number), range(count), 0)


message = quorate.Signal("message", int)
begin = quorate.Signal("begin")


@quorate.workflow("bench.mailbox")
def mailbox(count: int, read: int = 0) -> int:
    """Read `count` messages in order, and restart after each."""
    if not read:
        begin.get()
    if message.get() != read:
        raise ValueError(f"message {read} is out of order")
    if read + 1 < count:
        quorate.restart(count, read + 1)
    return count


@quorate.workflow("bench.children")
def children(count: int) -> int:
    return functools.reduce(lambda number, _: echo(number + 1), range(count), 0)


@quorate.step
async def increment_async(number: int) -> int:
    await asyncio.sleep(0)
    return number + 1


@quorate.workflow("bench.parallel_steps")
async def parallel_steps(count: int) -> int:
    return max(await asyncio.gather(*map(increment_async, range(count))))


@quorate.workflow("bench.parallel_children")
def parallel_children(count: int) -> int:
    return max(quorate.gather([echo.submit(number + 1) for number in range(count)]))


@quorate.workflow("bench.sleeper")
def sleeper(number: int) -> None:
    increment(number)
    quorate.sleep(30 * 86_400)


@quorate.workflow("bench.async_sleeper")
async def async_sleeper(number: int) -> None:
    await increment_async(number)
    await asyncio.sleep(30 * 86_400)


@quorate.workflow("bench.alarm")
def alarm(due: float) -> None:
    """Sleep until the Unix time `due`, and then run a step."""
    quorate.sleep(max(0.0, due - quorate.current().now().timestamp()))
    increment(0)


@quorate.workflow("bench.async_alarm")
async def async_alarm(due: float) -> None:
    await asyncio.sleep(max(0.0, due - quorate.current().now().timestamp()))
    await increment_async(0)


@quorate.task("bench.backlog", queue="backlog")
def backlog(seconds: float) -> None:
    """Occupy a slot, and submit a successor so that the backlog keeps its size."""
    time.sleep(seconds)
    quorate.current().submit(backlog, seconds)
