"""`client.rollouts`: something new for a share of the tasks first.

Law: raises Refused with the field and what was expected, NotFound, NoQuorum, CannotConnect, Unknown. What blocks in
`Rollouts` is awaited in `AsyncRollouts`.
"""

from collections.abc import Callable, Coroutine, Sequence
from datetime import datetime
from typing import Any, Literal, Protocol, TypedDict, TypeVar, Unpack
from urllib.parse import quote

import msgspec

from quorate.client.core import ClientCore
from quorate.client.protocol.messages import ClientRequest, Effect
from quorate.client.transport.http import HttpTransport

T = TypeVar("T")


class RollBackRule(TypedDict, total=False):
    """So many failures of the new, so many percent of its ends in `window` seconds, and more than of the old."""

    percent: int
    failures: int
    window: float


class RolloutFields(TypedDict, total=False):
    """What may be said beside the name. Left out: 5 percent, everywhere, taken back by a person only."""

    kind: Literal["handler", "strategy", "policy", "flag"]
    old: str
    percent: float
    namespaces: Sequence[str]
    peers: Sequence[str]
    roll_back: RollBackRule


class ArmInfo(msgspec.Struct, frozen=True):
    """How attempts with the old, or with the new, have ended. `mean_run` in seconds."""

    value: str
    succeeded: int = 0
    failed: int = 0
    lost: int = 0
    failed_percent: float | None = None
    mean_run: float | None = None


class RolloutStep(msgspec.Struct, frozen=True):
    """`by`: None if its own rule did it, or nobody had logged in."""

    at: datetime
    did: str
    by: str | None = None
    detail: str = ""


class RolloutInfo(msgspec.Struct, frozen=True):
    """state: `in_progress`, `promoted` or `rolled_back`. compared: the old, then the new. lacking: versions that tasks
    get and no peer has that is to run them; those tasks wait until one does."""

    name: str
    kind: str
    state: str
    old: str
    new: str
    percent: float
    namespaces: tuple[str, ...] = ()
    peers: tuple[str, ...] = ()
    roll_back: dict[str, float] | None = None
    compared: tuple[ArmInfo, ...] = ()
    trail: tuple[RolloutStep, ...] = ()
    lacking: tuple[str, ...] = ()


class _Page(msgspec.Struct):
    rollouts: list[RolloutInfo]


_read = msgspec.json.Decoder(RolloutInfo).decode
_read_page = msgspec.json.Decoder(_Page).decode


class _Run(Protocol):
    def __call__(self, call: Callable[[ClientCore], Coroutine[Any, Any, T]]) -> T: ...


class AsyncRollouts:
    def __init__(self, calls: HttpTransport) -> None:
        self._calls = calls

    async def start(self, name: str, new: str | None = None, **fields: Unpack[RolloutFields]) -> RolloutInfo:
        """Give version `new` of handler `name` to some of its tasks; or, by `kind`, a strategy, a policy, a flag. Asked
        again with the same `new` it goes on, with the percentage and all else as said now."""
        body = msgspec.json.encode(fields if new is None else {"new": new, **fields})
        return _read((await self._calls.send(ClientRequest("PUT", _path(name), Effect.SAFE, body=body))).body)

    async def promote(self, name: str, reason: str = "") -> RolloutInfo:
        """Everybody gets the new."""
        return await self._settle(name, "promote", reason)

    async def roll_back(self, name: str, reason: str = "") -> RolloutInfo:
        """Everybody gets the old, from the next attempt on."""
        return await self._settle(name, "rollback", reason)

    async def get(self, name: str) -> RolloutInfo:
        return _read((await self._calls.send(ClientRequest("GET", _path(name), Effect.READ))).body)

    async def delete(self, name: str) -> None:
        """From then on each peer goes by what it has."""
        await self._calls.send(ClientRequest("DELETE", _path(name), Effect.ONCE))

    async def list(self) -> Sequence[RolloutInfo]:
        """In the order of their names."""
        return _read_page((await self._calls.send(ClientRequest("GET", "/v1/rollouts", Effect.READ))).body).rollouts

    async def _settle(self, name: str, how: str, why: str) -> RolloutInfo:
        call = ClientRequest("POST", f"{_path(name)}/{how}", Effect.SAFE, body=msgspec.json.encode({"why": why}))
        return _read((await self._calls.send(call)).body)


class Rollouts:
    """As `AsyncRollouts`, for programs without an event loop."""

    def __init__(self, run: _Run) -> None:
        self._run = run

    def start(self, name: str, new: str | None = None, **fields: Unpack[RolloutFields]) -> RolloutInfo:
        """Give version `new` of handler `name` to some of its tasks; or, by `kind`, a strategy, a policy, a flag. Asked
        again with the same `new` it goes on, with the percentage and all else as said now."""
        return self._run(lambda talk: AsyncRollouts(talk.transport).start(name, new, **fields))

    def promote(self, name: str, reason: str = "") -> RolloutInfo:
        """Everybody gets the new."""
        return self._run(lambda talk: AsyncRollouts(talk.transport).promote(name, reason))

    def roll_back(self, name: str, reason: str = "") -> RolloutInfo:
        """Everybody gets the old, from the next attempt on."""
        return self._run(lambda talk: AsyncRollouts(talk.transport).roll_back(name, reason))

    def get(self, name: str) -> RolloutInfo:
        return self._run(lambda talk: AsyncRollouts(talk.transport).get(name))

    def delete(self, name: str) -> None:
        """From then on each peer goes by what it has."""
        return self._run(lambda talk: AsyncRollouts(talk.transport).delete(name))

    def list(self) -> Sequence[RolloutInfo]:
        """In the order of their names."""
        return self._run(lambda talk: AsyncRollouts(talk.transport).list())


def _path(name: str) -> str:
    return f"/v1/rollouts/{quote(name, safe='')}"
