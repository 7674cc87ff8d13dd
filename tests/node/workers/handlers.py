"""Handlers for the worker tests, in a module that child processes can import."""

import asyncio
import ctypes
import os
import sys
import threading
import time
from typing import Any

from quorate.context import StaleFenceError, current
from quorate.scheduling.model.effects import PutValue
from quorate.tasks import task

GATES: dict[str, threading.Event] = {}
"""Events that block the `t.gate` handler until the test sets them."""


class GatewayDown(Exception):
    code = "E42"


@task("t.add")
def add(a: int, b: int = 1) -> int:
    return a + b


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
    context.put("k", value + 1, expect=version)
    context.event("kept", {"n": number})
    try:
        context.checkpoint({"far": 2})
    except StaleFenceError as stale:
        return [before, value, version, number, stale.reason]
    return []


@task("t.work_queue_isolated", isolation="process")
def work_queue_isolated() -> list[Any]:
    """Return all items of the work queue."""
    return list(current().work_items())


@task("t.cheat_isolated", isolation="process")
def cheat_isolated() -> None:
    """Act as a malicious handler: skip the permission check and request a key-value write in a forbidden namespace."""
    context = current()
    context._effect_buffer().effects.append(PutValue("other", "k", b"1"))


@task("t.gate")
def gate(name: str) -> str:
    """Block until the test sets the named event in `GATES`, ignoring cancellation."""
    GATES[name].wait()
    return name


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
def spin(until: float) -> int:
    """Run CPU-bound code until the monotonic time `until`."""
    count = 0
    while time.monotonic() < until:
        count += 1
    return count
