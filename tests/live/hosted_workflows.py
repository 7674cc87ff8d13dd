"""The workflows with which `test_workflow_hosting.py` tests a worker's threads and its cache."""

# ruff: noqa: ASYNC110, ASYNC230, ASYNC240, T201

import asyncio
import gc
import os
import threading
import time
import weakref
from pathlib import Path
from typing import Any

import quorate
from quorate.node.workflows.body import Body
from quorate.node.workflows.execution import Execution

resume = quorate.Signal("resume", bool)

_gates: dict[str, threading.Event] = {}
_async_gates: dict[str, asyncio.Event] = {}
_inside: list[str] = []
"""One label for each step or task that is waiting at a gate."""
_starts: list[str] = []
"""The workflow's ID for each time that a function has started from its beginning."""
_ends: list[str] = []
_executions = weakref.WeakSet[Execution]()
"""A search of the heap would keep these alive during a collection that runs on another thread."""


@quorate.task("hosted.probe")
async def probe() -> dict[str, Any]:
    """Describe the worker. This task needs no thread."""
    names = [thread.name for thread in threading.enumerate()]
    return {"pid": os.getpid(), "threads": names, "inside": _inside, "starts": _starts, "ends": _ends}


@quorate.task("hosted.count_executions")
async def count_executions(*, collect: bool = False) -> int:
    if collect:
        gc.collect()
    return len(_executions)


@quorate.task("hosted.open")
async def open_gate(name: str) -> None:
    _gates.setdefault(name, threading.Event()).set()
    _async_gates.setdefault(name, asyncio.Event()).set()


def _wait_at(gate: str, label: str) -> None:
    _inside.append(label)
    try:
        _gates.setdefault(gate, threading.Event()).wait()
    finally:
        _inside.remove(label)


@quorate.task("hosted.task")
def gated_task(gate: str) -> None:
    _wait_at(gate, f"task {gate}")


@quorate.step("hosted.sync_step")
def sync_step(gate: str) -> None:
    _wait_at(gate, f"step {gate}")


@quorate.step("hosted.async_step")
async def async_step(gate: str) -> None:
    _inside.append(f"step {gate}")
    try:
        await _async_gates.setdefault(gate, asyncio.Event()).wait()
    finally:
        _inside.remove(f"step {gate}")


@quorate.step("hosted.say")
def say(text: str) -> int:
    print(f"step {text}")
    return os.getpid()


@quorate.step("hosted.say_async")
async def say_async(text: str) -> int:
    await asyncio.sleep(0)
    print(f"step {text}")
    return os.getpid()


@quorate.workflow("hosted.await_step")
async def await_step(gate: str) -> None:
    await async_step(gate)


@quorate.step("hosted.hang_in_worker")
async def hang_in_worker(pid: int) -> None:
    if os.getpid() == pid:
        await async_step("killed")


@quorate.workflow("hosted.await_kill")
async def await_kill(pid: int) -> None:
    await hang_in_worker(pid)


@quorate.step("hosted.crash_worker")
async def crash_worker(path: str) -> None:
    with Path(path).open("a") as file:
        file.write("crash\n")
    os._exit(1)


@quorate.workflow("hosted.await_crash")
async def await_crash(path: str) -> None:
    await crash_worker(path)


@quorate.workflow("hosted.call_step")
async def call_step(gate: str) -> None:
    sync_step(gate)


# --- Waiting ---


def _record_start() -> str:
    context = quorate.current()
    assert isinstance(context.workflow, Body)
    _executions.add(context.workflow.execution)
    _starts.append(context.task)
    return context.task


def _talk(rounds: int) -> list[int]:
    task = _record_start()
    pids = []
    try:
        for number in range(rounds):
            resume.get()
            print(f"body {number}")
            pids.append(say(str(number)))
    finally:
        _ends.append(task)
    return pids


async def _talk_async(rounds: int) -> list[int]:
    task = _record_start()
    pids = []
    try:
        for number in range(rounds):
            await resume
            print(f"body {number}")
            pids.append(say(str(number)) if number % 2 else await say_async(str(number)))
    finally:
        _ends.append(task)
    return pids


