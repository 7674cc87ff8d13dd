"""What becomes of attempts that fail: `docs/guide/failing.md` explains this program.

python -m examples.guide.failures examples/guide/cluster.yaml a
"""

import sys
from typing import Any

import quorate


class GatewayDown(Exception):
    """The payment gateway did not do its work. `code`: its HTTP status."""

    def __init__(self, code: int) -> None:
        super().__init__(f"the gateway answered {code}")
        self.code = code


@quorate.task("guide.charge", retry=quorate.Retry(max=3, schedule=(0.05,), on=("GatewayDown:503",)))
def charge(order: str) -> str:
    """Fails twice with an error that is retried, then succeeds."""
    if quorate.current().attempt < 3:
        raise GatewayDown(503)
    return f"{order} is paid"


@quorate.task("guide.ship")
def ship(order: str) -> str:
    """Nobody can ship this: another attempt would not help."""
    raise quorate.Fail(f"{order} has no address", code="ADDRESS")


@quorate.task("guide.tell-customer")
def tell_customer(order: str) -> str:
    """A failure handler: it is told what the task has failed with."""
    failure = quorate.current().failure
    assert failure is not None
    return f"told the customer of {order}: {failure.message} ({failure.code})"


@quorate.task("guide.watch")
def watch() -> str:
    """Not ready yet: looks again a moment later, without having failed."""
    context = quorate.current()
    if context.attempt < 3:
        raise quorate.Snooze(0.05, "the parcel is not there yet")
    return f"seen at attempt {context.attempt}"


HANDLERS = (charge, ship, tell_customer, watch)


def run(client: quorate.Client) -> list[Any]:
    """What each of the tasks came to."""
    paid = client.submit(charge, "o-1").result(timeout=30)
    shipped = client.submit(ship.options(on_failure=tell_customer.request("o-1")), "o-1")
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
