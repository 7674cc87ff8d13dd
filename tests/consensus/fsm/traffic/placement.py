"""Random traffic about places: what peers have, how they do, and what tasks demand of them."""

from random import Random
from typing import Any

from quorate.scheduling.model.options import Constraint
from quorate.scheduling.placement.candidate import PeerLoad

REGIONS = ("", "eu", "us")


def peer_attributes(chance: Random) -> dict[str, Any]:
    """Fields of a `SessionInfo`."""
    return {
        "region": chance.choice(REGIONS),
        "capabilities": tuple(chance.sample(("disk", "gpu"), chance.randrange(3))),
        "resources": {name: chance.choice((500, 2_000, 8_000)) for name in chance.sample("xyz", 2)},
        "labels": {"size": chance.choice(("1", "10", "much"))},
        "cost": chance.choice((0, 1_500)),
    }


def load(chance: Random) -> PeerLoad:
    return PeerLoad(cpu=chance.randrange(1_001), per_minute=chance.randrange(100), mean_ms=chance.randrange(50))


def requirements(chance: Random) -> dict[str, Any]:
    """Fields of `Terms`: of some nothing, of others what some peers have, or nobody."""
    where = (
        Constraint("region", "=", ("eu",)),
        Constraint("capability", "!=", ("gpu",)),
        Constraint("label:size", ">=", ("2",)),
        Constraint("peer", "not in", ("a", "b")),
    )
    return {
        "requires": {name: chance.choice((0, 400, 1_500, 2_000)) for name in chance.sample("xyz", chance.randrange(3))},
        "where": tuple(chance.sample(where, chance.choice((0, 0, 1, 2)))),
        "strategy": chance.choice(("", "load", "nobody-has-it")),
    }
