"""Definitions that the applications share."""

import itertools

REDIS_URL_VARIABLE = "BENCH_REDIS_URL"
SQUARES = 200_000
SLOW_STEP_S = 1.0
TASK_NUMBERS = itertools.count(1)
"""Numbers the tasks of a process, so a task that has its own process gets 1."""


def sum_squares() -> int:
    return sum(i * i for i in range(SQUARES))
