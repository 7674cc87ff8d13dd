"""Stand-ins for the services that the agent's tools call."""


async def read_price(order: str) -> int:
    return 2_500 if order == "o-1" else 900


async def read_delivery(order: str) -> str:
    return "lost" if order in ("o-1", "o-2") else "delivered"


async def pay(order: str, cents: int, key: str) -> None:
    """Refund an order. A payment service would ignore a repeated key."""
    print(f"Refunded {cents} cents for {order} (idempotency key {key}).")
