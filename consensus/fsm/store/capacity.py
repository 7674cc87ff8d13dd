"""Placement constraints and resource accounting.

Invariant: a peer is never granted a task that exceeds its free resources. A peer that reduces its capacity keeps its
running attempts. Usage is derived from the running and stopping attempts and never stored.
"""

from collections.abc import Iterable, Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

from quorate.consensus.fsm.store.versions import has_version
from quorate.scheduling.model.task import Task
from quorate.scheduling.placement.constraints import satisfies_all
from quorate.scheduling.placement.resources import fits

if TYPE_CHECKING:
    from quorate.consensus.fsm.records.core import PeerSession
    from quorate.consensus.fsm.store.store import Store

NO_SUITABLE_PEER: Final = "no_suitable_peer"
"""No live peer provides the handler, satisfies the constraints and has enough total capacity."""
NO_FREE_PEER: Final = "no_free_peer"
"""Suitable peers exist, but other tasks are using the required resources."""

NOTHING: Final[Mapping[str, int]] = MappingProxyType({})


class ResourceUsage:
    """The resources and slots that running attempts use on each peer."""

    def __init__(self) -> None:
        self._by_peer: dict[str, dict[str, int]] = {}
        self.attempts: dict[tuple[str, str], int] = {}
        """The number of running attempts by (peer, handler)."""

    def count_attempt(self, task: Task, change: int) -> None:
        """Add `change` to the number of attempts of the task's handler on the task's peer."""
        key = (task.peer, task.handler if task.runtime is None else task.current_handler)
        count = self.attempts[key] = self.attempts.get(key, 0) + change
        if not count:
            del self.attempts[key]

    def on_peer(self, peer: str) -> Mapping[str, int]:
        return self._by_peer.get(peer, NOTHING)

    def count_resources(self, peer: str, requires: Mapping[str, int], change: int) -> None:
        """Allocate the resources of an attempt if `change` is 1, or release them if it is -1."""
        if not requires:
            return
        held = self._by_peer.setdefault(peer, {})
        for name, amount in requires.items():
            held[name] = held.get(name, 0) + change * amount
            if not held[name]:
                del held[name]
        if not held:
            del self._by_peer[peer]


def has_requirements(task: Task) -> bool:
    """Return whether a task has placement constraints or resource requests."""
    return task.options is not None and bool(task.options.requires or task.options.where)


def is_suitable(session: "PeerSession", task: Task) -> bool:
    """Return whether a peer satisfies the task's constraints and would have enough resources for it when idle.

    This does not check whether the peer has the task's handler.
    """
    options = task.options
    if options is None:
        return True
    info = session.info
    return fits(options.requires, info.resources) and satisfies_all(session.peer, info, options.where)


def has_capacity(store: "Store", session: "PeerSession", task: Task) -> bool:
    """Return whether a peer currently has enough free resources for the task."""
    options = task.options
    if options is None or not options.requires:
        return True
    total, held = session.info.resources, store.resource_usage.on_peer(session.peer)
    return all(total.get(name, 0) - held.get(name, 0) >= amount for name, amount in options.requires.items())


def blocking_reason(store: "Store", task: Task, session: "PeerSession | None") -> str:
    """Return why placement constraints or resources keep a task from starting on a peer, or "" if they do not.

    If `session` is None, return a reason only if no peer can start the task.
    """
    if session is None:
        return _cluster_blocking_reason(store, task, store.sessions.records.values())
    if not has_requirements(task):
        return ""
    if not is_suitable(session, task):
        return NO_SUITABLE_PEER
    return "" if has_capacity(store, session, task) else NO_FREE_PEER


def _cluster_blocking_reason(store: "Store", task: Task, sessions: "Iterable[PeerSession]") -> str:
    handler = task.current_handler
    suitable = [
        session
        for session in sessions
        if handler in session.info.handlers and has_version(store, session, task) and is_suitable(session, task)
    ]
    if not suitable:
        return NO_SUITABLE_PEER
    return "" if any(has_capacity(store, session, task) for session in suitable) else NO_FREE_PEER
