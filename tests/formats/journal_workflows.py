"""The workflows of the frozen journals that need a client or an operator. `quorate.selftest` has the others.

Invariant: like the code of an application during an upgrade, these functions never change.
"""

import contextlib
import dataclasses
import uuid
from datetime import datetime
from fractions import Fraction
from typing import Any

import quorate
from quorate.selftest.workflows import PAYMENT, echo, note, reserve

DAY_S = 86_400
outages: set[str] = set()


@dataclasses.dataclass
class Ticket:
    at: datetime
    scan: bytes
    id: uuid.UUID = dataclasses.field(default_factory=uuid.uuid4)


@dataclasses.dataclass
class Receipt:
    cents: int
    currency: str = "EUR"


@quorate.step
def call_service() -> None:
    if outages:
        raise ConnectionError("unavailable")


@dataclasses.dataclass
class Share:
    fraction: Fraction


quorate.register_type(Share, encode=lambda share: str(share.fraction), decode=lambda text: Share(Fraction(text)))


@quorate.step
def allot(_share: Share) -> None:
    pass


@quorate.workflow("frozen.encoded")
def encoded() -> None:
    allot(Share(Fraction(1, 3)))


@quorate.step
def hang() -> None:
    quorate.current().sleep(DAY_S)


@quorate.workflow("frozen.sleeping")
def sleeping(ticket: Ticket, restarts: int) -> None:
    if restarts:
        quorate.restart(ticket, restarts - 1)
    echo([ticket.id, ticket.at, ticket.scan])
    echo(quorate.Signal("undeclared", int).get())
    quorate.sleep(90 * DAY_S)


@quorate.workflow("frozen.retried")
def retried() -> None:
    quorate.sleep(10)
    with quorate.saga():
        reserve(quorate.current().uuid())
        call_service()


@quorate.step
def pay() -> None:
    pass


@pay.compensation
@quorate.task("frozen.refund")
def refund() -> None:
    raise ValueError("declined")


@quorate.workflow("frozen.cancelled")
def cancelled() -> None:
    with quorate.saga():
        reserve("undone")
        pay()
        PAYMENT.get()


@quorate.workflow("frozen.timed_out", timeout=5)
def timed_out() -> None:
    with contextlib.suppress(Exception):
        hang()
    note(cancelled.find(key="cancelled").id)


@quorate.task("frozen.late", total_timeout=1)
def late() -> None:
    raise quorate.Snooze(60)


@quorate.workflow("frozen.detected")
def detected() -> None:
    """See an error that the state machine has detected, whose wording the journal records."""
    try:
        late()
    except quorate.TaskFailedError as error:
        note(error.message)


def declare_deployed(receipt: Any, text: str) -> Any:
    @quorate.step
    def pay() -> receipt:
        return receipt(5)

    @quorate.workflow("frozen.deployed")
    def deployed() -> int:
        paid: Any = pay()
        note(text)
        quorate.sleep(60)
        return int(note(paid.cents))

    return deployed


deployed = declare_deployed(Receipt, "new")
