"""Who belongs to the cluster, changed from outside."""

from typing import Literal
from urllib.parse import quote

import msgspec

from quorate.client.protocol.messages import ClientRequest, Effect
from quorate.client.transport.http import HttpTransport

MemberRole = Literal["voter", "nonvoter"]


class MemberChange(msgspec.Struct, frozen=True):
    """role: `voter`, `learner` (about to be a voter), `nonvoter`, or None: no member any more."""

    id: str
    role: str | None


_read = msgspec.json.Decoder(MemberChange).decode


async def set_member(calls: HttpTransport, peer: str, role: MemberRole, raft: str) -> MemberChange:
    body = msgspec.json.encode({"id": peer, "role": role, "raft": raft})
    return _read((await calls.send(ClientRequest("POST", "/v1/cluster/peers", Effect.SAFE, body=body))).body)


async def remove_member(calls: HttpTransport, peer: str) -> MemberChange:
    return _read(
        (await calls.send(ClientRequest("DELETE", f"/v1/cluster/peers/{quote(peer, safe='')}", Effect.ONCE))).body
    )
