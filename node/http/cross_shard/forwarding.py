"""Forwards a request to another shard and relays the response. Large bodies are streamed in both directions."""

import string
from typing import Any, Final
from urllib.parse import quote

from aiohttp import web

from quorate.api.cluster import BACKUP, BACKUP_WAIT_S
from quorate.api.endpoint import Endpoint
from quorate.api.shards import FORWARDED_HEADER, SHARD_MAP_HEADER
from quorate.api.tasks import LINKS_HEADER
from quorate.conversion.blobs import find_blobs, namespace_of, size_of
from quorate.conversion.uploads import find_documents
from quorate.node.http.blob_gateway import transfer_s
from quorate.node.http.cross_shard.subjects import find_wait_s
from quorate.node.http.overload import CRITICAL_OPERATIONS
from quorate.node.http.request import HttpRequest
from quorate.node.http.response import MEMBERS_HEADER
from quorate.node.http.service import HttpService
from quorate.node.http.shards.blobs import upload_local_blobs
from quorate.node.http.shards.client import ShardRequest, ShardStream

REQUEST_HEADERS: Final = (
    "Content-Encoding",
    "Content-Type",
    "Idempotency-Key",
    "If-Match",
    "If-None-Match",
    LINKS_HEADER,
)
LIST_HEADERS: Final = ("Last-Event-ID", "Prefer")
HOP_HEADERS: Final = frozenset({"connection", "content-length", "date", "transfer-encoding"})
OPEN_ENDED_OPERATIONS: Final = frozenset({"blob_download", "bulk", "events", "snapshot"})
"""The operations whose response streams are not limited by the timeout of the request."""
BUFFERED_BYTES: Final = 1024 * 1024
"""A response of a known length up to this size is read completely before it is relayed."""


async def forward(
    service: HttpService, endpoint: Endpoint[Any], request: HttpRequest, shard: str
) -> web.StreamResponse:
    request.audit.details["forwarded_to"] = shard  # That shard logs the details.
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
    if is_streamed and request.raw.content_length is not None:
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
        wait_s=wait_s + _find_transfer_s(service, endpoint, request, None if is_streamed else body),
        has_deadline=has_deadline,
        is_open_ended=endpoint.name in OPEN_ENDED_OPERATIONS,
        is_critical=endpoint.name in CRITICAL_OPERATIONS,
    )


def _find_transfer_s(service: HttpService, endpoint: Endpoint[Any], request: HttpRequest, body: bytes | None) -> float:
    """Return the time that the other shard may need for a backup, or to handle the request's large values."""
    if endpoint is BACKUP:
        return BACKUP_WAIT_S
    if body is None or endpoint.name == "blob_upload":
        return transfer_s(request.raw.content_length or service.settings.limits.request_bytes)
    blobs = [request.path_param] if endpoint.name == "blob_download" else find_documents(body)
    return transfer_s(min(sum(map(size_of, blobs)), service.settings.limits.args_bytes))


async def forward_blobs(service: HttpService, request: HttpRequest, shard: str) -> None:
    """Upload the blobs of a submission that this peer has received for another shard."""
    client = service.shards.client
    blobs = [
        blob
        for blob in find_blobs(await request.body())
        if request.caller.allows("submit", namespace_of(blob))
        and service.shards.map.shard_of(namespace_of(blob)) == shard
    ]
    await upload_local_blobs(service.blobs, client, shard, client.credentials(request), blobs)


async def relay(service: HttpService, request: HttpRequest, shard: str, stream: ShardStream) -> web.StreamResponse:
    """Send the other shard's response to the caller. An error response is raised as `ProblemError`."""
    status = stream.response.status
    received = stream.response.headers
    own = service.responses.common_headers
    # Keep the other shard's headers, except those by which a client tracks the peer that it has contacted.
    headers = {name: value for name, value in received.items() if name.lower() not in HOP_HEADERS}
    headers |= {name: own[name] for name in (MEMBERS_HEADER, SHARD_MAP_HEADER)} | {FORWARDED_HEADER: service.peer.id}
    length = int(received["Content-Length"]) if "Content-Length" in received else None
    if status >= 400 and received.get("Content-Type", "").startswith("application/problem"):
        problem = (await stream.read()).to_problem()
        problem.headers = headers
        if problem.kind == "wrong_shard":
            service.shards.ownership.suspect(shard)
        raise problem
    if status in (204, 304) or (length is not None and length <= BUFFERED_BYTES):
        return web.Response(body=(await stream.read()).body, status=status, headers=headers)
    response = web.StreamResponse(status=status, headers=headers)
    response.content_length = length
    writer = await request.start_response(response)
    while chunk := await stream.next_chunk():
        await writer.write(chunk)
    await writer.write_eof()
    return response