talk = quorate.workflow("hosted.talk")(_talk)
talk_async = quorate.workflow("hosted.talk_async")(_talk_async)


@quorate.workflow("hosted.isolated", isolation="process")
def isolated(rounds: int) -> list[int]:
    return _talk(rounds)


@quorate.workflow("hosted.isolated_async", isolation="process")
async def isolated_async(rounds: int) -> list[int]:
    return await _talk_async(rounds)


@quorate.workflow("hosted.spin_at_the_end")
def spin_at_the_end() -> None:
    try:
        resume.get()
    finally:
        try:
            _spin()
        finally:
            _ends.append("spin")


@quorate.step("hosted.fetch_rows")
def fetch_rows(count: int) -> list[dict[str, Any]]:
    return [{"id": 1_000 + number, "name": f"row {number}"} for number in range(count)]


@quorate.workflow("hosted.keep")
async def keep(given: Any, fetched: int) -> int:
    rows = fetch_rows(fetched)
    await resume
    return len(given) + len(rows)


# --- Functions and steps that compute or hang ---


def _spin() -> None:
    while True:
        pass


@quorate.workflow("hosted.compute")
async def compute(seconds: float, gate: str) -> int:
    _inside.append("compute")
    until = time.monotonic() + seconds
    while time.monotonic() < until or gate not in _gates:
        pass
    _inside.remove("compute")
    return await say_async("computed")


@quorate.workflow("hosted.spin")
def spin() -> None:
    _spin()


@quorate.workflow("hosted.spin_async")
async def spin_async() -> None:
    _spin()


@quorate.workflow("hosted.spin_beside_step")
async def spin_beside_step() -> None:
    step = asyncio.create_task(hang_async())
    await say_async("first")
    _spin()
    await step


async def _spin_with_yields() -> None:
    while True:
        await asyncio.sleep(0)


@quorate.workflow("hosted.yield_forever")
async def yield_forever() -> None:
    await _spin_with_yields()


@quorate.workflow("hosted.yield_in_branch")
async def yield_in_branch() -> None:
    await asyncio.gather(_spin_with_yields())


@quorate.step("hosted.hang")
def hang() -> None:
    while True:
        threading.Event().wait(0.01)


@quorate.step("hosted.hang_async")
async def hang_async() -> None:
    await asyncio.Event().wait()


@quorate.workflow("hosted.sync_in_sync")
def sync_in_sync() -> None:
    hang()


@quorate.workflow("hosted.async_in_sync")
def async_in_sync() -> None:
    hang_async()  # type: ignore[unused-coroutine]


@quorate.workflow("hosted.sync_in_async")
async def sync_in_async() -> None:
    hang()


@quorate.workflow("hosted.async_in_async")
async def async_in_async() -> None:
    await hang_async()


# --- A host that limits threads ---


@quorate.task("hosted.limit_threads")
async def limit_threads(spare: int) -> None:
    """Refuse new threads as the kernel does at `pids.max`, which a test cannot set."""
    limit, start = threading.active_count() + spare, threading.Thread.start

    def start_within_limit(thread: threading.Thread) -> None:
        if threading.active_count() >= limit:
            raise RuntimeError("can't start new thread")
        start(thread)

    threading.Thread.start = start_within_limit  # type: ignore[method-assign,assignment]


# --- Failover ---


def _record(directory: str, name: str) -> None:
    with Path(directory, f"{name}.{os.getpid()}").open("a") as file:
        file.write(f"{quorate.current().task}\n")


@quorate.step("hosted.first")
async def first(directory: str) -> None:
    _record(directory, "first")


@quorate.step("hosted.second")
async def second(directory: str) -> None:
    _record(directory, "second")
    while not Path(directory, "gate").exists():
        await asyncio.sleep(1)


@quorate.workflow("hosted.two_steps")
async def two_steps(directory: str, number: int) -> int:
    await first(directory)
    await second(directory)
    return number
