"""What an attempt stages is committed with its result: `docs/guide/staged.md` explains this program.

python -m examples.guide.staged examples/guide/cluster.yaml a
"""

import sys
from typing import Any

import quorate


@quorate.task("guide.deposit", retry=quorate.Retry(max=9, schedule=(0.05,), on=("StagedRefused",)))
def deposit(account: str, cents: int) -> int:
    """The new balance, the message about it and the event come about with the result, or not at all."""
    context = quorate.current()
    balance, version = context.get(f"balance.{account}")
    new = (balance or 0) + cents
    context.put(f"balance.{account}", new, expect=version)
    context.submit("builtin.echo", text=f"{account} has {new} cents")
    context.event("deposited", {"cents": cents})
    if cents < 0:
        raise ValueError("nobody deposits less than nothing")
    return new


HANDLERS = (deposit,)


def run(client: quorate.Client) -> dict[str, Any]:
    """Many deposits at once on one account, and one that fails."""
    deposits = [client.submit(deposit, "ann", cents) for cents in (1, 2, 3, 4)]
    failed = client.submit(deposit, "ann", -5)
    for handle in deposits:
        handle.result(timeout=30)
    failed.exception(timeout=30)
    kept = client.kv.get("balance.ann")
    events = [moment for moment in client.timeline(deposits[0].id) if moment["kind"] == "event"]
    return {
        "balance": kept.value,
        "written by one of them": kept.task in [handle.id for handle in deposits],
        "event": events[0]["data"],
        "events of the failed one": [moment for moment in client.timeline(failed.id) if moment["kind"] == "event"],
    }


def main() -> None:
    file, peer_id = sys.argv[1:]
    with quorate.Peer(file, peer_id, HANDLERS) as peer, quorate.Client([peer.url]) as client:
        for what, value in run(client).items():
            print(f"{what}: {value}")


if __name__ == "__main__":
    main()
