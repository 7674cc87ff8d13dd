"""HTTP handlers that transfer leadership, raise the cluster's feature level and drain a peer.

A transfer request returns when this peer hears from the new leader. A drain request returns as soon as it is committed,
while tasks may still be running. A request that changes nothing, such as a transfer to the current leader, succeeds.
"""

from quorate.api import cluster as api
from quorate.api.cluster import (
    DrainInfo,
    DrainRequest,
    FeatureLevelInfo,
    FeatureLevelRequest,
    LeaderInfo,
    LeaderTransferRequest,
)
from quorate.consensus.protocol.commands import Pause
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.service import HttpService


@route(api.TRANSFER_LEADERSHIP)
async def transfer_leadership(service: HttpService, request: HttpRequest, body: LeaderTransferRequest) -> LeaderInfo:
    if body.to is not None:
        service.require_member(body.to, "to")
    leader, _ = await service.gateway.transfer_leadership(body.to or "", request.timeout_s())
    return LeaderInfo(leader, service.peer.status().term)


@route(api.RAISE_LEVEL)
async def raise_feature_level(
    service: HttpService, request: HttpRequest, body: FeatureLevelRequest
) -> FeatureLevelInfo:
    level, _ = await service.gateway.raise_level(body.to or 0, request.timeout_s())
    return FeatureLevelInfo(level)


@route(api.DRAIN)
async def drain_peer(service: HttpService, request: HttpRequest, body: DrainRequest) -> DrainInfo:
    name = service.require_member(request.path_param, "id")
    drain = Pause("peer", name, body.reason, request.principal, round(body.grace_period * 1000))
    await service.gateway.propose(drain, request.timeout_s())
    member = next(member for member in service.peer.status().members if member.id == name)
    return DrainInfo(name, member.state, member.running)
