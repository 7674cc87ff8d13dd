"""What may go on where no majority is reached: `docs/guide/islands.md` explains this program.

python -m examples.guide.islands examples/guide/cluster.yaml a
"""

import sys
from typing import Any

import quorate


@quorate.task("guide.count", idempotent=True, on_partition="finish", island="run", on_conflict="keep_latest")
def count(shelf: str) -> int:
    """Counting twice does no harm; of two counts the later one is right."""
    return len(shelf)


@quorate.task("guide.book")
def book(room: str) -> str:
    """Booked twice is one too many: it has to be undone."""
    return f"{room} is booked"


@quorate.task("guide.unbook")
def unbook(room: str) -> str:
    return f"{room} is free"


HANDLERS = (count, book, unbook)


def run(client: quorate.Client) -> dict[str, Any]:
    """With the peer beside you. On an island each letter waits for the cluster, and `done` tells what was run."""
    counted = client.outbox.put(count.request("A-12"))
    undo = {"handler": "guide.unbook"}
    booked = client.outbox.put(book.options(island="run", on_conflict="compensate", compensate=undo).request("12"))
    told: dict[str, Any] = {}
    for what, letter in (("counted", counted), ("booked", booked)):
        (task,) = letter.became
        info = client.task(task)
        told[what] = (letter.state, info.on_partition, info.island, info.on_conflict)
    try:
        client.outbox.put(book.options(island="run").request("12"))
    except quorate.RequestRejectedError as refused:
        told["refused"] = refused.field
    return {**told, "cut off together with": client.island}


def main() -> None:
    file, peer_id = sys.argv[1:]
    with quorate.Peer(file, peer_id, HANDLERS) as peer, quorate.Client([peer.url]) as client:
        for what, value in run(client).items():
            print(f"{what}: {value}")


if __name__ == "__main__":
    main()
