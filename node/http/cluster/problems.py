"""Detects the health problems that a peer can see.

Invariant: a caller who is restricted to namespaces learns only about the selected one, a lost quorum and a lost
history.
"""

from collections import Counter
from collections.abc import Collection, Iterator
from functools import partial
from itertools import islice
from typing import Final

from quorate.api.overview import HealthProblemInfo
from quorate.consensus.fsm import StateMachine
from quorate.consensus.status import LAG_READY, PeerStatus
from quorate.conversion.blobs import namespace_of
from quorate.node.http.monitoring.monitor import RECENT_S, describe_clock_problem
from quorate.node.http.monitoring.retention import check_retention
from quorate.node.http.monitoring.runbooks import RUNBOOKS, Finding
from quorate.node.http.service import HttpService
from quorate.node.http.task_info import describe_blocking_run
from quorate.node.security.authorization import Caller
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.lifecycle import DIVERGED
from quorate.scheduling.model.task import Task

FAULT_TOLERANT_VOTERS: Final = 3
MAX_SKEW_MS: Final = 1_000
MAX_LAG_ENTRIES: Final = LAG_READY // 10
CERTIFICATE_WARNING_DAYS: Final = 30
MAX_CHECKED_CLASSES: Final = 500
"""The number of scheduling classes of ready tasks that one request checks for a blocking reason."""
WORKER_START_MS: Final = 600_000
"""How long tasks may wait for workers to be scaled up from zero. The alert on unschedulable tasks waits as long."""
MAX_LISTED_NAMES: Final = 3
MAX_LISTED_TASKS: Final = 20
_KIND_BY_CHECK: Final = {
    "quorum": "no_quorum",
    "state": "quarantined",
    "admitted": "peer_rejected",
    "disk": "disk_full",
    "flush": "disk_hung",
    "loop": "loop_lag",
    "workers": "workers_unavailable",
}
_KIND_BY_BLOCKING_REASON: Final = {
    "no_suitable_peer": "no_suitable_peer",
    "circuit_open": "breaker_open",
    "paused": "paused",
}


def find_problems(service: HttpService, caller: Caller, namespace: str | None) -> list[HealthProblemInfo]:
    """Return the problems of a namespace, or of all if it is None, and those of the cluster that the caller may see."""
    status = service.peer.status()
    machine = service.peer.machine
    no_quorum = "no_quorum", f"Peer {status.peer} has no contact with a leader, so it cannot commit any changes."
    findings = [
        *(() if status.checks["quorum"].ok else [no_quorum]),
        *(() if caller.is_namespace_scoped else _check_cluster(status, machine)),
        *(() if caller.is_namespace_scoped else check_voters(service, status)),
        *(() if caller.is_namespace_scoped else _check_host(service, status)),
        *_check_lost_values(service, namespace),
        *check_retention(service.peer.replica, None if namespace is None else [namespace]),
        *_check_pauses(machine, caller, namespace),
        *check_ready_tasks(machine, namespace, service.peer.wall_ms()),
        *_check_interventions(machine, namespace),
        *_check_schedules(machine, caller, namespace),
        *_check_outbox(service, caller, namespace),
    ]
    problems = []
    for kind, runbook in RUNBOOKS.items():
        if detail := " ".join(sentence for found, sentence in findings if found == kind):
            problem = HealthProblemInfo(kind, runbook.severity, runbook.title, detail, runbook.steps, runbook.command)
            problems.append(problem)
    return problems


def _check_cluster(status: PeerStatus, machine: StateMachine) -> Iterator[Finding]:
    if unreachable := [member.id for member in status.permanent if not member.connected]:
        yield "peer_unreachable", f"Peer {status.peer} cannot reach {_join(unreachable)}."
    # A frozen peer keeps its connections, so only its expired lease reveals it. This peer has its own session check.
    offline = [m.id for m in status.permanent if m.connected and not m.session and m.id != status.peer]
    if offline and status.checks["quorum"].ok:
        yield "peer_offline", f"These peers are connected but hold no lease, so they run no tasks: {_join(offline)}."
    for member in status.permanent:
        if member.connected and (member.replication_lag or 0) >= MAX_LAG_ENTRIES:
            yield "peer_lagging", f"Peer {member.id} is {member.replication_lag:,} log entries behind the leader."
    if waiting := [s.full_name for s in machine.schedules.records.values() if machine.schedules.repeats_until_ms(s)]:
        yield "clock_implausible", f"The clocks were set back, so the next runs of {_join(waiting)} have already fired."
    breakers = [breaker for breaker in machine.breakers.values() if breaker.kind != "peers"]
    if tripped := [f"{breaker.kind} {breaker.name}" for breaker in breakers if breaker.state != "closed"]:
        yield "breaker_open", f"Attempts are suspended for {_join(tripped)}."


