"""Handlers that read context variables, wait for subtasks or fail."""

import asyncio
import builtins
import decimal
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar

import quorate

REGION = ContextVar("region", default="")
POOL = ContextVar("pool", default="")
SESSION = ContextVar("session", default="")
EXPECTED_VARIABLES = ["north", "opened", "opened with opened", "2.67"]


def configure() -> None:
    REGION.set("north")
    decimal.getcontext().rounding = decimal.ROUND_HALF_UP


@quorate.on_worker_start
def open_pool() -> None:
    POOL.set("opened")


@quorate.on_worker_start
async def open_session() -> None:
    SESSION.set(f"opened with {POOL.get()}")


def read_and_change() -> list[str]:
    seen = [REGION.get(), POOL.get(), SESSION.get(), str(decimal.Decimal("2.665").quantize(decimal.Decimal("0.01")))]
    REGION.set("changed")
    decimal.getcontext().rounding = decimal.ROUND_DOWN
    return seen


async def read_and_change_async() -> list[str]:
    return read_and_change()


shared = quorate.task("c.shared")(read_and_change)
isolated = quorate.task("c.isolated", isolation="process")(read_and_change)
on_loop = quorate.task("c.on-loop")(read_and_change_async)
isolated_loop = quorate.task("c.isolated-loop", isolation="process")(read_and_change_async)
READERS = (shared, isolated, on_loop, isolated_loop)

ECHO = "builtin.echo"
RETRY = quorate.Retry(max=3, schedule=(0.01,))


def wait_in_thread(client: quorate.Client, held: bool) -> object:
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(client.options(held=held).submit(ECHO, 1).result).result()


def poll(client: quorate.Client, held: bool) -> object:
    handle = client.options(after=[client.options(held=held).submit(ECHO, 1)]).submit(ECHO, 1)
    while not handle.done():
        threading.Event().wait(0.1)
    return handle.result()


WAITS: dict[str, Callable[[quorate.Client, bool], object]] = {
    "result": lambda client, held: client.options(held=held).submit(ECHO, 1).result(),
    "run": lambda client, held: client.options(held=held).run(ECHO, 1),
    "map": lambda client, held: next(client.options(held=held).map(ECHO, [1])),
    "gather": lambda client, held: quorate.gather([client.options(held=held).submit(ECHO, 1)])[0],
    "as_completed": lambda client, held: next(
        quorate.as_completed([client.options(held=held).submit(ECHO, 1)])
    ).result(),
    "executor": lambda client, held: quorate.Executor(client, {"held": held}).submit(ECHO, 1).result(),
    "poll": poll,
    "thread": wait_in_thread,
}


@quorate.task("c.waits", retry=RETRY)
def waits(url: str, how: str, held: bool) -> object:
    with quorate.Client(url) as client:
        return WAITS[how](client, held)


@quorate.task("c.waits-async", retry=RETRY)
async def waits_async(url: str, how: str, held: bool) -> object:
    async with quorate.AsyncClient(url) as client, asyncio.TaskGroup() as group:
        submitter = client.options(held=held)
        if how == "run":
            return await submitter.run(ECHO, 1)
        if how == "map":
            return [result async for result in submitter.map(ECHO, [1])][0]  # noqa: RUF015
        return await group.create_task((await submitter.submit(ECHO, 1)).result())


@quorate.task("c.reads")
def reads(url: str, task: str) -> object:
    with quorate.Client(url) as client:
        return client.task(task).result()


@quorate.task("c.fetch-all", retry=quorate.Retry(max=2, schedule=(0.01,), on=[ConnectionError]))
async def fetch_all() -> int:
    async def fetch() -> None:
        if quorate.current().attempt == 1:
            raise ConnectionResetError

    async with asyncio.TaskGroup() as group:
        group.create_task(fetch())
    return quorate.current().attempt


@quorate.task("c.statement", retry=RETRY)
def statement() -> str:
    return "x" * 64 * 1024 * 1024


@quorate.task("c.raises")
def raises(name: str) -> None:
    raise getattr(builtins, name)("no")
