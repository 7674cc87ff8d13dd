"""Pausing the cluster, a namespace, a queue, a handler or a peer.

Invariant: a pause only keeps new attempts from starting. Running attempts, session renewals and submissions continue. A
pause lasts until it is explicitly resumed.
"""

from quorate.consensus.fsm.records.core import PeerSession
from quorate.consensus.fsm.records.resources import PauseRecord
from quorate.consensus.fsm.store.capacity import is_suitable
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Rejection
from quorate.consensus.protocol.commands.resources import MAX_PAUSES, Pause, Resume
from quorate.scheduling.model.task import Task

TEXT_CHARS = 500


def pause(store: Store, command: Pause) -> None:
    """Pause the start of new attempts in the given scope, or update the reason if that scope is already paused.

    If the command drains a peer, it also sets a new deadline for that peer's running attempts to finish.
    """
    needs_name = command.kind != "cluster"
    if bool(command.name) != needs_name:
        raise Rejection("malformed.pause_name", field="name")
    if command.drain_ms is not None and command.kind != "peer":
        raise Rejection("malformed.drain", field="kind")
    key = (command.kind, command.name)
    known = store.pauses.records.get(key)
    if known is None and len(store.pauses.records) >= MAX_PAUSES:
        raise Rejection("too_many_pauses", limit=MAX_PAUSES)
    since = store.now.stamp if known is None else known.since_stamp
    reason = command.reason[:TEXT_CHARS]
    principal = command.principal[:TEXT_CHARS]
    drain_deadline = None if known is None else known.drain_deadline
    if command.drain_ms is not None:
        drain_deadline = store.now.elapsed + command.drain_ms
    store.pauses.put(PauseRecord(command.kind, command.name, reason, principal, since, drain_deadline))


def resume(store: Store, command: Resume) -> None:
    key = (command.kind, command.name)
    if key not in store.pauses.records:
        raise Rejection("not_paused", field="name", target=" ".join(filter(None, key)))
    store.pauses.drop(key)


def blocking_reason(store: Store, task: Task, session: PeerSession | None) -> str:
    """Return `paused` if a pause applies to the task or the peer, otherwise ""."""
    return "paused" if store.pauses.records and blocking_pauses(store, task, session) else ""


def blocking_pauses(store: Store, task: Task, session: PeerSession | None = None) -> tuple[PauseRecord, ...]:
    """Return the pauses that keep a task from starting on a peer or, without `session`, on any peer.

    These are the pauses of the cluster and of the task's namespace, queue and handler. If there are none, but every
    peer that could run the task is paused, the pauses of those peers are returned.
    """
    pauses = store.pauses.records
    if wide := [pauses[key] for key in pause_scopes(task.namespace, task.queue, task.current_handler) if key in pauses]:
        return tuple(wide)
    peers = [session.peer] if session else _suitable_peers(store, task)
    if all(("peer", peer) in pauses for peer in peers):
        return tuple([pauses["peer", peer] for peer in peers])
    return ()


def pause_scopes(namespace: str, queue: str, handler: str) -> tuple[tuple[str, str], ...]:
    """Return the kind and name of each pause that would keep a task from starting on any peer."""
    return ("cluster", ""), ("namespace", namespace), ("queue", f"{namespace}/{queue}"), ("handler", handler)


def _suitable_peers(store: Store, task: Task) -> list[str]:
    """List the peers that have a task's handler and meet its requirements."""
    serving = [session for session in store.sessions.records.values() if task.current_handler in session.info.handlers]
    return sorted(session.peer for session in serving if is_suitable(session, task))
