"""Why a ready task does not run yet: its place in line, and what keeps it, exactly.

Law: as in `why.py`. What is missing is told for each peer, because it is a peer that has to be changed.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final, Protocol

import msgspec

from quorate.consensus.fsm import TaskExplanation
from quorate.node.http.ports import MachineView
from quorate.node.http.tasks.task_info import format_hlc, format_time
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.task import Task

MAX_NAMED_PEERS: Final = 5
"""In the sentences; the fields have all."""


class QueuePositionInfo(msgspec.Struct):
    """Its place among the ready tasks of its queue. A task stands at the time it became ready, less its head start.

    `lift`: the priority that what waits behind it has lent it. `head_start_s`: of priority, deadline, what waits
    behind it and its failures together.
    """

    ahead: int
    namespace: str
    queue: str
    priority: int
    lift: int | None
    head_start_s: float
    waiting_s: float
    deadline: str | None


class PeerEligibilityInfo(msgspec.Struct):
    """`obstacle`: null: it may run there at once. `missing`: what exactly, in words."""

    peer: str
    obstacle: str | None
    missing: Sequence[str] = ()


class BlockerInfo(msgspec.Struct, omit_defaults=True):
    """What keeps it from every peer; only the fields of its reason are there.

    paused: `pauses`. quota: `running` of `allowed` in its namespace. throttled: `key`, `allowed` at once and `starts`
    per `per_s`. circuit_open: `since`, and `until` when probes are let through. no_free_peer: `room_at`, the peer that
    makes room for it.
    """

    reason: str
    pauses: Sequence[Mapping[str, str]] = ()
    running: int | None = None
    allowed: int | None = None
    key: str = ""
    starts: int | None = None
    per_s: float | None = None
    since: str = ""
    until: str = ""
    room_at: str = ""


class ReadyExplanation(Protocol):
    """What of the answer is filled in here."""

    reason: str | None
    expected_start: str | None
    place: QueuePositionInfo | None
    peers: Sequence[PeerEligibilityInfo]
    obstacle: BlockerInfo | None


def explain_ready(task: Task, machine: MachineView, told: ReadyExplanation) -> Sequence[str]:
    """The sentences; the fields are filled in."""
    standing = machine.explain(task)
    now_ms = wall_ms_of(machine.stamp)
    told.place = QueuePositionInfo(
        standing.ahead,
        task.namespace,
        task.queue,
        task.priority,
        task.runtime.lift if task.runtime is not None else None,
        standing.priority_offset_ms / 1000,
        max(0, now_ms - wall_ms_of(task.ready_stamp)) / 1000,
        format_time(task.deadline_ms) if task.deadline_ms else None,
    )
    told.peers = [PeerEligibilityInfo(one.peer, one.blocking_reason or None, one.missing) for one in standing.peers]
    if told.reason is not None:
        words = _EXPLAINERS.get(told.reason, _explain_other)(task, machine, standing, told)
        return *words, _describe_position(told.place, standing)
    if standing.run_ms and standing.slots:
        rounds = standing.ahead // standing.slots
        busy = all(one.blocking_reason for one in standing.peers)
        told.expected_start = format_time(now_ms + (rounds + busy) * standing.run_ms)
    return (
        _describe_availability(standing),
        _describe_position(told.place, standing),
        _describe_expected_start(told, standing),
    )


def _describe_availability(standing: TaskExplanation) -> str:
    free = [one.peer for one in standing.peers if not one.blocking_reason]
    if free:
        return f"it may run at once on {_join_peers(free)}"
    busy = [one.peer for one in standing.peers if one.blocking_reason == "busy"]
    if busy:
        return f"every peer that may run it is busy ({_join_peers(busy)}); it is taken when a place is free"
    return f"no peer may run it just now: {_describe_blocked_peers(standing)}"


def _describe_position(place: QueuePositionInfo, standing: TaskExplanation) -> str:
    lift = f", lifted to {place.lift} by what waits for it" if place.lift is not None else ""
    ahead = f"{standing.ahead} tasks stand before it" if standing.ahead else "it stands first"
    return (
        f"{ahead} in queue {place.queue} of namespace {place.namespace}; its priority is {place.priority}{lift}, "
        f"and it has waited for {place.waiting_s:.1f} s"
    )


def _describe_expected_start(told: ReadyExplanation, standing: TaskExplanation) -> str:
    if told.expected_start is None:
        return ""
    usual = f"attempts of its handler take about {standing.run_ms / 1000:.1f} s"
    return f"{usual}, so it should start by {told.expected_start}"


# --- by reason --------------------------------------------------------------------------------------------------------


def _explain_paused(
    _task: Task, _machine: MachineView, standing: TaskExplanation, told: ReadyExplanation
) -> Sequence[str]:
    told.obstacle = BlockerInfo(
        "paused",
        pauses=[
            {
                "kind": one.kind,
                "name": one.name,
                "why": one.reason,
                "by": one.principal,
                "since": format_hlc(one.since_stamp),
            }
            for one in standing.pauses
        ],
    )
    return [
        f"{one.kind} {one.name}".rstrip()
        + f" is paused since {format_hlc(one.since_stamp)}"
        + (f" by {one.principal}" if one.principal else "")
        + (f": {one.reason}" if one.reason else "")
        for one in standing.pauses
    ] or ["what it needs is paused"]


def _explain_quota(
    task: Task, _machine: MachineView, standing: TaskExplanation, told: ReadyExplanation
) -> Sequence[str]:
    running, allowed = standing.quota or (0, 0)
    told.obstacle = BlockerInfo("quota", running=running, allowed=allowed)
    return [f"namespace {task.namespace} may run {allowed} tasks at once, and runs {running}"]


def _explain_throttled(
    task: Task, machine: MachineView, standing: TaskExplanation, told: ReadyExplanation
) -> Sequence[str]:
    throttle = standing.throttle
    if throttle is None:
        return _explain_other(task, machine, standing, told)
    told.obstacle = BlockerInfo(
        "throttled",
        key=throttle.key,
        allowed=throttle.running or None,
        starts=throttle.starts or None,
        per_s=throttle.per_ms / 1000 if throttle.per_ms else None,
    )
    limits = []
    if throttle.running:
        limits.append(f"{throttle.running} at once")
    if throttle.starts:
        limits.append(f"{throttle.starts} starts in {throttle.per_ms / 1000:g} s")
    return [
        f"tasks of its throttle {throttle.key!r} are limited to {' and '.join(limits)}",
        f"{standing.ahead} stand before it there",
    ]


def _explain_circuit_open(
    task: Task, machine: MachineView, standing: TaskExplanation, told: ReadyExplanation
) -> Sequence[str]:
    breaker = standing.breaker
    if breaker is None:
        return _explain_other(task, machine, standing, told)
    left_ms = max(0, breaker.due - machine.elapsed)
    until = format_time(wall_ms_of(machine.stamp) + left_ms) if breaker.state == "open" else ""
    told.obstacle = BlockerInfo("circuit_open", key=breaker.name, since=format_hlc(breaker.since), until=until)
    then = f"a few are tried from {until} on" if until else "a few are being tried now"
    return [f"handler {breaker.name} failed so often that it is not run since {format_hlc(breaker.since)}; {then}"]


def _explain_no_suitable_peer(
    task: Task, _machine: MachineView, standing: TaskExplanation, told: ReadyExplanation
) -> Sequence[str]:
    told.obstacle = BlockerInfo("no_suitable_peer")
    able = [one for one in standing.peers if one.blocking_reason != "no_handler"]
    if not able:
        return [f"no live peer has the handler {task.current_handler!r}; start a peer that has it"]
    return [f"no live peer is suitable: {_describe_blocked_peers(standing)}"]


def _explain_no_free_peer(
    task: Task, machine: MachineView, standing: TaskExplanation, told: ReadyExplanation
) -> Sequence[str]:
    keeper = machine.reserving_peer(task)
    told.obstacle = BlockerInfo("no_free_peer", room_at=keeper)
    words = [f"what it requires is taken by other attempts: {_describe_blocked_peers(standing)}"]
    if keeper:
        words.append(f"it has waited long, so {keeper} gives what is missing to nothing that stands behind it")
    return words


def _explain_other(
    _task: Task, _machine: MachineView, standing: TaskExplanation, told: ReadyExplanation
) -> Sequence[str]:
    told.obstacle = BlockerInfo(told.reason or "")
    return [f"{told.reason} keeps it: {_describe_blocked_peers(standing)}"]


_EXPLAINERS: Final[Mapping[str, Callable[[Task, MachineView, TaskExplanation, ReadyExplanation], Sequence[str]]]] = {
    "paused": _explain_paused,
    "quota": _explain_quota,
    "throttled": _explain_throttled,
    "circuit_open": _explain_circuit_open,
    "no_suitable_peer": _explain_no_suitable_peer,
    "no_free_peer": _explain_no_free_peer,
}


def _describe_blocked_peers(standing: TaskExplanation) -> str:
    kept = [one for one in standing.peers if one.blocking_reason]
    words = [f"{one.peer} ({', '.join(one.missing) or one.blocking_reason})" for one in kept[:MAX_NAMED_PEERS]]
    return ", ".join(words) + (f" and {len(kept) - MAX_NAMED_PEERS} more" if len(kept) > MAX_NAMED_PEERS else "")


def _join_peers(peers: Sequence[str]) -> str:
    shown = ", ".join(peers[:MAX_NAMED_PEERS])
    return shown if len(peers) <= MAX_NAMED_PEERS else f"{shown} and {len(peers) - MAX_NAMED_PEERS} more"
