"""The application that runs during an upgrade, and the clients that keep it busy.

The tests copy this file next to the cluster file, so it imports nothing from the checkout. Handlers and clients append
what they do and see to a ledger outside the cluster, against which `audit.py` checks the cluster's own account.
"""

import asyncio
import itertools
import json
import os
import select
import sys
import threading
import traceback
import uuid
from datetime import timedelta
from pathlib import Path
from typing import Any

import quorate
from quorate import patterns

LEDGER = "ledger.jsonl"
PATIENCE_S = 240
PAUSE_S = 0.2
BLOB_BYTES = 70_000
BLOB_PAUSE_S = 2.0
SAVINGS = [100, 200, 300, 400, 500]
"""The signals that a sleeping workflow has received but not read."""
BRANCHES = {7, 4711}
"""An argument whose order as numbers differs from its order as text."""
POOL_ITEMS = 510
"""A ready-made workflow splits this many items among child workflows."""
CLOSED_QUEUE = "vault"

deposit = quorate.Signal("deposit", str)
saving = quorate.Signal("saving", int)
wake = quorate.Signal("wake", int)
last_receipt = quorate.Published("last_receipt", str)


def note(kind: str, subject: str, **details: Any) -> None:
    with Path(__file__).with_name(LEDGER).open("ab", buffering=0) as ledger:
        ledger.write(json.dumps({"kind": kind, "subject": subject, **details}).encode() + b"\n")


def perform(subject: str) -> str:
    """Cause an external effect, and return a receipt that no other execution returns."""
    receipt, context = f"{subject} {uuid.uuid4()}", quorate.current()
    note("ran", subject, receipt=receipt, task=context.task, fence=context.fence)
    return receipt


def make_document(subject: str) -> str:
    return subject.ljust(BLOB_BYTES, ".")


@quorate.task("bank.pay")
def pay(subject: str) -> str:
    return perform(subject)


@quorate.task("bank.reverse")
def reverse(document: str) -> str:
    return document[::-1]


@quorate.task("bank.count", queue=CLOSED_QUEUE)
def count(item: int) -> str:
    return perform(f"item-{item}")


@quorate.task("bank.tick")
def tick() -> str:
    occurrence = quorate.current().occurrence
    assert occurrence is not None
    return perform(f"tick-{occurrence.timestamp():.0f}")


@quorate.step
def book(subject: str, branches: set[int]) -> str:
    assert branches == BRANCHES
    return perform(subject)


@quorate.workflow("bank.account")
def account() -> list[str]:
    """Book deposits until an empty one arrives."""
    receipts = []
    while subject := deposit.get():
        receipts.append(book(subject, BRANCHES))
        last_receipt.set(receipts[-1])
    return receipts


@quorate.workflow("bank.saver")
async def saver(document: str) -> dict[str, Any]:
    """Sleep through the upgrade with a finished step, a finished child, blobs, a timer and unread signals."""
    receipt = book("saver", BRANCHES)
    reversed_document = await reverse.submit(document)
    last_receipt.set(receipt)
    async with asyncio.timeout(timedelta(days=90).total_seconds()):
        unread = await wake
    savings = [await saving for _ in range(unread)]
    return {"receipt": receipt, "savings": savings, "is_intact": reversed_document[::-1] == make_document("saver")}


def open_bank(client: quorate.Client) -> None:
    """Start the schedule and the workflows that sleep until the audit."""
    client.schedules.set("tick", "every 1s", tick.request(), overlap="allow", catch_up="all")
    client.pause("queue", f"default/{CLOSED_QUEUE}")
    pool = client.submit(patterns.worker_pool(range(POOL_ITEMS), count, max_parallel=50))
    note("started", "pool", task=pool.id)
    sleeper = client.submit(saver, make_document("saver"))
    note("started", "saver", task=sleeper.id)
    note("published", "saver", receipt=sleeper.read(last_receipt, timeout=PATIENCE_S).value)
    for amount in SAVINGS:
        sleeper.signal(saving, amount)


def serve_customer(client: quorate.Client, name: str) -> None:
    """Use tasks, signals, a lock and published state in rounds. Any error ends the process."""
    own_account = client.submit(account)
    note("started", name, task=own_account.id)
    for number in itertools.count():
        payment = client.submit(pay, f"{name}-payment-{number}")
        own_account.signal(deposit, f"{name}-deposit-{number}")
        with client.lock("counter", ttl=PATIENCE_S) as grant:
            note("locked", name, fence=grant.fence)
            note("counted", name, value=client.kv.increment("rounds"))
        note("paid", name, task=payment.id, receipt=payment.result(PATIENCE_S))
        note("published", name, receipt=own_account.read(last_receipt, after=number, timeout=PATIENCE_S).value)
        if wait_for_dismissal(PAUSE_S):
            return


def store_documents(client: quorate.Client, name: str) -> None:
    """Submit blobs. This has its own thread, because it blocks while a majority of the peers is quarantined."""
    for number in itertools.count():
        subject = f"{name}-document-{number}"
        note("stored", subject, task=client.submit(reverse, make_document(subject)).id)
        if wait_for_dismissal(BLOB_PAUSE_S):
            return


def wait_for_dismissal(timeout_s: float) -> bool:
    """Return whether the test closes the standard input within the timeout."""
    return bool(select.select([sys.stdin], [], [], timeout_s)[0])


def exit_with_error(failure: threading.ExceptHookArgs) -> None:
    traceback.print_exception(failure.exc_value)
    os._exit(1)


def main() -> None:
    role, *urls = sys.argv[1:]
    with quorate.Client(urls, timeout=PATIENCE_S) as client:
        if role == "founder":
            open_bank(client)
            return
        threading.excepthook = exit_with_error
        archivist = threading.Thread(target=store_documents, args=(client, role), daemon=True)
        archivist.start()
        serve_customer(client, role)
        archivist.join()
