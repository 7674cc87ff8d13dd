"""Room for what requires much: which peer keeps free, for a ready task that fits nowhere, what others give back.

Law: read from the state alone, so all peers read the same. It is advice to planners: claims obey the gates, no more.
Without it small tasks, which fit into every gap, would pass a large one for ever. It stands in its order all the same:
what stands before it goes first (Lifka, 1995: EASY backfilling, without its look at the expected ends).
"""

from collections.abc import Iterable

from quorate.consensus.fsm.records.core import PeerSession
from quorate.consensus.fsm.records.sort_keys import SEQ_MASK, SortedInts
from quorate.consensus.fsm.store.capacity import NO_FREE_PEER
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.versions import runnable_keys
from quorate.consensus.fsm.tasks.eligibility import blocking_reason, class_blocking_reason
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.task import Task
from quorate.scheduling.placement.affinity import by_affinity

STARVATION_MS = 10_000
"""So long others may pass a ready task for which there is no room: one step of priority."""
MAX_STARVED_CLASSES = 16
"""Of those for which there is no room, the first in order: more than there are peers to keep it."""


def assignment_candidates(store: Store, session: PeerSession, limit: int) -> list[Task]:
    """The first ready tasks that may be granted to this session now, in order. Between them stand the first of the
    lanes passed over for too long; they do not count towards the limit."""
    by_seq = store.by_seq
    passed_over: set[int] = set()

    def shown(keys: SortedInts) -> Iterable[int] | None:
        first = keys.head[0]
        task = by_seq[first & SEQ_MASK]
        name = class_blocking_reason(store, task, session)
        if not name:
            return runnable_keys(store, session, keys)
        if name != NO_FREE_PEER or not _is_starved(store, task):
            return None
        passed_over.add(task.seq)
        return (first,)

    found: list[Task] = []
    left, lanes = limit, MAX_STARVED_CLASSES
    for seq in store.ready.iter_seqs(session.info.handlers, shown):
        if seq not in passed_over:
            found.append(by_seq[seq])
            left -= 1
            if not left:
                break
        elif lanes:
            found.append(by_seq[seq])
            lanes -= 1
    return found


def reserving_peer(store: Store, task: Task) -> str:
    """The peer that gives nothing of what this ready task lacks to tasks that stand behind it; "": there is no need."""
    if not _is_starved(store, task):
        return ""
    able = []
    for session in store.sessions.records.values():
        if task.current_handler not in session.info.handlers or not session.slots:
            continue
        name = blocking_reason(store, task, session)
        if not name and session.running < session.slots:
            return ""
        if name == NO_FREE_PEER:
            able.append(session.peer)
    return by_affinity(task.id, able)[0] if able else ""


def _is_starved(store: Store, task: Task) -> bool:
    return wall_ms_of(store.now.stamp) - wall_ms_of(task.ready_stamp) >= STARVATION_MS
