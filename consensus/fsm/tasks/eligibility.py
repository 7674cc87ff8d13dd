"""Checks that decide whether a ready task may start. Task claims, task assignment and metrics all use them.

Invariant: the checks do not change the state. They run in a fixed order, and the first that fails returns a reason such
as `paused`. Users see these strings in the task's `reason` field, so they must not be renamed.
"""

from collections.abc import Callable

from quorate.consensus.fsm.records.core import PeerSession
from quorate.consensus.fsm.records.sorted_index import Counts
from quorate.consensus.fsm.resources import breakers, namespaces, pauses
from quorate.consensus.fsm.store import capacity, versions
from quorate.consensus.fsm.store.ownership import is_replaced
from quorate.consensus.fsm.store.store import Store
from quorate.scheduling.model.task import Task

EligibilityCheck = Callable[[Store, Task, PeerSession | None], str]
"""A function that returns why a ready task cannot start on a peer, or "" if it can.

If the peer's session is given as None, it returns a reason only if no peer can start the task.
"""


def _throttled(store: Store, task: Task, _session: PeerSession | None) -> str:
    return "throttled" if task.options is not None and store.throttle_index.is_waiting(task) else ""


_CHECKS: tuple[EligibilityCheck, ...] = (
    pauses.blocking_reason,
    _throttled,
    namespaces.blocking_reason,
    breakers.blocking_reason,
    capacity.blocking_reason,
)


def blocking_reason(store: Store, task: Task, session: PeerSession | None) -> str:
    """Return why a ready task cannot start on the peer with this session, or "" if it can.

    If `session` is None, return a reason only if no peer can start the task.
    """
    reason = class_blocking_reason(store, task, session)
    if reason or session is None or versions.has_version(store, session, task):
        return reason
    return capacity.NO_SUITABLE_PEER


def class_blocking_reason(store: Store, task: Task, session: PeerSession | None) -> str:
    """Return why a ready task cannot start, or "", without checking the handler version.

    For a task in the ready queue, the result holds for its whole scheduling class, whose tasks may need different
    versions. A task that waits for its turn or for a stopping attempt is not in that queue, and has its own reason.
    """
    if store.shard.records and is_replaced(store):
        return "wrong_shard"  # Another Raft group serves this shard now.
    # The task waits for its turn behind another run of its schedule, or another task with its unique key.
    if task.runtime is not None and task.runtime.key_turn:
        return "overlap" if task.schedule else "unique_key"
    # The handler of a revoked attempt, of this task or of one with its unique key, may still be running.
    if store.stopping_counts and store.awaits_stop(task):
        return "attempt_stopping"
    is_restricted = task.options or store.pauses.records or store.namespaces.records or store.breaker_index.tripped
    if session is not None and not is_restricted:
        # This is the usual claim, which none of `_CHECKS` could stop: throttles and placement constraints need options,
        # and the other checks need a pause, a namespace record or a tripped breaker. Without a `session`, the checks
        # must still find out whether any peer suits the task.
        return ""
    for check in _CHECKS:
        if reason := check(store, task, session):
            return reason
    return ""


def count_by_blocking_reason(store: Store, reason_of: Callable[[Task], str]) -> dict[str, int]:
    """Count the ready tasks by the reason why no peer can start them. Startable tasks have the key "".

    For speed, one task is checked on behalf of all that share its queue, handler and requirements. Tasks that a
    throttle holds back are counted under `throttled`.
    """
    counts: Counts[str] = Counts()
    for seq, count in store.ready.class_heads():
        counts.adjust(reason_of(store.by_seq[seq]), count)
    counts.adjust("throttled", store.throttle_index.waiting())
    return dict(sorted(counts.items()))


def count_runnable(store: Store) -> dict[tuple[str, str], int]:
    """Count by namespace and queue the running tasks, and the ready ones that lack nothing but a peer."""
    counts: Counts[tuple[str, str]] = Counts()
    admitted: Counts[str] = Counts()
    for seq, count in store.ready.class_heads():
        task = store.by_seq[seq]
        if class_blocking_reason(store, task, None) in ("", capacity.NO_SUITABLE_PEER, capacity.NO_FREE_PEER):
            namespace = store.namespaces.records.get(task.namespace)
            startable = count
            if namespace is not None and namespace.running:  # More peers could not exceed the namespace's quota.
                room = namespace.running - store.attempts_in(task.namespace) - admitted.get(task.namespace, 0)
                startable = min(count, room)
            admitted.adjust(task.namespace, startable)
            counts.adjust((task.namespace, task.queue), startable)
    for tasks in store.running.values():
        for task in tasks.values():
            counts.adjust((task.namespace, task.queue), 1)
    return dict(counts)
