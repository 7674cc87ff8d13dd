"""The handlers of the tests of transactional submissions."""

from typing import Any

import quorate

number = quorate.Signal("number", int)
LAST = -1


@quorate.task("orders.confirm")
def confirm(order: int) -> int:
    return order


@quorate.task("orders.echo")
def echo(value: Any = None) -> Any:
    return value


@quorate.workflow("orders.collect")
def collect() -> list[int]:
    numbers = []
    while (received := number.get()) != LAST:
        numbers.append(received)
    return numbers
