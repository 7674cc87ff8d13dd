"""Handlers that fork, signal their own worker, or misuse its streams and threads."""

import asyncio
import dataclasses
import logging
import multiprocessing
import os
import resource
import signal
import subprocess
import sys
import threading
from concurrent.futures import ProcessPoolExecutor

from quorate.tasks import task


@task("u.square")
def square(number: int) -> int:
    return number * number


@task("u.map_task")
def map_task(method: str) -> list[int]:
    with ProcessPoolExecutor(1, multiprocessing.get_context(method)) as executor:
        return list(executor.map(square, [2, 3]))


@task("u.fork_and_exit")
def fork_and_exit(code: int | None) -> int:
    if not (child := os.fork()):
        raise ValueError("the child failed") if code is None else SystemExit(code)
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


def write_everywhere() -> None:
    sys.stdout.write("printed\n")
    logging.getLogger(__name__).info("logged")


@task("u.fork_while_writing")
def fork_while_writing() -> list[int | None]:
    done = threading.Event()

    def write_until_done() -> None:
        while not done.is_set():
            write_everywhere()

    threading.Thread(target=write_until_done).start()
    children = [multiprocessing.get_context("fork").Process(target=write_everywhere) for _ in range(10)]
    for child in children:
        child.start()
    done.set()
    for child in children:
        child.join()
    return [child.exitcode for child in children]


@task("u.close_stdout")
def close_stdout() -> None:
    with sys.stdout as output:
        output.write("a report\n")


@dataclasses.dataclass(frozen=True)
class FrozenError(Exception):
    status: int


@task("u.frozen")
def raise_frozen() -> None:
    raise FrozenError(503)


@task("u.terminate_group")
def terminate_group() -> None:
    """Stop a command through its process group, which is also the worker's."""
    with subprocess.Popen(["sleep", "600"]) as command:
        os.killpg(os.getpgid(command.pid), signal.SIGTERM)
    raise subprocess.TimeoutExpired("sleep", 1)


@task("u.leak_thread")
async def leak_thread() -> None:
    await asyncio.to_thread(threading.Event().wait)


@task("u.use_thread")
async def use_thread() -> int:
    return await asyncio.to_thread(os.getpid)


@task("u.cancel_others")
async def cancel_others() -> None:
    for other in asyncio.all_tasks() - {asyncio.current_task()}:
        other.cancel()


@task("u.raise_cancelled")
async def raise_cancelled() -> None:
    raise asyncio.CancelledError


@task("u.unfinished_lines")
def unfinished_lines() -> None:
    sys.stdout.write("from the parent")
    child = multiprocessing.get_context("fork").Process(target=sys.stdout.write, args=("from the child",))
    child.start()
    child.join()


@task("u.change_directory")
def change_directory(path: str) -> int:
    os.chdir(path)
    return os.getpid()


@task("u.locate")
def locate() -> tuple[int, str]:
    return os.getpid(), os.getcwd()


@task("u.leak_files")
def leak_files(limit: int, count: int) -> int:
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    with open(os.devnull, "rb") as file:  # Closing this file leaves a low number free.
        while os.dup(file.fileno()) < count:
            continue
    return os.getpid()
