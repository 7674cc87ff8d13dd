"""Invitations with which new peers join, asked for from outside."""

from typing import Literal
from urllib.parse import quote

import msgspec

from quorate.client.protocol.messages import ClientRequest, Effect
from quorate.client.transport.http import HttpTransport

PATH = "/v1/cluster/invitations"


class NewInvitation(msgspec.Struct, frozen=True):
    """`token` is told this once. `join`: the peer to ask. `certificates`: whether that one can make them."""

    id: str
    token: str
    join: str
    expires_at: str
    role: str
    uses: int
    certificates: bool

    def __repr__(self) -> str:
        return f"<invitation {self.id} until {self.expires_at}>"


class InvitationInfo(msgspec.Struct, frozen=True):
    """`joined`: the peers that have come with it."""

    id: str
    role: str
    uses: int
    joined: tuple[str, ...]
    expires_at: str
    by: str


class _Page(msgspec.Struct):
    invitations: list[InvitationInfo]


_read_new = msgspec.json.Decoder(NewInvitation).decode
_read_page = msgspec.json.Decoder(_Page).decode


async def invite(calls: HttpTransport, uses: int, ttl: float, role: Literal["voter", "nonvoter"]) -> NewInvitation:
    body = msgspec.json.encode({"uses": uses, "ttl": ttl, "role": role})
    return _read_new((await calls.send(ClientRequest("POST", PATH, Effect.ONCE, body=body))).body)


async def invitations(calls: HttpTransport) -> list[InvitationInfo]:
    return _read_page((await calls.send(ClientRequest("GET", PATH, Effect.SAFE))).body).invitations


async def revoke(calls: HttpTransport, invitation: str) -> None:
    await calls.send(ClientRequest("DELETE", f"{PATH}/{quote(invitation, safe='')}", Effect.ONCE))
