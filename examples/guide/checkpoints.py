"""A long task that goes on where it was: `docs/guide/checkpoints.md` explains this program.

python -m examples.guide.checkpoints examples/guide/cluster.yaml a
"""

import sys
from typing import Any

import quorate


def is_valid_checkpoint(state: dict[str, Any]) -> bool:
    """Only what we could have saved ourselves."""
    done: int = state["done"]
    return 0 <= done <= 10


@quorate.task("guide.import", retry=quorate.Retry(max=3, schedule=(0.05,)), check=is_valid_checkpoint)
def import_rows(rows: int, fail_at: int) -> dict[str, int]:
    """Imports row after row and saves how far it has come; fails once on its way."""
    context = quorate.current()
    state = context.restored or {"done": 0, "sum": 0}
    begun_at = state["done"]
    for row in range(begun_at, rows):
        if row == fail_at and context.attempt == 1:
            raise ConnectionError("the source went away")
        state = {"done": row + 1, "sum": state["sum"] + row}
        context.checkpoint(state)
    return {"begun_at": begun_at, "sum": state["sum"]}


HANDLERS = (import_rows,)


def run(client: quorate.Client) -> dict[str, Any]:
    """One import that fails half-way and goes on; and one that is sent back to an earlier checkpoint."""
    first = client.submit(import_rows, 10, 6).result(timeout=30)
    once = client.options(retry=quorate.Retry()).submit(import_rows, 10, 6)
    once.exception(timeout=30)
    saved = client.checkpoints(once.id)
    client.restore(once.id, saved[-1].checkpoint)
    client.retry(once.id)
    return {
        "went on": first,
        "saved": [one.state["done"] for one in saved],
        "sent back": client.handle(once.token).result(timeout=30),
    }


def main() -> None:
    file, peer_id = sys.argv[1:]
    with quorate.Peer(file, peer_id, HANDLERS) as peer, quorate.Client([peer.url]) as client:
        for what, value in run(client).items():
            print(f"{what}: {value}")


if __name__ == "__main__":
    main()
