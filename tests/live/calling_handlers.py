"""Handlers that submit tasks in every way in which a handler can, for `test_default_client.py`."""

import asyncio
import contextvars
import multiprocessing
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor

import quorate
from quorate.context import NoContextError

POOL = ThreadPoolExecutor(1)


@quorate.task("calls.add")
def add(a: int, b: int) -> int:
    return a + b


@quorate.task("calls.mark")
def mark() -> None:
    pass


@quorate.task("calls.cancel")
def cancel(task: str) -> bool:
    return add.handle(task).cancel()


def chain(fails: bool) -> str:
    last = add.options(priority=1).submit(add.submit(1, 2).output, 4)
    if fails:
        mark.submit()
        raise ValueError
    return last.id


shared_chain = quorate.task("calls.shared_chain")(chain)
isolated_chain = quorate.task("calls.isolated_chain", isolation="process")(chain)


@quorate.task("calls.async_chain")
async def async_chain(fails: bool) -> str:
    await asyncio.create_task(mark.asubmit() if fails else add.asubmit(0, 0))
    return await asyncio.to_thread(chain, fails)


def try_to_submit() -> str:
    try:
        add.submit(0, 0)
    except NoContextError as error:
        return str(error)
    return "submitted"


def in_thread(function: Callable[[], str]) -> str:
    future: Future[str] = Future()
    threading.Thread(target=lambda: future.set_result(function())).start()
    return future.result(30)


@quorate.task("calls.from_threads")
async def from_threads() -> list[str]:
    context = contextvars.copy_context()
    return [
        in_thread(try_to_submit),
        in_thread(lambda: in_thread(try_to_submit)),
        POOL.submit(try_to_submit).result(),
        await asyncio.get_running_loop().run_in_executor(None, try_to_submit),
        in_thread(lambda: context.run(try_to_submit)),
    ]


@quorate.task("calls.from_fork", isolation="process")
def from_fork() -> str:
    with multiprocessing.get_context("fork").Pool(1) as pool:
        return pool.apply(try_to_submit)


saved_contexts: list[contextvars.Context] = []


@quorate.task("calls.save_context")
def save_context() -> None:
    saved_contexts.append(contextvars.copy_context())
