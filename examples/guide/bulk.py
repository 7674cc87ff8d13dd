"""One action on many tasks: `docs/guide/bulk.md` explains this program.

python -m examples.guide.bulk     (while `quorate up cluster.example.yaml` runs)
"""

from typing import Any

import quorate


def run(client: quorate.Client) -> dict[str, Any]:
    """Submits tasks of two teams, cancels those of one, and forgets both."""
    teams = {"red": 5, "blue": 3}
    for team, count in teams.items():
        client.submit_stream(
            {"handler": "builtin.noop", "held": True, "queue": "guide", "labels": {"team": team}} for _ in range(count)
        )
    seen = client.bulk.preview("cancel", queue="guide", labels={"team": "red"})
    urgent = client.bulk.priority(50, queue="guide", labels={"team": "blue"})
    cancelled = client.bulk.cancel("the red team went home", queue="guide", labels={"team": "red"})
    left = [task.priority for task in client.tasks(queue="guide", state=quorate.State.HELD)]
    client.bulk.cancel(queue="guide")
    forgotten = client.bulk.purge(queue="guide")
    return {
        "matched": seen.matched,
        "reprioritized": urgent.done,
        "cancelled": cancelled.done,
        "priorities of what was left": left,
        "forgotten": forgotten.done,
        "still there": len(list(client.tasks(queue="guide"))),
    }


if __name__ == "__main__":
    with quorate.Client() as client:
        for what, value in run(client).items():
            print(f"{what}: {value}")
