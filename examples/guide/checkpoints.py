"""Resume a long task from a checkpoint.

Run with `python -m examples.guide.checkpoints examples/guide/cluster.yaml a`.
"""

import sys
from typing import Any

import quorate


def is_valid_checkpoint(state: dict[str, Any]) -> bool:
    """Reject a checkpoint that this handler could not have written."""
    done: int = state["done"]
    return 0 <= done <= 10


@quorate.task("guide.import", retry=quorate.Retry(max=3, schedule=(0.05,)), check=is_valid_checkpoint)
def import_rows(rows: int, fail_at: int) -> dict[str, int]:
    """Import rows and save a checkpoint after each one. The first attempt fails partway."""
    context = quorate.current()
    state = context.restored or {"done": 0, "sum": 0}
    started_at = state["done"]
    for row in range(started_at, rows):
        if row == fail_at and context.attempt == 1:
            raise ConnectionError("lost the connection to the source")
        state = {"done": row + 1, "sum": state["sum"] + row}
        context.checkpoint(state)
    return {"started_at": started_at, "sum": state["sum"]}


HANDLERS = (import_rows,)


def run(client: quorate.Client) -> dict[str, Any]:
    """Resume one import from its latest checkpoint and another from an earlier one."""
    first = client.submit(import_rows, 10, 6).result(timeout=30)
    once = client.options(retry=quorate.Retry()).submit(import_rows, 10, 6)
    once.exception(timeout=30)
    saved = client.checkpoints.list(once.id)
    client.checkpoints.restore(once.id, saved[-1].checkpoint)
    client.retry(once.id)
    return {
        "resumed": first,
        "saved": [item.state["done"] for item in saved],
        "restored": client.task(once.id).result(timeout=30),
    }


def main() -> None:
    file, peer_id = sys.argv[1:]
    with quorate.Peer(file, peer_id, HANDLERS) as peer, quorate.Client([peer.url]) as client:
        for label, value in run(client).items():
            print(f"{label}: {value}")


if __name__ == "__main__":
    main()
