"""Which version of a handler a task gets, and which peers have it.

Law: it follows from the rollout of the handler, if there is one, and from the task; a peer without that version is
never granted the task. Tasks that differ in it share a lane, so a lane is looked through for those that fit a peer.
"""

from collections.abc import Iterable, Iterator, Mapping
from itertools import islice
from typing import TYPE_CHECKING

from quorate.consensus.fsm.records.sort_keys import SEQ_MASK, SortedInts
from quorate.scheduling.model.rollout import FIRST_VERSION, active_variants, select_variant
from quorate.scheduling.model.task import Task

if TYPE_CHECKING:
    from quorate.consensus.fsm.records.core import PeerSession
    from quorate.consensus.fsm.records.rollouts import RolloutRecord
    from quorate.consensus.fsm.store.store import Store
    from quorate.consensus.protocol.commands import PeerDescriptor

SCAN_LIMIT = 500
"""Tasks at the head of a lane that are looked at for a peer that has one version only; and as many behind them."""


def version_for(store: "Store", task: Task, peer: str) -> str:
    """ "": whichever the peer has."""
    rollout = store.rollouts.records.get(task.current_handler)
    return "" if rollout is None or rollout.kind != "handler" else select_variant(rollout, task, peer)


def versions_of(info: "PeerDescriptor", handler: str) -> tuple[str, ...]:
    """Of a handler that the peer has."""
    return info.versions.get(handler, (FIRST_VERSION,))


def has_version(store: "Store", session: "PeerSession", task: Task) -> bool:
    """Whether the peer has the version that the task gets there. Of the handler as such nothing is said."""
    if not store.rollouts.records:
        return True
    version = version_for(store, task, session.peer)
    return not version or version in versions_of(session.info, task.current_handler)


def missing_versions(rollout: "RolloutRecord", sessions: "Mapping[str, PeerSession]") -> list[str]:
    """Versions of a handler that tasks get and no peer has that is to run them: those tasks wait."""
    if rollout.kind != "handler":
        return []
    tried_on = rollout.peers if rollout.state == "under_way" else ()
    had = {
        version
        for peer, session in sessions.items()
        if rollout.name in session.info.handlers
        for version in versions_of(session.info, rollout.name)
        if version == rollout.old or not tried_on or peer in tried_on
    }
    return [version for version in active_variants(rollout) if version not in had]


def runnable_keys(store: "Store", session: "PeerSession", keys: SortedInts) -> Iterable[int]:
    """Of a lane, what that peer has the version for."""
    by_seq = store.by_seq
    rollout = store.rollouts.records.get(by_seq[keys.head[0] & SEQ_MASK].current_handler)
    if rollout is None or rollout.kind != "handler":
        return keys
    if {rollout.old, rollout.new} <= set(versions_of(session.info, rollout.name)):
        return keys
    return (key for key in _scan(store, keys) if has_version(store, session, by_seq[key & SEQ_MASK]))


def _scan(store: "Store", keys: SortedInts) -> Iterator[int]:
    """The head; then some at a place that moves on with the log. Tasks whose version no peer has gather at the head,
    and must not stop those behind them."""
    yield from islice(iter(keys), SCAN_LIMIT)
    behind = len(keys) - SCAN_LIMIT
    if behind > 0:
        place = SCAN_LIMIT + store.now.index * SCAN_LIMIT % behind
        yield from islice(keys.irange(keys[place], None), SCAN_LIMIT)
