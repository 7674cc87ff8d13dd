"""Find out why a task is not running.

Start `quorate up cluster.example.yaml`, then run `python -m examples.guide.why`.
"""

import quorate


def run(client: quorate.Client) -> list[str]:
    """Ask the cluster why three tasks are waiting: one is on hold, one depends on it, and one fits no peer."""
    held = client.options(held=True).submit("builtin.noop")
    waits = client.options(after=[held]).submit("builtin.noop")
    nowhere = client.options(where={"region": "atlantis"}).submit("builtin.noop")
    explanations = [client.why(handle.id) for handle in (held, waits, nowhere)]
    client.bulk.cancel(ids=[held.id, waits.id, nowhere.id])
    return [f"{item.state} ({item.reason}): {item.explanation}" for item in explanations]


if __name__ == "__main__":
    with quorate.Client() as client:
        for line in run(client):
            print(line)
