"""`GET /v1/snapshot`: streams a backup of the cluster as one file.

Invariant: the backup contains every write acknowledged before the request. The file format lets a reader detect
truncation.
"""

import asyncio

from aiohttp import web

from quorate.api import cluster as api
from quorate.consensus.admin.backup import BackupStream
from quorate.conversion.blobs import BlobId
from quorate.node.admission.errors import ProblemError
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.service import HttpService

BACKUP_TIMEOUT_S = 300.0
"""Seconds allowed for preparing a backup. The whole state must be written to disk before the download starts."""


@route(api.BACKUP)
async def get_snapshot(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    if not service.peer.status().history_complete:
        detail = (
            "cannot create a backup while this peer is still fetching finished tasks from other peers; retry "
            "later or use another peer"
        )
        raise ProblemError(503, "history_incomplete", detail, retry_after_s=5)
    await service.gateway.read_index(request.timeout_s())
    backup = await service.gateway.open_backup(BACKUP_TIMEOUT_S)
    if backup is None:
        raise ProblemError(
            503,
            "overloaded",
            "cannot create a backup: too many are in progress, or the snapshot timed out; retry later",
            retry_after_s=10,
        )
    try:
        return await _send(service, request, backup)
    finally:
        backup.close()


async def _send(service: HttpService, request: HttpRequest, backup: BackupStream) -> web.StreamResponse:
    name = f"{backup.header.cluster}-{backup.header.index}.backup"
    response = web.StreamResponse(
        headers={
            **service.responses.common_headers,
            "Content-Type": "application/octet-stream",
            "Content-Disposition": f'attachment; filename="{name}"',
            "Quorate-Index": str(backup.header.index),
        }
    )
    request.mark_established()
    await response.prepare(request.raw)
    for chunk in backup.chunks():
        await (response.write(chunk) if chunk else _fetch_blob(service, backup.next_blob))
        await asyncio.sleep(0)  # Reading a chunk blocks on the disk, so yield between chunks.
    await response.write_eof()
    return response


async def _fetch_blob(service: HttpService, blob: BlobId) -> None:
    peer, fetched = service.peer, asyncio.Event()
    peer.blobs.fetch(blob, peer.now() + BACKUP_TIMEOUT_S, lambda _outcome, _index: fetched.set(), verify=True)
    await fetched.wait()
