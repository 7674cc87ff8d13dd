"""`/v1/cluster/leader`, `/v1/cluster/level` and `/v1/peers/{id}/drain`.

Law: a transfer is told as done when this peer hears the new leader, a drain when it is in the log. Asking for what is
so already is no error.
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
    """`to`: a peer; left out: whichever is fittest."""

    to: str | None = None


class LeaderInfo(msgspec.Struct):
    leader: str
    term: int


class DrainRequest(msgspec.Struct, forbid_unknown_fields=True):
    """`within`: seconds that what runs may take to end; then it is given to other peers."""

    within: Annotated[float, Meta(ge=0, le=86_400, description="seconds from 0 to 86,400")] = DRAIN_S
    why: Annotated[str, Meta(max_length=500, description="at most 500 characters, shown with the pause")] = ""


class DrainInfo(msgspec.Struct):
    """`duty`: `draining`, or `drained` when the peer runs nothing and does not lead; `GET /v1/cluster` tells it too."""

    id: str
    duty: str
    running: int


async def transfer_leadership(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    asked = decode(await call.optional_json_body(), LeaderTransferRequest)
    if asked.to is not None:
        _require_member(service, asked.to, "to")
    leader, index = await service.gateway.transfer_leadership(asked.to or "", call.timeout_s())
    return service.responses.json(encode(LeaderInfo(leader, service.peer.status().term)), index=index)


class FeatureLevelRequest(msgspec.Struct, forbid_unknown_fields=True):
    """`to`: a feature level; left out: the highest that all voters know."""

    to: Annotated[int, Meta(ge=1, le=1_000_000, description="a whole number from 1 to 1,000,000")] | None = None


class FeatureLevelInfo(msgspec.Struct):
    level: int


async def raise_feature_level(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    asked = decode(await call.optional_json_body(), FeatureLevelRequest)
    level, index = await service.gateway.raise_level(asked.to or 0, call.timeout_s())
    return service.responses.json(encode(FeatureLevelInfo(level)), index=index)


async def drain_peer(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    asked = decode(await call.optional_json_body(), DrainRequest)
    name = _require_member(service, call.path_param, "id")
    drain = Pause("peer", name, asked.why, call.principal, round(asked.within * 1000))
    index = await service.gateway.propose(drain, call.timeout_s())
    member = next(member for member in service.peer.status().members if member.id == name)
    return service.responses.json(encode(DrainInfo(name, member.duty, member.running)), index=index)


def _require_member(service: HttpService, name: str, field: str) -> str:
    """Raises Problem (404)."""
    known = sorted(member.id for member in service.peer.status().members)
    if name not in known:
        raise ProblemError(404, "not_found", f"no peer {name[:64]!r}; there are {', '.join(known)}", field=field)
    return name
