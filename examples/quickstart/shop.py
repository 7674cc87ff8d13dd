from datetime import timedelta
from decimal import Decimal

import quorate

approval = quorate.Signal("approval", bool)


@quorate.workflow("shop.checkout")
def checkout(price: Decimal, quantity: int) -> Decimal:
    amount = total(price, quantity)
    if amount > 1000 and not approval.get(timeout=timedelta(days=3)):
        raise quorate.Fail("the order was rejected")
    charge(amount)
    return amount


@quorate.task("shop.total", retry=quorate.Retry(max=3), timeout=30)
def total(price: Decimal, quantity: int) -> Decimal:
    return price * quantity


@quorate.task("shop.charge", retry=quorate.Retry(max=3))
def charge(amount: Decimal) -> None:
    print(f"Charging {amount} with the idempotency key {quorate.current().call_id}")
