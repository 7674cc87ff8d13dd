"""Generates random peer attributes, load reports and task placement requirements."""

from random import Random
from typing import Any

from quorate.scheduling.model.options import Constraint

REGIONS = ("", "eu", "us")


def peer_attributes(rng: Random) -> dict[str, Any]:
    """Return random keyword arguments for `PeerDescriptor`."""
    return {
        "region": rng.choice(REGIONS),
        "capabilities": tuple(rng.sample(("disk", "gpu"), rng.randrange(3))),
        "resources": {name: rng.choice((500, 2_000, 8_000)) for name in rng.sample("xyz", 2)},
        "labels": {"size": rng.choice(("1", "10", "much"))},
        "cost": rng.choice((0, 1_500)),
    }


def requirements(rng: Random) -> dict[str, Any]:
    """Return random resource requests and constraints for `TaskOptions`, some of which no peer satisfies."""
    where = (
        Constraint("region", "=", ("eu",)),
        Constraint("capability", "!=", ("gpu",)),
        Constraint("label:size", ">=", ("2",)),
        Constraint("peer", "not in", ("a", "b")),
    )
    return {
        "requires": {name: rng.choice((0, 400, 1_500, 2_000)) for name in rng.sample("xyz", rng.randrange(3))},
        "where": tuple(rng.sample(where, rng.choice((0, 0, 1, 2)))),
        "strategy": rng.choice(("", "load", "unknown")),
    }
