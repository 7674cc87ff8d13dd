"""Handlers for the dashboard's browser tests."""

import logging
import os
from pathlib import Path

import quorate


class CardDeclinedError(Exception):
    pass


@quorate.task("shop.charge")
def charge(order: int, approval: str) -> int:
    """Fail until the file `approval` exists."""
    logging.getLogger("shop").warning("contacting the card issuer")
    if not Path(approval).exists():
        raise CardDeclinedError(f"the issuer declined order {order}")
    return order


@quorate.task("shop.count_stock", idempotent=True)
def count_stock() -> dict[str, int]:
    """Return a result that differs between peers."""
    return {"counted_by": os.getpid()}


@quorate.task("shop.misbehave")
def misbehave(text: str) -> None:
    """Put `text` into the logs, and into the type and message of an exception."""
    print(text)  # noqa: T201 - handlers may print
    logging.getLogger("shop").error(text)
    raise type(text[:60], (Exception,), {})(text)


@quorate.task("shop.split")
def split(text: str) -> None:
    quorate.current().submit("builtin.echo", text=text)


@quorate.step("shop.collect")
def collect(order: int) -> None: ...


@collect.compensation
@quorate.task("shop.refund")
def refund(order: int) -> None:
    raise quorate.Fail(f"the account of order {order} is closed")


@quorate.step("shop.label")
def label(text: str) -> str:
    print("printed a label")  # noqa: T201 - handlers may print
    return text


@quorate.workflow("shop.fulfil")
def fulfil(order: int, text: str = "") -> None:
    label(text)
    with quorate.saga():
        collect(order)
        quorate.current().progress(1, 4, "Labelled")
        if not quorate.Signal("approval", bool).get(timeout=3 * 86_400):
            raise quorate.Fail("rejected")
    quorate.sleep(14 * 86_400)


@quorate.workflow("shop.pay")
def pay(order: int, approval: str) -> int:
    return charge(order, approval)


stage = quorate.Published("stage", str)
verdict = quorate.Signal("verdict", bool)


@quorate.workflow("shop.inspect")
def inspect(text: str) -> str:
    return text


@quorate.workflow("shop.review")
def review(text: str) -> None:
    inspect(label(text))
    stage.set("in review")
    stage.set("approved" if verdict.get() else "declined")
