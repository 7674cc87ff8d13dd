"""A planner whose peer has threads enough."""

from quorate.consensus.execution.planner import Planner
from quorate.scheduling.placement.strategies import PlacementPolicy

BUILT_IN = PlacementPolicy()


def make_planner(peer: str, patience_s: float, placing: PlacementPolicy = BUILT_IN) -> Planner:
    return Planner(peer, patience_s, placing, lambda _handler: 1_000)
