"""Selection of handler versions during a rollout.

Invariant: a task's version is determined by the task and its handler's rollout, and a peer without that version is
never granted the task. A claim may name the rollout's other version instead, if only that one accepts the arguments.
A started workflow keeps the version of its first attempt, with or without a rollout.
The ready queue does not separate tasks by version, so it is scanned for tasks that a peer can run.
"""

from collections.abc import Iterable, Iterator, Mapping
from itertools import islice

from quorate.consensus.fsm.records.core import PeerSession
from quorate.consensus.fsm.records.resources import RolloutRecord
from quorate.consensus.fsm.records.sort_keys import SortedInts, seq_in
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import PeerDescriptor
from quorate.scheduling.model.rollout import FIRST_VERSION, active_variants, in_scope, select_variant
from quorate.scheduling.model.task import Task

SCAN_LIMIT = 500
"""Limits the search for ready tasks for which a peer has the right code.

`sample_keys` examines this many tasks at the front of the queue, in its middle and at its end.
"""


def pinned_version(store: Store, task: Task) -> str:
    """Return the version with which a workflow began its journal, or "" for any other task."""
    record = store.workflows.journals.records.get(task.id)
    return "" if record is None or record.is_closed else record.version


def handler_rollout(store: Store, handler: str) -> RolloutRecord | None:
    """Return the rollout of a handler's versions, but not a rollout of another kind that has the same name."""
    rollout = store.rollouts.records.get(handler)
    return rollout if rollout is not None and rollout.kind == "handler" else None


def version_for(store: Store, task: Task, peer: str) -> str:
    """Return the handler version that the task must use on a peer, or "" if any version is acceptable."""
    if pinned := pinned_version(store, task):
        return pinned
    rollout = handler_rollout(store, task.current_handler)
    return "" if rollout is None else select_variant(rollout, task, peer)


def versions_of(info: PeerDescriptor, handler: str) -> tuple[str, ...]:
    """Return the versions of a handler that a peer provides."""
    return info.versions.get(handler, (FIRST_VERSION,))


def has_version(store: Store, session: PeerSession, task: Task) -> bool:
    """Return whether a peer has the required version. This does not check that the peer has the handler."""
    if not store.rollouts.records and task.id not in store.workflows.journals.records:
        return True  # Only a rollout or a workflow's journal can require a particular version.
    version = version_for(store, task, session.peer)
    return not version or version in versions_of(session.info, task.current_handler)


def allowed_versions(store: Store, task: Task, session: PeerSession) -> list[str]:
    """Return the versions that a claim may name in place of the one that the rollout selects for a task.

    A peer names another version if the selected one rejects the task's arguments. It may use the old version, and the
    new one if the rollout gives that to any tasks of this namespace on this peer. It must also provide the version.

    The list is empty if no rollout is in progress, and for a started workflow, which must keep its version.
    """
    rollout = handler_rollout(store, task.current_handler)
    if rollout is None or rollout.state != "in_progress" or pinned_version(store, task):
        return []
    uses_new = rollout.share > 0 and in_scope(rollout, task, session.peer)
    versions = (rollout.old, rollout.new) if uses_new else (rollout.old,)
    return [version for version in versions if version in versions_of(session.info, rollout.name)]


def missing_versions(rollout: RolloutRecord, sessions: Mapping[str, PeerSession]) -> list[str]:
    """Return the handler versions that a rollout needs, but that no eligible peer provides."""
    if rollout.kind != "handler":
        return []
    applies_to_all_peers = rollout.state != "in_progress" or not rollout.peers
    available = {
        version
        for peer, session in sessions.items()
        if rollout.name in session.info.handlers
        for version in versions_of(session.info, rollout.name)
        # Any peer can run the old version, but the new one counts only on a peer to which the rollout applies.
        if version == rollout.old or applies_to_all_peers or peer in rollout.peers
    }
    return [version for version in active_variants(rollout) if version not in available]


def runnable_keys(store: Store, session: PeerSession, keys: SortedInts) -> Iterable[int]:
    """Filter the sort keys of ready tasks, keeping the tasks whose required handler version the peer provides.

    `keys` are those of one scheduling class, so they have the same handler, and must not be empty. If the tasks have to
    be examined one by one, only a sample is (see `sample_keys`), so the result can omit runnable tasks.
    """
    by_seq = store.by_seq
    handler = by_seq[seq_in(keys.head[0])].current_handler
    rollout = handler_rollout(store, handler)
    available = versions_of(session.info, handler)
    if not store.is_workflow(handler) and (rollout is None or {rollout.old, rollout.new} <= set(available)):
        # The peer can run every task: only workflows are pinned to a version, and it has both versions of any rollout.
        return keys
    return (key for key in sample_keys(store, keys) if has_version(store, session, by_seq[seq_in(key)]))


def sample_keys(store: Store, keys: SortedInts) -> Iterator[int]:
    """Yield a bounded sample of the ready tasks in order: the front of the queue, a batch from the middle, and the end.

    Tasks that a peer cannot run accumulate at the front, and new tasks arrive at the end. The middle batch starts at a
    different position after every log entry, so that peers eventually find every runnable task.
    """
    if len(keys) <= 3 * SCAN_LIMIT:
        yield from keys
        return
    yield from islice(iter(keys), SCAN_LIMIT)
    end = len(keys) - SCAN_LIMIT
    # The middle spans the positions from `SCAN_LIMIT` to `end`. Each log entry advances one batch, wrapping around.
    offset = SCAN_LIMIT + store.now.index * SCAN_LIMIT % (end - SCAN_LIMIT)
    yield from islice(keys.irange(keys[offset], None), min(SCAN_LIMIT, end - offset))
    yield from keys.irange(keys[end], None)
