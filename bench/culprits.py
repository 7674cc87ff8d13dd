"""Healthy workflows, and workflows that block, spin or crash their worker."""

import asyncio
import ctypes
import os
import re
import signal
import time

import quorate

FOREVER_S = 600


def block() -> None:
    time.sleep(FOREVER_S)


def spin() -> None:
    while True:
        pass


def compute_with_gil() -> None:
    re.match(r"(a+)+$", "a" * 100 + "b")


def sleep_with_gil() -> None:
    ctypes.PyDLL(None).sleep(FOREVER_S)


def exit_process() -> None:
    os._exit(3)


def segfault() -> None:
    ctypes.string_at(0)


def kill_process() -> None:
    os.kill(os.getpid(), signal.SIGKILL)


FAULTS = {
    each.__name__: each
    for each in (block, spin, compute_with_gil, sleep_with_gil, exit_process, segfault, kill_process)
}


@quorate.step
def misbehave(fault: str) -> None:
    FAULTS[fault]()


@quorate.step
async def misbehave_on_loop(fault: str) -> None:
    FAULTS[fault]()


@quorate.workflow("bench.bad_sync")
def bad_sync(place: str, fault: str) -> None:
    if place == "body":
        FAULTS[fault]()
    elif place == "step":
        misbehave(fault)
    else:
        misbehave_on_loop(fault)  # type: ignore[unused-coroutine]


@quorate.workflow("bench.bad_async")
async def bad_async(place: str, fault: str) -> None:
    if place == "body":
        FAULTS[fault]()
    elif place == "step":
        misbehave(fault)
    else:
        await misbehave_on_loop(fault)


@quorate.step
async def wait(seconds: float) -> None:
    await asyncio.sleep(seconds)


@quorate.step
def wait_on_thread(seconds: float) -> None:
    time.sleep(seconds)


@quorate.workflow("bench.healthy_async")
async def healthy_async(seconds: float, fault: str = "") -> None:
    """With a fault, this is a culprit that shares its handler with the healthy."""
    await (misbehave_on_loop(fault) if fault else wait(seconds))


@quorate.workflow("bench.healthy_sync")
def healthy_sync(seconds: float) -> None:
    wait_on_thread(seconds)


@quorate.task("bench.export")
def export() -> None:
    time.sleep(FOREVER_S)
