"""The workflow behind the approval inbox. The peers in `inbox.yaml` serve this module."""

import time
from dataclasses import dataclass
from datetime import timedelta
from typing import Literal

import quorate


@dataclass
class Status:
    title: str
    cents: int
    stage: Literal["pending", "expired", "rejected", "paying", "paid"]


status = quorate.Published("status", Status)
approval = quorate.Signal("approval", bool)


@quorate.step
def pay(cents: int) -> None:
    time.sleep(1)  # Call your bank here, with `quorate.current().call_id` as the idempotency key.
    quorate.current().log.info("paid", cents=cents)


@quorate.workflow
def reimburse(title: str, cents: int) -> None:
    status.set(Status(title, cents, "pending"))
    try:
        is_approved = approval.get(timeout=timedelta(days=7))
    except TimeoutError:
        status.set(Status(title, cents, "expired"))
        return
    if not is_approved:
        status.set(Status(title, cents, "rejected"))
        return
    status.set(Status(title, cents, "paying"))
    pay(cents)
    status.set(Status(title, cents, "paid"))
