"""What operators do with a running cluster, from outside.

Law: asking for what is so already is no error, so everything here may be repeated. Both clients do the same calls,
which stand here once.
"""

import asyncio
import time
from collections.abc import Callable, Coroutine
from typing import Any, Literal
from urllib.parse import quote

import msgspec

from quorate.client.protocol.filters import Consistency
from quorate.client.protocol.messages import ClientRequest, Effect
from quorate.client.resources.invitations import InvitationInfo, NewInvitation, invitations, invite, revoke
from quorate.client.resources.peer_failures import FailureInfo, failures
from quorate.client.transport.http import HttpTransport
from quorate.errors import OutcomeUnknownError


class LeaderInfo(msgspec.Struct, frozen=True):
    leader: str
    term: int


class LevelInfo(msgspec.Struct, frozen=True):
    level: int


class DrainInfo(msgspec.Struct, frozen=True):
    """`duty`: `draining`, or `drained` when the peer runs nothing and does not lead."""

    id: str
    duty: str
    running: int = 0


DRAIN_S = 60.0
INVITED_S = 3_600.0
POLL_S = 0.2

_read_drain = msgspec.json.Decoder(DrainInfo).decode
_read_level = msgspec.json.Decoder(LevelInfo).decode
_read_leader = msgspec.json.Decoder(LeaderInfo).decode


async def transfer_leadership(calls: HttpTransport, to: str | None) -> LeaderInfo:
    body = msgspec.json.encode({} if to is None else {"to": to})
    effect = Effect.ONCE if to is None else Effect.SAFE
    return _read_leader((await calls.send(ClientRequest("POST", "/v1/cluster/leader", effect, body=body))).body)


async def raise_level(calls: HttpTransport, to: int | None) -> LevelInfo:
    body = msgspec.json.encode({} if to is None else {"to": to})
    return _read_level((await calls.send(ClientRequest("POST", "/v1/cluster/level", Effect.SAFE, body=body))).body)


async def drain(calls: HttpTransport, peer: str, within: float, why: str) -> DrainInfo:
    """Returns when it is drained. Raises Unknown if that takes much longer than it should."""
    body = msgspec.json.encode({"within": within, "why": why})
    path = f"/v1/peers/{quote(peer, safe='')}/drain"
    told = _read_drain((await calls.send(ClientRequest("POST", path, Effect.SAFE, body=body))).body)
    late = time.monotonic() + within + calls.timeout_s
    while told.duty != "drained":
        if time.monotonic() > late:
            raise OutcomeUnknownError(f"{peer} is still draining, and runs {told.running} tasks")
        await asyncio.sleep(POLL_S)
        member = next(member for member in (await calls.cluster())["peers"] if member["id"] == peer)
        told = DrainInfo(peer, member["duty"], member["running"])
    return told


async def save(calls: HttpTransport, write: Callable[[bytes], object]) -> None:
    async for piece in calls.download("/v1/snapshot"):
        write(piece)


Run = Callable[[Callable[[HttpTransport], Coroutine[Any, Any, Any]]], Any]


class Operations:
    """`client.operations`: who leads, and what peers take on."""

    def __init__(self, run: Run) -> None:
        self._run = run

    def transfer_leadership(self, to: str | None = None) -> LeaderInfo:
        """To that peer, or to the fittest; it leads when this returns. Raises Conflict if it cannot take over."""
        told: LeaderInfo = self._run(lambda calls: transfer_leadership(calls, to))
        return told

    def raise_level(self, to: int | None = None) -> LevelInfo:
        """To that feature level, or to the highest that all voters know. No peer can go back to a version without it.
        Raises Conflict if a voter does not know it, or is away.
        """
        told: LevelInfo = self._run(lambda calls: raise_level(calls, to))
        return told

    def drain(self, peer: str, wait_timeout: float = DRAIN_S, *, reason: str = "") -> DrainInfo:
        """It claims nothing more, hands on leadership, and gives back what still runs after `within` seconds; all that
        is so when this returns. `client.resume("peer", peer)` ends it.
        """
        told: DrainInfo = self._run(lambda calls: drain(calls, peer, wait_timeout, reason))
        return told

    def backup(self, write: Callable[[bytes], object]) -> None:
        """A copy of the whole cluster, handed to `write` piece by piece: `with open("shop.saved", "wb") as file:
        client.operations.save(file.write)`. `quorate snapshot inspect` tells whether it is whole.
        """
        self._run(lambda calls: save(calls, write))

    def create_join_token(
        self, *, uses: int = 1, ttl: float = INVITED_S, role: Literal["voter", "nonvoter"] = "nonvoter"
    ) -> NewInvitation:
        """A token for `quorate peer --join`, for so many new peers and so many seconds."""
        made: NewInvitation = self._run(lambda calls: invite(calls, uses, ttl, role))
        return made

    def join_tokens(self) -> list[InvitationInfo]:
        """And who has come with them."""
        found: list[InvitationInfo] = self._run(invitations)
        return found

    def revoke_join_token(self, invitation: str) -> None:
        """Nobody joins with it any more. Raises NotFound."""
        self._run(lambda calls: revoke(calls, invitation))

    def failures(self, consistency: Consistency = "linearizable") -> list[FailureInfo]:
        """Of peers, newest first: how each was assessed, what was planned, and what became of it."""
        found: list[FailureInfo] = self._run(lambda calls: failures(calls, consistency))
        return found


class AsyncOperations:
    """As `Operations`; what blocks there is awaited here."""

    def __init__(self, calls: HttpTransport) -> None:
        self._calls = calls

    async def transfer_leadership(self, to: str | None = None) -> LeaderInfo:
        """To that peer, or to the fittest; it leads when this returns. Raises Conflict if it cannot take over."""
        return await transfer_leadership(self._calls, to)

    async def raise_level(self, to: int | None = None) -> LevelInfo:
        """To that feature level, or to the highest that all voters know. No peer can go back to a version without it.
        Raises Conflict if a voter does not know it, or is away.
        """
        return await raise_level(self._calls, to)

    async def drain(self, peer: str, wait_timeout: float = DRAIN_S, *, reason: str = "") -> DrainInfo:
        """It claims nothing more, hands on leadership, and gives back what still runs after `within` seconds; all that
        is so when this returns. `client.resume("peer", peer)` ends it.
        """
        return await drain(self._calls, peer, wait_timeout, reason)

    async def backup(self, write: Callable[[bytes], object]) -> None:
        """A copy of the whole cluster, handed to `write` piece by piece."""
        await save(self._calls, write)

    async def create_join_token(
        self, *, uses: int = 1, ttl: float = INVITED_S, role: Literal["voter", "nonvoter"] = "nonvoter"
    ) -> NewInvitation:
        """A token for `quorate peer --join`, for so many new peers and so many seconds."""
        return await invite(self._calls, uses, ttl, role)

    async def join_tokens(self) -> list[InvitationInfo]:
        """And who has come with them."""
        return await invitations(self._calls)

    async def revoke_join_token(self, invitation: str) -> None:
        """Nobody joins with it any more. Raises NotFound."""
        await revoke(self._calls, invitation)

    async def failures(self, consistency: Consistency = "linearizable") -> list[FailureInfo]:
        """Of peers, newest first: how each was assessed, what was planned, and what became of it."""
        return await failures(self._calls, consistency)
