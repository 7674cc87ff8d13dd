"""Pausing the cluster, a namespace, a queue, a handler or a peer.

Invariant: a pause only keeps new attempts from starting. Running attempts, session renewals and submissions continue. A
pause lasts until it is explicitly resumed.
"""

from quorate.consensus.fsm.records.core import PeerSession
from quorate.consensus.fsm.records.resources import PauseRecord
from quorate.consensus.fsm.store.capacity import is_suitable
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Applied, Done, reject
from quorate.consensus.protocol.commands.resources import MAX_PAUSES, Pause, Resume
from quorate.scheduling.model.task import Task

TEXT_CHARS = 500
DONE = Done()


def pause(store: Store, command: Pause) -> Applied:
    """Pause the start of new tasks in the given scope, or update the reason if that scope is already paused.

    If the command drains a peer, it also sets a new deadline for that peer's running attempts to finish.
    """
    if bool(command.name) == (command.kind == "cluster"):
        return reject("malformed.pause_name", field="name")
    if command.drain_ms is not None and command.kind != "peer":
        return reject("malformed.drain", field="kind")
    key = (command.kind, command.name)
    known = store.pauses.records.get(key)
    if known is None and len(store.pauses.records) >= MAX_PAUSES:
        return reject("too_many_pauses", limit=MAX_PAUSES)
    since = store.now.stamp if known is None else known.since_stamp
    reason, principal = command.reason[:TEXT_CHARS], command.principal[:TEXT_CHARS]
    drain_deadline = None if known is None else known.drain_deadline
    if command.drain_ms is not None:
        drain_deadline = store.now.elapsed + command.drain_ms
    store.pauses.put(key, PauseRecord(command.kind, command.name, reason, principal, since, drain_deadline))
    return DONE


def resume(store: Store, command: Resume) -> Applied:
    key = (command.kind, command.name)
    if key not in store.pauses.records:
        return reject("not_paused", field="name", target=" ".join(filter(None, key)))
    store.pauses.drop(key)
    return DONE


def blocking_reason(store: Store, task: Task, session: PeerSession | None) -> str:
    """Return `paused` if a pause applies to the task or the peer, otherwise ""."""
    pauses = store.pauses.records
    if not pauses:
        return ""
    is_paused = any(key in pauses for key in _keys(task))
    if not is_paused:
        is_paused = bool(_pauses_of_all_peers(store, task)) if session is None else ("peer", session.peer) in pauses
    return "paused" if is_paused else ""


def blocking_pauses(store: Store, task: Task) -> tuple[PauseRecord, ...]:
    """Return the pauses that keep a task from starting on any peer.

    These are the pauses of the cluster and of the task's namespace, queue and handler. If there are none, but every
    peer that could run the task is paused, the pauses of those peers are returned.
    """
    pauses = store.pauses.records
    wide = [pauses[key] for key in _keys(task) if key in pauses]
    return tuple(wide or _pauses_of_all_peers(store, task))


def _keys(task: Task) -> tuple[tuple[str, str], ...]:
    return pause_scopes(task.namespace, task.queue, task.current_handler)


def pause_scopes(namespace: str, queue: str, handler: str) -> tuple[tuple[str, str], ...]:
    """Return the kind and name of each pause that would keep a task from starting on any peer."""
    return ("cluster", ""), ("namespace", namespace), ("queue", f"{namespace}/{queue}"), ("handler", handler)


def _pauses_of_all_peers(store: Store, task: Task) -> list[PauseRecord]:
    """If every peer that could run the task is paused, return their pause records. Otherwise return an empty list."""
    pauses, sessions = store.pauses.records, store.sessions.records
    if not any(("peer", peer) in pauses for peer in sessions):
        return []
    found = []
    for peer in sorted(sessions):
        session = sessions[peer]
        if task.current_handler not in session.info.handlers or not is_suitable(session, task):
            continue
        paused = pauses.get(("peer", peer))
        if paused is None:
            return []
        found.append(paused)
    return found
