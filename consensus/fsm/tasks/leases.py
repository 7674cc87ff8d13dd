"""Peer sessions, and the attempts that end with them. A peer's session is the lease for all of its attempts.

A *stopping attempt* has been revoked by a cancellation or a timeout, but its handler may still be running.
`transitions.keep_until_stopped` creates its record, and `report_stop` removes it.

When a peer fails, each task that it was running is blamed, and a task that is blamed `poison_limit` times is put on
hold. Two peers count as failing together if the second peer to fail has no operation in the log between the two
failures. An idle peer therefore proposes `UpdateSession` after a failure. The rule uses log order, not a time window,
because a restart is noticed within a second, but a session takes five seconds to expire. A task that crashes two peers
in turn is still blamed twice, because the second peer's claim appears in the log between the failures.

Invariants:
- The leader decides when a session expires (`leader/leases.py`). Keepalives do not change the replicated state.
- When a session ends, its attempts are requeued in the same log entry. A peer's number of attempts is limited so that
  this work always fits in one log entry.
- A stopping attempt keeps its locks and resources, and counts against its throttle and its namespace's quota. Neither
  its task nor another task with the same unique key can start.
- A stopping attempt ends when its peer reports that the handler has stopped, or with the peer's session.
- When peers fail together, as in a power loss, no task is blamed, and the blame for the first failure is withdrawn.
"""

from msgspec.structs import replace

from quorate.consensus.fsm.coordination.sessions import expire as expire_clients
from quorate.consensus.fsm.coordination.sessions import release_attempt_locks
from quorate.consensus.fsm.history.rows import replace_row
from quorate.consensus.fsm.lifecycle.peer_failures import assess, record_return
from quorate.consensus.fsm.lifecycle.transitions import QUARANTINED, requeue
from quorate.consensus.fsm.records.core import PeerLoss, PeerSession, StoppingAttempt
from quorate.consensus.fsm.resources import shards
from quorate.consensus.fsm.resources.builds import record_build
from quorate.consensus.fsm.resources.rollouts import record_outcome
from quorate.consensus.fsm.store.store import HELD, Store
from quorate.consensus.fsm.store.tables import encode
from quorate.consensus.fsm.tasks import releases, schedules
from quorate.consensus.fsm.tasks.failures import recover_lost_attempt
from quorate.consensus.fsm.workflows.children import end_call
from quorate.consensus.protocol.commands import (
    CloseSession,
    ForgetPeer,
    OpenSession,
    Rejection,
    ReportStop,
    UpdateSession,
)
from quorate.consensus.protocol.commands.entry import Expiry
from quorate.consensus.protocol.events import SessionEvent
from quorate.scheduling.messages import coded
from quorate.scheduling.model.task import State, Task, TaskError, TaskId, attempt_owner_id


def report_stop(store: Store, command: ReportStop) -> None:
    """Apply a peer's report on a stopping attempt.

    The report can have the handler's stack trace, which is added to the task's error if that still needs one. It can
    also say that the handler has stopped, which ends the attempt and releases its locks.
    """
    attempt = store.stopping.records.get(command.task)
    if attempt is None or attempt.fence != command.fence:
        raise Rejection("stale_fence", field="fence", fence=command.fence, task=command.task)
    if attempt.needs_stack:
        store.stopping.touch(attempt.task)
        attempt.needs_stack = False
        if command.stack:
            _record_stack(store, attempt, command.stack)
    if command.has_stopped:
        release_attempt_locks(store, attempt_owner_id(attempt.task, attempt.fence))
        _end_stopping_attempt(store, attempt)


