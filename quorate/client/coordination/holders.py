"""Who holds what, as the cluster tells it."""

from collections.abc import AsyncGenerator, Mapping
from datetime import datetime
from typing import Any

import msgspec

from quorate.client.coordination.specs import LockKind, path_of
from quorate.client.protocol.messages import ClientRequest, ClientResponse, Effect
from quorate.client.protocol.responses import Event
from quorate.client.transport.http import HttpTransport

LAST_OF_ENTRY = 999_999_999
"""Behind every event of one entry of the log."""


class PartyInfo(msgspec.Struct, frozen=True):
    """Who has a place. `session`: its id, or `<task>.<fence>` of an attempt. `fence`: None while it waits. `share`:
    permits of a semaphore. `value`: what the leader says with it. `program`: as its client
    calls itself (machine, process and script)."""

    session: str
    owner: str = ""
    fence: int | None = None
    share: int | None = None
    priority: int = 0
    since: datetime | None = None
    principal: str = ""
    value: Any = None
    program: str = ""


class PrimitiveInfo(msgspec.Struct, frozen=True):
    """A lock, semaphore or election. `waiting`: how many; `line`: the first of them. `rests_for`: seconds for which
    nobody gets it, because its holder died. `broken`: when somebody last took it from its holder, who and why."""

    namespace: str
    name: str
    holders: tuple[PartyInfo, ...] = ()
    waiting: int = 0
    line: tuple[PartyInfo, ...] = ()
    limit: int | None = None
    rests_for: float = 0.0
    broken: dict[str, Any] | None = None

    @property
    def leader(self) -> PartyInfo | None:
        """Of an election."""
        return self.holders[0] if self.holders else None


class _Page(msgspec.Struct, frozen=True):
    found: list[PrimitiveInfo]
    cursor: str | None = None


class _Fences(msgspec.Struct, frozen=True):
    fences: list[int]


_read_one = msgspec.json.Decoder(PrimitiveInfo).decode
_read_page = msgspec.json.Decoder(_Page).decode
_read_fences = msgspec.json.Decoder(_Fences).decode


async def look(calls: HttpTransport, kind: LockKind, name: str, namespace: str) -> PrimitiveInfo:
    return _read_one((await _ask(calls, kind, name, namespace)).body)


async def _ask(calls: HttpTransport, kind: LockKind, name: str, namespace: str) -> ClientResponse:
    return await calls.send(ClientRequest("GET", path_of(kind, name), Effect.READ, query={"namespace": namespace}))


async def page_of(
    calls: HttpTransport, kind: LockKind, prefix: str, namespace: str, cursor: str
) -> tuple[list[PrimitiveInfo], str]:
    query = {"namespace": namespace, "prefix": prefix} | ({"cursor": cursor} if cursor else {})
    page = _read_page((await calls.send(ClientRequest("GET", f"/v1/{kind}s", Effect.READ, query=query))).body)
    return page.found, page.cursor or ""


async def break_open(
    calls: HttpTransport, kind: LockKind, name: str, namespace: str, fence: int | None, why: str
) -> list[int]:
    """The fences that are worth nothing any more."""
    body = msgspec.json.encode({"why": why} | ({} if fence is None else {"fence": fence}))
    call = ClientRequest("POST", path_of(kind, name, "break"), Effect.ONCE, query={"namespace": namespace}, body=body)
    return _read_fences((await calls.send(call)).body).fences


async def holders(
    calls: HttpTransport, kind: LockKind, name: str, namespace: str
) -> AsyncGenerator[tuple[PartyInfo, ...], None]:
    """Who holds it now, the longest first, and again after each change, also of what one says with it. Endless."""
    watched: Mapping[str, str] = {"primitive": kind, "name": name, "namespace": namespace}
    while True:
        answer = await _ask(calls, kind, name, namespace)
        held = _read_one(answer.body).holders
        yield held
        events = calls.events(f"{answer.headers['Quorate-Index']}.{LAST_OF_ENTRY}", watched)
        try:
            async for batch in events:
                if any(event.kind == "gap" for event in batch):
                    break  # and look anew
                for event in batch:
                    before, held = held, holders_after(event, held)
                    if held != before:
                        yield held
        finally:
            await events.aclose()


def holders_after(event: Event, held: tuple[PartyInfo, ...]) -> tuple[PartyInfo, ...]:
    told = event.data
    others = [one for one in held if one.fence != told["fence"]]
    if told["kind"] not in ("granted", "proclaimed"):
        return tuple(others)
    at = datetime.fromisoformat(told["at"])
    new = PartyInfo(told["session"], told["owner"], told["fence"], since=at, value=told["data"])
    return tuple(sorted([*others, new], key=lambda one: one.fence or 0))


async def leaders(calls: HttpTransport, name: str, namespace: str) -> AsyncGenerator[PartyInfo | None, None]:
    """The leader now, and then each change: a new leader, what it proclaims, None when there is none. Endless."""
    stream = holders(calls, "election", name, namespace)
    try:
        async for held in stream:
            yield held[0] if held else None
    finally:
        await stream.aclose()
