"""`/livez`, `/readyz` and `/v1/cluster`: health checks and cluster status.

Invariants:
- A peer is ready only if it is in contact with a leader and keeps up with the log. A running process is not enough.
- These endpoints report this peer's own view and work without a quorum.
- Only `/v1/cluster` contacts other shards, and not if the request selects one shard or has `local`.
"""

import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from aiohttp import web

from quorate.api import cluster as api
from quorate.api.cluster import ClusterInfo, ClusterQuery, HealthCheckQuery, MemberInfo, RegionInfo
from quorate.api.endpoint import STALE_HEADER
from quorate.api.shards import GROUP_HEADER
from quorate.consensus.status import MemberStatus, ReadinessCheck
from quorate.conversion.blobs import namespace_of
from quorate.node.admission.errors import invalid_field
from quorate.node.http.cluster.problems import check_ready_tasks, check_voters
from quorate.node.http.cross_shard.status import fetch_statuses, select_shards, spans_shards
from quorate.node.http.monitoring.retention import check_retention, describe_retention
from quorate.node.http.monitoring.runbooks import RUNBOOKS
from quorate.node.http.request import HttpRequest
from quorate.node.http.response import TEXT
from quorate.node.http.route import route
from quorate.node.http.serialization import OMITTED, copy_fields
from quorate.node.http.service import HttpService
from quorate.node.http.shards.credentials import KEY_HEADER
from quorate.node.security.tokens import hash_token
from quorate.scheduling.model.task import State


def summarize_regions(members: Iterable[MemberStatus]) -> Sequence[RegionInfo]:
    """Summarize connectivity and replication lag by region. Peers without a region are omitted."""
    by_name: dict[str, list[MemberStatus]] = {}
    for member in members:
        if member.region:
            by_name.setdefault(member.region, []).append(member)
    regions = []
    for region, peers in sorted(by_name.items()):
        lags = [member.replication_lag for member in peers if member.replication_lag is not None]
        regions.append(RegionInfo(region, len(peers), sum(m.connected for m in peers), max(lags) if lags else None))
    return regions


def check_regions(members: Iterable[MemberStatus]) -> ReadinessCheck:
    """Report the lag of each region. This check always passes, because remote lag does not make this peer unready."""
    summaries = [
        f"{region.region} {region.connected} of {region.peers} connected, "
        + ("lag unknown" if region.lag is None else f"{region.lag} entries behind")
        for region in summarize_regions(members)
    ]
    return ReadinessCheck(True, "; ".join(summaries) or "no regions configured")


@route(api.LIVEZ)
async def get_livez(service: HttpService, request: HttpRequest, query: HealthCheckQuery) -> web.StreamResponse:
    """Report liveness. Any response shows that the event loop is running."""
    response = _health_response(service, {"loop": ReadinessCheck(True, "running")}, query)
    if service.shards.enabled and request.raw.scheme == "http":
        response.headers[KEY_HEADER] = hash_token(service.shards.client.keys.key)
    if (shard := request.headers.get(GROUP_HEADER)) is not None:
        response.headers[GROUP_HEADER] = service.shards.ownership.describe_group(shard)
    return response


@route(api.READYZ)
async def get_readyz(service: HttpService, request: HttpRequest, query: HealthCheckQuery) -> web.StreamResponse:
    status = service.peer.status()
    checks = {**status.checks, **service.extra_checks(), "regions": check_regions(status.permanent)}
    if service.shards.enabled:
        check = service.shards.ownership.check_ready()
        is_open = not service.settings.requires_auth and not service.settings.principals
        # The problems name namespaces.
        if request.caller.is_namespace_scoped and not is_open and service.shards.ownership.problems():
            check = ReadinessCheck(check.ok, "namespace ownership is pending or in conflict; see `quorate status`")
        checks["shard"] = check
    # `quorate doctor` reads the warnings without credentials, so they give no namespace and no number.
    findings = [*check_retention(service.peer.replica, None), *check_voters(service, status)]
    if status.ready:  # Otherwise, tasks may lack a peer only because this one has no session yet.
        blocked = check_ready_tasks(service.peer.machine, None, service.peer.wall_ms())
        findings += [(kind, text) for kind, text in blocked if kind == "no_suitable_peer"]
    warnings = {kind: RUNBOOKS[kind].title for kind, _ in findings}
    return _health_response(service, checks, query, [f"[!]{kind}: {title}" for kind, title in warnings.items()])


