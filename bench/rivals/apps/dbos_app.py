"""The DBOS application, whose workflows run in the client's process."""

import asyncio
import functools
import time

from dbos import DBOS

from bench.rivals.apps.work import SLOW_STEP_S

SIGNAL_TIMEOUT_S = 3_600


@DBOS.step()
def increment(number: int) -> int:
    return number + 1


@DBOS.workflow()
def steps(count: int) -> int:
    return functools.reduce(lambda number, _: increment(number), range(count), 0)


@DBOS.step()
async def increment_slowly(number: int) -> int:
    await asyncio.sleep(SLOW_STEP_S)
    return number + 1


@DBOS.workflow()
async def slow_steps(count: int) -> int:
    number = 0
    for _ in range(count):
        number = await increment_slowly(number)
    return number


@DBOS.step()
def increment_blocking(number: int) -> int:
    time.sleep(SLOW_STEP_S)
    return number + 1


@DBOS.workflow()
def blocking_steps(count: int) -> int:
    number = 0
    for _ in range(count):
        number = increment_blocking(number)
    return number


@DBOS.workflow()
def increment_in_child(number: int) -> int:
    return number + 1


@DBOS.workflow()
def children(count: int) -> int:
    return functools.reduce(lambda number, _: increment_in_child(number), range(count), 0)


@DBOS.workflow()
def steps_then_signal(count: int) -> int:
    total = functools.reduce(lambda number, _: increment(number), range(count), 0)
    return total + int(DBOS.recv(timeout_seconds=SIGNAL_TIMEOUT_S))
