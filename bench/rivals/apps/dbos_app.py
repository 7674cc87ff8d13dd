"""The DBOS application, whose workflows run in the client's process."""

import functools

from dbos import DBOS


@DBOS.step()
def increment(number: int) -> int:
    return number + 1


@DBOS.workflow()
def steps(count: int) -> int:
    return functools.reduce(lambda number, _: increment(number), range(count), 0)
