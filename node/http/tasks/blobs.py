"""`/v1/blobs`, and responses that include the content of a large result.

Invariant: access depends only on the namespace in a blob's ID and is checked before any lookup, so a response never
reveals whether another namespace has a blob.
"""

import base64
from collections.abc import AsyncIterator

from aiohttp import web
from msgspec.structs import replace

from quorate.api import tasks as api
from quorate.api.endpoint import BINARY, JSON
from quorate.api.tasks import BlobInfo, UploadQuery
from quorate.conversion.blobs import WHOLE_REFERENCE, find_blobs, namespace_of, size_of
from quorate.node.admission.errors import ProblemError, not_found
from quorate.node.http.blob_gateway import CHUNK_BYTES, check_size
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import encode
from quorate.node.http.service import HttpService
from quorate.scheduling.model.task import Task


@route(api.UPLOAD_BLOB)
async def upload(service: HttpService, request: HttpRequest, query: UploadQuery) -> BlobInfo:
    namespace = query.namespace
    timeout_s = request.timeout_s()
    is_local = query.accept == "local"
    is_document = request.content_type() == JSON
    limit_bytes = service.settings.limits.args_bytes
    if request.content_type().startswith("multipart/"):
        detail = "got a form, expected the content itself as the body; with curl, use `--data-binary @FILE`"
        raise ProblemError(415, "content_type", detail, field="Content-Type")
    check_size(request.raw.content_length or 0, limit_bytes)
    if not is_local:
        await service.gateway.read_index(timeout_s)  # Without a quorum, the caller should try another peer at once.
    service.blobs.check_capacity(namespace, request.raw.content_length or 1)
    blob = await service.blobs.receive(request, namespace, limit_bytes)
    await (service.blobs.check_inbox(blob) if is_local else service.blobs.store(blob, timeout_s))
    return BlobInfo("document" if is_document else "blob", blob, size_of(blob), api.DOWNLOAD_BLOB.format_path(blob))


@route(api.DOWNLOAD_BLOB)
async def download(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    blob = request.path_param
    request.authorize_object(namespace_of(blob))
    request.reserve_transfer()
    try:
        await service.blobs.fetch(blob, request.timeout_s())
    except ProblemError as problem:
        if problem.kind != "unknown_blob":
            raise
        detail = "the value does not exist; it is deleted with the last task that refers to it"
        raise not_found("id", detail) from None
    headers = {"Content-Disposition": "attachment", "Content-Length": str(size_of(blob))}
    return await _send(request, service.responses.stream(BINARY, headers=headers), service.blobs.read(blob))


async def fetch_result(service: HttpService, request: HttpRequest, task: Task) -> bool:
    """Return whether the response should include blobs of the task's result, and this peer has all of them."""
    blobs = [] if request.wants_links() else find_blobs(task.result or b"")
    namespaces = (task.namespace, *map(namespace_of, blobs))
    if not blobs or not all(request.caller.allows("read", namespace) for namespace in namespaces):
        return False
    try:
        request.reserve_transfer()
        for blob in blobs:
            await service.blobs.fetch(blob, request.timeout_s())
    except ProblemError:
        return False  # An error would suggest that a submission has failed. The link reports the cause.
    return True


async def stream_task(service: HttpService, request: HttpRequest, task: Task) -> web.StreamResponse:
    """Respond with a task and the whole of its result, after `fetch_result` has returned True."""
    # The null byte marks the place of the result, because it cannot occur in JSON.
    info = service.render_task(request, replace(task, result=b"\0"), has_args=request.status == 200)
    before, after = encode(info).split(b"\0")
    response = service.responses.stream(JSON, request.index, request.response_headers, request.status)
    return await _send(request, response, _expand(service, before, task.result or b"", after))


async def _expand(service: HttpService, before: bytes, stored: bytes, after: bytes) -> AsyncIterator[bytes]:
    yield before
    position = 0
    for found in WHOLE_REFERENCE.finditer(stored):
        is_bytes = found[1] == b"blob"
        start, end = (b'{"$quorate":"bytes","value":"', b'"}') if found[3] else (b'"', b'"') if is_bytes else (b"", b"")
        yield stored[position : found.start()] + start
        # Base64 needs no padding between chunks whose size is a multiple of three.
        async for chunk in service.blobs.read(found[2].decode(), CHUNK_BYTES // 4 * 3):
            yield base64.b64encode(chunk) if is_bytes else chunk
        if end:
            yield end
        position = found.end()
    yield stored[position:] + after


async def _send(request: HttpRequest, response: web.StreamResponse, chunks: AsyncIterator[bytes]) -> web.StreamResponse:
    writer = await request.start_response(response)
    async for chunk in chunks:
        await writer.write(chunk)
    await writer.write_eof()
    return response
