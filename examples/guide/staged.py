"""Commit key-value writes, new tasks and events atomically with a task's result.

Run with `python -m examples.guide.staged examples/guide/cluster.yaml a`.
"""

import sys
from typing import Any

import quorate


@quorate.task("guide.deposit", retry=quorate.Retry(max=9, schedule=(0.05,), on=("StagedRefused",)))
def deposit(account: str, cents: int) -> int:
    """Deposit money. The new balance, the notification task and the event commit atomically with the result."""
    context = quorate.current()
    balance, version = context.get(f"balance.{account}")
    new = (balance or 0) + cents
    context.put(f"balance.{account}", new, expect=version)
    context.submit("builtin.echo", text=f"{account} has {new} cents")
    context.event("deposited", {"cents": cents})
    if cents < 0:
        raise ValueError("a deposit cannot be negative")
    return new


HANDLERS = (deposit,)


def run(client: quorate.Client) -> dict[str, Any]:
    """Make concurrent deposits to one account, including one that fails."""
    deposits = [client.submit(deposit, "ann", cents) for cents in (1, 2, 3, 4)]
    failed = client.submit(deposit, "ann", -5)
    for handle in deposits:
        handle.result(timeout=30)
    failed.exception(timeout=30)
    entry = client.kv.get("balance.ann")
    events = [event for event in client.diagnostics.timeline(deposits[0].id) if event.kind == "event"]
    return {
        "balance": entry.value,
        "written by one of them": entry.task in [handle.id for handle in deposits],
        "event": events[0].data,
        "events of the failed one": [
            event for event in client.diagnostics.timeline(failed.id) if event.kind == "event"
        ],
    }


def main() -> None:
    file, peer_id = sys.argv[1:]
    with quorate.Peer(file, peer_id, HANDLERS) as peer, quorate.Client([peer.url]) as client:
        for label, value in run(client).items():
            print(f"{label}: {value}")


if __name__ == "__main__":
    main()
