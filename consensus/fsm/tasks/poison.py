"""Telling a task that kills peers from a calamity that befalls several of them.

Law: only the death of a single peer counts towards `poison_limit`. A death counts when it is noted; it is taken back
if another peer dies that has shown no life since, for then both may have died together (power, a rack, all processes
killed at once). Shown life: any operation of that peer's session applied after the death was noted. The second death
of such a group, and any further one, does not count at all. This is decided by order in the log alone: no span of
time can be right both for peers that restart within a second and for sessions that expire after five.

A poison task that is picked up again and kills the next peer is still counted twice, because a peer has to show life to
pick it up.
"""

from quorate.consensus.fsm.records.core import PeerLoss, PeerSession
from quorate.consensus.fsm.resources.rollouts import record_outcome
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks.failures import recover_lost_attempt
from quorate.consensus.fsm.tasks.transitions import record_event
from quorate.scheduling.model.task import State, Task, TaskId

HELD = State.HELD
READY = State.READY


def record_peer_loss(store: Store, session: PeerSession, lost: list[Task]) -> bool:
    """A session has ended without a word while it held `lost`. Whether it is one death of several."""
    detail = f"peer {session.peer} was lost"
    if _correlate_with_earlier_losses(store, session.peer):
        for task in lost:
            recover_lost_attempt(store, task, "peer_lost", f"{detail}, and others with it")
        return True
    for task in lost:
        store.tasks.touch(task.id)
        task.peer_failures += 1
        if store.rollouts.records:
            record_outcome(store, task, "lost")
        recover_lost_attempt(
            store, task, "poison" if task.peer_failures >= store.bounds.poison_limit else "peer_lost", detail
        )
    awaited = sorted([peer for peer in store.sessions.records if peer != session.peer])
    if awaited:
        death = PeerLoss(session.peer, session.incarnation, [task.id for task in lost], awaited)
        store.peer_losses.put(session.peer, death)
    return False


def record_peer_activity(store: Store, peer: str, incarnation: int) -> None:
    """An operation of a peer. If it is that of its session, it outlived whatever has died so far."""
    session = store.sessions.records.get(peer)
    if session is None or session.incarnation != incarnation:
        return
    for name in sorted(store.peer_losses.records):
        _stop_awaiting(store, store.peer_losses.records[name], peer)


def _correlate_with_earlier_losses(store: Store, peer: str) -> bool:
    """Whether an earlier death awaits a sign of `peer`; if so that death is taken back."""
    shared = [name for name in sorted(store.peer_losses.records) if peer in store.peer_losses.records[name].awaited]
    for name in shared:
        death = store.peer_losses.records[name]
        store.peer_losses.touch(name)
        counted, death.counted = death.counted, []
        for task in counted:
            _uncount_loss(store, task)
        _stop_awaiting(store, death, peer)
    return bool(shared)


def _stop_awaiting(store: Store, death: PeerLoss, peer: str) -> None:
    if peer not in death.awaited:
        return
    store.peer_losses.touch(death.peer)
    death.awaited.remove(peer)
    if not death.awaited:
        store.peer_losses.drop(death.peer)


def _uncount_loss(store: Store, task_id: TaskId) -> None:
    task = store.tasks.records.get(task_id)
    if task is None or not task.peer_failures:
        return
    store.tasks.touch(task_id)
    task.peer_failures -= 1
    if task.state is HELD and task.reason == "quarantined" and task.peer_failures < store.bounds.poison_limit:
        store.leave(task)
        task.state, task.reason = READY, ""
        store.enter(task)
        record_event(store, task, "absolved", "several peers were lost together")
