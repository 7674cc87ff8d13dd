"""How a ready task stands: its place in line, and what keeps it from each peer.

Law: it asks the gates that decide, and changes nothing. What it tells is what a person would have to know to move the
task.
"""

import msgspec

from quorate.consensus.fsm.records.breakers import Breaker
from quorate.consensus.fsm.records.core import PeerSession
from quorate.consensus.fsm.records.namespaces import PauseRecord, ThrottleState
from quorate.consensus.fsm.records.sort_keys import order_key, priority_offset_of
from quorate.consensus.fsm.resources import pauses
from quorate.consensus.fsm.resources.priority import expected_ms
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.throttles import key_of
from quorate.consensus.fsm.store.versions import has_version, version_for, versions_of
from quorate.consensus.fsm.tasks.eligibility import blocking_reason
from quorate.scheduling.model.task import Task
from quorate.scheduling.placement.constraints import format_constraint, unmet_constraints
from quorate.scheduling.placement.resources import to_units

BUSY = "busy"
NO_HANDLER = "no_handler"


class PeerEligibility(msgspec.Struct, frozen=True):
    """`obstacle`: `no_handler`, `no_suitable_peer`, `no_free_peer`, `paused`, `circuit_open`, `busy` ...; "": it may
    have the task at once. `missing`: what exactly, in words."""

    peer: str
    blocking_reason: str
    missing: tuple[str, ...] = ()


class TaskExplanation(msgspec.Struct, frozen=True):
    ahead: int
    """Tasks of its queue that stand before it."""
    priority_offset_ms: int
    run_ms: int
    """How long attempts of its handler take; 0: not known yet."""
    slots: int
    """Attempts that the peers which may have it can run at once."""
    peers: tuple[PeerEligibility, ...]
    pauses: tuple[PauseRecord, ...]
    """Those that keep it from every peer."""
    quota: tuple[int, int] | None
    """(running, allowed) in its namespace, if there is such a limit."""
    throttle: ThrottleState | None
    breaker: Breaker | None
    """Of its handler, unless closed."""


def explain_task(store: Store, task: Task) -> TaskExplanation:
    sessions = [store.sessions.records[peer] for peer in sorted(store.sessions.records)]
    peers = peer_eligibility(store, task)
    fit = [session.slots for session, at in zip(sessions, peers, strict=True) if at.blocking_reason in ("", BUSY)]
    space = store.namespaces.records.get(task.namespace)
    throttle = key_of(task)
    breaker = store.breakers.records.get(("handler", task.current_handler))
    return TaskExplanation(
        _ahead(store, task),
        priority_offset_of(task),
        expected_ms(store, task.current_handler),
        sum(fit),
        peers,
        pauses.blocking_pauses(store, task),
        (store.running_in(task.namespace), space.running) if space is not None and space.running else None,
        None if throttle is None else store.throttles.records.get(throttle),
        breaker if breaker is not None and breaker.state != "closed" else None,
    )


def peer_eligibility(store: Store, task: Task) -> tuple[PeerEligibility, ...]:
    """What would keep each peer from the task if it were ready, by name in order."""
    return tuple(
        [_eligibility_on(store, task, store.sessions.records[peer]) for peer in sorted(store.sessions.records)]
    )


def _ahead(store: Store, task: Task) -> int:
    if store.throttle_index.is_waiting(task):
        return store.throttle_index.ahead_of(task)
    return store.ready.ahead_of(task, order_key(task))


def _eligibility_on(store: Store, task: Task, session: PeerSession) -> PeerEligibility:
    if task.current_handler not in session.info.handlers:
        return PeerEligibility(session.peer, NO_HANDLER, (f"handler {task.current_handler}",))
    name = blocking_reason(store, task, session)
    if name:
        return PeerEligibility(session.peer, name, _missing(store, task, session))
    if session.running >= session.slots:
        return PeerEligibility(session.peer, BUSY, (f"a place: all {session.slots} are taken",))
    return PeerEligibility(session.peer, "")


def _missing(store: Store, task: Task, session: PeerSession) -> tuple[str, ...]:
    """Of the version of its handler, of the place and the resources it demands."""
    words = []
    if not has_version(store, session, task):
        there = ", ".join(versions_of(session.info, task.current_handler))
        words.append(f"version {version_for(store, task, session.peer)} of {task.current_handler}: it has {there}")
    if task.options is None:
        return tuple(words)
    total, held = session.info.resources, store.resource_usage.on_peer(session.peer)
    words += [
        format_constraint(constraint)
        for constraint in unmet_constraints(session.peer, session.info, task.options.where)
    ]
    for name, amount in sorted(task.options.requires.items()):
        has = total.get(name, 0)
        free = has - held.get(name, 0)
        if has < amount:
            words.append(f"{name} {to_units(amount)}: it has {to_units(has)}")
        elif free < amount:
            words.append(f"{name} {to_units(amount)}: {to_units(max(0, free))} of {to_units(has)} is free")
    return tuple(words)
