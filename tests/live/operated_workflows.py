"""The workflows that `test_workflow_operations.py` signals, cancels, repairs and replays."""

# ruff: noqa: T201

import logging
import os
from decimal import Decimal
from pathlib import Path

import quorate
from quorate.api.selectors import trust_selector

approval = quorate.Signal("approval", bool)
price = quorate.Signal("price", Decimal)
log = logging.getLogger("shop")


@quorate.task("operated.echo")
def echo(value: str) -> str:
    return value


@quorate.task("operated.refund")
def refund(allowed: str) -> None:
    if not Path(allowed).exists():
        raise quorate.Fail("the bank is closed")


@quorate.step("operated.note")
def note(text: str) -> str:
    print(f"step {text}")
    return text


@quorate.workflow("operated.approve")
def approve(order: str) -> bool:
    quorate.current().progress(1, 2, "waiting")
    echo(order if "CHANGED_CODE" not in os.environ else "other")
    return approval.get()


@quorate.workflow("operated.quote")
def quote(base: Decimal) -> None:
    echo(f"{base} {price.get()}")
    approval.get()


@quorate.workflow("operated.delegate")
def delegate(namespace: str) -> None:
    echo(echo.options(namespace=namespace).submit("secret").result())
    approval.get()


@quorate.workflow("operated.relay")
async def relay(targets: list[str]) -> list[str]:
    outcomes = []
    for target in map(trust_selector, targets):
        try:
            await quorate.current().signal(target, "attachment", bytes(100_000))
            await approve.ahandle(target).signal(approval, True)
        except quorate.RequestRejectedError as error:
            outcomes.append(error.kind)
        else:
            outcomes.append("sent")
    return outcomes


@quorate.workflow("operated.talk")
def talk(rounds: int) -> None:
    for number in range(rounds):
        print(f"printed {number}")
        log.warning("logged %d", number)
        quorate.current().log.info(f"structured {number}")
        note(str(number))
        approval.get()


@quorate.workflow("operated.book")
def book(allowed: str) -> None:
    with quorate.saga() as undo:
        undo(refund, allowed)
        approval.get()


@quorate.workflow("operated.nap")
def nap(seconds: float) -> bool:
    quorate.sleep(seconds)
    return approval.get()


parcel = quorate.Signal("parcel", bytes)


@quorate.workflow("operated.collect")
def collect(start: Decimal) -> list[int]:
    sizes = [int(start)]
    while content := parcel.get():
        sizes.append(len(content))
    return sizes


@quorate.workflow("operated.ship")
def ship(namespace: str) -> list[str]:
    depot = collect.options(namespace=namespace, unique_key="depot")
    started = depot.signal_with_start(parcel, b"a", Decimal(7))
    joined = depot.options(key="second").signal_with_start(parcel, bytes(200_000), Decimal(8))
    found = collect.find(namespace=namespace, unique_key="depot")
    found.signal(parcel, bytes(5_000_000))
    quorate.current().signal(trust_selector(f"namespace={namespace},key=second"), parcel, b"")
    return [started.id, joined.id, found.id]
