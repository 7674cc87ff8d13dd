"""Choose where tasks run with constraints, preferences and resource requests.

Start `quorate up cluster.example.yaml`, then run `python -m examples.guide.placement`.
"""

from typing import Any

import quorate


def run(client: quorate.Client) -> dict[str, Any]:
    """Submit tasks with a region constraint, a resource request, a preference and an impossible requirement."""
    constrained = [
        client.options(where={"region": "eu-west"}).submit("builtin.echo", order=number) for number in range(10)
    ]
    licensed = [client.options(requires={"licences": 1}).submit("builtin.sleep", seconds=0.05) for _ in range(6)]
    preferred = client.options(prefer={"region": "eu-central"}, strategy="load").submit("builtin.echo")
    impossible = client.options(requires={"licences": 50}).submit("builtin.echo")
    unsuitable = client.diagnostics.placement(impossible.id).unsuitable
    reason = impossible.info().reason
    impossible.cancel("no peer has fifty licences")
    return {
        "regions": sorted({region_of(client, handle.future().result().peer) for handle in constrained}),
        "licences held by": sorted({str(handle.future().result().peer) for handle in licensed}),
        "preferred region": region_of(client, preferred.future().result().peer),
        "reason": reason,
        "missing": {peer.peer: list(peer.missing) for peer in unsuitable},
    }


def region_of(client: quorate.Client, peer: str | None) -> str:
    return str(next(member.region for member in client.cluster().peers if member.id == peer))


if __name__ == "__main__":
    with quorate.Client() as client:
        for label, value in run(client).items():
            print(f"{label}: {value}")
