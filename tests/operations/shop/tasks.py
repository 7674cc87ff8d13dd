"""The tasks and workflows. They record their external effects in a ledger, and read flags that the test sets."""

import asyncio
import json
import os
import uuid
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path

import quorate

LEDGER = "ledger.jsonl"
FLAGS = "flags"
POLL_S = 0.25

approval = quorate.Signal("approval", str)
add = quorate.Update("add", int, int)
stage = quorate.Published("stage", str)
started_workers: set[int] = set()


@dataclass
class Item:
    name: str
    weight: timedelta


def record(subject: str, action: str) -> str:
    """Cause an external effect, and return a receipt that no other execution returns."""
    context = quorate.current()
    receipt = f"{action} {uuid.uuid4()}"
    entry = {"subject": subject, "action": action, "call_id": context.call_id, "receipt": receipt}
    with Path(os.environ["SHOP_DIRECTORY"], LEDGER).open("ab", buffering=0) as ledger:
        ledger.write(json.dumps(entry).encode() + b"\n")
    return receipt


def is_set(flag: str) -> bool:
    return Path(os.environ["SHOP_DIRECTORY"], FLAGS, flag).exists()


@quorate.on_worker_start
def start_worker() -> None:
    started_workers.add(os.getpid())


@quorate.attempt_middleware
def announce(context: quorate.Context) -> Iterator[None]:
    if context.handler == greet.name:
        print("before the handler")
    yield


@quorate.task("shop.greet")
def greet(name: str) -> bool:
    print(f"hello {name}")
    return os.getpid() in started_workers


@quorate.task("shop.look_up")
def look_up(task: str) -> str:
    """Call the cluster as the relay in a worker does, with the settings that the worker has inherited."""
    with quorate.Client(timeout=120, connect_timeout=120) as client:
        return client.task(task).info().handler


@quorate.task("shop.book")
def book(subject: str, action: str) -> str:
    return record(subject, action)


@quorate.task("shop.charge")
def charge(subject: str) -> str:
    return record(subject, "charge")


@charge.compensation
@quorate.task("shop.refund")
def refund(subject: str) -> str:
    return record(subject, "refund")


@quorate.step("shop.note")
def note(subject: str, action: str) -> str:
    return record(subject, action)


@quorate.task("shop.ship")
def ship(subject: str) -> str:
    """Fail until the flag of the subject is set."""
    if not is_set(subject):
        raise ConnectionError(subject)
    return record(subject, "ship")


@quorate.task("shop.export", timeout=timedelta(hours=1))  # On a worker, one attempt can outlast a whole procedure.
def export(subject: str) -> int:
    """Hold a lock and run until the flag of the subject is set. Return the lock's fencing token."""
    context = quorate.current()
    with context.lock(subject) as held:
        record(subject, "export")
        while not is_set(subject):
            if not context.sleep(POLL_S):
                raise InterruptedError
        return held.fence


@quorate.task("shop.hang", timeout=0.1)
async def hang() -> None:
    await asyncio.Event().wait()


@quorate.task("shop.pack")
def pack(item: Item) -> Item:
    return Item(item.name[::-1], 2 * item.weight)


@quorate.task("shop.reverse")
def reverse(document: bytes) -> bytes:
    return document[::-1]


@quorate.task("shop.tick", cron="every 2s")
def tick() -> None: ...


@quorate.workflow("shop.order")
def order(subject: str) -> str:
    """Wait for an approval inside a saga, which compensates if the shipment fails or the order is cancelled."""
    note(subject, "open")
    with quorate.saga():
        charge(subject)
        stage.set("charged")
        approver = approval.get(timeout=timedelta(days=1))
        ship(subject)
    stage.set("shipped")
    return approver


@quorate.workflow("shop.deliver")
def deliver(subject: str) -> str:
    note(subject, "label")
    return ship(subject)


@quorate.workflow("shop.fulfil")
async def fulfil(subject: str, document: bytes) -> bytes:
    """Keep a large value in the journal, and call a child workflow that fails until the flag is set."""
    reversed_document = await reverse.submit(document)
    await deliver.submit(subject)
    return reversed_document


@quorate.workflow("shop.cart")
def cart(total: int = 0) -> int:
    request = add.get()
    request.reply(total + request.value)
    if request.value:
        quorate.restart(total + request.value)
    return total


@quorate.workflow("shop.nap")
def nap(seconds: float) -> None:
    quorate.sleep(seconds)


@quorate.workflow("shop.subscribe")
def subscribe(subject: str) -> None:
    try:
        stage.set("asleep")
        quorate.sleep(timedelta(days=30))
    finally:
        note(subject, "unsubscribe")
