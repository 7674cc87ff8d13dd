"""The Quorate application."""

import functools
from typing import Any

import quorate
from bench.rivals.apps.work import sum_squares


@quorate.task("bench.noop")
def noop(_argument: Any = None) -> int:
    return 1


@quorate.task("bench.cpu")
def cpu(_argument: Any = None) -> int:
    return sum_squares()


@quorate.step
def increment(number: int) -> int:
    return number + 1


@quorate.workflow("bench.steps")
def steps(count: int) -> int:
    return functools.reduce(lambda number, _: increment(number), range(count), 0)
