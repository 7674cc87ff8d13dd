"""Forwards a request to another shard and relays the response. Large bodies are streamed in both directions."""

import string
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import quote

from aiohttp import web

from quorate.api.endpoint import Endpoint
from quorate.api.shards import FORWARDED_HEADER, SHARD_MAP_HEADER
from quorate.node.http.overload import CRITICAL_OPERATIONS
from quorate.node.http.request import HttpRequest
from quorate.node.http.response import MEMBERS_HEADER
from quorate.node.http.routing.subjects import find_wait_s
from quorate.node.http.service import HttpService
from quorate.node.http.shards.client import ShardRequest, ShardStream

REQUEST_HEADERS: Final = ("Content-Encoding", "Content-Type", "Idempotency-Key", "If-Match", "If-None-Match")
LIST_HEADERS: Final = ("Last-Event-ID", "Prefer")
HOP_HEADERS: Final = frozenset({"connection", "content-length", "date", "transfer-encoding"})
OPEN_ENDED_OPERATIONS: Final = frozenset({"bulk", "events", "snapshot"})
"""The operations whose response streams are not limited by the timeout of the request."""
BUFFERED_BYTES: Final = 1024 * 1024
"""A response of a known length up to this size is read completely before it is relayed."""


async def forward(
    service: HttpService, endpoint: Endpoint[Any], request: HttpRequest, shard: str
) -> web.StreamResponse:
    outgoing = await build_request(service, endpoint, request)
    if endpoint.name == "revoke":
        request.outlive_credential()
    async with service.shards.client.open(shard, outgoing) as stream:
        return await relay(service, request, shard, stream)


async def build_request(service: HttpService, endpoint: Endpoint[Any], request: HttpRequest) -> ShardRequest:
    """Return a copy of the request with the caller's credentials and the remaining time."""
    received = request.headers
    headers = service.shards.client.credentials(request)
    headers |= {name: received[name] for name in REQUEST_HEADERS if name in received}
    headers |= {name: ",".join(received.getall(name)) for name in LIST_HEADERS if name in received}
    if trace := request.trace():
        headers["traceparent"] = trace
    # Bytes that are not UTF-8 cannot be sent. Replacing them keeps an invalid value invalid.
    headers = {name: value.encode(errors="surrogateescape").decode(errors="replace") for name, value in headers.items()}
    is_streamed = request.has_large_unread_body
    body = b"" if is_streamed else await request.body()
    if is_streamed:
        headers["Content-Length"] = str(request.raw.content_length)
    target = f"{request.path}?{request.query_string}" if request.query_string else request.path
    has_deadline = "Quorate-Timeout" in received
    wait_s = 0.0 if has_deadline else find_wait_s(endpoint, request, body)
    return ShardRequest(
        method=endpoint.method,
        target=quote(target, safe=string.punctuation.replace("#", ""), errors="surrogateescape"),
        headers=headers,
        body=request.stream_body() if is_streamed else body,
        timeout_s=request.clamp_wait_s(request.timeout_s()),
        wait_s=wait_s + service.settings.limits.body_s if is_streamed else wait_s,
        has_deadline=has_deadline,
        is_open_ended=endpoint.name in OPEN_ENDED_OPERATIONS,
        is_critical=endpoint.name in CRITICAL_OPERATIONS,
    )


async def relay(service: HttpService, request: HttpRequest, shard: str, stream: ShardStream) -> web.StreamResponse:
    """Send the other shard's response to the caller. An error response is raised as `ProblemError`."""
    headers = _response_headers(service, stream.headers)
    if stream.status >= 400 and stream.headers.get("Content-Type", "").startswith("application/problem"):
        problem = (await stream.read()).to_problem()
        problem.headers = headers
        if problem.kind == "wrong_shard":
            service.shards.ownership.suspect(shard)
        raise problem
    if stream.status in (204, 304) or (stream.content_length is not None and stream.content_length <= BUFFERED_BYTES):
        return web.Response(body=(await stream.read()).body, status=stream.status, headers=headers)
    response = web.StreamResponse(status=stream.status, headers=headers)
    response.content_length = stream.content_length
    writer = await request.start_response(response)
    while chunk := await stream.next_chunk():
        await writer.write(chunk)
    await writer.write_eof()
    return response


def _response_headers(service: HttpService, received: Mapping[str, str]) -> dict[str, str]:
    """Keep the other shard's headers, except those by which a client tracks the peer that it has contacted."""
    own = service.responses.common_headers
    headers = {name: value for name, value in received.items() if name.lower() not in HOP_HEADERS}
    headers |= {name: own[name] for name in (MEMBERS_HEADER, SHARD_MAP_HEADER)}
    headers[FORWARDED_HEADER] = service.peer.id
    return headers
