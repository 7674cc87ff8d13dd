"""Change many tasks with one request.

Start `quorate up cluster.example.yaml`, then run `python -m examples.guide.bulk`.
"""

from typing import Any

import quorate


def run(client: quorate.Client) -> dict[str, Any]:
    """Submit tasks for two teams, then reprioritize, cancel and purge them."""
    teams = {"red": 5, "blue": 3}
    for team, count in teams.items():
        client.submit_many(
            {"handler": "builtin.noop", "held": True, "queue": "guide", "labels": {"team": team}} for _ in range(count)
        )
    preview = client.bulk.preview("cancel", queue="guide", labels={"team": "red"})
    urgent = client.bulk.set_priority(50, queue="guide", labels={"team": "blue"})
    cancelled = client.bulk.cancel("the red team went home", queue="guide", labels={"team": "red"})
    left = [task.priority for task in client.tasks(queue="guide", state=quorate.State.HELD)]
    client.bulk.cancel(queue="guide")
    purged = client.bulk.purge(queue="guide")
    return {
        "matched": preview.matched,
        "reprioritized": urgent.done,
        "cancelled": cancelled.done,
        "remaining priorities": left,
        "purged": purged.done,
        "remaining": len(list(client.tasks(queue="guide"))),
    }


if __name__ == "__main__":
    with quorate.Client() as client:
        for label, value in run(client).items():
            print(f"{label}: {value}")
