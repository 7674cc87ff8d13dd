"""Allow tasks to run on peers that a network partition has cut off from the majority (an "island").

Run with `python -m examples.guide.islands examples/guide/cluster.yaml a`.
"""

import sys
from typing import Any

import quorate


@quorate.task(
    "guide.count",
    idempotent=True,
    partition=quorate.Partition(on_partition="finish", island="run", on_conflict="keep_latest"),
)
def count(shelf: str) -> int:
    """Count the stock on a shelf. If both sides of a network partition run this task, the later result is kept."""
    return len(shelf)


@quorate.task("guide.book")
def book(room: str) -> str:
    """Book a room. If both sides of a network partition run this task, one of the bookings must be undone."""
    return f"{room} is booked"


@quorate.task("guide.unbook")
def unbook(room: str) -> str:
    return f"{room} is free"


HANDLERS = (count, book, unbook)


def run(client: quorate.Client) -> dict[str, Any]:
    """Submit through the local peer's outbox, which stores tasks while there is no quorum."""
    counted = client.outbox.put(count.request("A-12"))
    undoable = quorate.Partition(island="run", on_conflict="compensate", compensate=unbook.request("12"))
    booked = client.outbox.put(book.options(partition=undoable).request("12"))
    results: dict[str, Any] = {}
    for label, entry in (("counted", counted), ("booked", booked)):
        (task,) = entry.committed_ids
        if options := client.task(task).info().partition:
            results[label] = (entry.state, options.on_partition, options.island, options.on_conflict)
    try:
        client.outbox.put(book.options(partition={"island": "run"}).request("12"))
    except quorate.RequestRejectedError as error:
        results["refused"] = error.field
    return {**results, "island peers": client.island}


def main() -> None:
    file, peer_id = sys.argv[1:]
    with quorate.Peer(file, peer_id, HANDLERS) as peer, quorate.Client([peer.url]) as client:
        for label, value in run(client).items():
            print(f"{label}: {value}")


if __name__ == "__main__":
    main()
