"""Roll out a new handler version gradually, and roll back a broken one.

Run with `python -m examples.guide.rollouts examples/guide/cluster.yaml a`.
"""

import sys
from collections import Counter
from typing import Any

import quorate


@quorate.task("guide.price")
def price(item: str) -> str:
    return f"{item}: rounded up" if quorate.current().flag("generous") else f"{item}: exact"


@quorate.task("guide.price", version="2")
def price_2(item: str) -> str:
    return f"{item}: discounted"


@quorate.task("guide.price", version="3")
def price_3(item: str) -> str:
    raise ValueError(f"this broken version cannot price {item}")


HANDLERS = (price, price_2, price_3)


def prices(client: quorate.Client, count: int = 40) -> dict[str, int]:
    """Run `count` pricing tasks and tally their outcomes, which show the handler version that each task used."""
    handles = [client.submit(price, "a pear") for _ in range(count)]
    return dict(Counter("failed" if handle.exception(timeout=30) else handle.result()[8:] for handle in handles))


def run(client: quorate.Client) -> dict[str, Any]:
    seen: dict[str, Any] = {"before": prices(client)}
    client.rollouts.start("guide.price", "2", percent=30)
    seen["canary"] = prices(client)
    old, new = client.rollouts.get("guide.price").variants
    seen["compared"] = (old.succeeded, new.succeeded)
    client.rollouts.promote("guide.price")
    seen["promoted"] = prices(client)
    client.rollouts.start("guide.price", "3", percent=50, auto_rollback={"percent": 20, "failures": 3})
    seen["broken"] = prices(client)
    rollout = client.rollouts.get("guide.price")
    seen["then"] = (rollout.state, rollout.old, [step.action for step in rollout.history])
    seen["after"] = prices(client)
    client.rollouts.delete("guide.price")
    client.rollouts.start("generous", kind="flag", percent=100)
    seen["flag"] = prices(client)
    client.rollouts.delete("generous")
    return seen


def main() -> None:
    file, peer_id = sys.argv[1:]
    with quorate.Peer(file, peer_id, HANDLERS) as peer, quorate.Client([peer.url]) as client:
        for label, value in run(client).items():
            print(f"{label}: {value}")


if __name__ == "__main__":
    main()
