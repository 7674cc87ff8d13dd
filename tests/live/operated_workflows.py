"""The workflows that `test_workflow_operations.py` signals, cancels, repairs and replays."""

# ruff: noqa: T201

import logging
import os
from collections.abc import Callable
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


@quorate.step("operated.pay")
def pay(allowed: str) -> None: ...


@pay.compensation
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
    with quorate.saga():
        pay(allowed)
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
def ship(namespace: str, task: str) -> list[str]:
    """Try every way of reaching a workflow, and return the errors after a replay."""
    depot = collect.options(namespace=namespace, unique_key="depot")
    calls: list[Callable[[], object]] = [
        lambda: depot.signal_with_start(parcel, b"a", Decimal(7)),
        lambda: depot.signal_with_start(parcel, bytes(5_000_000), Decimal(7)),
        lambda: collect.find(namespace=namespace, unique_key="depot"),
        lambda: collect.handle(task).signal(parcel, b"a"),
    ]
    errors = []
    for call in calls:
        try:
            call()
        except quorate.RequestRejectedError as error:
            errors.append(f"{error.kind}: {error}")
    approval.get()
    return errors


@quorate.step("operated.send_parcel", retry=quorate.Retry(max=100, schedule=[0.1]))
def send_parcel(namespace: str, size: int, may_start: bool) -> None:
    """Signal a workflow of any shard. The first try fails after it has sent the signal."""
    context = quorate.current()
    with quorate.Client() as client:
        if may_start:
            depot = client.options(namespace=namespace, unique_key="depot", key=context.call_id)
            depot.signal_with_start(collect, parcel, bytes(size), Decimal(7))
        else:
            handle = client.find(collect, unique_key="depot", namespace=namespace)
            handle.signal(parcel, bytes(size), key=context.call_id)
    if context.attempt == 1:
        raise ConnectionError("the response was lost")


@quorate.workflow("operated.ship_in_steps")
def ship_in_steps(namespace: str) -> None:
    send_parcel(namespace, 1, may_start=True)
    for size in (2, 2, 0):
        send_parcel(namespace, size, may_start=False)
