"""Namespaces and pauses, from outside.

Law: setting a namespace replaces all its settings, and taking away what is not there (settings, a pause) is no error;
so everything here may be repeated. Both clients do the same calls, which stand here once.
"""

from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping
from datetime import datetime
from functools import partial
from typing import Any, Literal, TypedDict, Unpack
from urllib.parse import quote

import msgspec

from quorate.client.protocol.messages import ClientRequest, Effect
from quorate.client.transport.http import HttpTransport

PauseKind = Literal["cluster", "namespace", "queue", "handler", "peer"]


class NamespaceSettings(TypedDict, total=False):
    """What is left out has no limit, or weight 1. `rate`: submissions per second, `burst` of them at once."""

    weight: int
    live: int | None
    running: int | None
    rate: int | None
    burst: int | None
    closed: bool
    queues: Mapping[str, int]
    retry: Mapping[str, Any] | None


class NamespaceInfo(msgspec.Struct, frozen=True):
    """`live_now`, `running_now`: what counts towards `live` and `running`. None: no limit."""

    name: str
    weight: int = 1
    live: int | None = None
    running: int | None = None
    rate: int | None = None
    burst: int | None = None
    closed: bool = False
    queues: dict[str, int] = {}
    retry: dict[str, Any] | None = None
    live_now: int = 0
    running_now: int = 0


class PauseInfo(msgspec.Struct, frozen=True):
    kind: str
    name: str = ""
    why: str = ""
    principal: str = ""
    since: datetime | None = None


class _Page(msgspec.Struct, frozen=True):
    namespaces: list[NamespaceInfo]
    cursor: str | None = None


class _Pauses(msgspec.Struct, frozen=True):
    pauses: list[PauseInfo]


_read_namespace = msgspec.json.Decoder(NamespaceInfo).decode
_read_page = msgspec.json.Decoder(_Page).decode
_read_pause = msgspec.json.Decoder(PauseInfo).decode
_read_pauses = msgspec.json.Decoder(_Pauses).decode


async def get_namespace(calls: HttpTransport, name: str) -> NamespaceInfo:
    return _read_namespace((await calls.send(ClientRequest("GET", _path(name), Effect.READ))).body)


async def set_namespace(calls: HttpTransport, name: str, settings: NamespaceSettings) -> NamespaceInfo:
    body = msgspec.json.encode(settings)
    return _read_namespace((await calls.send(ClientRequest("PUT", _path(name), Effect.SAFE, body=body))).body)


async def reset_namespace(calls: HttpTransport, name: str) -> None:
    await calls.send(ClientRequest("DELETE", _path(name), Effect.SAFE))


async def page_of_namespaces(calls: HttpTransport, cursor: str) -> tuple[list[NamespaceInfo], str]:
    query = {"cursor": cursor} if cursor else {}
    page = _read_page((await calls.send(ClientRequest("GET", "/v1/namespaces", Effect.READ, query=query))).body)
    return page.namespaces, page.cursor or ""


async def pauses(calls: HttpTransport) -> list[PauseInfo]:
    return _read_pauses((await calls.send(ClientRequest("GET", "/v1/pauses", Effect.READ))).body).pauses


async def pause(calls: HttpTransport, kind: PauseKind, name: str, why: str) -> PauseInfo:
    body = msgspec.json.encode({"kind": kind, "name": name, "why": why})
    return _read_pause((await calls.send(ClientRequest("POST", "/v1/pauses", Effect.SAFE, body=body))).body)


async def resume(calls: HttpTransport, kind: PauseKind, name: str) -> None:
    query = {"kind": kind, **({"name": name} if name else {})}
    await calls.send(ClientRequest("DELETE", "/v1/pauses", Effect.SAFE, query=query))


def _path(name: str) -> str:
    return f"/v1/namespaces/{quote(name, safe='')}"


Run = Callable[[Callable[[HttpTransport], Coroutine[Any, Any, Any]]], Any]


class Namespaces:
    """`client.namespaces`: weights, quotas and rules of tenants."""

    def __init__(self, run: Run) -> None:
        self._run = run

    def get(self, name: str) -> NamespaceInfo:
        """Also one that was never set: it has weight 1 and no limits."""
        told: NamespaceInfo = self._run(lambda calls: get_namespace(calls, name))
        return told

    def set(self, name: str, **settings: Unpack[NamespaceSettings]) -> NamespaceInfo:
        """All of its settings, in place of those it had."""
        told: NamespaceInfo = self._run(lambda calls: set_namespace(calls, name, settings))
        return told

    def reset(self, name: str) -> None:
        """Take its settings away, whether or not it had any: weight 1 and no limits. Its tasks stay."""
        self._run(lambda calls: reset_namespace(calls, name))

    def list(self) -> Iterator[NamespaceInfo]:
        """Those with settings and those with live tasks, by name, fetched page by page."""
        cursor = ""
        while True:
            page, cursor = self._run(partial(page_of_namespaces, cursor=cursor))
            yield from page
            if not cursor:
                return


class AsyncNamespaces:
    """As `Namespaces`; what blocks there is awaited here."""

    def __init__(self, calls: HttpTransport) -> None:
        self._calls = calls

    async def get(self, name: str) -> NamespaceInfo:
        """Also one that was never set: it has weight 1 and no limits."""
        return await get_namespace(self._calls, name)

    async def set(self, name: str, **settings: Unpack[NamespaceSettings]) -> NamespaceInfo:
        """All of its settings, in place of those it had."""
        return await set_namespace(self._calls, name, settings)

    async def reset(self, name: str) -> None:
        """Take its settings away, whether or not it had any: weight 1 and no limits. Its tasks stay."""
        await reset_namespace(self._calls, name)

    async def list(self) -> AsyncIterator[NamespaceInfo]:
        """Those with settings and those with live tasks, by name, fetched page by page."""
        cursor = ""
        while True:
            page, cursor = await page_of_namespaces(self._calls, cursor)
            for namespace in page:
                yield namespace
            if not cursor:
                return
