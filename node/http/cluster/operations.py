"""Handlers for leadership transfer, feature level upgrades and draining a peer.

A transfer is acknowledged when this peer hears from the new leader, and a drain when it is committed. Requesting the
current state succeeds.
"""

from typing import Annotated

import msgspec
from aiohttp import web
from msgspec import Meta

from quorate.consensus.protocol.commands import Pause
from quorate.node.admission.decode import decode
from quorate.node.admission.errors import ProblemError
from quorate.node.http.request import HttpRequest
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.task_info import encode

DRAIN_S = 60.0


class LeaderTransferRequest(msgspec.Struct, forbid_unknown_fields=True):
    to: str | None = None


class LeaderInfo(msgspec.Struct):
    leader: str
    term: int


class DrainRequest(msgspec.Struct, forbid_unknown_fields=True):
    within: Annotated[float, Meta(ge=0, le=86_400, description="seconds from 0 to 86,400")] = DRAIN_S
    why: Annotated[str, Meta(max_length=500, description="at most 500 characters, shown with the pause")] = ""


class DrainInfo(msgspec.Struct):
    id: str
    duty: str
    running: int


async def transfer_leadership(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    request.query()
    body = decode(await request.optional_json_body(), LeaderTransferRequest)
    if body.to is not None:
        _require_member(service, body.to, "to")
    leader, index = await service.gateway.transfer_leadership(body.to or "", request.timeout_s())
    return service.responses.json(encode(LeaderInfo(leader, service.peer.status().term)), index=index)


class FeatureLevelRequest(msgspec.Struct, forbid_unknown_fields=True):
    to: Annotated[int, Meta(ge=1, le=1_000_000, description="a whole number from 1 to 1,000,000")] | None = None


class FeatureLevelInfo(msgspec.Struct):
    level: int


async def raise_feature_level(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    request.query()
    body = decode(await request.optional_json_body(), FeatureLevelRequest)
    level, index = await service.gateway.raise_level(body.to or 0, request.timeout_s())
    return service.responses.json(encode(FeatureLevelInfo(level)), index=index)


async def drain_peer(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    request.query()
    body = decode(await request.optional_json_body(), DrainRequest)
    name = _require_member(service, request.path_param, "id")
    drain = Pause("peer", name, body.why, request.principal, round(body.within * 1000))
    index = await service.gateway.propose(drain, request.timeout_s())
    member = next(member for member in service.peer.status().members if member.id == name)
    return service.responses.json(encode(DrainInfo(name, member.state, member.running)), index=index)


def _require_member(service: HttpService, name: str, field: str) -> str:
    members = sorted(member.id for member in service.peer.status().members)
    if name not in members:
        raise ProblemError(404, "not_found", f"no peer {name[:64]!r}; there are {', '.join(members)}", field=field)
    return name
