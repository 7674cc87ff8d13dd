"""Handlers for the worker tests, in a module that worker processes can import."""

import asyncio
import contextlib
import ctypes
import functools
import logging
import multiprocessing
import os
import re
import select
import signal
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Callable
from contextvars import ContextVar
from pathlib import Path
from typing import Any

from quorate.context import StaleFenceError, current
from quorate.scheduling.model.effects import PutValue
from quorate.tasks import task
from quorate.workflows import workflow
from tests.polling import eventually, eventually_async

LEAKED: list[bytes] = []
VARIABLE = ContextVar("variable", default="unset")


class GatewayDown(Exception):
    code = "E42"


@task("t.add")
def add(a: int, b: int = 1) -> int:
    return a + b


@workflow("t.flow")
def flow() -> None:
    return None


@task("t.show")
def show(value: Any) -> Any:
    return value


@task("t.spread")
def spread(*args: int) -> list[int]:
    return list(args)


@task("t.raise")
def raise_error() -> None:
    raise GatewayDown("the gateway is down")


@task("t.exit")
def leave() -> None:
    sys.exit("gone")


@task("t.surrogate")
def surrogate() -> None:
    raise ValueError("\udc80" * 5_000)


@task("t.large")
def large(size: int) -> str:
    return "x" * size


@task("t.object")
def return_object() -> object:
    return object()


@task("t.facts")
def facts() -> dict[str, Any]:
    context = current()
    return {
        "task": context.task,
        "attempt": context.attempt,
        "fence": context.fence,
        "namespace": context.namespace,
        "queue": context.queue,
        "principal": context.principal,
        "labels": dict(context.labels),
        "results": dict(context.results),
        "remaining": context.deadline.remaining_s,
        "now": context.now().timestamp(),
        "pid": os.getpid(),
        "schedule": context.schedule,
        "occurrence": context.occurrence.isoformat() if context.occurrence is not None else None,
    }


@task("t.facts_isolated", isolation="process")
def facts_isolated() -> dict[str, Any]:
    return facts()


@task("t.async_facts")
async def async_facts() -> list[Any]:
    await asyncio.sleep(0)
    return [current().task, current().fence, threading.current_thread() is threading.main_thread()]


@task("t.async_wait")
async def async_wait() -> None:
    await asyncio.Event().wait()


@task("t.stage")
def stage(many: int = 1) -> list[str]:
    return [current().submit("t.add", a=n).id for n in range(many)]


@task("t.stage_isolated", isolation="process")
def stage_isolated() -> list[str]:
    return [add.submit(1).id, current().submit(add.options(priority=5), 2).id]


@task("t.stage_bare_isolated", isolation="process")
def stage_bare_isolated() -> str:
    return current().submit("t.declared_elsewhere").id


@task("t.effects_isolated", isolation="process")
def effects_isolated() -> list[Any]:
    """Read values, use checkpoints and stage side effects from a handler that runs in a child process."""
    context = current()
    before, (value, version) = context.restored, context.get("k")
    number = context.checkpoint({"far": 1})
    try:
        context.checkpoint({"far": 2})
    except StaleFenceError as stale:
        context.put("k", value + 1, expect=version)
        context.event("kept", {"n": number})
        return [before, value, version, number, stale.reason]
    return []


@task("t.cheat_isolated", isolation="process")
def cheat_isolated() -> None:
    """Act as a malicious handler: skip the permission check and request a key-value write in a forbidden namespace."""
    context = current()
    context._effect_buffer().effects.append(PutValue("other", "k", b"1"))


@task("t.gate")
def gate(path: str) -> int:
    """Block until a file exists, ignoring cancellation. Return the process ID."""
    eventually(Path(path).exists, 60, "the gate opens")
    return os.getpid()


@task("t.async_gate")
async def async_gate(path: str) -> int:
    """Wait until a file exists, and return the identity of the event loop."""

    async def exists() -> bool:
        return os.access(path, os.F_OK)

    await eventually_async(exists, within_s=60, what="the gate opens")
    return id(asyncio.get_running_loop())


@task("t.wait")
def wait_for_stop() -> str:
    current().cancelled.wait()
    raise InterruptedError(current().cancelled.reason)


@task("t.wait_lost")
def wait_for_loss() -> str:
    current().lost.wait()
    return "finished all the same"


@task("t.nap")
def nap(seconds: float) -> bool:
    return current().sleep(seconds)


@task("t.die", isolation="process")
def die(code: int) -> None:
    os._exit(code)


@task("t.segfault", isolation="process")
def segfault() -> None:
    ctypes.string_at(0)


@task("t.wait_isolated", isolation="process")
def wait_isolated() -> str:
    current().cancelled.wait()
    return current().cancelled.reason


@task("t.lost_isolated", isolation="process")
def lost_isolated() -> str:
    current().lost.wait()
    return current().lost.reason


@task("t.hog_isolated", isolation="process")
def hog_isolated() -> None:
    """Spin forever, ignoring cancellation."""
    while True:
        pass


@task("t.print_isolated", isolation="process")
def print_isolated() -> str:
    print("to the peer's log, not into the frames")  # noqa: T201 - the test needs output on stdout
    os.write(1, b"raw bytes too\n")
    return "printed"


@task("t.spin")
def spin(path: str) -> int:
    """Use the CPU until a file exists. Return the process ID."""
    while not Path(path).exists():
        sum(range(10_000))
    return os.getpid()