def _record_stack(store: Store, attempt: StoppingAttempt, stack: str) -> None:
    """Add the stack of a stopped handler to the error of its task, which may have ended in the meantime."""
    unfinished = store.tasks.records.get(attempt.task)
    if unfinished is not None:
        if unfinished.error is not None and not unfinished.error.traceback:
            store.tasks.touch(unfinished.id)
            unfinished.error = replace(unfinished.error, traceback=stack)
        return
    tombstone = store.history.tombstones.records.get(attempt.task)
    task = None if tombstone is None else tombstone.record
    if task is None or task.fence != attempt.fence:
        # The task has left the replicated state, or was retried, so that its error belongs to another attempt.
        return
    # The stack needs an error to carry it, so a cancelled task gets one. Its message is the reason for the
    # cancellation, or a standard text if none was given.
    if task.state is State.CANCELLED:
        message = None if task.reason else coded("task.cancelled")
        task.error = TaskError("Cancelled", task.reason, traceback=stack, coded=message)
    elif task.error is not None:
        task.error = replace(task.error, traceback=stack)
    replace_row(store, task)


def _end_stopping_attempt(store: Store, attempt: StoppingAttempt) -> None:
    """Delete a stopping attempt, release what it has held, and deliver the outcome that was withheld for it.

    If the task is a workflow's child and has ended, the workflow has not received its outcome yet, because the handler
    might still have had effects. `attempt.call` then has the workflow's ID and that outcome.
    """
    store.stopping.drop(attempt.task)
    store.throttle_index.suspect(attempt.task)  # A deadlock is not detected while one of its tasks is stopping.
    store.leases.orphan(attempt_owner_id(attempt.task, attempt.fence))  # Housekeeping releases its locks.
    if attempt.call is not None:
        end_call(store, *attempt.call)


def record_peer_loss(store: Store, session: PeerSession, lost: list[Task]) -> bool:
    """Recover the attempts of a peer whose session ended unexpectedly.

    Return whether the peer probably failed together with another peer. In that case, the `lost` tasks are not blamed,
    and `_correlate_with_earlier_losses` withdraws the blame for the other peer's failure. Otherwise, each lost task is
    blamed for one more peer failure, which can put it on hold.
    """
    if _correlate_with_earlier_losses(store, session.peer):
        for task in lost:
            recover_lost_attempt(store, task, "peer_lost", coded("peer.lost_with_others", peer=session.peer))
        return True
    for task in lost:
        store.tasks.touch(task.id)
        task.peer_failures += 1
        record_outcome(store, task, "lost")
        is_poison = task.peer_failures >= store.bounds.poison_limit
        recover_lost_attempt(store, task, "poison" if is_poison else "peer_lost", coded("peer.lost", peer=session.peer))
    # The blame is provisional until each of the other peers has shown that it has survived.
    awaited = sorted([peer for peer in store.sessions.records if peer != session.peer])
    if awaited:
        store.peer_failures.losses.put(PeerLoss(session.peer, session.incarnation, [task.id for task in lost], awaited))
    return False


def record_peer_activity(store: Store, peer: str, incarnation: int) -> None:
    """Record that a peer is alive, which shows that it did not fail together with the peers that failed earlier."""
    session = store.sessions.records.get(peer)
    if session is None or session.incarnation != incarnation:
        return  # Only the process that opened the session shows that the peer has survived.
    for loss in _losses_awaiting(store, peer):
        _stop_awaiting(store, loss, peer)


def _losses_awaiting(store: Store, peer: str) -> list[PeerLoss]:
    return [loss for _, loss in sorted(store.peer_failures.losses.records.items()) if peer in loss.awaited]


def _correlate_with_earlier_losses(store: Store, peer: str) -> bool:
    """Stop blaming tasks for earlier peer failures that probably had the same cause as the failure of `peer`.

    A *loss* is the record of a peer failure. It *awaits* each other peer until that peer shows activity or fails too,
    so the losses that still await `peer` are the ones in question. Return whether there were any. `loss.counted` lists
    the blamed tasks, and is emptied so that no blame is withdrawn twice.
    """
    shared = _losses_awaiting(store, peer)
    for loss in shared:
        _stop_awaiting(store, loss, peer)
        while loss.counted:
            _uncount_loss(store, loss.counted.pop(0))
    return bool(shared)


