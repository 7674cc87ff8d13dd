from decimal import Decimal

import quorate


@quorate.task("shop.total", retry=quorate.Retry(max=3), timeout=30)
def total(price: Decimal, quantity: int) -> Decimal:
    return price * quantity
