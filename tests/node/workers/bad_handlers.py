"""Async tasks that block or end their worker, and their neighbours."""

import asyncio
import ctypes
import os
import threading
import time
from pathlib import Path

from bench.culprits import FAULTS
from quorate.tasks import task
from tests.polling import eventually

LOOP_IS_WAITING = threading.Event()


async def misbehave(fault: str) -> None:
    FAULTS[fault]()


@task("b.on_loop")
async def on_loop(fault: str) -> None:
    await asyncio.sleep(0)
    await misbehave(fault)


@task("b.in_child_task")
async def in_child_task(fault: str) -> None:
    await asyncio.gather(misbehave(fault))


@task("b.block_until")
async def block_until(path: str) -> None:
    eventually(Path(path).exists, 60, "the gate opens")


@task("b.block_then_wait")
async def block_then_wait(seconds: float) -> None:
    time.sleep(seconds)  # noqa: ASYNC251
    await asyncio.Event().wait()


@task("b.hold_gil_until_opened")
def hold_gil_until_opened(path: str) -> int:
    """Open a named pipe without releasing the GIL. The signal for a dump of the stacks restarts the call."""
    ctypes.PyDLL(None).open(path.encode(), os.O_RDONLY)
    return os.getpid()


@task("b.hold_gil_on_loop_until_opened")
async def hold_gil_on_loop_until_opened(path: str) -> int:
    return hold_gil_until_opened(path)


@task("b.wait_for_lock")
def wait_for_lock() -> None:
    """Sleep without ever waking, like a handler that needs a lock of a thread that cannot run."""
    threading.Event().wait()


@task("b.wait_for_lock_on_loop")
async def wait_for_lock_on_loop() -> None:
    """Sleep on the event loop, as `asyncio.to_thread` does if the thread that it starts cannot get the GIL."""
    LOOP_IS_WAITING.set()
    threading.Event().wait()


@task("b.hold_gil_once_loop_waits")
def hold_gil_once_loop_waits() -> None:
    LOOP_IS_WAITING.wait()
    FAULTS["sleep_with_gil"]()


@task("b.hold_gil_repeatedly")
def hold_gil_repeatedly(hold_s: float, count: int) -> None:
    for _ in range(count):
        ctypes.PyDLL(None).usleep(round(hold_s * 1_000_000))


@task("b.wait_briefly")
async def wait_briefly(seconds: float) -> None:
    await asyncio.wait_for(asyncio.Event().wait(), seconds)


@task("b.wait_forever")
async def wait_forever() -> None:
    await asyncio.Event().wait()


@task("b.touch_after")
async def touch_after(gate: str, path: str) -> None:
    try:
        while not os.access(gate, os.F_OK):  # noqa: ASYNC110
            await asyncio.sleep(0.01)
    finally:
        Path(path).touch()  # noqa: ASYNC240
