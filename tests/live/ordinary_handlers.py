"""Handlers that behave like ordinary application code, well or badly, for tests with real peers."""

import asyncio
import ctypes
import functools
import logging
import multiprocessing
import os
import subprocess
import sys
import threading
from pathlib import Path

import aiohttp

import quorate

LEAKED: list[bytes] = []


def wait(seconds: float) -> None:
    """Simulate work that ignores cancellation."""
    threading.Event().wait(seconds)


@quorate.task("o.good")
def good(n: int) -> int:
    wait(0.02)
    return n * 2


@quorate.task("o.good_async")
async def good_async(n: int) -> int:
    await asyncio.to_thread(wait, 0.02)
    return n * 2


@quorate.task("o.segfault")
def segfault() -> None:
    ctypes.string_at(0)


@quorate.task("o.hold_gil", timeout=8)
def hold_gil() -> None:
    ctypes.PyDLL(None).sleep(600)


@quorate.task("o.pool")
def pool() -> list[int]:
    with multiprocessing.get_context("fork").Pool(2) as workers:
        return workers.map(abs, [-1, -2, -3])


@quorate.task("o.leak")
def leak() -> None:
    LEAKED.append(b"x" * 100_000_000)


@quorate.task("o.hang", timeout=1)
def hang() -> None:
    subprocess.run(["sleep", "600"], check=True)


@quorate.task("o.forked")
def forked(path: str) -> None:
    child = multiprocessing.get_context("fork").Process(target=wait, args=(600,))
    child.start()
    write_file(path, str(child.pid))
    child.join()


@quorate.task("o.slow")
def slow(path: str, seconds: float) -> int:
    write_file(path, "started")
    wait(seconds)
    return quorate.current().attempt


@quorate.task("o.command")
def command(path: str) -> str:
    """Run a command that ends only if it is signalled. A later attempt succeeds immediately."""
    if quorate.current().attempt == 1:
        with subprocess.Popen(["sleep", "600"]) as process:
            write_file(path, "started")
        raise subprocess.CalledProcessError(process.returncode, "sleep")
    return "done"


@quorate.task("o.watch_lease")
def watch_lease(path: str) -> None:
    write_file(f"{path}.started", "")
    if quorate.current().attempt == 1:
        quorate.current().lost.wait()
        write_file(path, "lost")


@functools.cache
def session() -> aiohttp.ClientSession:
    return aiohttp.ClientSession()


@quorate.task("o.fetch")
async def fetch(url: str) -> int:
    async with session().get(url) as response:
        return response.status


@quorate.task("o.locked")
async def locked(name: str) -> int:
    async with quorate.current().lock(name) as held:
        await asyncio.to_thread(wait, 0.01)
        return held.fence


@quorate.task("o.meet")
async def meet(parties: int) -> None:
    """Return once `parties` attempts are running on this event loop at the same time."""
    await _barrier(parties).wait()


@functools.cache
def _barrier(parties: int) -> asyncio.Barrier:
    return asyncio.Barrier(parties)


@quorate.task("o.talk")
def talk(password: str) -> None:
    logging.getLogger("shop").info("invoice sent")
    quorate.current().log.info("structured event")
    sys.stdout.write("report ")
    sys.stdout.write("written\nunfinished line")
    try:
        raise ConnectionError("gateway down")
    except ConnectionError as error:
        raise RuntimeError("login failed") from error


@quorate.task("o.conflict")
def conflict() -> None:
    quorate.current().put("missing", 1, expect=7)


@quorate.task("o.pid")
def pid() -> int:
    return os.getpid()


def write_file(path: str, text: str) -> None:
    Path(f"{path}.part").write_text(text, "ascii")
    Path(f"{path}.part").rename(path)
