"""The workflows with which `test_step_stopping.py` tests how a real worker stops a step."""

import asyncio
import contextlib
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import quorate

POOL = ThreadPoolExecutor(2)


def note(path: str, word: str) -> None:
    with open(path, "a") as notes:
        notes.write(f"{word} ")


def migrate(path: str, seconds: float) -> None:
    note(path, "enter")
    try:
        time.sleep(seconds)
    finally:
        note(path, "leave")


@quorate.step
def record(path: str, word: str) -> None:
    note(path, word)


@quorate.step
async def run_in_thread(path: str, how: str) -> None:
    if how == "pool":
        await asyncio.get_running_loop().run_in_executor(POOL, migrate, path, 2)
    elif how == "thread":
        threading.Thread(target=migrate, args=(path, 2)).start()
        await asyncio.sleep(2)
    else:
        await asyncio.to_thread(migrate, path, 2)


@run_in_thread.compensation
@quorate.step
def undo(path: str, how: str) -> None:
    note(path, "undo")


@quorate.workflow("threaded.saga", throttle={"running": 1})
async def with_saga(path: str, how: str) -> None:
    async with quorate.saga():
        await run_in_thread(path, how)


@quorate.step
async def give_up(path: str, how: str) -> None:
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(run_in_thread.__wrapped__(path, how), 1)  # type: ignore[attr-defined]


@quorate.workflow("threaded.rollback")
async def with_rollback(path: str, how: str, is_timed_by_step: bool) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(None if is_timed_by_step else 1):
            await (give_up if is_timed_by_step else run_in_thread)(path, how)
    record(path, "undo")


@quorate.workflow("threaded.retry")
async def with_retry(path: str, cause: str) -> None:
    @quorate.step(timeout=0.5 if cause == "timeout" else 60, retry=quorate.Retry(max=1, schedule=[0]))
    async def flaky() -> None:
        if quorate.current().attempt > 1:
            note(path, "retry")
        else:
            await asyncio.wait_for(asyncio.to_thread(migrate, path, 2), 60 if cause == "timeout" else 0.5)

    await flaky()


@quorate.step(timeout=1)
async def never_stop(path: str) -> None:
    await asyncio.to_thread(migrate, path, 600)


@quorate.step(timeout=60)
async def outlast(path: str) -> None:
    note(path, "begin")
    await asyncio.sleep(10)
    note(path, "end")


@quorate.workflow("threaded.stuck", timeout=3)
async def with_stuck_step(path: str) -> str:
    neighbour = asyncio.create_task(outlast(path))
    with contextlib.suppress(TimeoutError):
        await never_stop(path)
        return "returned"
    await neighbour
    return "timed out"


@quorate.step(timeout=2)
async def tick() -> None:
    for _ in range(5):
        await asyncio.sleep(0.1)


@quorate.step
async def block_loop() -> None:
    time.sleep(3)  # noqa: ASYNC251


@quorate.workflow("threaded.blocked")
async def with_blocked_loop() -> None:
    await asyncio.gather(tick(), block_loop())


@quorate.step
def hold_gil(path: str) -> None:
    note(path, "enter")
    re.match(r"(a+)+$", "a" * 100 + "b")


@quorate.workflow("threaded.gil", timeout=3, isolation="process")
def with_held_gil(path: str) -> str:
    with contextlib.suppress(TimeoutError):
        hold_gil(path)
    return "timed out"
