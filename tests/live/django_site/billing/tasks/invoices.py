from shop.models import Order

import quorate


@quorate.task("billing.invoice")
def invoice(names: list[str]) -> int:
    return Order.objects.filter(name__in=names).count()
