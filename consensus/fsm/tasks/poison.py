"""Detection of poison tasks, which crash the peers that run them.

When a peer fails, each task that it was running is blamed. A task that is blamed `poison_limit` times is put on hold.

Invariant: tasks are not blamed when several peers fail together, as in a power loss. Two peers count as failing
together if the log contains no operation from the second peer between the two failures. The blame for the first failure
is then withdrawn. An idle peer proposes `UpdateSession` after another peer's failure to show that it has survived.

The rule uses log order instead of a time window, because detection times vary: a restart is noticed within a second,
but a session takes five seconds to expire. A task that crashes two peers in turn is still blamed twice, because the
second peer's claim of the task appears in the log between the failures.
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
    """Recover the attempts of a peer whose session ended unexpectedly.

    Return whether the peer probably failed together with another peer.
    """
    detail = f"peer {session.peer} was lost"
    if _correlate_with_earlier_losses(store, session.peer):
        for task in lost:
            recover_lost_attempt(store, task, "peer_lost", f"{detail} together with other peers")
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
        loss = PeerLoss(session.peer, session.incarnation, [task.id for task in lost], awaited)
        store.peer_losses.put(session.peer, loss)
    return False


def record_peer_activity(store: Store, peer: str, incarnation: int) -> None:
    """Record that a peer is alive, which shows that it did not fail together with the peers that failed earlier."""
    session = store.sessions.records.get(peer)
    if session is None or session.incarnation != incarnation:
        return
    for name in sorted(store.peer_losses.records):
        _stop_awaiting(store, store.peer_losses.records[name], peer)


def _correlate_with_earlier_losses(store: Store, peer: str) -> bool:
    """Stop blaming tasks for earlier peer failures that probably had the same cause as the failure of `peer`.

    These are the failures after which `peer` showed no activity. Return whether there were any.
    """
    shared = [name for name in sorted(store.peer_losses.records) if peer in store.peer_losses.records[name].awaited]
    for name in shared:
        loss = store.peer_losses.records[name]
        store.peer_losses.touch(name)
        counted, loss.counted = loss.counted, []
        for task in counted:
            _uncount_loss(store, task)
        _stop_awaiting(store, loss, peer)
    return bool(shared)


def _stop_awaiting(store: Store, loss: PeerLoss, peer: str) -> None:
    if peer not in loss.awaited:
        return
    store.peer_losses.touch(loss.peer)
    loss.awaited.remove(peer)
    if not loss.awaited:
        store.peer_losses.drop(loss.peer)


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
        record_event(store, task, "unquarantined", "several peers were lost together")
