"""Calls this peer's HTTP API on behalf of a dashboard visitor, without a network round trip."""

import asyncio
import copy
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, TypeVar
from urllib.parse import urlencode

import msgspec
from aiohttp import HttpVersion11, StreamReader, web
from aiohttp.abc import AbstractStreamWriter
from aiohttp.http import RawRequestMessage
from aiohttp.web_request import BaseRequest
from multidict import CIMultiDict, CIMultiDictProxy
from yarl import URL

from quorate.api.endpoint import JSON, Endpoint, PathParameter
from quorate.api.shards import SHARD_HEADER

T = TypeVar("T")
Dispatch = Callable[[BaseRequest], Awaitable[web.StreamResponse]]
"""Authenticates, authorizes and handles an API request."""
QueryValue = str | int | None


class ApiClient:
    """Sends API requests with the credentials of one dashboard request.

    A request passes through the same authentication, authorization, admission control and audit log as one from the
    network. All methods raise `ProblemError` if the API responds with an error. Query parameters that are None or
    empty are omitted.
    """

    def __init__(self, dispatch: Dispatch, raw: BaseRequest, authorization: str | None) -> None:
        self._dispatch = dispatch
        self._raw = raw
        self._headers = {"Host": raw.headers.get("Host", "")}
        if authorization is not None:
            self._headers["Authorization"] = authorization

    def for_shard(self, shard: str) -> "ApiClient":
        """Return a client whose requests are for one shard. If `shard` is empty, return this client."""
        return self.with_header(SHARD_HEADER, shard) if shard else self

    def with_header(self, name: str, value: str) -> "ApiClient":
        """Return a client that adds a header to its requests."""
        client = copy.copy(self)
        client._headers = {**self._headers, name: value}
        return client

    async def get(self, endpoint: Endpoint[T], parameter: str | int = "", /, **query: QueryValue) -> T:
        """Read from this peer's replica, which also works without a quorum."""
        if "consistency" in endpoint.query:
            query.setdefault("consistency", "stale")
        return endpoint.decode(await self.call(endpoint, parameter, query=query))

    async def send(
        self, endpoint: Endpoint[T], parameter: PathParameter = "", /, body: object = None, **query: QueryValue
    ) -> T:
        """Perform an operation, with an optional JSON body."""
        return endpoint.decode(await self.call(endpoint, parameter, body=body, query=query))

    async def call(
        self,
        endpoint: Endpoint[Any],
        parameter: PathParameter = "",
        *,
        body: object = None,
        query: Mapping[str, QueryValue] = {},
    ) -> bytes:
        """Return the undecoded response body. Of a streamed response, return only the last line."""
        target = endpoint.format_path(parameter)
        if parameters := urlencode({name: value for name, value in query.items() if value not in (None, "")}):
            target += "?" + parameters
        writer = _LastLineWriter()
        data = b"" if body is None else msgspec.json.encode(body)
        response = await self._dispatch(self._build_request(endpoint.method, target, data, writer))
        if isinstance(response, web.Response) and isinstance(response.body, bytes):
            return response.body
        return writer.last_line

    def _build_request(self, method: str, target: str, body: bytes, writer: AbstractStreamWriter) -> BaseRequest:
        raw, loop = self._raw, asyncio.get_running_loop()
        headers = CIMultiDict({**self._headers, "Content-Length": str(len(body))})
        content = StreamReader(raw.protocol, len(body) + 1, loop=loop)
        if body:
            headers["Content-Type"] = JSON
            content.feed_data(body)
        content.feed_eof()
        message = RawRequestMessage(
            method=method,
            path=target,
            version=HttpVersion11,
            headers=CIMultiDictProxy(headers),
            raw_headers=(),
            should_close=False,
            compression=None,
            upgrade=False,
            chunked=False,
            url=URL(target, encoded=True),
        )
        return BaseRequest(message, content, raw.protocol, writer, raw.task, loop)


class _LastLineWriter(AbstractStreamWriter):
    """Receives a streamed response. Keeping only the last line, its summary, bounds the memory."""

    last_line = b""

    async def write(self, chunk: bytes | bytearray | memoryview) -> None:
        data = self.last_line + chunk  # The chunks of a forwarded response need not end with a line.
        self.last_line = data[data.rfind(b"\n", 0, -1) + 1 :]

    async def write_eof(self, chunk: bytes = b"") -> None:
        await self.write(chunk)

    async def write_headers(self, status_line: str, headers: "CIMultiDict[str]") -> None:
        """Discard the headers. An error is raised as an exception instead."""

    async def drain(self) -> None:
        """Do nothing, because there is no socket."""

    def enable_compression(self, encoding: str = "deflate", strategy: int | None = None) -> None:
        """Do nothing, because there is no socket."""

    def enable_chunking(self) -> None:
        """Do nothing, because there is no socket."""
