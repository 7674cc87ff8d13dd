"""Calls this peer's HTTP API on behalf of a dashboard visitor, without a network round trip."""

import copy
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, TypeVar
from urllib.parse import urlencode

import msgspec
from aiohttp import web
from aiohttp.web_request import BaseRequest
from multidict import CIMultiDict, CIMultiDictProxy

from quorate.api.endpoint import JSON, Endpoint, PathParameter
from quorate.api.shards import SHARD_HEADER
from quorate.api.tasks import DOWNLOAD_BLOB, LINKS_HEADER
from quorate.node.http.request import BodyWriter, HttpRequest
from quorate.node.http.settings import HttpSettings

T = TypeVar("T")
Dispatch = Callable[[Endpoint[Any], HttpRequest], Awaitable[web.StreamResponse]]
"""Authenticates, authorizes and handles an API request."""
QueryValue = str | int | None


class ApiClient:
    """Sends API requests with the credentials of one dashboard request.

    A request passes through the same authentication, authorization, admission control and audit log as one from the
    network. All methods raise `ProblemError` if the API responds with an error. Query parameters that are None or
    empty are omitted.
    """

    def __init__(self, dispatch: Dispatch, raw: BaseRequest, settings: HttpSettings, authorization: str | None) -> None:
        self._settings = settings
        self._dispatch = dispatch
        self._raw = raw
        self._headers = {"Host": raw.headers.get("Host", ""), LINKS_HEADER: "link"}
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
        return await self.get_as(endpoint, endpoint.response, parameter, **query)

    async def get_as(self, endpoint: Endpoint[Any], kind: type[T], path: str | int = "", /, **query: QueryValue) -> T:
        """Like `get`, but decode the response as `kind`, which can skip large fields."""
        if endpoint.has_parameter("consistency"):
            query.setdefault("consistency", "stale")
        return endpoint.decode_as(await self.call(endpoint, path, query=query), kind)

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
        parameters = urlencode({name: value for name, value in query.items() if value not in (None, "")})
        request = _PageApiRequest(self._raw, endpoint, endpoint.format_path(parameter), parameters, self._settings)
        request.set_content(self._headers, b"" if body is None else msgspec.json.encode(body))
        response = await self._dispatch(endpoint, request)
        if isinstance(response, web.Response) and isinstance(response.body, bytes):
            return response.body
        return request.last_line

    async def download(self, blob: str) -> web.StreamResponse:
        """Send the content of a blob to the visitor."""
        request = HttpRequest(self._raw, DOWNLOAD_BLOB, DOWNLOAD_BLOB.format_path(blob), "", self._settings)
        request.headers = CIMultiDictProxy(CIMultiDict(self._headers))
        return await self._dispatch(DOWNLOAD_BLOB, request)


class _PageApiRequest(HttpRequest):
    """An API request on the visitor's connection. It keeps only the last line of a streamed response, its summary."""

    last_line = b""

    def set_content(self, headers: Mapping[str, str], body: bytes) -> None:
        self.headers = CIMultiDictProxy(
            CIMultiDict({**headers, "Content-Type": JSON, "Content-Length": str(len(body))})
        )
        self._body = body

    async def start_response(self, _response: web.StreamResponse) -> BodyWriter:
        return self

    async def write(self, data: bytes, /) -> None:
        data = self.last_line + data  # The chunks of a forwarded response need not end with a line.
        self.last_line = data[data.rfind(b"\n", 0, -1) + 1 :]

    async def write_eof(self) -> None:
        """Do nothing, because the visitor's response has not started."""
