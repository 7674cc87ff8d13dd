"""Where a task may run: what its terms demand of a peer, and what the attempts that run there hold.

Law: a peer is never granted what it does not have free, whatever it claims; a peer that lowers what it offers keeps
what it runs. What is held is derived from the running attempts, never stored.
"""

from collections.abc import Iterable, Iterator, Mapping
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
"""No live peer offers the handler, meets `where` and has enough of everything at all."""
NO_FREE_PEER: Final = "no_free_peer"
"""Suitable peers have given what it requires to others; it runs when one of those ends."""

NOTHING: Final[Mapping[str, int]] = MappingProxyType({})


class ResourceUsage:
    """Amounts by peer and resource, of the attempts that run."""

    def __init__(self) -> None:
        self._by_peer: dict[str, dict[str, int]] = {}

    def on_peer(self, peer: str) -> Mapping[str, int]:
        return self._by_peer.get(peer, NOTHING)

    def allocate(self, task: Task) -> None:
        """A running task has entered."""
        for name, amount in _required(task):
            held = self._by_peer.setdefault(task.peer, {})
            held[name] = held.get(name, 0) + amount

    def release(self, task: Task) -> None:
        """It leaves."""
        for name, amount in _required(task):
            held = self._by_peer[task.peer]
            held[name] -= amount
            if not held[name]:
                del held[name]
            if not held:
                del self._by_peer[task.peer]


def _required(task: Task) -> Iterator[tuple[str, int]]:
    """What it holds while it runs. Nothing of something is nothing: it leaves no trace that another's end could take
    away."""
    if task.options is not None:
        yield from ((name, amount) for name, amount in task.options.requires.items() if amount)


def has_requirements(task: Task) -> bool:
    """Whether it matters where the task runs, beyond who has the handler."""
    return task.options is not None and bool(task.options.requires or task.options.where)


def is_suitable(session: "PeerSession", task: Task) -> bool:
    """Whether the peer meets `where` and has enough of everything, if perhaps not now. Of the handler nothing is
    said."""
    terms = task.options
    if terms is None:
        return True
    info = session.info
    return fits(terms.requires, info.resources) and satisfies_all(session.peer, info, terms.where)


def has_capacity(store: "Store", session: "PeerSession", task: Task) -> bool:
    """Whether what the task requires is free there now."""
    terms = task.options
    if terms is None or not terms.requires:
        return True
    total, held = session.info.resources, store.resource_usage.on_peer(session.peer)
    return all(total.get(name, 0) - held.get(name, 0) >= amount for name, amount in terms.requires.items())


def blocking_reason(store: "Store", task: Task, session: "PeerSession | None") -> str:
    """A gate (`gates.Gate`)."""
    if session is None:
        return _cluster_blocking_reason(store, task, store.sessions.records.values())
    if not has_requirements(task):
        return ""
    if not is_suitable(session, task):
        return NO_SUITABLE_PEER
    return "" if has_capacity(store, session, task) else NO_FREE_PEER


def _cluster_blocking_reason(store: "Store", task: Task, sessions: "Iterable[PeerSession]") -> str:
    handler = task.current_handler
    able = [
        session
        for session in sessions
        if handler in session.info.handlers and has_version(store, session, task) and is_suitable(session, task)
    ]
    if not able:
        return NO_SUITABLE_PEER
    return "" if any(has_capacity(store, session, task) for session in able) else NO_FREE_PEER
