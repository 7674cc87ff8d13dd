"""What keeps a ready task from being granted: one truth for claims, planners, reasons and metrics.

Law: a gate reads the state and changes nothing. Its name is told to users as the task's `reason`, so it is a stable
word. Gates are asked in this order, and the first that is shut names the obstacle.
"""

from collections.abc import Callable

from quorate.consensus.fsm.records.core import PeerSession
from quorate.consensus.fsm.resources import breakers, namespaces, pauses
from quorate.consensus.fsm.store import capacity, versions
from quorate.consensus.fsm.store.store import Store
from quorate.scheduling.model.task import Task

EligibilityCheck = Callable[[Store, Task, PeerSession | None], str]
"""(state, ready task, the session it would be granted to) -> the obstacle, "" if there is none. Without a session:
what keeps it from every peer."""


def _throttled(store: Store, task: Task, _session: PeerSession | None) -> str:
    """A gate: it stands in the line of its throttle."""
    return "throttled" if task.options is not None and store.throttle_index.is_waiting(task) else ""


_CHECKS: tuple[EligibilityCheck, ...] = (
    # A line for each: the module that keeps the gate, and its function `obstacle`.
    pauses.blocking_reason,
    _throttled,
    namespaces.blocking_reason,
    breakers.blocking_reason,
    capacity.blocking_reason,
)


def blocking_reason(store: Store, task: Task, session: PeerSession | None) -> str:
    """What keeps this ready task from being granted to that session (None: to any); "" if nothing does."""
    name = class_blocking_reason(store, task, session)
    if name or session is None or versions.has_version(store, session, task):
        return name
    return capacity.NO_SUITABLE_PEER


def class_blocking_reason(store: Store, task: Task, session: PeerSession | None) -> str:
    """The same for all tasks of its lane: but for the version of the handler, which each may get another of."""
    if task.options is None and session is not None:
        nothing_is_shut = not (store.pauses.records or store.namespaces.records or store.breaker_index.tripped)
        return "" if nothing_is_shut else _plain_blocking_reason(store, task, session)
    for gate in _CHECKS:
        name = gate(store, task, session)
        if name:
            return name
    return ""


def _plain_blocking_reason(store: Store, task: Task, session: PeerSession) -> str:
    """The same for a task without terms, to which the other gates are open."""
    name = pauses.blocking_reason(store, task, session) if store.pauses.records else ""
    if not name and store.namespaces.records:
        name = namespaces.blocking_reason(store, task, session)
    if not name and store.breaker_index.tripped:
        name = breakers.blocking_reason(store, task, session)
    return name


def count_by_blocking_reason(store: Store) -> dict[str, int]:
    """Ready tasks by what keeps them from every peer, "" if nothing does. A lane shares its gates, so one look at its
    first task is enough; those in the line of a throttle are counted as they are."""
    counts: dict[str, int] = {}
    for seq, count in store.ready.class_heads():
        name = blocking_reason(store, store.by_seq[seq], None)
        counts[name] = counts.get(name, 0) + count
    outside = store.throttle_index.waiting()
    if outside:
        counts["throttled"] = outside
    return dict(sorted(counts.items()))
