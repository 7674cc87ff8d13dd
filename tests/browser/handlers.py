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
