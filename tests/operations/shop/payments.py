"""The kinds of calls whose IDs `test_repeated_calls.py` compares before and after a restore."""

from dataclasses import dataclass

import quorate

from .tasks import approval, book, note, record


@dataclass
class Payment:
    order: str
    cents: int = 0


@quorate.task("shop.pay")
def pay(subject: str, reference: str) -> str:
    return record(subject, reference)


@quorate.step("shop.pay_record")
def pay_record(subject: str, payment: Payment) -> None:
    record(subject, str(payment.cents))


@quorate.step("shop.pay_unchecked", compare_arguments=False)
def pay_unchecked(subject: str, reference: str) -> None:
    record(subject, reference)


@quorate.step("shop.read_fence")
def read_fence() -> int | None:
    """Return a value that differs in each execution, like the ID of a new row."""
    return quorate.current().fence


@quorate.task("shop.bill_customers")
def bill_customers() -> None:
    pay.submit("task that a handler submits", str(quorate.current().fence))


@quorate.task("shop.bill_period")
def bill_period() -> None:
    record(f"occurrence {quorate.current().occurrence}", "bill")


@quorate.workflow("shop.pay_once")
def pay_once(subject: str) -> None:
    book(subject, "pay")


@quorate.workflow("shop.checkout")
def checkout(has_restarted: bool = False) -> None:
    if has_restarted:
        book("call after a restart", "pay")
        return
    context = quorate.current()
    approver = approval.get()
    note("step", "pay")
    book("child task", "pay")
    pay("call with a random argument", f"{context.uuid()} {context.random.random()}")
    pay("call with the time", str(context.now()))
    pay("call with another signal's value", approver)
    pay("call with another result", str(read_fence()))
    pay_record("call that differs in an optional field", Payment("o-1", len(approver)))
    pay_unchecked("call whose arguments are not compared", approver)
    pay_once("call of a child workflow that was created later")
    quorate.restart(True)
