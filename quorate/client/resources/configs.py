"""`client.configs`: named configurations, which tasks and groups may name.

Law: a change holds for whatever is submitted after it. What blocks in `Configs` is awaited in `AsyncConfigs`.
"""

from collections.abc import Callable, Coroutine, Sequence
from datetime import datetime
from typing import Any, Protocol, TypedDict, TypeVar, Unpack
from urllib.parse import quote

import msgspec

from quorate.client.core import ClientCore
from quorate.client.protocol.messages import ClientRequest, Effect
from quorate.client.transport.http import HttpTransport

T = TypeVar("T")


class ConfigFields(TypedDict, total=False):
    """What a configuration says. `timeout` and `checkpoint_interval` in seconds, `failure_tolerance` in percent."""

    strategy: str
    mode: str
    max_parallel: int
    timeout: float
    retries: int
    failure_tolerance: int
    checkpoint_interval: float
    active: bool


class ConfigInfo(msgspec.Struct, frozen=True):
    """A configuration as a peer told it; None for what it says nothing about."""

    name: str
    version: int
    strategy: str | None = None
    mode: str | None = None
    max_parallel: int | None = None
    timeout: float | None = None
    retries: int | None = None
    failure_tolerance: int | None = None
    checkpoint_interval: float | None = None
    active: bool = True
    changed_at: datetime | None = None
    principal: str = ""


class _Page(msgspec.Struct):
    configs: list[ConfigInfo]


_read = msgspec.json.Decoder(ConfigInfo).decode
_read_page = msgspec.json.Decoder(_Page).decode


class _Run(Protocol):
    def __call__(self, call: Callable[[ClientCore], Coroutine[Any, Any, T]]) -> T: ...


class AsyncConfigs:
    """Raises Refused with the field and its range, NotFound, NoQuorum, CannotConnect, Unknown."""

    def __init__(self, calls: HttpTransport) -> None:
        self._calls = calls

    async def put(self, name: str, **fields: Unpack[ConfigFields]) -> ConfigInfo:
        """Make it, or replace all that it says."""
        call = ClientRequest("PUT", _path(name), Effect.SAFE, body=msgspec.json.encode(fields))
        return _read((await self._calls.send(call)).body)

    async def get(self, name: str) -> ConfigInfo:
        """Raises NotFound."""
        return _read((await self._calls.send(ClientRequest("GET", _path(name), Effect.READ))).body)

    async def delete(self, name: str) -> None:
        """What was submitted with it goes on."""
        await self._calls.send(ClientRequest("DELETE", _path(name), Effect.ONCE))

    async def list(self) -> Sequence[ConfigInfo]:
        """In the order of their names."""
        return _read_page((await self._calls.send(ClientRequest("GET", "/v1/configs", Effect.READ))).body).configs


class Configs:
    """As `AsyncConfigs`, for programs without an event loop."""

    def __init__(self, run: _Run) -> None:
        self._run = run

    def put(self, name: str, **fields: Unpack[ConfigFields]) -> ConfigInfo:
        """Make it, or replace all that it says."""
        return self._run(lambda talk: AsyncConfigs(talk.transport).put(name, **fields))

    def get(self, name: str) -> ConfigInfo:
        """Raises NotFound."""
        return self._run(lambda talk: AsyncConfigs(talk.transport).get(name))

    def delete(self, name: str) -> None:
        """What was submitted with it goes on."""
        return self._run(lambda talk: AsyncConfigs(talk.transport).delete(name))

    def list(self) -> Sequence[ConfigInfo]:
        """In the order of their names."""
        return self._run(lambda talk: AsyncConfigs(talk.transport).list())


def _path(name: str) -> str:
    return f"/v1/configs/{quote(name, safe='')}"