def _stop_awaiting(store: Store, loss: PeerLoss, peer: str) -> None:
    """Remove `peer` from the peers that may have failed together with the peer of `loss`.

    `peer` has either shown activity or failed itself. Once no peer is left, the blame cannot change any more, and the
    record of the loss is deleted.
    """
    store.peer_failures.losses.touch(loss.peer)
    loss.awaited.remove(peer)
    if not loss.awaited:
        store.peer_failures.losses.drop(loss.peer)


def _uncount_loss(store: Store, task_id: TaskId) -> None:
    """Withdraw the blame for one peer failure from a task.

    A task that is held ("quarantined") for reaching `poison_limit` becomes ready if it is now below that limit.
    """
    task = store.tasks.records.get(task_id)
    if task is None or not task.peer_failures:
        return  # The task has ended since, or its count was reset, for example by an operator's release.
    store.tasks.touch(task_id)
    task.peer_failures -= 1
    if task.state is HELD and task.reason == QUARANTINED and task.peer_failures < store.bounds.poison_limit:
        requeue(store, task, "unquarantined", coded("peer.several_lost"))


MAX_SESSIONS = 1_000
MAX_HANDLERS = 10_000


def open_session(store: Store, command: OpenSession) -> None:
    """Open a peer's session, or update it if the same process has sent the command.

    A session of an earlier process of the same peer is replaced, and its running attempts count as lost. The command
    also publishes the peer's build, handlers and schedules.
    """
    session = store.sessions.records.get(command.peer)
    _check_session(store, command, session)
    store.output.changed_peers.append(command.peer)
    # The first session of a cluster supplies the secret that makes derived IDs unpredictable.
    store.now.id_key = store.now.id_key or command.id_key
    record_build(store, command.peer, command.build)
    if command.shard is not None:
        shards.identify(store, command.shard)
    if session is not None and session.incarnation == command.incarnation:
        _update(store, session, command)
    else:
        _add_session(store, command, session)
    releases.settle(store)


def _check_session(store: Store, command: OpenSession, session: PeerSession | None) -> None:
    """Reject a session from an earlier process of the peer, or one that would exceed a limit."""
    if session is not None and session.incarnation > command.incarnation:
        raise Rejection("superseded", incarnation=command.incarnation, peer=command.peer, current=session.incarnation)
    if session is None and len(store.sessions.records) >= MAX_SESSIONS:
        raise Rejection("too_many_sessions.peer", limit=MAX_SESSIONS)
    if len(store.handlers.records.keys() | command.info.handlers) > MAX_HANDLERS:
        raise Rejection("too_many_handlers", field="handlers", limit=MAX_HANDLERS)
    schedules.check_capacity(store, command.info.schedules)


def _add_session(store: Store, command: OpenSession, previous: PeerSession | None) -> None:
    """Create a session. If the peer has restarted before its `previous` one expired, the attempts of that are lost."""
    lost, is_correlated = ([], False) if previous is None else _lose_session(store, previous, "replaced")
    release = releases.register(store, command.info)
    info = releases.extract_declarations(store, command.peer, command.info)
    session = PeerSession(
        command.peer, command.incarnation, command.ttl_ms, store.now.index, info, info.slots, release=release
    )
    store.sessions.put(session)
    _emit(store, "opened", session)
    if previous is not None:
        assess(store, previous, "restarted", lost, is_correlated)  # This creates the report on the peer's failure.
    record_return(store, command.peer)  # The report on its latest failure, if any, now shows that the peer is back.


def _drop_session(store: Store, session: PeerSession, kind: str) -> None:
    """Delete a session, end its stopping attempts, and forget its peer's own handler signatures and defaults.

    The caller must have dealt with the peer's running tasks. `kind` names the event that is emitted.
    """
    releases.forget_declarations(store, session)
    for _, attempt in sorted(store.stopping.records.items()):
        if attempt.peer == session.peer:
            _end_stopping_attempt(store, attempt)
    store.sessions.drop(session.peer)
    store.output.changed_peers.append(session.peer)
    _emit(store, kind, session)


