"""Explains why a ready task has not started: its queue position, and what blocks it on each peer."""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from quorate.api.explain import BlockerInfo, ExplanationInfo, PeerEligibilityInfo, QueuePositionInfo
from quorate.api.pauses import PauseInfo
from quorate.consensus.fsm import StateMachine, TaskExplanation
from quorate.consensus.replica.cluster_time import ClusterNow
from quorate.node.http.serialization import format_hlc, format_time
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.task import Task

MAX_NAMED_PEERS: Final = 5
"""Maximum number of peers named in the text. The structured fields list all of them."""


def explain_ready(task: Task, machine: StateMachine, now: ClusterNow, info: ExplanationInfo) -> Sequence[str]:
    """Fill in the fields of `info` for a ready task and return the sentences of the explanation."""
    eligibility = machine.explain(task)
    info.position = QueuePositionInfo(
        eligibility.ahead,
        task.namespace,
        task.queue,
        task.priority,
        task.runtime.inherited_priority if task.runtime is not None else None,
        eligibility.priority_offset_ms / 1000,
        max(0, now.wall_ms - wall_ms_of(task.ready_stamp)) / 1000,
        format_time(task.deadline_ms) if task.deadline_ms else None,
    )
    info.peers = [
        PeerEligibilityInfo(peer.peer, peer.blocking_reason or None, peer.missing) for peer in eligibility.peers
    ]
    if info.reason is not None:
        parts = _EXPLAINERS.get(info.reason, _explain_other)(task, machine, now, eligibility, info)
        return *parts, _describe_position(info.position, eligibility)
    if eligibility.run_ms and eligibility.slots:
        waves = eligibility.ahead // eligibility.slots
        busy = all(peer.blocking_reason for peer in eligibility.peers)
        info.expected_start = format_time(now.wall_ms + (waves + busy) * eligibility.run_ms)
    return (
        _describe_availability(eligibility),
        _describe_position(info.position, eligibility),
        _describe_expected_start(info, eligibility),
    )


def _describe_availability(eligibility: TaskExplanation) -> str:
    free = [peer.peer for peer in eligibility.peers if not peer.blocking_reason]
    if free:
        return f"the task can start now on {_join_peers(free)}"
    busy = [peer.peer for peer in eligibility.peers if peer.blocking_reason == "busy"]
    if busy:
        return f"all eligible peers are busy ({_join_peers(busy)}); the task starts when a slot is free"
    return f"no peer can run the task now: {_describe_blocked_peers(eligibility)}"


def _describe_position(position: QueuePositionInfo, eligibility: TaskExplanation) -> str:
    inherited = (
        f" ({position.inherited_priority} inherited from its dependents)"
        if position.inherited_priority is not None
        else ""
    )
    ahead = f"{eligibility.ahead} tasks are ahead of it" if eligibility.ahead else "it is first"
    return (
        f"{ahead} in queue {position.queue} of namespace {position.namespace}; "
        f"its priority is {position.priority}{inherited}, "
        f"and it has waited for {position.waiting_s:.1f} s"
    )


def _describe_expected_start(info: ExplanationInfo, eligibility: TaskExplanation) -> str:
    if info.expected_start is None:
        return ""
    typical = f"its handler usually takes about {eligibility.run_ms / 1000:.1f} s"
    return f"{typical}, so it should start by {info.expected_start}"


def _explain_paused(
    _task: Task, _machine: StateMachine, _now: ClusterNow, eligibility: TaskExplanation, info: ExplanationInfo
) -> Sequence[str]:
    info.blocked_by = BlockerInfo(
        "paused",
        pauses=[
            PauseInfo(pause.kind, pause.name, pause.reason, pause.principal, format_hlc(pause.since_stamp))
            for pause in eligibility.pauses
        ],
    )
    return [
        f"{pause.kind} {pause.name}".rstrip()
        + f" has been paused since {format_hlc(pause.since_stamp)}"
        + (f" by {pause.principal}" if pause.principal else "")
        + (f": {pause.reason}" if pause.reason else "")
        for pause in eligibility.pauses
    ] or ["the task is blocked by a pause"]


def _explain_quota(
    task: Task, _machine: StateMachine, _now: ClusterNow, eligibility: TaskExplanation, info: ExplanationInfo
) -> Sequence[str]:
    running, allowed = eligibility.quota or (0, 0)
    info.blocked_by = BlockerInfo("quota", running=running, allowed=allowed)
    return [f"namespace {task.namespace} has reached its quota of {allowed} concurrent tasks ({running} running)"]


