"""Where tasks run: `docs/guide/placement.md` explains this program.

python -m examples.guide.placement     (while `quorate up cluster.example.yaml` runs)
"""

from typing import Any

import quorate


def run(client: quorate.Client) -> dict[str, Any]:
    """Tasks that may run in one region only, that hold what a peer has few of, and one that nobody can run."""
    only = [client.options(where={"region": "eu-west"}).submit("builtin.echo", order=number) for number in range(10)]
    licensed = [client.options(requires={"licences": 1}).submit("builtin.sleep", seconds=0.05) for _ in range(6)]
    rather = client.options(prefer={"region": "eu-central"}, strategy="load").submit("builtin.echo")
    nobody = client.options(requires={"licences": 50}).submit("builtin.echo")
    lacking = nobody.placement()["unsuitable"]
    reason = nobody.info().reason
    nobody.cancel("no peer has fifty licences")
    return {
        "regions": sorted({region_of(client, handle.future().result().peer) for handle in only}),
        "licences held by": sorted({handle.future().result().peer for handle in licensed}),
        "rather in": region_of(client, rather.future().result().peer),
        "reason": reason,
        "lacking": {peer["peer"]: peer["missing"] for peer in lacking},
    }


def region_of(client: quorate.Client, peer: str | None) -> str:
    return str(next(member["region"] for member in client.cluster()["peers"] if member["id"] == peer))


if __name__ == "__main__":
    with quorate.Client() as client:
        for what, value in run(client).items():
            print(f"{what}: {value}")
