"""The calls of operators: who leads, and what peers take on."""

from typing import Final

from quorate.node.http.cluster import backup, operations
from quorate.node.http.cluster.operations import (
    DrainInfo,
    DrainRequest,
    FeatureLevelInfo,
    FeatureLevelRequest,
    LeaderInfo,
    LeaderTransferRequest,
)
from quorate.node.http.route import TIMEOUT, Route

OPERATING_ROUTES: Final[tuple[Route, ...]] = (
    Route(
        "POST",
        "/v1/cluster/leader",
        "leader_transfer",
        "Hand leadership to another peer",
        operations.transfer_leadership,
        (LeaderTransferRequest,),
        LeaderInfo,
        headers=TIMEOUT,
    ),
    Route(
        "POST",
        "/v1/cluster/level",
        "level_raise",
        "Raise the feature level: what is new may be used, and no peer can go back to a version that lacks it",
        operations.raise_feature_level,
        (FeatureLevelRequest,),
        FeatureLevelInfo,
        headers=TIMEOUT,
    ),
    Route(
        "POST",
        "/v1/peers/{id}/drain",
        "peer_drain",
        "Drain a peer: it claims nothing, does not lead, and holds nothing after a while; resume it to end that",
        operations.drain_peer,
        (DrainRequest,),
        DrainInfo,
        headers=TIMEOUT,
    ),
    Route(
        "GET",
        "/v1/snapshot",
        "snapshot",
        "A copy of the whole cluster, as a file for `quorate snapshot`",
        backup.get_snapshot,
        kind="application/octet-stream",
        headers=TIMEOUT,
        needs="admin",
    ),
)
