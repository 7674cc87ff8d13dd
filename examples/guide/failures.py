"""Handle failures with retries, failure handlers and snoozing.

Run with `python -m examples.guide.failures examples/guide/cluster.yaml a`.
"""

import sys
from typing import Any

import quorate


class GatewayDown(Exception):
    """The payment gateway failed with the HTTP status `code`."""

    def __init__(self, code: int) -> None:
        super().__init__(f"the gateway answered {code}")
        self.code = code


@quorate.task("guide.charge", retry=quorate.Retry(max=3, schedule=(0.05,), on=("GatewayDown:503",)))
def charge(order: str) -> str:
    """Fail twice with a retryable error, then succeed."""
    if quorate.current().attempt < 3:
        raise GatewayDown(503)
    return f"{order} is paid"


@quorate.task("guide.ship")
def ship(order: str) -> str:
    """Fail permanently, because a retry would not help."""
    raise quorate.Fail(f"{order} has no address", code="ADDRESS")


@quorate.task("guide.notify-customer")
def notify_customer(order: str) -> str:
    """Handle the failure of another task. The error is available in the context."""
    failure = quorate.current().failure
    assert failure is not None
    return f"notified the customer of {order}: {failure.message} ({failure.code})"


@quorate.task("guide.watch")
def watch() -> str:
    """Poll for a parcel by raising `Snooze`, which runs the task again later without counting as a failure."""
    context = quorate.current()
    if context.attempt < 3:
        raise quorate.Snooze(0.05, "the parcel is not there yet")
    return f"seen at attempt {context.attempt}"


HANDLERS = (charge, ship, notify_customer, watch)


def run(client: quorate.Client) -> list[Any]:
    """Run each handler and return the outcomes."""
    paid = client.submit(charge, "o-1").result(timeout=30)
    shipped = client.submit(ship.options(on_failure=notify_customer.request("o-1")), "o-1")
    shipped.exception(timeout=30)
    failed = shipped.info()
    seen = client.submit(watch).result(timeout=30)
    return [paid, failed.error, failed.failure_result, seen]


def main() -> None:
    file, peer_id = sys.argv[1:]
    with quorate.Peer(file, peer_id, HANDLERS) as peer, quorate.Client([peer.url]) as client:
        for line in run(client):
            print(line)


if __name__ == "__main__":
    main()