def _health_response(
    service: HttpService, checks: Mapping[str, ReadinessCheck], query: HealthCheckQuery, warnings: Sequence[str] = ()
) -> web.StreamResponse:
    excluded = query.exclude
    if excluded is not None and excluded not in checks:
        raise invalid_field(
            "exclude", f"unknown readiness check: got {excluded[:40]!r}, expected one of {', '.join(checks)}"
        )
    included = {name: check for name, check in checks.items() if name != excluded}
    healthy = all(check.ok for check in included.values())
    lines = [
        f"[{'+' if check.ok else '-'}]{name} {'ok' if check.ok else 'failed'}: {check.detail}"
        for name, check in included.items()
    ]
    verdict = "ok" if healthy else "not ready"
    output = [*(lines if query.verbose or not healthy else ()), *warnings, verdict]
    return service.responses.build(("\n".join(output) + "\n").encode(), TEXT, status=200 if healthy else 503)


@route(api.STATUS)
async def get_cluster(service: HttpService, request: HttpRequest, query: ClusterQuery) -> ClusterInfo:
    is_local = query.local or not spans_shards(service, request)
    shards = OMITTED
    if service.shards.enabled:
        names = [service.shards.local] if is_local else select_shards(service, request.caller)
        shards = await fetch_statuses(service, request, names)
    status = service.peer.status()
    machine = service.peer.machine
    by_state: Counter[State] = Counter()
    live_tasks = status.live_tasks
    if request.caller.is_namespace_scoped:
        live_tasks = sum(
            machine.live_in(name) for name in machine.live_namespaces if request.caller.allows("read", name)
        )
    else:
        for counts in machine.counts().values():
            by_state.update(counts)
    request.response_headers[STALE_HEADER] = f"{status.stale_s:.3f}"
    return copy_fields(
        ClusterInfo,
        status,
        peers=[_render_member(service, member) for member in status.members],
        versions={member.id: member.version for member in status.members if member.version},
        stale_s=status.stale_s if math.isfinite(status.stale_s) else None,
        unreachable=[member.id for member in status.permanent if not member.connected],
        quarantined=status.quarantined or None,
        state_hash=machine.state_hash.hex(),
        live_tasks=live_tasks,
        accepted=machine.last_seq,
        ended=machine.end_seq,
        tasks=by_state,
        missing_voters=" ".join(sentence for _, sentence in check_voters(service, status)),
        regions=summarize_regions(status.permanent),
        shard=service.shards.local or OMITTED,
        shards=shards,
        lost_values=sum(request.caller.allows("read", namespace_of(blob)) for blob in service.peer.blobs.list_lost()),
        retention_problems=describe_retention(service.peer.replica, request.caller.permissions.namespaces),
        dropped_signals=_count_dropped_signals(service, request),
    )


def _count_dropped_signals(service: HttpService, request: HttpRequest) -> int:
    count = service.peer.machine.count_dropped_signals
    namespaces = request.caller.permissions.namespaces
    return count() if namespaces is None else sum(map(count, namespaces))


def _render_member(service: HttpService, member: MemberStatus) -> MemberInfo:
    return copy_fields(
        MemberInfo,
        member,
        role=member.role or None,
        session=bool(member.session),
        http=member.http or service.monitor.peer_urls.get(member.id) or service.settings.peer_urls.get(member.id),
        region=member.region or service.settings.peer_regions.get(member.id) or None,
        version=member.version or None,
        raft=member.address or None,
        lag=member.replication_lag,
    )
