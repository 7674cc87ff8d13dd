"""Handlers with annotated parameters for `test_typed_arguments.py`."""

from dataclasses import dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any, Literal

import quorate


@dataclass
class Order:
    number: str
    price: Decimal


@quorate.task
def total(price: Decimal, count: int = 2) -> Decimal:
    return price * count


@quorate.task
async def due(sent: datetime) -> datetime:
    return sent + timedelta(days=14)


@quorate.task
def load(number: str) -> Order:
    return Order(number, Decimal("9.90"))


@quorate.task
def add(prices: list[Decimal]) -> Decimal:
    return sum(prices, Decimal(0))


@quorate.task
def mean(values: list[float]) -> float:
    import numpy

    return numpy.mean(values)  # type: ignore[return-value]


@quorate.task
def link(**links):  # type: ignore[no-untyped-def]
    return links


@quorate.task
def pair():  # type: ignore[no-untyped-def]
    return 1, 2


@quorate.task
def stage(price: Decimal) -> str:
    return quorate.current().submit(total, price, 3).id


@quorate.task
def store(kind: str) -> None:
    context = quorate.current()
    value: Any = {"price": Decimal(1)}
    (context.put if kind == "put" else context.event)("name", value)


@quorate.task
def reject() -> None:
    raise quorate.Fail("rejected")


@quorate.task
def weekday(day: date) -> str:
    return day.strftime("%A")


@quorate.task
def pause(span: timedelta) -> bool:
    context = quorate.current()
    with context.lock("pause", wait=span * 1000):
        return not context.cancelled.wait(span) and context.sleep(span)


@quorate.task
def archive(directory: Path, quarter: Literal["1", "2"]) -> Path:
    return directory / quarter
