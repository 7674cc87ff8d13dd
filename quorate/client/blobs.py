"""Uploads the large parts of a request before it is sent, and downloads those of a result."""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from http import HTTPStatus
from typing import Any, TypeVar

import msgspec

from quorate.api.endpoint import BINARY
from quorate.api.tasks import DOWNLOAD_BLOB, GET, UPLOAD_BLOB, TaskInfo
from quorate.client.protocol.failover import is_outage
from quorate.client.transport.http import HttpTransport
from quorate.conversion.blobs import BlobId, find_blobs, is_intact, namespace_of, size_of, unpack
from quorate.conversion.plain import SCALARS, encode_json
from quorate.errors import QuorateError, RequestRejectedError

T = TypeVar("T")

SUBMISSION_ATTEMPTS = 3


async def send_with_blobs(
    transport: HttpTransport, blobs: Mapping[BlobId, bytes], send: Callable[[], Awaitable[T]], accept: str | None = None
) -> T:
    """Upload blobs and then call `send`, which must be idempotent.

    Both steps are repeated if a blob is missing, because it has expired or only another peer's outbox received it.

    `accept` is the query parameter of the uploads. With "local", only the receiving peer stores them.
    """
    for attempt in range(1, SUBMISSION_ATTEMPTS + 1):
        upload_error = await _upload(transport, blobs, accept)
        try:
            return await send()
        except RequestRejectedError as error:
            if not blobs or error.kind != "unknown_blob":
                raise
            if upload_error is not None:  # This is the reason why the blob is missing.
                raise upload_error from None
            if attempt == SUBMISSION_ATTEMPTS:
                raise
    raise AssertionError("the last attempt returns or raises")


async def _upload(
    transport: HttpTransport, blobs: Mapping[BlobId, bytes], accept: str | None
) -> RequestRejectedError | None:
    """Upload blobs, and return None. If a quota or a limit rejects one, return that error instead of raising it.

    The caller then still sends its request. That request may repeat one that the cluster has already accepted, and then
    succeeds by its idempotency key without the blobs.
    """
    for blob, content in blobs.items():
        query = {"namespace": namespace_of(blob), "accept": accept}
        try:
            await transport.call(
                UPLOAD_BLOB, body=content, content_type=BINARY, query=query, transfer_bytes=len(content)
            )
        except RequestRejectedError as error:
            # "quota_burst" means that the blob alone is larger than the whole quota, and has another status (413).
            if error.status == HTTPStatus.TOO_MANY_REQUESTS or error.kind == "quota_burst":
                return error
            raise
    return None


def has_blobs(data: Any) -> bool:
    """Return whether JSON data refers to large values that must be downloaded."""
    return type(data) not in SCALARS and bool(find_blobs(encode_json(data)))


async def load_result(transport: HttpTransport, info: TaskInfo, timeout_s: float | None = None) -> TaskInfo:
    """Return a task whose result has the content of its blobs."""
    if not has_blobs(info.result):
        return info
    return msgspec.structs.replace(info, result=await load_awaited(transport, info.id, info.result, timeout_s))


async def load_awaited(transport: HttpTransport, task: str, data: Any, timeout_s: float | None) -> Any:
    """Like `load_value`, for a result or reply that the caller has waited for. The download survives one outage.

    If the download fails as it would in an outage, this reads `task` until the cluster responds again, for up to
    `timeout_s`, and then downloads once more. It does not keep repeating the download itself, which would never succeed
    if all copies of the value have been lost.
    """
    deadline = transport.backend.deadline_after(timeout_s)
    try:
        return await load_value(transport, data)
    except QuorateError as error:
        if not is_outage(error) or transport.backend.now() >= deadline:
            raise
    await transport.retry_during_outage(partial(transport.call, GET, task), deadline - transport.backend.now())
    return await load_value(transport, data)


async def load_value(transport: HttpTransport, data: Any, decode: Callable[[bytes], Any] = msgspec.json.decode) -> Any:
    """Return JSON data with the content of its blobs in place of the references."""
    stored = encode_json(data)
    contents = {blob: await download_blob(transport, blob) for blob in dict.fromkeys(find_blobs(stored))}
    return unpack(stored, contents.__getitem__, decode) if contents else data


async def download_blob(transport: HttpTransport, blob: BlobId) -> bytes:
    content = await transport.call(DOWNLOAD_BLOB, blob, namespace=namespace_of(blob), transfer_bytes=size_of(blob))
    if not is_intact(blob, [content]):
        raise DOWNLOAD_BLOB.invalid_response(ValueError("the content does not match its checksum"))
    return content
