"""How far the peers of each region are behind the leader's log, as every peer hears it from him.

Law: told, never judged: a region that lags is no reason to send nobody to this peer.

`/livez`, `/readyz` and `/v1/cluster`: how this peer is, and how it sees the others.

Laws: readiness tests progress, not mere life. These answers are this peer's own view and need no quorum: they are
asked when there is none.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

import msgspec
from aiohttp import web

from quorate.consensus.status import MemberStatus, ReadinessCheck
from quorate.node.admission.errors import invalid_field
from quorate.node.http.request import HttpRequest
from quorate.node.http.response import TEXT
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.task_info import encode
from quorate.scheduling.model.task import State


class RegionInfo(msgspec.Struct):
    """`connected`: of its `peers`, those that this peer reaches. `behind`: entries that the last of them lacks; null:
    the leader has not said."""

    region: str
    peers: int
    connected: int
    behind: int | None


def summarize_regions(members: Iterable[MemberStatus]) -> Sequence[RegionInfo]:
    """By name; peers that say no region are in none."""
    by_name: dict[str, list[MemberStatus]] = {}
    for member in members:
        if member.region:
            by_name.setdefault(member.region, []).append(member)
    told = []
    for region, there in sorted(by_name.items()):
        known = [member.behind for member in there if member.behind is not None]
        told.append(RegionInfo(region, len(there), sum(m.connected for m in there), max(known) if known else None))
    return told


def check_regions(members: Iterable[MemberStatus]) -> ReadinessCheck:
    words = [
        f"{one.region} {one.connected} of {one.peers} connected, "
        + ("lag not known" if one.behind is None else f"{one.behind} entries behind")
        for one in summarize_regions(members)
    ]
    return ReadinessCheck(True, "; ".join(words) or "none named in the cluster file")


async def get_livez(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    """That this is answered shows that the loop turns."""
    asked = call.query("verbose", "exclude")
    return _health_response(service, {"loop": ReadinessCheck(True, "turning")}, asked)


async def get_readyz(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("verbose", "exclude")
    status = service.peer.status()
    checks = {**status.checks, **service.extra_checks(), "regions": check_regions(status.members)}
    return _health_response(service, checks, asked)


def _health_response(
    service: HttpService, checks: Mapping[str, ReadinessCheck], asked: Mapping[str, str]
) -> web.StreamResponse:
    left_out = asked.get("exclude")
    if left_out is not None and left_out not in checks:
        raise invalid_field("exclude", f"got {left_out[:40]!r}, expected one of {', '.join(checks)}")
    counted = {name: check for name, check in checks.items() if name != left_out}
    healthy = all(check.ok for check in counted.values())
    lines = [
        f"[{'+' if check.ok else '-'}]{name} {'ok' if check.ok else 'failed'}: {check.detail}"
        for name, check in counted.items()
    ]
    verdict = "ok" if healthy else "not ready"
    told = [*lines, verdict] if "verbose" in asked or not healthy else [verdict]
    return service.responses.build(
        ("\n".join(told) + "\n").encode(), TEXT, status=200 if healthy else 503, headers={"Cache-Control": "no-store"}
    )


class MemberInfo(msgspec.Struct):
    """`role`: `voter`, `learner` (about to be one), `nonvoter`. `behind`: entries of the leader's log that it lacks.
    `duty`: `serving`, `paused`, `draining`, `drained` or, without a session, `away`. `levels`: the lowest and highest
    feature level that its version knows, as it said when it connected last.
    """

    id: str
    role: str | None
    voter: bool
    connected: bool
    session: bool
    incarnation: int
    http: str | None
    region: str | None
    slots: int
    running: int
    version: str | None
    raft: str | None
    behind: int | None
    duty: str
    levels: tuple[int, int] | None


class ClusterInfo(msgspec.Struct):
    """The cluster as this peer sees it now. `skew_ms`: its wall clock minus the voters' median. `partitions`: voters
    it cannot reach. `island`: while it is cut off from the majority, the peers that see each other, itself included.
    `level`: the feature level of the cluster; `next_level`: to which it can be raised now (0: not all voters are
    connected). `accepted`, `ended`: tasks since the cluster was founded. `tasks`: the live ones by state."""

    cluster: str
    peer: str
    role: str
    leader: str | None
    term: int
    commit_index: int
    applied_index: int
    peers: Sequence[MemberInfo]
    versions: Mapping[str, str]
    skew_ms: int
    stale_s: float
    partitions: Sequence[str]
    quarantined: str | None
    incarnation: int
    disk_id: str
    state_hash: str
    live_tasks: int
    accepted: int
    ended: int
    tasks: Mapping[State, int]
    ready: bool
    island: Sequence[str]
    level: int
    next_level: int
    regions: Sequence[RegionInfo]


async def get_cluster(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    status, machine = service.peer.status(), service.peer.machine
    by_state: Counter[State] = Counter()
    for counts in machine.counts().values():
        by_state.update(counts)
    peers = [
        MemberInfo(
            m.id,
            m.role or None,
            m.voter,
            m.connected,
            bool(m.session),
            m.incarnation,
            m.http or None,
            m.region or None,
            m.slots,
            m.running,
            m.version or None,
            m.address or None,
            m.behind,
            m.duty,
            m.levels,
        )
        for m in status.members
    ]
    told = ClusterInfo(
        cluster=status.cluster,
        peer=status.peer,
        role=status.role,
        leader=status.leader,
        term=status.term,
        commit_index=status.commit_index,
        applied_index=status.applied_index,
        peers=peers,
        versions={member.id: member.version for member in status.members if member.version},
        skew_ms=status.skew_ms,
        stale_s=status.stale_s,
        partitions=[member.id for member in status.members if not member.connected],
        quarantined=status.quarantined or None,
        incarnation=status.incarnation,
        disk_id=status.disk_id,
        state_hash=status.state_hash,
        live_tasks=status.live_tasks,
        accepted=machine.last_seq,
        ended=machine.end_seq,
        tasks=by_state,
        ready=status.ready,
        island=status.island,
        level=status.level,
        next_level=status.next_level,
        regions=summarize_regions(status.members),
    )
    headers = {"Quorate-Stale-Seconds": f"{status.stale_s:.3f}"}
    return service.responses.json(encode(told), index=status.applied_index, headers=headers)
