"""Kept values and checkpoints, from outside.

Law: every change leaves with a key of its own, so that every repetition is the same change. Both clients do the
same calls, which stand here once.
"""

import builtins
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping, Sequence
from datetime import datetime
from functools import partial
from typing import Any
from urllib.parse import quote

import msgspec

from quorate.client.protocol.messages import ClientRequest, Effect
from quorate.client.protocol.tasks import KeyGenerator
from quorate.client.transport.http import HttpTransport

DEFAULT = "default"


class ValueInfo(msgspec.Struct, frozen=True):
    """`task`: the one whose attempt wrote it, None if it was written from outside."""

    namespace: str
    key: str
    value: Any
    version: int
    at: datetime | None = None
    task: str | None = None
    principal: str = ""


class OlderValue(msgspec.Struct, frozen=True):
    value: Any
    version: int
    at: datetime | None = None


class CheckpointInfo(msgspec.Struct, frozen=True):
    """`valid`: an attempt would begin from it; otherwise `rejected` may say why not. `chosen`: by `restore`."""

    checkpoint: int
    state: Any = None
    at: datetime | None = None
    attempt: int = 0
    fence: int = 0
    size_bytes: int = 0
    valid: bool = True
    rejected: str | None = None
    chosen: bool = False


class _Page(msgspec.Struct, frozen=True):
    values: list[ValueInfo]
    cursor: str | None = None


class _Version(msgspec.Struct, frozen=True):
    version: int


class _Older(msgspec.Struct, frozen=True):
    older: list[OlderValue] = []


class _Count(msgspec.Struct, frozen=True):
    value: int


class _Checkpoints(msgspec.Struct, frozen=True):
    checkpoints: list[CheckpointInfo]


_read_value = msgspec.json.Decoder(ValueInfo).decode
_read_page = msgspec.json.Decoder(_Page).decode
_read_older = msgspec.json.Decoder(_Older).decode
_read_count = msgspec.json.Decoder(_Count).decode
_make_key = KeyGenerator()
_read_version = msgspec.json.Decoder(_Version).decode
_read_checkpoints = msgspec.json.Decoder(_Checkpoints).decode


async def get_value(calls: HttpTransport, key: str, namespace: str, consistency: str) -> ValueInfo:
    query = {"namespace": namespace, "consistency": consistency}
    return _read_value((await calls.send(ClientRequest("GET", _path(key), Effect.READ, query=query))).body)


async def older_values(calls: HttpTransport, key: str, namespace: str) -> list[OlderValue]:
    query = {"namespace": namespace, "older": "true"}
    return _read_older((await calls.send(ClientRequest("GET", _path(key), Effect.READ, query=query))).body).older


async def put_value(calls: HttpTransport, key: str, value: Any, expect: int | None, how: Mapping[str, str]) -> int:
    body, headers = msgspec.json.encode(value), _expecting(expect)
    call = ClientRequest("PUT", _path(key), Effect.SAFE, query=how, body=body, headers=headers)
    return _read_version((await calls.send(call)).body).version


async def count_value(calls: HttpTransport, key: str, delta: int, namespace: str) -> int:
    body = msgspec.json.encode({"delta": delta})
    path, query = f"{_path(key)}/count", {"namespace": namespace}
    call = ClientRequest("POST", path, Effect.SAFE, query=query, body=body, headers=_expecting(None))
    return _read_count((await calls.send(call)).body).value


async def delete_value(calls: HttpTransport, key: str, expect: int | None, namespace: str) -> None:
    headers = _expecting(expect)
    await calls.send(ClientRequest("DELETE", _path(key), Effect.SAFE, query={"namespace": namespace}, headers=headers))


def kept_how(namespace: str, ttl: float, session: str, older: int) -> dict[str, str]:
    said = {"ttl": f"{ttl:g}" if ttl else "", "session": session, "older": str(older) if older else ""}
    return {"namespace": namespace} | {name: text for name, text in said.items() if text}


async def page_of_values(calls: HttpTransport, prefix: str, namespace: str, cursor: str) -> tuple[list[ValueInfo], str]:
    query = {"namespace": namespace, "prefix": prefix} | ({"cursor": cursor} if cursor else {})
    page = _read_page((await calls.send(ClientRequest("GET", "/v1/values", Effect.READ, query=query))).body)
    return page.values, page.cursor or ""


async def checkpoints(calls: HttpTransport, task: str) -> list[CheckpointInfo]:
    path = f"/v1/tasks/{quote(task, safe='')}/checkpoints"
    return _read_checkpoints((await calls.send(ClientRequest("GET", path, Effect.READ))).body).checkpoints


