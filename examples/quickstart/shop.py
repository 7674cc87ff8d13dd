import quorate


@quorate.task("shop.charge", retry=quorate.Retry(max=5, on=("ConnectionError",)), timeout=30)
def charge(order: str, cents: int) -> str:
    return f"charged {cents} cents for {order}"