@task("t.compute_then_wait")
def compute_then_wait(cpu_s: float, wait_s: float) -> None:
    until = time.thread_time() + cpu_s
    while time.thread_time() < until:
        continue
    current().sleep(wait_s)


@task("t.pid")
def pid() -> int:
    return os.getpid()


@task("t.crash")
def crash() -> None:
    ctypes.string_at(0)


@task("t.hold_gil")
def hold_gil(seconds: int) -> int:
    ctypes.PyDLL(None).sleep(seconds)
    return os.getpid()


@task("t.block_loop")
async def block_loop() -> None:
    threading.Event().wait()


@task("t.leak")
def leak(size: int) -> int:
    LEAKED.append(b"x" * size)
    return os.getpid()


@task("t.commands")
def commands(path: str) -> None:
    """Start a command, a command in its own session and a fork, write their process IDs to a file and hold the GIL."""
    children = [subprocess.Popen(["sleep", "600"], start_new_session=detach).pid for detach in (False, True)]
    if not (forked := os.fork()):
        signal.pause()
    Path(f"{path}.part").write_text(" ".join(map(str, [os.getpid(), forked, *children])), "ascii")
    Path(f"{path}.part").rename(path)
    hold_gil(600)


@task("t.command")
def command(path: str) -> None:
    subprocess.run(["sh", "-c", 'echo $$ > "$0.part"; mv "$0.part" "$0"; exec sleep 600', path], check=True)


def describe_process() -> dict[str, Any]:
    """Describe the sockets and signal settings of this process."""
    links = [os.path.realpath(f"/proc/self/fd/{fd}") for fd in os.listdir("/proc/self/fd")]
    return {
        "sockets": sum("socket:" in link for link in links),
        "sigterm_is_default": signal.getsignal(signal.SIGTERM) == signal.SIG_DFL,
        "blocked": sorted(map(int, signal.pthread_sigmask(signal.SIG_BLOCK, ()))),
    }


@task("t.process_pool")
def process_pool(method: str) -> dict[str, Any]:
    with multiprocessing.get_context(method).Pool(1) as workers:
        return workers.apply(describe_process)


@task("t.fork_and_return")
def fork_and_return() -> str:
    if not (child := os.fork()):
        return "child"
    os.waitpid(child, 0)
    return "parent"


@task("t.main_thread", isolation="process")
def main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


def passing_through(function: Callable[[], Any]) -> Callable[[], Any]:
    @functools.wraps(function)
    def wrapper() -> Any:
        return function()

    return wrapper


@task("t.decorated")
@passing_through
async def decorated() -> Any:
    await asyncio.sleep(0)
    return [current().task, id(asyncio.get_running_loop())]


@task("t.sabotage_loop")
async def sabotage_loop() -> None:
    loop = asyncio.get_running_loop()
    loop.call_soon(sys.exit)
    loop.stop()
    for _ in range(3):
        await asyncio.sleep(0)


@task("t.async_cleanup")
async def async_cleanup(path: str) -> None:
    try:
        await asyncio.Event().wait()
    finally:
        await asyncio.to_thread(Path(path).touch)


@task("t.set_variable")
def set_variable() -> str:
    before = VARIABLE.get()
    VARIABLE.set("set")
    return before


@task("t.stubborn")
def stubborn(path: str) -> None:
    """Swallow every exception until `path` exists."""
    while not os.path.exists(path):
        with contextlib.suppress(BaseException):
            while not os.path.exists(path):
                select.select([], [], [], 0.01)


ACTIVITIES: dict[str, Callable[[], object]] = {
    "compute": lambda: None,
    "nap": lambda: select.select([], [], [], 0.01),
    "block": lambda: select.select([], [], [], 600),
    "request": lambda: current().get("k"),
    "log": lambda: logging.getLogger("t").info("working"),
    "print": lambda: print(end="."),  # noqa: T201
    "command": lambda: subprocess.run(["sleep", "600"], check=False),
    "pipeline": lambda: subprocess.run(["sh", "-c", "sleep 600 | cat"], capture_output=True, check=False),
    "backtrack": lambda: re.match(r"(a+)+$", "a" * 64 + "b"),
}


@task("t.repeat")
def repeat(path: str, activity: str) -> None:
    """Repeat an activity forever. The cleanup writes the names of the frames that the exception has left to `path`."""
    try:
        while True:
            ACTIVITIES[activity]()
    finally:
        select.select([], [], [], 0.2)  # A second interruption would arrive here.
        frames = traceback.extract_tb(sys.exc_info()[2])
        Path(path).write_text(" ".join([type(sys.exception()).__name__, *(frame.name for frame in frames)]), "utf-8")


@task("t.async_repeat")
async def async_repeat(path: str, activity: str) -> None:
    repeat(path, activity)


@task("t.gathered_repeat")
async def gathered_repeat(path: str, activity: str) -> None:
    """Block the event loop in two child tasks, and survive their exceptions."""

    async def child() -> None:
        repeat(path, activity)

    await asyncio.gather(child(), child(), return_exceptions=True)
    await asyncio.Event().wait()


@task("t.threaded_repeat")
async def threaded_repeat(path: str, activity: str) -> None:
    await asyncio.to_thread(repeat, path, activity)
