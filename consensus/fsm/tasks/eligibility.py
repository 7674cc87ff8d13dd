"""Eligibility checks that decide whether a ready task may be granted. Claims, planners and metrics all use them.

Invariant: checks do not change the state. They run in a fixed order, and the first that fails supplies the blocking
reason. Users see this code as the task's `reason`, so it must stay stable.
"""

from collections.abc import Callable

from quorate.consensus.fsm.records.core import PeerSession
from quorate.consensus.fsm.resources import breakers, namespaces, pauses
from quorate.consensus.fsm.store import capacity, versions
from quorate.consensus.fsm.store.store import Store
from quorate.scheduling.model.task import Task

EligibilityCheck = Callable[[Store, Task, PeerSession | None], str]
"""Returns the reason why a ready task cannot be granted to a peer, or "" if it can.

With no session, it returns the reason that applies to all peers.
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
    """Return why a ready task cannot be granted to `session` (to any peer if None), or "" if it can."""
    reason = class_blocking_reason(store, task, session)
    if reason or session is None or versions.has_version(store, session, task):
        return reason
    return capacity.NO_SUITABLE_PEER


def class_blocking_reason(store: Store, task: Task, session: PeerSession | None) -> str:
    """Run the checks whose result is the same for all tasks with the same queue, handler and requirements.

    These are all the eligibility checks except the one for the handler version.
    """
    if task.options is None and session is not None:
        is_unrestricted = not (store.pauses.records or store.namespaces.records or store.breaker_index.tripped)
        return "" if is_unrestricted else _plain_blocking_reason(store, task, session)
    for check in _CHECKS:
        reason = check(store, task, session)
        if reason:
            return reason
    return ""


def _plain_blocking_reason(store: Store, task: Task, session: PeerSession) -> str:
    """Run only the checks that can block a task without options (fast path)."""
    reason = pauses.blocking_reason(store, task, session) if store.pauses.records else ""
    if not reason and store.namespaces.records:
        reason = namespaces.blocking_reason(store, task, session)
    if not reason and store.breaker_index.tripped:
        reason = breakers.blocking_reason(store, task, session)
    return reason


def count_by_blocking_reason(store: Store) -> dict[str, int]:
    """Count ready tasks by the reason that blocks them on every peer. Eligible tasks are counted under "".

    Of the tasks with the same queue, handler and requirements, only the first is checked. Throttled tasks are counted
    separately.
    """
    counts: dict[str, int] = {}
    for seq, count in store.ready.class_heads():
        reason = blocking_reason(store, store.by_seq[seq], None)
        counts[reason] = counts.get(reason, 0) + count
    throttled = store.throttle_index.waiting()
    if throttled:
        counts["throttled"] = throttled
    return dict(sorted(counts.items()))
