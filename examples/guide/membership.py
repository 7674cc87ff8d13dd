"""Assign shards to the members of a group.

Run with `python -m examples.guide.membership examples/guide/cluster.yaml a`.
"""

import sys
from collections.abc import Sequence

import quorate

SHARDS = [f"shard-{number}" for number in range(12)]


def assign_shards(client: quorate.Client, names: Sequence[str]) -> dict[str, list[str]]:
    """Return the shards that each member owns."""
    workers = client.membership("workers")
    joined = [client.membership("workers", member=name).join() for name in names]
    members = workers.members()
    found: dict[str, list[str]] = {name: [] for name in names}
    for shard in SHARDS:
        member = quorate.owner_of(shard, members)
        assert member is not None, "the group has members"
        found[member.owner].append(shard)
    for grant in joined:
        grant.release()
    return found


def run(client: quorate.Client) -> dict[str, int]:
    two, three = assign_shards(client, ["w1", "w2"]), assign_shards(client, ["w1", "w2", "w3"])
    stayed = sum(len(set(three[name]) & set(two[name])) for name in two)
    return {
        "stayed": stayed,
        "moved to the third": len(three["w3"]),
    }


def main() -> None:
    file, peer_id = sys.argv[1:]
    with quorate.Peer(file, peer_id, []) as peer, quorate.Client([peer.url]) as client:
        for label, value in run(client).items():
            print(f"{label}: {value}")


if __name__ == "__main__":
    main()
