"""Why tasks are where they are: `docs/guide/why.md` explains this program.

python -m examples.guide.why     (while `quorate up cluster.example.yaml` runs)
"""

import quorate


def run(client: quorate.Client) -> list[str]:
    """What is said of a task that is held, of one that waits for it, and of one that nobody can run."""
    held = client.options(held=True).submit("builtin.noop")
    waits = client.options(after=[held]).submit("builtin.noop")
    nowhere = client.options(where={"region": "atlantis"}).submit("builtin.noop")
    told = [client.why(handle.id) for handle in (held, waits, nowhere)]
    client.bulk.cancel(ids=[held.id, waits.id, nowhere.id])
    return [f"{one['state']} ({one['reason']}): {one['why']}" for one in told]


if __name__ == "__main__":
    with quorate.Client() as client:
        for line in run(client):
            print(line)
