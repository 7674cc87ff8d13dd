"""Control when tasks start with priorities, throttles, pauses and namespace quotas.

Run with `python -m examples.guide.priorities examples/guide/cluster.yaml a`.
"""

import sys
from typing import Any

import quorate


def start_order(client: quorate.Client) -> list[str]:
    """Queue tasks with different priorities, and return why they waited and the order in which they then started."""
    client.pause("queue", "default/orders", reason="wait until all tasks are queued")
    plain = client.submit({"handler": "builtin.echo", "args": ["plain"], "queue": "orders"})
    urgent = client.submit({"handler": "builtin.echo", "args": ["urgent"], "queue": "orders", "priority": 50})
    needed = client.submit({"handler": "builtin.echo", "args": ["needed"], "queue": "orders"})
    client.submit(
        {"handler": "builtin.echo", "args": ["dependent"], "queue": "orders", "priority": 90, "after": [needed.id]}
    )
    reason = plain.info().reason
    client.resume("queue", "default/orders")
    for handle in (plain, urgent, needed):
        handle.result(timeout=30)
    by_fence = sorted((handle.info() for handle in (plain, urgent, needed)), key=lambda info: info.fence)
    return [str(reason), *[str(info.args[0]) for info in by_fence]]


def one_at_a_time(client: quorate.Client) -> bool:
    """Return whether two tasks with the same throttle key ran without overlapping."""
    gateway = {"key": "gateway", "running": 1}
    calls = [
        client.submit({"handler": "builtin.sleep", "args": {"seconds": 0.1}, "throttle": gateway}) for _ in range(2)
    ]
    for call in calls:
        call.result(timeout=30)
    first, second = sorted((call.info() for call in calls), key=lambda info: info.fence)
    return bool(first.ended_at and second.started_at and first.ended_at <= second.started_at)


def exceed_quota(client: quorate.Client) -> str:
    """Return the error for a third task in a namespace whose quota is two."""
    client.namespaces.set("guest", weight=1, live=2)
    for _ in range(2 - client.namespaces.get("guest").live_now):
        client.submit({"handler": "builtin.noop", "namespace": "guest", "held": True})
    with quorate.Client(client.endpoints, timeout=1) as impatient:
        try:
            impatient.submit({"handler": "builtin.noop", "namespace": "guest"})
        except quorate.RequestRejectedError as error:
            return str(error)
    return "accepted"


def run(client: quorate.Client) -> dict[str, Any]:
    return {
        "order": start_order(client),
        "one at a time": one_at_a_time(client),
        "quota": exceed_quota(client),
        "live": client.namespaces.get("guest").live_now,
    }


def main() -> None:
    file, peer_id = sys.argv[1:]
    with quorate.Peer(file, peer_id, []) as peer, quorate.Client([peer.url]) as client:
        for label, value in run(client).items():
            print(f"{label}: {value}")


if __name__ == "__main__":
    main()
