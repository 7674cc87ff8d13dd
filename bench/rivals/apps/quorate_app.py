"""The Quorate application."""

import asyncio
import functools
import time
from typing import Any

import quorate
from bench.rivals.apps.work import SLOW_STEP_S, TASK_NUMBERS, sum_squares

RESUME = quorate.Signal("resume", int)


@quorate.task("bench.noop")
def noop(_argument: Any = None) -> int:
    return 1


@quorate.task("bench.isolated_noop", isolation="process")
def isolated_noop(_argument: Any = None) -> int:
    return 1


@quorate.task("bench.number_in_process", isolation="process")
def number_in_process(_argument: Any = None) -> int:
    return next(TASK_NUMBERS)


@quorate.task("bench.cpu")
def cpu(_argument: Any = None) -> int:
    return sum_squares()


@quorate.step
def increment(number: int) -> int:
    return number + 1


@quorate.workflow("bench.steps")
def steps(count: int) -> int:
    return functools.reduce(lambda number, _: increment(number), range(count), 0)


@quorate.step
async def increment_slowly(number: int) -> int:
    await asyncio.sleep(SLOW_STEP_S)
    return number + 1


@quorate.workflow("bench.slow_steps")
async def slow_steps(count: int) -> int:
    number = 0
    for _ in range(count):
        number = await increment_slowly(number)
    return number


@quorate.step
def increment_blocking(number: int) -> int:
    time.sleep(SLOW_STEP_S)
    return number + 1


@quorate.workflow("bench.blocking_steps")
def blocking_steps(count: int) -> int:
    number = 0
    for _ in range(count):
        number = increment_blocking(number)
    return number


@quorate.task("bench.increment_in_child")
def increment_in_child(number: int) -> int:
    return number + 1


@quorate.workflow("bench.children")
def children(count: int) -> int:
    return functools.reduce(lambda number, _: increment_in_child(number), range(count), 0)


@quorate.workflow("bench.steps_then_signal")
def steps_then_signal(count: int) -> int:
    total = functools.reduce(lambda number, _: increment(number), range(count), 0)
    return total + RESUME.get()
