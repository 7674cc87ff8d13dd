"""Builds planners (which choose the tasks that a peer claims) with practically unlimited worker slots."""

from quorate.consensus.execution.planner import Planner
from quorate.scheduling.placement.score import PeerLoad
from quorate.scheduling.placement.strategies import PlacementPolicy

BUILT_IN = PlacementPolicy()


def make_planner(
    peer: str, steal_delay_s: float, policy: PlacementPolicy = BUILT_IN, loads: dict[str, PeerLoad] | None = None
) -> Planner:
    return Planner(peer, steal_delay_s, policy, lambda _handler: 1_000, loads or {})
