"""Explains why a ready task is not running: its queue position and what prevents each peer from running it.

Invariant: an explanation runs the checks that are applied when a peer claims the task. It does not change the state.
"""

import msgspec

from quorate.consensus.fsm.queries.routing import ArgumentRouter
from quorate.consensus.fsm.records.core import PeerSession
from quorate.consensus.fsm.records.resources import Breaker, PauseRecord, ThrottleState
from quorate.consensus.fsm.records.sort_keys import priority_offset_of, start_key
from quorate.consensus.fsm.resources import pauses
from quorate.consensus.fsm.resources.priority import expected_ms
from quorate.consensus.fsm.store.capacity import (
    NO_FREE_PEER,
    NO_SUITABLE_PEER,
    blocking_reason_among,
    slot_usage_for,
)
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.throttles import key_of
from quorate.consensus.fsm.store.versions import has_version, version_for, versions_of
from quorate.consensus.fsm.tasks.eligibility import blocking_reason, class_blocking_reason
from quorate.scheduling.model.task import Task, TaskId
from quorate.scheduling.placement.constraints import format_constraint, satisfies
from quorate.scheduling.placement.resources import to_units

BUSY = "busy"
NO_HANDLER = "no_handler"


class PeerEligibility(msgspec.Struct, frozen=True):
    """Whether one peer can run a task.

    `blocking_reason` is a code such as `no_handler`, `paused` or `busy`, or "" if the peer can start the task now.
    `missing` describes the unmet requirements.
    """

    peer: str
    blocking_reason: str
    missing: tuple[str, ...] = ()


class TaskExplanation(msgspec.Struct, frozen=True):
    ahead: int
    """Number of tasks ahead of this one in its queue."""
    priority_offset_ms: int
    run_ms: int
    """Mean run time of the task's handler, or 0 if it is unknown."""
    slots: int
    """Total number of worker slots, busy or free, on the peers that can run the task."""
    peers: tuple[PeerEligibility, ...]
    pauses: tuple[PauseRecord, ...]
    """Pauses that block the task on every peer."""
    quota: tuple[int, int] | None
    """(number of running tasks, maximum allowed) for the task's namespace, or None if there is no maximum."""
    throttle: ThrottleState | None
    holders: list[TaskId]
    """The tasks that hold the throttle, if it is at its concurrency limit."""
    breaker: Breaker | None
    """The circuit breaker of the task's handler, unless it is closed."""


def explain_task(store: Store, router: ArgumentRouter, task: Task) -> TaskExplanation:
    """Collect everything that determines when a ready task starts."""
    peers = peer_eligibility(store, router, task)
    # The slots of a busy peer count too, because it can start the task as soon as one of them is free.
    suitable = [store.sessions.records[each.peer] for each in peers if each.blocking_reason in ("", BUSY)]
    namespace = store.namespaces.records.get(task.namespace)
    max_running = 0 if namespace is None else namespace.running
    throttle = key_of(task)
    return TaskExplanation(
        ahead=_ahead(store, task),
        priority_offset_ms=priority_offset_of(task),
        run_ms=expected_ms(store, task.current_handler),
        slots=sum([slot_usage_for(store, session, task.current_handler).total for session in suitable]),
        peers=peers,
        pauses=pauses.blocking_pauses(store, task),
        quota=(store.attempts_in(task.namespace), max_running) if max_running else None,
        throttle=None if throttle is None else store.throttles.records.get(throttle),
        holders=[] if throttle is None else sorted(store.throttle_index.list_blocking_holders(throttle)),
        breaker=store.breaker_index.tripped.get(("handler", task.current_handler)),
    )


def peer_eligibility(store: Store, router: ArgumentRouter, task: Task) -> tuple[PeerEligibility, ...]:
    """Return each peer's eligibility to run the task if it were ready, sorted by peer ID."""
    return tuple(_eligibility_on(store, router, task, session) for _, session in sorted(store.sessions.records.items()))


def cluster_blocking_reason(store: Store, router: ArgumentRouter, task: Task) -> str:
    """Return why no peer can start a ready task, or "" if one can."""
    reason = blocking_reason(store, task, None)
    route = router.route(task)
    # A route lists the peers that accept the arguments. It does not affect obstacles such as a pause.
    if route is None or reason not in ("", NO_SUITABLE_PEER, NO_FREE_PEER):
        return reason
    # Only some peers accept the task's arguments, so only their capacity counts.
    return blocking_reason_among(store, task, router.sessions_for(task).values())


def _ahead(store: Store, task: Task) -> int:
    """Count the tasks ahead of a ready task, either in its throttle's queue or in the ready queue.

    Return 0 if the task is in neither queue, because it waits for a stopping attempt, or behind another task with the
    same unique key or schedule (`key_turn`).
    """
    if task.key_turn or store.awaits_stop(task):
        return 0
    if store.throttle_index.is_waiting(task):
        return store.throttle_index.ahead_of(task)
    return store.ready.ahead_of(task, start_key(task))


def _eligibility_on(store: Store, router: ArgumentRouter, task: Task, session: PeerSession) -> PeerEligibility:
    """Return the first reason why a peer cannot start a task now, if there is one."""
    if task.current_handler not in session.info.handlers:
        return PeerEligibility(session.peer, NO_HANDLER, (f"handler {task.current_handler}",))
    # A route lists the peers that accept the arguments. It is None if the arguments do not restrict the peers.
    route = router.route(task)
    if route is not None and session.peer in route:
        # The route has already chosen a version of the handler. This is `blocking_reason` without its version check.
        reason = class_blocking_reason(store, task, session)
    elif route is not None and has_version(store, session, task):
        # The peer has the required version of the handler but is not on the route, so it rejects the arguments.
        return PeerEligibility(session.peer, NO_SUITABLE_PEER, (router.describe_mismatch(task, session.peer),))
    else:
        reason = blocking_reason(store, task, session)
    if reason:
        return PeerEligibility(session.peer, reason, _missing(store, task, session))
    usage = slot_usage_for(store, session, task.current_handler)
    if usage.free <= 0:
        return PeerEligibility(session.peer, BUSY, (f"a free slot: all {usage.total} are in use",))
    return PeerEligibility(session.peer, "")


def _missing(store: Store, task: Task, session: PeerSession) -> tuple[str, ...]:
    """Describe the handler version, constraints and resources that a peer lacks."""
    missing = []
    if not has_version(store, session, task):
        available = ", ".join(versions_of(session.info, task.current_handler))
        version = version_for(store, task, session.peer)
        missing.append(f"version {version} of {task.current_handler}: the peer has {available}")
    if task.options is None:
        return tuple(missing)
    total = session.info.resources
    held = store.resource_usage.on_peer(session.peer)
    missing += [format_constraint(c) for c in task.options.where if not satisfies(session.peer, session.info, c)]
    for name, amount in sorted(task.options.requires.items()):
        capacity = total.get(name, 0)
        free = capacity - held.get(name, 0)
        if capacity < amount:
            missing.append(f"{name} {to_units(amount)}: the peer has {to_units(capacity)}")
        elif free < amount:
            missing.append(f"{name} {to_units(amount)}: {to_units(max(0, free))} of {to_units(capacity)} is free")
    return tuple(missing)
