"""A shop whose types depend on the variable `RELEASE`, which `test_workflow_deploys.py` changes in a deploy."""

import os
import uuid
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import pydantic

import quorate

RELEASE = os.environ.get("RELEASE", "first")

if TYPE_CHECKING or RELEASE == "first":

    @dataclass
    class Payment:
        cents: int
        note: str = ""

    class Order(pydantic.BaseModel):
        name: str
        id: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)

else:

    @dataclass
    class Payment:
        cents: float
        if RELEASE == "compatible":
            note: str | None = None
        receipt: uuid.UUID = field(default_factory=uuid.uuid4)

    class Order(pydantic.BaseModel):
        name: str
        id: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)
        currency: str = "EUR"


payment = quorate.Signal("payment", Payment)


@quorate.step
def reserve(order: Order) -> Order:
    return order


@quorate.task("deployed.book")
def book(order: Order, paid: Payment) -> Payment:
    return paid


@reserve.compensation
@quorate.task("deployed.refund")
def refund(order: Order) -> None: ...


@quorate.workflow("deployed.tab")
def tab(order: Order) -> float:
    """Book payments until one is 0, and return their sum."""
    total = 0.0
    with quorate.saga():
        reserved = reserve(order)
        while (paid := payment.get()).cents:
            total += book(order, paid).cents
            assert reserved.id == order.id
    return total
