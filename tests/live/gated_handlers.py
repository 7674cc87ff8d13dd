"""Handlers of every kind that record each start in a directory, and then run until it has a file named `gate`."""

import asyncio
import time
from pathlib import Path

import quorate

POLL_S = 0.05


def record_start(path: str) -> Path:
    """Append a character to a file, and return the path of the gate."""
    with open(path, "a", encoding="utf-8") as file:
        file.write("x")
    return Path(path).with_name("gate")


def wait(path: str) -> None:
    gate = record_start(path)
    while not gate.exists():
        time.sleep(POLL_S)


async def wait_async(path: str) -> None:
    gate = record_start(path)
    while not gate.exists():  # noqa: ASYNC110
        await asyncio.sleep(POLL_S)


@quorate.task
def blocking(path: str) -> None:
    wait(path)


@quorate.task(isolation="process")
def isolated(path: str) -> None:
    wait(path)


@quorate.task
async def awaiting(path: str) -> None:
    await wait_async(path)


@quorate.task
def computing(path: str) -> None:
    gate = record_start(path)
    while not gate.exists():
        sum(range(10_000))


@quorate.task
def cooperative(path: str) -> None:
    gate = record_start(path)
    while not gate.exists():
        if not quorate.current().sleep(POLL_S):
            raise InterruptedError


@quorate.step
def blocking_step(path: str) -> None:
    wait(path)


@quorate.step
async def awaiting_step(path: str) -> None:
    await wait_async(path)


@quorate.workflow
def blocking_workflow(path: str) -> None:
    blocking_step(path)


@quorate.workflow
async def awaiting_workflow(path: str) -> None:
    await awaiting_step(path)
