"""HTTP handlers that administer the cluster: members, leadership, the feature level, reloads, erasure and backups.

A change is acknowledged when it is committed. The later promotion of a learner is visible in `GET /v1/cluster`. Every
principal can list the addresses, because clients need them for failover.

A transfer request returns when this peer hears from the new leader. A drain request returns as soon as it is committed,
while tasks may still be running. A request that changes nothing, such as a transfer to the current leader, succeeds.

Invariant: a backup contains every write acknowledged before the request. If it cannot be completed, neither the file
nor the response has its proper end.
"""

import asyncio
import re
from contextlib import closing
from functools import partial

import structlog
from aiohttp import web

from quorate.api import cluster as api
from quorate.api.cluster import (
    PEER_ID_PATTERN,
    ClusterActivityInfo,
    DrainInfo,
    DrainRequest,
    ErasureInfo,
    FeatureLevelInfo,
    FeatureLevelRequest,
    LeaderInfo,
    LeaderTransferRequest,
    MemberChangeInfo,
    MemberRequest,
    PeerAddressInfo,
    PeerListInfo,
    ReloadInfo,
    ReloadRequest,
)
from quorate.api.endpoint import BINARY
from quorate.consensus.admin.backup import TIMED_OUT, BackupStream
from quorate.consensus.protocol.commands import Pause, Refused, StartErasure
from quorate.consensus.protocol.members import ConfChange, is_temporary
from quorate.conversion.blobs import BlobId
from quorate.node.admission.errors import ProblemError, not_found
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import OMITTED, format_time
from quorate.node.http.service import HttpService

log = structlog.get_logger(__name__)


@route(api.PEERS)
async def list_members(service: HttpService, _request: HttpRequest) -> PeerListInfo:
    status = service.peer.status()
    found = [PeerAddressInfo(member.id, member.http, member.incarnation) for member in status.members if member.http]
    return PeerListInfo(status.cluster, status.peer, status.incarnation, status.ready, found)


@route(api.ADD_MEMBER)
async def add_member(service: HttpService, request: HttpRequest, body: MemberRequest) -> MemberChangeInfo:
    service.require_raft_port()
    return await _change(service, request, ConfChange(body.id, body.role, body.raft))


@route(api.REMOVE_MEMBER)
async def remove_member(service: HttpService, request: HttpRequest) -> MemberChangeInfo:
    if is_temporary(request.path_param):
        advice = "stop it instead, or revoke its join token; the cluster removes an absent worker by itself"
        service.require_member(request.path_param, "id")
        raise ProblemError(409, "temporary_peer", f"a worker would join again after its removal; {advice}", field="id")
    if not re.match(PEER_ID_PATTERN, request.path_param):
        raise not_found("id", f"peer {request.path_param[:40]!r} not found")
    await service.gateway.prevent_rejoin({request.path_param}, request.timeout_s())
    request.outlive_credential()
    response = await _change(service, request, ConfChange(request.path_param, None))
    if request.raw.secure:
        # The removal revokes the peer's certificates up to now, and certificates record their age in whole seconds.
        # Waiting for the next second ensures that one issued after this response is valid.
        await asyncio.sleep(1 - service.peer.wall_ms() % 1_000 / 1_000)
    return response


async def _change(service: HttpService, request: HttpRequest, change: ConfChange) -> MemberChangeInfo:
    pending, index = await service.gateway.change_config(change, request.timeout_s())
    if change.role is not None:
        return MemberChangeInfo(change.peer, _role(service, change), pending, OMITTED)
    members, shards = await service.shards.revocations.flush(index, request.clamp_wait_s(request.timeout_s()))
    return MemberChangeInfo(change.peer, None, [*pending, *members], shards if service.shards.enabled else OMITTED)


def _role(service: HttpService, change: ConfChange) -> str:
    """Return the role of a newly added member. If this peer does not list it yet, return the role it starts with."""
    found = [member.role for member in service.peer.status().members if member.id == change.peer]
    return found[0] if found else "learner" if change.role == "voter" else "nonvoter"


@route(api.ACTIVITY)
async def get_activity(service: HttpService, _request: HttpRequest) -> ClusterActivityInfo:
    members = service.peer.status().members
    return api.ClusterActivityInfo(
        {member.id: member.unreachable for member in members if member.unreachable is not None},
        [
            api.ClusterEventInfo(format_time(event.at_ms), event.kind, event.peer, event.term)
            for event in service.timeline.newest_first()
        ],
    )


@route(api.TRANSFER_LEADERSHIP)
async def transfer_leadership(service: HttpService, request: HttpRequest, body: LeaderTransferRequest) -> LeaderInfo:
    if body.to is not None:
        service.require_member(body.to, "to")
    start = partial(service.peer.transfers.request, body.to or "")
    value, _ = await service.gateway.await_done(start, request.timeout_s())
    return LeaderInfo(value[0], service.peer.status().term)


@route(api.RAISE_LEVEL)
async def raise_feature_level(
    service: HttpService, request: HttpRequest, body: FeatureLevelRequest
) -> FeatureLevelInfo:
    start = partial(service.peer.upgrades.raise_level, body.to or 0)
    value, _ = await service.gateway.await_done(start, request.timeout_s())
    return FeatureLevelInfo(int(value[0]))


@route(api.ERASE)
async def start_erasure(service: HttpService, request: HttpRequest) -> ErasureInfo:
    request.audit.target = "cluster"
    await service.gateway.propose(StartErasure(), request.timeout_s())
    return _describe_erasure(service)


