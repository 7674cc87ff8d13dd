"""Capacity reservations, which prevent small tasks from starving a task with large resource requests.

One peer stops giving the required resources to tasks queued behind the starved task. Tasks ahead of it still go first.
This is EASY backfilling (Lifka, 1995) without run time estimates.

Invariant: reservations are computed from the state alone, so all peers agree on them. Peers respect them when they
choose tasks, but the state machine does not reject a claim that ignores one.
"""

from collections.abc import Collection, Iterable
from itertools import islice

from quorate.consensus.fsm.queries.routing import ArgumentRouter
from quorate.consensus.fsm.records.core import PeerSession
from quorate.consensus.fsm.records.sort_keys import SEQ_MASK, SortedInts
from quorate.consensus.fsm.store.capacity import NO_FREE_PEER, slot_usage_for
from quorate.consensus.fsm.store.ready_queue import ClassSelection
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks.eligibility import class_blocking_reason
from quorate.scheduling.model.task import Task
from quorate.scheduling.placement.strategies import by_affinity

STARVATION_MS = 10_000
"""How long a ready task waits for resources before a peer starts to keep resources free for it."""
MAX_STARVED_CLASSES = 16
"""Maximum number of long-waiting tasks that are considered when peers reserve resources.

Tasks with identical requirements count as one. A small limit is enough, because each peer reserves resources for only
one task at a time.
"""


def assignment_candidates(
    store: Store,
    router: ArgumentRouter,
    candidates: ClassSelection,
    session: PeerSession,
    handlers: Collection[str],
    limit: int,
    woken_limit: int | None = None,
) -> list[Task]:
    """Return the first `limit` ready tasks for `handlers` that a peer may claim, in queue order.

    Only the scheduling classes in `candidates` are searched. The list also includes starved tasks, which have waited
    too long for resources, so that the peer can keep resources free for them. They do not count towards `limit`, and
    only the first of each class is listed, for at most `MAX_STARVED_CLASSES` classes. `router` leaves out the tasks
    that could start but for which the peer lacks the code.

    Workflows that their timers have woken form classes of their own. Each such class contributes at most `woken_limit`
    tasks, or any number if that is None.
    """
    by_seq = store.by_seq
    starved: set[int] = set()

    def select(keys: SortedInts) -> Iterable[int] | None:
        """Return the sort keys of the tasks that one class contributes, or None to skip the class.

        `keys` are the class's sort keys. If nothing blocks the class, it contributes the tasks for which the peer has
        the code, but at most `woken_limit` if they are workflows that their timers have woken. If only a lack of free
        resources blocks it and its first task is starved, it contributes that task, which is also added to `starved`.
        """
        first = keys.head[0]
        task = by_seq[first & SEQ_MASK]
        reason = class_blocking_reason(store, task, session)
        if not reason:
            runnable = router.runnable_keys(session, keys)
            return islice(runnable, woken_limit) if task.is_woken_by_timer else runnable
        if reason != NO_FREE_PEER or not _is_starved(task, store.now.elapsed):
            return None
        starved.add(task.seq)
        return (first,)

    found: list[Task] = []
    starved_count = 0
    for seq in store.ready.iter_seqs(candidates, handlers, select):
        if seq not in starved:
            found.append(by_seq[seq])
        elif starved_count < MAX_STARVED_CLASSES:
            found.append(by_seq[seq])
            starved_count += 1
        if len(found) - starved_count == limit:
            break
    return found


def reserving_peer(store: Store, router: ArgumentRouter, task: Task, elapsed: int = 0) -> str:
    """Return the peer that keeps resources free for a task that has waited too long for them, or "" if none does.

    `elapsed` is the current cluster monotonic time, which is used if it is later than the last log entry.
    """
    if not _is_starved(task, max(elapsed, store.now.elapsed)):
        return ""
    suitable = []
    for session in router.sessions_for(task).values():
        if task.current_handler not in session.info.handlers or not session.slots:
            continue
        reason = class_blocking_reason(store, task, session)
        if not reason and slot_usage_for(store, session, task.current_handler).free > 0:
            # A peer can start the task right now, so it needs no reservation.
            return ""
        if reason == NO_FREE_PEER:
            # This peer has enough resources in total, but other tasks are using them.
            suitable.append(session.peer)
    # The affinity depends only on the task and the peer, so all peers choose the same one.
    return by_affinity(task.id, suitable)[0] if suitable else ""


def _is_starved(task: Task, elapsed: int) -> bool:
    return elapsed - task.ready_elapsed >= STARVATION_MS