def _explain_throttled(
    task: Task, machine: StateMachine, now: ClusterNow, eligibility: TaskExplanation, info: ExplanationInfo
) -> Sequence[str]:
    throttle = eligibility.throttle
    if throttle is None:
        return _explain_other(task, machine, now, eligibility, info)
    info.blocked_by = BlockerInfo(
        "throttled",
        key=throttle.key,
        allowed=throttle.running or None,
        starts=throttle.starts or None,
        per_s=throttle.per_ms / 1000 if throttle.per_ms else None,
    )
    limits = []
    if throttle.running:
        limits.append(f"{throttle.running} concurrent attempts")
    if throttle.starts:
        limits.append(f"{throttle.starts} starts in {throttle.per_ms / 1000:g} s")
    return [
        f"throttle {throttle.key!r} limits its tasks to {' and '.join(limits)}",
        f"{eligibility.ahead} throttled tasks are ahead of it",
    ]


def _explain_circuit_open(
    task: Task, machine: StateMachine, now: ClusterNow, eligibility: TaskExplanation, info: ExplanationInfo
) -> Sequence[str]:
    breaker = eligibility.breaker
    if breaker is None:
        return _explain_other(task, machine, now, eligibility, info)
    left_ms = max(0, breaker.due - now.elapsed)
    until = format_time(now.wall_ms + left_ms) if breaker.state == "open" else None
    info.blocked_by = BlockerInfo("circuit_open", key=breaker.name, since=format_hlc(breaker.since), until=until)
    next_step = f"trial attempts start at {until}" if until else "trial attempts are in progress"
    return [
        (
            f"the circuit breaker of handler {breaker.name} opened at {format_hlc(breaker.since)} after repeated "
            f"failures; {next_step}"
        )
    ]


def _explain_no_suitable_peer(
    task: Task, _machine: StateMachine, _now: ClusterNow, eligibility: TaskExplanation, info: ExplanationInfo
) -> Sequence[str]:
    info.blocked_by = BlockerInfo("no_suitable_peer")
    with_handler = [peer for peer in eligibility.peers if peer.blocking_reason != "no_handler"]
    if not with_handler:
        return [f"no live peer has the handler {task.current_handler!r}; start a peer that has it"]
    return [f"no live peer is suitable: {_describe_blocked_peers(eligibility)}"]


def _explain_no_free_peer(
    task: Task, machine: StateMachine, now: ClusterNow, eligibility: TaskExplanation, info: ExplanationInfo
) -> Sequence[str]:
    reserving_peer = machine.reserving_peer(task, now.elapsed)
    info.blocked_by = BlockerInfo("no_free_peer", reserved_on=reserving_peer)
    parts = [f"the required resources are in use by other attempts: {_describe_blocked_peers(eligibility)}"]
    if reserving_peer:
        parts.append(f"peer {reserving_peer} is reserving capacity for the task because it has waited a long time")
    return parts


def _explain_other(
    _task: Task, _machine: StateMachine, _now: ClusterNow, eligibility: TaskExplanation, info: ExplanationInfo
) -> Sequence[str]:
    info.blocked_by = BlockerInfo(info.reason or "")
    return [f"the task is blocked ({info.reason}): {_describe_blocked_peers(eligibility)}"]


def _explain_attempt_stopping(
    _task: Task, _machine: StateMachine, _now: ClusterNow, _eligibility: TaskExplanation, info: ExplanationInfo
) -> Sequence[str]:
    info.blocked_by = BlockerInfo("attempt_stopping")
    return ["an earlier attempt of this task, or of one with the same unique key, has not stopped yet"]


_EXPLAINERS: Final[
    Mapping[str, Callable[[Task, StateMachine, ClusterNow, TaskExplanation, ExplanationInfo], Sequence[str]]]
] = {
    "attempt_stopping": _explain_attempt_stopping,
    "paused": _explain_paused,
    "quota": _explain_quota,
    "throttled": _explain_throttled,
    "circuit_open": _explain_circuit_open,
    "no_suitable_peer": _explain_no_suitable_peer,
    "no_free_peer": _explain_no_free_peer,
}


def _describe_blocked_peers(eligibility: TaskExplanation) -> str:
    blocked = [peer for peer in eligibility.peers if peer.blocking_reason]
    parts = [
        f"{peer.peer} (unmet requirement: {', '.join(peer.missing)})"
        if peer.missing
        else f"{peer.peer} ({peer.blocking_reason})"
        for peer in blocked[:MAX_NAMED_PEERS]
    ]
    return ", ".join(parts) + (f" and {len(blocked) - MAX_NAMED_PEERS} more" if len(blocked) > MAX_NAMED_PEERS else "")


def _join_peers(peers: Sequence[str]) -> str:
    shown = ", ".join(peers[:MAX_NAMED_PEERS])
    return shown if len(peers) <= MAX_NAMED_PEERS else f"{shown} and {len(peers) - MAX_NAMED_PEERS} more"
