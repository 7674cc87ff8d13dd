"""Reports the shard map and the recorded owners under `/v1/shards`, and collects the status of the shards.

Invariants:
- The status of all shards is known within `PROBE_TIMEOUT_S`, however many are unreachable.
- Concurrent requests share one probe per shard, so the number of shards bounds the probes in progress.
"""

import asyncio
from collections import Counter
from collections.abc import Iterable
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.api import cluster
from quorate.api import shards as api
from quorate.api.shards import OwnershipInfo, OwnershipQuery, ShardInfo, ShardMapInfo, ShardStatusInfo
from quorate.node.admission.errors import ProblemError
from quorate.node.http.monitoring.retention import describe_retention
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.service import HttpService
from quorate.node.http.shards.client import ShardClient, ShardRequest
from quorate.node.security.authorization import Caller
from quorate.scheduling.model.task import State

PROBE_TIMEOUT_S: Final = 1.8
MAX_NAMESPACES: Final = 200
_SHARD_FILTERS: Final = ("namespace", "schedule", "parent", "root")
"""The filters that match the items of only one shard."""


class _ProbeResponse(msgspec.Struct):
    shards: tuple[ShardStatusInfo]


def spans_shards(service: HttpService, request: HttpRequest) -> bool:
    """Return whether a request for the status or a listing is for all shards rather than this one."""
    names_shard = request.shard or any(name in request.query for name in _SHARD_FILTERS)
    return service.shards.enabled and not (names_shard or request.is_forwarded)


def select_shards(service: HttpService, caller: Caller) -> list[str]:
    """Return this peer's shard and those that hold a namespace of the caller."""
    shard_map = service.shards.map
    namespaces = caller.permissions.namespaces
    return sorted(
        {service.shards.local, *(shard_map.names if namespaces is None else map(shard_map.shard_of, namespaces))}
    )


async def fetch_statuses(service: HttpService, request: HttpRequest, names: Iterable[str]) -> list[ShardStatusInfo]:
    """Return the status of the named shards, without what the caller may not see."""
    statuses = await asyncio.gather(*(fetch_status(service, name) for name in names))
    allowed = request.caller.permissions.namespaces
    shard_of = service.shards.map.shard_of
    if allowed is None:
        return statuses
    return [
        replace(status, namespaces=sorted(n for n in allowed if shard_of(n) == status.name), tasks={}, problems=())
        for status in statuses
    ]


async def fetch_status(service: HttpService, name: str) -> ShardStatusInfo:
    """Return the complete status of a shard. Later requests for that shard go to the peer that reported it."""
    if name == service.shards.local:
        return _describe_local_shard(service)
    probe = service.shard_probes.get(name)
    if probe is None or probe.done():
        probe = service.shard_probes[name] = asyncio.create_task(_probe(service, name))
    return await asyncio.shield(probe)


async def _probe(service: HttpService, name: str) -> ShardStatusInfo:
    """Query one peer after another until one has a quorum. A frozen or isolated peer does not represent its shard."""
    client = service.shards.client
    loop = asyncio.get_running_loop()
    peers = [peer.id for peer in service.shards.settings.peers.get(name, ())]
    detail = f"no peer responded to peer {service.peer.id}"
    best = ShardStatusInfo(name, "unreachable", detail, peers=peers, namespaces=_list_namespaces(service, name))
    urls = client.peers_of(name)
    deadline = loop.time() + PROBE_TIMEOUT_S
    # The delay leaves time to get past a minority that does not respond.
    delay_s = PROBE_TIMEOUT_S / (len(urls) // 2 + 2)
    pending: dict[asyncio.Task[ShardStatusInfo | None], str] = {}
    while (urls or pending) and (left_s := deadline - loop.time()) > 0:
        if urls:
            url = urls.pop(0)
            pending[asyncio.create_task(_fetch_from_peer(client, name, url))] = url
        done, _ = await asyncio.wait(pending, timeout=min(delay_s, left_s), return_when=asyncio.FIRST_COMPLETED)
        for attempt in done:
            url = pending.pop(attempt)
            if (status := attempt.result()) is not None and best.state != "ok":
                best = status
                client.prefer(name, url)
        if best.state == "ok":
            break
    for attempt in pending:
        attempt.cancel()
    return best


async def _fetch_from_peer(client: ShardClient, shard: str, url: str) -> ShardStatusInfo | None:
    request = ShardRequest(
        method="GET",
        target=cluster.STATUS.path,
        headers=client.credentials(None),
        timeout_s=PROBE_TIMEOUT_S,
        is_critical=True,
        url=url,
    )
    try:
        return (await client.send(shard, request)).decode(_ProbeResponse).shards[0]
    except ProblemError:
        return None


def _describe_local_shard(service: HttpService) -> ShardStatusInfo:
    status = service.peer.status()
    machine = service.peer.machine
    name = service.shards.local
    quorum = status.checks["quorum"]
    tasks: Counter[State] = Counter()
    for counts in machine.counts().values():
        tasks.update(counts)
    problems = list(service.shards.ownership.problems())
    if lost := service.peer.blobs.list_lost():
        problems.append(f"no peer has an intact copy of {len(lost):,} of its large values; see its health report")
    problems += describe_retention(service.peer.replica, None)
    return ShardStatusInfo(
        name=name,
        state="ok" if quorum.ok else "no_quorum",
        detail="" if quorum.ok else f"peer {status.peer} has no quorum",
        leader=status.leader if quorum.ok else None,
        peers=[member.id for member in status.permanent],
        online=[member.id for member in status.permanent if quorum.ok and member.connected and member.session],
        namespaces=_list_namespaces(service, name, [*machine.namespaces, *machine.live_namespaces]),
        tasks=tasks,
        problems=problems,
    )


def _list_namespaces(service: HttpService, shard: str, in_use: Iterable[str] = ()) -> list[str]:
    shard_map = service.shards.map
    names = {"default", *shard_map.namespaces, *in_use}
    return sorted(name for name in names if shard_map.shard_of(name) == shard)[:MAX_NAMESPACES]


@route(api.MAP)
async def get_map(service: HttpService, request: HttpRequest) -> ShardMapInfo:
    shards = service.shards
    allowed = request.caller.permissions.namespaces
    if not shards.enabled:
        return ShardMapInfo(service.peer.cluster)
    shard_map = shards.map
    namespaces: dict[str, list[str]] = {name: [] for name in shard_map.names}
    for namespace, shard in shard_map.namespaces.items():
        if allowed is None or namespace in allowed:
            namespaces[shard].append(namespace)
    found = [ShardInfo(name, shards.settings.peers.get(name, ()), names) for name, names in namespaces.items()]
    problems = shards.ownership.problems() if allowed is None else []
    version = shards.ownership.version
    return ShardMapInfo(service.peer.cluster, shards.local, shard_map.default, version, found, problems)


@route(api.OWNERSHIP)
async def get_ownership(service: HttpService, _request: HttpRequest, query: OwnershipQuery) -> OwnershipInfo:
    if not service.shards.enabled:
        return OwnershipInfo(service.peer.cluster, "", "", [], [], {})
    service.shards.ownership.suspect(query.newer_in)
    return service.shards.ownership.report()
