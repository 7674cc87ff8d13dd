"""Placement constraints, and the accounting of each peer's resources and slots.

Invariants:
- A peer is never granted a task that exceeds its free resources. A peer that reduces its capacity keeps its running
  attempts. Usage is derived from the running and stopping attempts and never stored.
- Slots are counted separately for sync and async handlers, but those counts only guide placement. A claim is checked
  against the peer's total number of slots, and the peer enforces the two limits itself.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from quorate.consensus.fsm.records.core import PeerSession
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.versions import has_version
from quorate.scheduling.model.task import Task
from quorate.scheduling.placement.constraints import satisfies_all
from quorate.scheduling.placement.resources import fits

NO_SUITABLE_PEER: Final = "no_suitable_peer"
"""No live peer provides the handler, satisfies the constraints and has enough total capacity."""
NO_FREE_PEER: Final = "no_free_peer"
"""Suitable peers exist, but other tasks are using the required resources."""


def is_suitable(session: PeerSession, task: Task) -> bool:
    """Return whether a peer satisfies the task's constraints and would have enough resources for it when idle.

    This does not check whether the peer has the task's handler.
    """
    options = task.options
    if options is None:
        return True
    info = session.info
    return fits(options.requires, info.resources) and satisfies_all(session.peer, info, options.where)


def has_capacity(store: Store, session: PeerSession, task: Task) -> bool:
    """Return whether a peer currently has enough free resources for the task."""
    options = task.options
    if options is None or not options.requires:
        return True
    total = session.info.resources
    held = store.resource_usage.on_peer(session.peer)
    return all(total.get(name, 0) - held.get(name, 0) >= amount for name, amount in options.requires.items())


def blocking_reason(store: Store, task: Task, session: PeerSession | None) -> str:
    """Return why placement constraints or resources keep a task from starting on a peer, or "" if they do not.

    If `session` is None, return a reason only if no peer can start the task.
    """
    if session is None:
        serving = [other for other in store.sessions.records.values() if task.current_handler in other.info.handlers]
        return blocking_reason_among(store, task, [other for other in serving if has_version(store, other, task)])
    # The caller must check that this peer has the task's code. Only resources (`requires`) and placement constraints
    # (`where`) are checked here.
    if task.options is None or not (task.options.requires or task.options.where):
        return ""
    return blocking_reason_among(store, task, (session,))


def blocking_reason_among(store: Store, task: Task, sessions: Iterable[PeerSession]) -> str:
    """Return why no peer in `sessions` can start the task, or "" if one can. All of them must have its code."""
    suitable = [session for session in sessions if is_suitable(session, task)]
    if not suitable:
        return NO_SUITABLE_PEER
    return "" if any(has_capacity(store, session, task) for session in suitable) else NO_FREE_PEER


class SlotUsage(NamedTuple):
    """The slots of one peer for either sync or async handlers."""

    running: int
    free: int
    """The number of further attempts that the peer can hold, including those that it would prefetch."""
    workers: int
    """The number of attempts that the peer can execute at the same time."""

    @property
    def total(self) -> int:
        return max(0, self.running + self.free)


def is_async(store: Store, handler: str, peer: str) -> bool:
    """Return whether attempts of a handler use a peer's async slots. With process isolation, they do not."""
    record = store.handlers.records.get(handler)
    declaration = None if record is None else record.declaration_on(peer)
    return declaration is not None and declaration.is_async and declaration.isolation != "process"


class SlotPool(NamedTuple):
    """The slots of one peer that either its sync or its async handlers share."""

    peer: str
    is_async: bool


def pool_of(store: Store, session: PeerSession, handler: str) -> SlotPool:
    """Return the pool that attempts of a handler use. A peer without a separate async limit has only one."""
    return SlotPool(session.peer, bool(session.info.async_slots) and is_async(store, handler, session.peer))


def slot_usage(store: Store, session: PeerSession, for_async: bool) -> SlotUsage:
    """Return a peer's slots for async handlers or for sync handlers.

    If the peer advertises no separate async limit, both kinds share all of its slots.
    """
    info = session.info
    if info.async_slots:
        running_async = _count_async_attempts(store, session.peer)
        async_limit = min(info.async_slots, session.slots)
        running = running_async if for_async else session.running - running_async
        limit = async_limit if for_async else session.slots - async_limit
    else:
        running = session.running
        limit = session.slots
    # Sync handlers need a thread each. Their slots beyond the threads hold only prefetched attempts.
    max_executing = min(info.threads, limit) if info.threads and not for_async else limit
    # A claim is checked only against the peer's total, so async attempts may occupy slots of the sync limit, or the
    # reverse. The free slots of one kind are therefore also limited by the free slots in total.
    free = min(limit - running, session.slots - session.running)
    return SlotUsage(running, free, max_executing)


def _count_async_attempts(store: Store, peer: str) -> int:
    attempts = store.resource_usage.attempts.items()
    return sum([count for (host, handler), count in attempts if host == peer and is_async(store, handler, peer)])


def slot_usage_for(store: Store, session: PeerSession, handler: str) -> SlotUsage:
    """Return the slots of a peer that attempts of `handler` use."""
    return slot_usage(store, session, is_async(store, handler, session.peer))