def check_voters(service: HttpService, status: PeerStatus) -> Iterator[Finding]:
    """Report a cluster that tolerates no failure, although its cluster file lists more peers than it has voters."""
    listed = service.settings.listed_peers
    voters = {member.id for member in status.members if member.role == "voter"}
    if 0 < len(voters) < min(len(listed), FAULT_TOLERANT_VOTERS):
        sizes = f"The cluster file lists {len(listed)} peers, but the cluster has {_count(len(voters), 'voter')}"
        yield "voters_missing", f"{sizes} and tolerates no failure. These do not vote: {_join(set(listed) - voters)}."


def _check_host(service: HttpService, status: PeerStatus) -> Iterator[Finding]:
    # The session and the other general checks fail as a consequence of a lost quorum.
    has_quorum = status.checks["quorum"].ok
    checks = {**status.checks, **service.extra_checks()}
    if "workers" in checks and not checks["workers"].ok:
        checks.pop("session", None)  # A peer opens its session when its first worker has started.
    elif problem := service.monitor.host_status().isolation_problem:
        yield "workers_unavailable", f"Peer {status.peer} cannot start isolated workers: {problem}."
    for name, check in checks.items():
        if not check.ok and (has_quorum or name in _KIND_BY_CHECK):
            kind = _KIND_BY_CHECK.get(name, "not_ready")
            yield kind, f"The {name} check of peer {status.peer} fails: {check.detail}."
    if abs(status.skew_ms) > MAX_SKEW_MS:
        direction = "ahead of" if status.skew_ms > 0 else "behind"
        yield "clock_skew", f"Peer {status.peer} is {abs(status.skew_ms) / 1000:,.1f} s {direction} the voters' median."
    if problem := describe_clock_problem(service.peer):
        yield "clock_implausible", problem
    if (expires_at := service.monitor.host_status().certificate_expires_at) is not None:
        days = (expires_at.timestamp() - service.peer.wall_ms() / 1000) / 86_400
        if days < CERTIFICATE_WARNING_DAYS:
            verb = "expires" if days > 0 else "expired"
            when = f"on {expires_at:%Y-%m-%d}" + ("" if days > 0 else ", unless the peer's clock is wrong")
            yield "certificate_expiring", f"A certificate of peer {status.peer} {verb} {when}."
    yield from _check_files(service, status)
    incidents = service.monitor.recent_incidents()
    period = f"in the last {RECENT_S // 60} minutes"
    if incidents.worker_restarts:
        yield "workers_restarting", f"Peer {status.peer} lost {_count(incidents.worker_restarts, 'worker')} {period}."
    if incidents.rejections:
        yield "overloaded", f"Peer {status.peer} rejected {_count(incidents.rejections, 'request')} {period}."


def _check_files(service: HttpService, status: PeerStatus) -> Iterator[Finding]:
    if kept := service.monitor.host_status().damaged_files:
        yield "files_damaged", f"Peer {status.peer} has kept {_join(kept)}, which it could not use in full."
    if damaged := len(service.peer.blobs.damaged.difference(service.peer.blobs.list_lost())):
        yield "values_damaged", f"Peer {status.peer} has not yet replaced its copy of {_count(damaged, 'large value')}."
    is_voter = any(member.id == status.peer and member.role != "nonvoter" for member in status.members)
    if is_voter and (missing := service.peer.blobs.count_without_room()):
        yield "disk_full", f"Peer {status.peer} has no room for its copy of {_count(missing, 'large value')}."
    if service.peer.raft.compaction.lacks_room:
        effects = "its log keeps growing, and backups and erasures wait"
        yield "disk_full", f"Peer {status.peer} has no room for a snapshot, so {effects}."


def _check_lost_values(service: HttpService, namespace: str | None) -> Iterator[Finding]:
    lost = [blob for blob in service.peer.blobs.list_lost() if namespace in (None, namespace_of(blob))]
    if not lost:
        return
    users = service.peer.machine.blobs.users_of(lost, MAX_LISTED_TASKS + 1)
    affected = ", ".join(users[:MAX_LISTED_TASKS]) + (" and more" if len(users) > MAX_LISTED_TASKS else "")
    yield "values_lost", f"No peer has an intact copy of {_count(len(lost), 'large value')}. This affects {affected}."


