"""`/v1/cluster/peers`: who belongs to the cluster and where clients find them; changed while it runs.

Laws: a change is answered when it is committed. What follows by itself, a learner that becomes a voter, is seen in
`GET /v1/cluster`. Where the members are is told to everybody who has logged in: who may use the cluster must be able to
stay with it.
"""

import re
from collections.abc import Sequence
from typing import Annotated, Literal

import msgspec
from aiohttp import web
from msgspec import Meta

from quorate.consensus.fsm.resources.join_tokens import REVOKED_DIGEST
from quorate.consensus.protocol.commands import RevokeJoinToken
from quorate.consensus.protocol.members import ConfChange
from quorate.node.admission.decode import decode
from quorate.node.admission.errors import ProblemError
from quorate.node.http.request import HttpRequest
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.task_info import encode

PEER_ID_PATTERN = "^[a-z0-9][a-z0-9-]{0,30}\\Z"
PORT = "([1-9][0-9]{0,3}|[1-5][0-9]{4}|6[0-4][0-9]{3}|65[0-4][0-9]{2}|655[0-2][0-9]|6553[0-5])"
ADDRESS = f"^((\\[[0-9a-fA-F:.]+\\]|[A-Za-z0-9._-]+):{PORT})?\\Z"


class MemberRequest(msgspec.Struct, forbid_unknown_fields=True):
    """`role`: `voter` learns first and then votes by itself; `nonvoter` follows and runs tasks. `raft`: where other
    peers reach it; left out: as the cluster file or the peer itself says. A member that is there already changes.
    """

    id: Annotated[str, Meta(pattern=PEER_ID_PATTERN, description="1 to 31 of a-z, 0-9 and `-`, not beginning with `-`")]
    role: Literal["voter", "nonvoter"] = "voter"
    raft: Annotated[str, Meta(pattern=ADDRESS, max_length=260, description="host:port")] = ""


class MemberChangeInfo(msgspec.Struct):
    """`role`: now; `learner` is about to be a voter, null is no member any more."""

    id: str
    role: str | None


class PeerAddressInfo(msgspec.Struct):
    """Of one member. `incarnation`: which life of it is meant."""

    id: str
    http: str
    incarnation: int


class PeerListInfo(msgspec.Struct):
    """`peer`, `incarnation`: who tells it. `ready`: it is in touch with the majority, else this may be old. `peers`:
    the members that have told the cluster where they answer HTTP.
    """

    cluster: str
    peer: str
    incarnation: int
    ready: bool
    peers: Sequence[PeerAddressInfo]


async def list_members(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    status = service.peer.status()
    found = [PeerAddressInfo(member.id, member.http, member.incarnation) for member in status.members if member.http]
    told = PeerListInfo(status.cluster, status.peer, status.incarnation, status.ready, found)
    return service.responses.json(encode(told), index=status.applied_index)


async def add_member(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    asked = decode(await call.json_body(), MemberRequest)
    return await _change(service, call, ConfChange(asked.id, asked.role, asked.raft))


async def remove_member(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    if not re.match(PEER_ID_PATTERN, call.path_param):
        raise ProblemError(404, "not_found", f"no peer is called {call.path_param[:40]!r}", field="id")
    await service.gateway.read_index(call.timeout_s())  # it may have joined a moment ago, through another peer
    known = service.peer.machine.join_tokens.values()
    for name in [one.name for one in known if one.joined.get(call.path_param, REVOKED_DIGEST) != REVOKED_DIGEST]:
        # First: whoever is taken out must not come back with the invitation it has from before.
        await service.gateway.propose(RevokeJoinToken(name, call.path_param), call.timeout_s())
    return await _change(service, call, ConfChange(call.path_param, None))


async def _change(service: HttpService, call: HttpRequest, change: ConfChange) -> web.StreamResponse:
    index = await service.gateway.change_member(change, call.timeout_s())
    role = None if change.role is None else _role(service, change)
    return service.responses.json(encode(MemberChangeInfo(change.peer, role)), index=index)


def _role(service: HttpService, change: ConfChange) -> str:
    """As this peer sees it, which may not have heard yet."""
    found = [member.role for member in service.peer.status().members if member.id == change.peer]
    return found[0] if found else "learner" if change.role == "voter" else "nonvoter"
