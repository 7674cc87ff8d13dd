"""Pauses: of the cluster, a namespace, a queue, a handler, a peer.

Law: what is paused is granted nothing; what runs goes on, sessions are renewed, submissions are taken. A pause ends
when somebody ends it.
"""

from quorate.consensus.fsm.records.core import PeerSession
from quorate.consensus.fsm.records.namespaces import PauseRecord
from quorate.consensus.fsm.store.capacity import is_suitable
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands.namespaces import MAX_PAUSES, Pause, Resume
from quorate.consensus.protocol.commands.outcomes import Applied, Done, Refused
from quorate.scheduling.model.task import Task

TEXT_CHARS = 500
DONE = Done()


def pause(store: Store, command: Pause) -> Applied:
    """Pausing what is paused says anew why, and changes nothing else. Draining sets the time anew."""
    if bool(command.name) == (command.kind == "cluster"):
        return Refused("malformed", "a pause has a name, but for that of the cluster", "name")
    if command.drain_ms is not None and command.kind != "peer":
        return Refused("malformed", "only a peer can be drained", "kind")
    key = (command.kind, command.name)
    known = store.pauses.records.get(key)
    if known is None and len(store.pauses.records) >= MAX_PAUSES:
        return Refused("too_many_pauses", f"there are {MAX_PAUSES} pauses already")
    since = store.now.stamp if known is None else known.since_stamp
    why, principal = command.reason[:TEXT_CHARS], command.principal[:TEXT_CHARS]
    empty_by = None if known is None else known.drain_deadline
    if command.drain_ms is not None:
        empty_by = store.now.elapsed + command.drain_ms
    store.pauses.put(key, PauseRecord(command.kind, command.name, why, principal, since, empty_by))
    return DONE


def resume(store: Store, command: Resume) -> Applied:
    key = (command.kind, command.name)
    if key not in store.pauses.records:
        return Refused("not_paused", f"{' '.join(filter(None, key))} is not paused", "name")
    store.pauses.drop(key)
    return DONE


def blocking_reason(store: Store, task: Task, session: PeerSession | None) -> str:
    """A gate."""
    pauses = store.pauses.records
    if not pauses:
        return ""
    is_paused = any(key in pauses for key in _keys(task))
    if not is_paused:
        is_paused = bool(_pauses_of_all_peers(store, task)) if session is None else ("peer", session.peer) in pauses
    return "paused" if is_paused else ""


def blocking_pauses(store: Store, task: Task) -> tuple[PauseRecord, ...]:
    """The pauses that keep it from every peer; those of peers only if nothing wider does."""
    pauses = store.pauses.records
    wide = [pauses[key] for key in _keys(task) if key in pauses]
    return tuple(wide or _pauses_of_all_peers(store, task))


def _keys(task: Task) -> tuple[tuple[str, str], ...]:
    return (
        ("cluster", ""),
        ("namespace", task.namespace),
        ("queue", f"{task.namespace}/{task.queue}"),
        ("handler", task.current_handler),
    )


def _pauses_of_all_peers(store: Store, task: Task) -> list[PauseRecord]:
    """The pauses of the peers that could take it, if every one of those is paused."""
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