def _check_pauses(machine: StateMachine, caller: Caller, namespace: str | None) -> Iterator[Finding]:
    targets = []
    for kind, name in machine.pauses:
        if kind == "cluster":
            targets.append("the cluster")
        elif kind in ("namespace", "queue"):
            if namespace in (None, name.partition("/")[0]):
                targets.append(f"{kind} {name}")
        elif not caller.is_namespace_scoped:
            targets.append(f"{kind} {name}")
    if targets:
        yield "paused", f"No attempts start for {_join(targets)}."


def check_ready_tasks(machine: StateMachine, namespace: str | None, now_ms: int) -> Iterator[Finding]:
    """Report the ready tasks that wait for a suitable peer, for a circuit breaker or for the end of a pause."""
    blocked: dict[str, Counter[str]] = {}
    classes = ((task, count) for task, count in machine.ready_classes() if namespace in (None, task.namespace))
    for task, count in islice(classes, MAX_CHECKED_CLASSES):
        kind = _KIND_BY_BLOCKING_REASON.get(machine.blocking_reason(task))
        if kind and not (kind == "no_suitable_peer" and _awaits_workers(machine, task, now_ms)):
            blocked.setdefault(kind, Counter())[task.current_handler] += count
    for kind, by_handler in blocked.items():
        yield kind, f"{_count(by_handler.total(), 'task')} of {_join(by_handler)} cannot start."


def _awaits_workers(machine: StateMachine, task: Task, now_ms: int) -> bool:
    """Return whether a task has only begun to wait for a known handler, in a cluster whose workers scale to zero."""
    peers = [session.info for session in machine.sessions.values()]
    return (
        now_ms - wall_ms_of(task.ready_stamp) < WORKER_START_MS
        and task.current_handler in machine.handlers
        and not all(peer.has_application for peer in peers)
        and not any(task.current_handler in peer.handlers for peer in peers)
    )


def _check_interventions(machine: StateMachine, namespace: str | None) -> Iterator[Finding]:
    names = machine.live_namespaces if namespace is None else [namespace]
    reasons = machine.count_parked(names)
    if diverged := reasons.pop(DIVERGED, 0):
        yield "workflows_diverged", f"The code of {_count(diverged, 'task')} no longer matches a workflow's journal."
    if parked := reasons.total():
        causes = "errors, peer failures, a lost value, a full journal or a deadlocked workflow"
        yield "needs_intervention", f"The cluster is holding {_count(parked, 'task')} after {causes}."
    if dropped := machine.count_dropped_signals(namespace):
        yield "signals_dropped", f"Failed workflows are keeping {_count(dropped, 'signal')} that no run has read."
    if conflicts := sum(namespace in (None, item.namespace) for item in machine.reconciliation.open_conflicts()):
        yield "conflicts_open", f"Network partitions have left {_count(conflicts, 'conflict')} between task results."


def _check_schedules(machine: StateMachine, caller: Caller, namespace: str | None) -> Iterator[Finding]:
    found = machine.holds.blocked_schedules(partial(caller.allows, "read"))
    selected = [blocked for blocked in found if namespace in (None, blocked.schedule.namespace)]
    selected.sort(key=lambda blocked: blocked.schedule.address)
    for blocked in selected[:MAX_LISTED_NAMES]:
        cause = describe_blocking_run(blocked)
        yield "schedules_blocked", f"Schedule {blocked.schedule.full_name} cannot start a new run, because {cause}."
    if others := [blocked.schedule.full_name for blocked in selected[MAX_LISTED_NAMES:]]:
        yield "schedules_blocked", f"Held tasks also block {_join(others)}."


def _check_outbox(service: HttpService, caller: Caller, namespace: str | None) -> Iterator[Finding]:
    states = Counter(
        entry.state
        for entry in service.peer.outbox.entries.values()
        if entry.state != "delivered"
        and (namespace is None or namespace in entry.namespaces)
        and all(caller.allows("read", name) for name in entry.namespaces)
    )
    if states:
        counts = [f"{count:,} {'rejected' if state == 'refused' else state}" for state, count in states.items()]
        yield "outbox_undelivered", f"Submissions stored on peer {service.peer.id}: {_join(counts)}."


def _count(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


def _join(names: Collection[str]) -> str:
    omitted = len(names) - MAX_LISTED_NAMES
    return ", ".join(sorted(names)[:MAX_LISTED_NAMES]) + (f" and {omitted:,} more" if omitted > 0 else "")