@route(api.ERASURE)
async def get_erasure(service: HttpService, _request: HttpRequest) -> ErasureInfo:
    return _describe_erasure(service)


def _describe_erasure(service: HttpService) -> ErasureInfo:
    machine = service.peer.machine
    info = ErasureInfo([], [], [])
    members = service.peer.status().members if machine.erasure_index else ()
    workers = []
    for member in sorted(members, key=lambda member: member.id):
        is_present = member.connected and member.session
        if member.id in machine.erased_disks:
            info.erased.append(member.id)
        elif member.role == "worker":
            workers += [member.id] if is_present else []
        elif member.role == "nonvoter" and not is_present:
            info.absent.append(member.id)
        else:
            info.pending.append(member.id)
    # A new worker copies its data from the other peers, so it has nothing to erase once they have finished.
    is_unfinished = bool(info.pending)
    info.pending += [
        worker for worker in workers if is_unfinished or machine.sessions[worker].opened_index < machine.erasure_index
    ]
    return info


@route(api.DRAIN)
async def drain_peer(service: HttpService, request: HttpRequest, body: DrainRequest) -> DrainInfo:
    name = service.require_member(request.path_param, "id")
    drain = Pause("peer", name, body.reason, request.principal, round(body.grace_period * 1000))
    await service.gateway.propose(drain, request.timeout_s())
    found = [DrainInfo(name, each.state, each.running) for each in service.peer.status().members if each.id == name]
    return found[0] if found else DrainInfo(name, "drained", 0)  # A worker may have left meanwhile.


@route(api.RELOAD)
async def reload_peer(service: HttpService, request: HttpRequest, body: ReloadRequest) -> ReloadInfo:
    peer = service.peer
    if is_temporary(request.path_param):
        service.require_member(request.path_param, "id")
        raise ProblemError(409, "temporary_peer", "a worker has no address; replace it, or send it SIGHUP", field="id")
    # Behind a load balancer, a caller could otherwise reload the same peer every time.
    if service.require_member(request.path_param, "id") != peer.id:
        detail = f"peer {peer.id} has received the request for {request.path_param}; use that peer's own address"
        raise ProblemError(409, "wrong_peer", detail, field="id")
    if service.reload is None:
        raise ProblemError(409, "reload_failed", "this peer is embedded in an application; restart that application")
    began_at = peer.now()
    if problem := await service.reload(body.timeout):
        raise ProblemError(409, "reload_failed", problem)
    return ReloadInfo(peer.id, round(peer.now() - began_at, 3))


QUORUM_WAIT_S = 5.0
"""How long a backup waits for a quorum. The timeout of its request is far longer, because it covers the snapshot."""
BLOB_WAIT_S = 30.0
"""How long a backup waits for a blob. A client leaves a silent stream after 45 seconds, and would miss the reason."""


@route(api.BACKUP)
async def get_snapshot(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    if not service.peer.status().history_complete:
        detail = (
            "cannot create a backup while this peer is still fetching finished tasks from other peers; retry "
            "later or use another peer"
        )
        raise ProblemError(503, "history_incomplete", detail, retry_after_s=5)
    await service.gateway.read_index(min(request.timeout_s(), QUORUM_WAIT_S))
    if service.peer.blobs.count_without_room():
        detail = (
            f"cannot create a backup, because the data disk of peer {service.peer.id} has no room for the large values "
            "that it lacks; free some space or use another peer"
        )
        raise ProblemError(503, "disk_full", detail, retry_after_s=5)
    with closing(await _open_backup(service)) as backup:
        disposition = f'attachment; filename="{backup.header.cluster}-{backup.header.index}.backup"'
        response = service.responses.stream(BINARY, backup.header.index, {"Content-Disposition": disposition})
        request.connection.mark_established()
        await response.prepare(request.raw)
        try:
            for chunk in backup.chunks():
                await (response.write(chunk) if chunk else _fetch_blob(service, backup.next_blob))
                await asyncio.sleep(0)  # Reading a chunk blocks on the disk, so yield between chunks.
        except (ConnectionError, asyncio.CancelledError):
            log.warning("backup_failed", reason=backup.failure or "the client has disconnected or stopped reading")
            raise
        if backup.failure:
            log.warning("backup_failed", reason=backup.failure)
            # The response must stay incomplete, so that a client which does not verify the file notices too.
            raise ConnectionAbortedError(backup.failure)
        await response.write_eof()
        return response


async def _open_backup(service: HttpService) -> BackupStream:
    opened: asyncio.Future[BackupStream | Refused] = asyncio.Future()

    def on_ready(backup: BackupStream | Refused) -> None:
        if not opened.done():
            opened.set_result(backup)
        elif isinstance(backup, BackupStream):
            backup.close()

    service.peer.backups.request(service.peer.now() + api.BACKUP_WAIT_S, on_ready)
    try:
        outcome = await service.gateway.await_future(opened, api.BACKUP_WAIT_S, TIMED_OUT)
    except asyncio.CancelledError:
        if not opened.cancelled():  # The client has disconnected just as the backup became ready.
            on_ready(opened.result())
        raise
    if isinstance(outcome, Refused):
        raise ProblemError(503, outcome.reason, outcome.detail, retry_after_s=10)
    return outcome


async def _fetch_blob(service: HttpService, blob: BlobId) -> None:
    peer = service.peer
    fetched = asyncio.Event()
    peer.blobs.fetch_unless_lost(blob, peer.now() + BLOB_WAIT_S, lambda _outcome, _index: fetched.set())
    await fetched.wait()