def _update(store: Store, session: PeerSession, command: OpenSession) -> None:
    """Reopen a live session with the peer's current TTL and description, and emit an event if the description is new.

    The leader may have just decided to expire the session. That decision applies only while `opened_index` has the
    value that the leader saw, so advancing the index keeps the session alive.
    """
    releases.forget_declarations(store, session)
    info = releases.extract_declarations(store, command.peer, command.info)
    changed = encode(session.info) != encode(info)
    with store.sessions.edit(session):
        session.release = releases.register(store, command.info)
        session.ttl_ms = command.ttl_ms
        session.info = info
        session.slots = info.slots
    session.opened_index = store.now.index
    if changed:
        _emit(store, "renewed", session)


def update(store: Store, command: UpdateSession) -> None:
    """Set the number of slots that a peer offers, and clear `missed_claim`.

    That flag keeps tasks from being placed on the peer after a delegated claim for it was withdrawn.
    """
    session = store.session_of(command)
    store.sessions.touch(session.peer)
    session.slots = command.slots
    session.missed_claim = False


def close(store: Store, command: CloseSession) -> None:
    """Close a session gracefully, requeueing its attempts without counting a peer failure."""
    session = store.session_of(command)
    for task in held_by(store, session):
        requeue(store, task, "requeued", coded("peer.left", peer=session.peer))
    _drop_session(store, session, "closed")


def forget(store: Store, command: ForgetPeer) -> None:
    """Delete the records that name a departed temporary peer. `ProposalDedup` deletes its own."""
    peer = command.peer
    if peer in store.sessions.records:
        return
    store.now.peer_builds = {name: build for name, build in store.now.peer_builds.items() if name != peer}
    store.now.erased_disks = {name: disk for name, disk in store.now.erased_disks.items() if name != peer}
    for table in (store.pauses, store.breakers):
        if ("peer", peer) in table.records:
            table.drop(("peer", peer))
    for blob in sorted([blob for blob, record in store.blobs.records.items() if peer in record.holders]):
        store.blobs.touch(blob)
        del store.blobs.records[blob].holders[peer]
        store.output.changed_blobs.append(blob)


def expire(store: Store, expiry: Expiry) -> int:
    """End the sessions that the leader found overdue, except those that were opened again in the meantime.

    `expiry.revoked` lists the tickets of revoked lock holders whose lease has ended. Return the number of housekeeping
    steps that this counts as: one for each session, each of these tickets and each running attempt.
    """
    expire_clients(store, expiry)
    steps = len(expiry.clients) + len(expiry.revoked)
    if expiry.peer is None:
        return steps
    session = store.sessions.records.get(expiry.peer.id)
    if session is None or session.opened_index != expiry.peer.opened_index:
        return steps  # The peer's session has already ended, or was opened again.
    lost, is_correlated = _lose_session(store, session, "expired")
    assess(store, session, "silent", lost, is_correlated)  # This creates the report on the peer's failure.
    return steps + 1 + len(lost)


def _lose_session(store: Store, session: PeerSession, kind: str) -> tuple[list[Task], bool]:
    """Remove a session that ended unexpectedly, and recover its tasks (see `recover_lost_attempt`).

    Return those tasks, and whether the peer probably failed together with another peer. `kind` names the event that is
    emitted: "expired" or "replaced".
    """
    lost = held_by(store, session)
    is_correlated = record_peer_loss(store, session, lost)
    _drop_session(store, session, kind)
    return lost, is_correlated


def held_by(store: Store, session: PeerSession) -> list[Task]:
    """Return the tasks running under a session, in submission order."""
    return sorted(store.running.get(session.peer, {}).values(), key=lambda task: task.seq)


def _emit(store: Store, kind: str, session: PeerSession | OpenSession) -> None:
    store.output.events.append(SessionEvent(kind, session.peer, session.incarnation, store.now.stamp))