async def restore(calls: HttpTransport, task: str, checkpoint: int) -> list[CheckpointInfo]:
    path, body = f"/v1/tasks/{quote(task, safe='')}/restore", msgspec.json.encode({"checkpoint": checkpoint})
    return _read_checkpoints((await calls.send(ClientRequest("POST", path, Effect.SAFE, body=body))).body).checkpoints


def _path(key: str) -> str:
    return f"/v1/values/{quote(key, safe='')}"


def _expecting(expect: int | None) -> dict[str, str]:
    """The headers of a change: under a key of its own."""
    headers = {"Idempotency-Key": _make_key()}
    if expect is None:
        return headers
    return headers | ({"If-Match": f'"{expect}"'} if expect else {"If-None-Match": "*"})


Run = Callable[[Callable[[HttpTransport], Coroutine[Any, Any, Any]]], Any]


class KeyValues:
    """`client.values`: small pieces of state that tasks and programs share, by key. Raises as the client's calls do;
    Conflict where the version is not the expected one."""

    def __init__(self, run: Run) -> None:
        self._run = run

    def get(self, key: str, *, namespace: str = DEFAULT, consistency: str = "linearizable") -> ValueInfo:
        """Raises NotFound where nothing is kept."""
        told: ValueInfo = self._run(lambda calls: get_value(calls, key, namespace, consistency))
        return told

    def put(
        self,
        key: str,
        value: Any,
        *,
        expect: int | None = None,
        ttl: float = 0,
        session: str = "",
        keep_versions: int = 0,
        namespace: str = DEFAULT,
    ) -> int:
        """The new version. expect: the version it must have now, 0 for `not there`, None for whichever.

        ttl: seconds after which it goes by itself. session: the id of one with whose end it goes. older: how many of
        its older contents are kept (100 at most). Each holds until it is put again."""
        how = kept_how(namespace, ttl, session, keep_versions)
        version: int = self._run(lambda calls: put_value(calls, key, value, expect, how))
        return version

    def increment(self, key: str, delta: int = 1, *, namespace: str = DEFAULT) -> int:
        """So much more, or less; the new number. What is not there counts as 0."""
        number: int = self._run(lambda calls: count_value(calls, key, delta, namespace))
        return number

    def previous_versions(self, key: str, *, namespace: str = DEFAULT) -> builtins.list[OlderValue]:
        """What it was before, the latest first, as far as it was `put` with `older`."""
        found: list[OlderValue] = self._run(lambda calls: older_values(calls, key, namespace))
        return found

    def delete(self, key: str, *, expect: int | None = None, namespace: str = DEFAULT) -> None:
        """Whether or not it was there, unless a version is expected."""
        self._run(lambda calls: delete_value(calls, key, expect, namespace))

    def list(self, prefix: str = "", *, namespace: str = DEFAULT) -> Iterator[ValueInfo]:
        """In the order of the keys, fetched page by page."""
        cursor = ""
        while True:
            page, cursor = self._run(partial(page_of_values, prefix=prefix, namespace=namespace, cursor=cursor))
            yield from page
            if not cursor:
                return


class AsyncKeyValues:
    """As `Values`; what blocks there is awaited here."""

    def __init__(self, calls: HttpTransport) -> None:
        self._calls = calls

    async def get(self, key: str, *, namespace: str = DEFAULT, consistency: str = "linearizable") -> ValueInfo:
        """Raises NotFound where nothing is kept."""
        return await get_value(self._calls, key, namespace, consistency)

    async def put(
        self,
        key: str,
        value: Any,
        *,
        expect: int | None = None,
        ttl: float = 0,
        session: str = "",
        keep_versions: int = 0,
        namespace: str = DEFAULT,
    ) -> int:
        """The new version; see `Values.put`."""
        return await put_value(self._calls, key, value, expect, kept_how(namespace, ttl, session, keep_versions))

    async def increment(self, key: str, delta: int = 1, *, namespace: str = DEFAULT) -> int:
        """So much more, or less; the new number. What is not there counts as 0."""
        return await count_value(self._calls, key, delta, namespace)

    async def previous_versions(self, key: str, *, namespace: str = DEFAULT) -> Sequence[OlderValue]:
        """What it was before, the latest first, as far as it was `put` with `older`."""
        return await older_values(self._calls, key, namespace)

    async def delete(self, key: str, *, expect: int | None = None, namespace: str = DEFAULT) -> None:
        """Whether or not it was there, unless a version is expected."""
        await delete_value(self._calls, key, expect, namespace)

    async def list(self, prefix: str = "", *, namespace: str = DEFAULT) -> AsyncIterator[ValueInfo]:
        """In the order of the keys, fetched page by page."""
        cursor = ""
        while True:
            page, cursor = await page_of_values(self._calls, prefix, namespace, cursor)
            for value in page:
                yield value
            if not cursor:
                return
