"""`GET /v1/snapshot`: a copy of the whole cluster, as one file.

Law: everything acknowledged before it was asked for is in it. A copy that breaks off is seen to be incomplete by
whoever reads it (`consensus/storage/backup_format.py`).
"""

import asyncio

from aiohttp import web

from quorate.consensus.admin.backup import BackupStream
from quorate.node.admission.errors import ProblemError
from quorate.node.http.request import HttpRequest
from quorate.node.http.service import HttpService

BACKUP_TIMEOUT_S = 300.0
"""A large state is written to the disk first."""


async def get_snapshot(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    if not service.peer.status().history_complete:
        detail = "this peer is still fetching history from another one; ask another, or later"
        raise ProblemError(503, "history_incomplete", detail, retry_after_s=5)
    await service.gateway.read_index(call.timeout_s())
    copy = await service.gateway.open_backup(BACKUP_TIMEOUT_S)
    if copy is None:
        raise ProblemError(
            503, "overloaded", "too many copies are being read here, or none was ready", retry_after_s=10
        )
    try:
        return await _send(service, call, copy)
    finally:
        copy.close()


async def _send(service: HttpService, call: HttpRequest, copy: BackupStream) -> web.StreamResponse:
    name = f"{copy.header.cluster}-{copy.header.index}.saved"
    response = web.StreamResponse(
        headers={
            **service.responses.common_headers,
            "Content-Type": "application/octet-stream",
            "Content-Disposition": f'attachment; filename="{name}"',
            "Quorate-Index": str(copy.header.index),
        }
    )
    call.mark_established()
    await response.prepare(call.raw)
    for piece in copy.chunks():
        await response.write(piece)
        await asyncio.sleep(0)  # a piece is read from the disk: others get their turn between two
    await response.write_eof()
    return response
