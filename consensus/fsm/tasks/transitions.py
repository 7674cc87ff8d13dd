"""Task state transitions, and the fencing token check for commands sent on behalf of an attempt.

Two transitions are implemented elsewhere. `leases` requeues a task that was wrongly suspected of crashing peers, and
`reconciliation.adoption` applies results from a minority partition.

Invariants:
- Each transition is allowed by `scheduling.model.lifecycle`, appends one event to the task's timeline and emits one
  `TaskEvent`.
- An attempt can commit an outcome or save a checkpoint only while it is the task's running attempt. After a
  cancellation, timeout or lease expiry, its commands are rejected with `stale_fence`.
"""

import msgspec
from msgspec.structs import replace

from quorate.consensus.fsm.records.coordination import attempt_lease
from quorate.consensus.fsm.records.core import NotifyState, StoppingAttempt, Tombstone
from quorate.consensus.fsm.records.workflows import AbandonedChildren, WorkflowRecord
from quorate.consensus.fsm.resources.breakers import end_probe, start_probe
from quorate.consensus.fsm.resources.priority import find_overtaken, record_run_time, update_boost
from quorate.consensus.fsm.resources.rollouts import assign_variants
from quorate.consensus.fsm.store import archive, journals, retention, unread_signals
from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.store import (
    BLOCKED,
    CANCELLED,
    COMPLETE,
    FAILED,
    HELD,
    PENDING,
    READY,
    RUNNING,
    SCHEDULED,
    SUCCEEDED,
    Store,
)
from quorate.consensus.fsm.store.tables import encode
from quorate.consensus.fsm.tasks.checkpoint_retention import describe_resume_point, discard_unneeded
from quorate.consensus.fsm.tasks.peer_failures import close_plan, record_recovery
from quorate.consensus.fsm.tasks.tombstones import drop_if_unused
from quorate.consensus.protocol.commands import FinishedDependency, Rejection
from quorate.consensus.protocol.commands.entry import AttemptCommand
from quorate.consensus.protocol.events import TaskEvent
from quorate.conversion.blobs import BlobId, find_blobs
from quorate.scheduling.messages import Detail, truncate
from quorate.scheduling.model.failures import list_causes, retry_point_of
from quorate.scheduling.model.journal import TEXT_MAX, Ended, JournalEvent
from quorate.scheduling.model.lifecycle import RETRIED_HOLDS, RETRYING
from quorate.scheduling.model.task import (
    MAX_TIMELINE_EVENTS,
    State,
    Task,
    TaskError,
    TaskId,
    TimelineEvent,
    all_arguments,
    total_args_bytes,
    unique_key_of,
)
from quorate.scheduling.policy.priority import is_promotion_turn

DETAIL_CHARS = 200
NEEDS_INTERVENTION = "needs_intervention"
"""The `reason` of a task that a recovery strategy has held for an operator."""
CUSTOM_EVENT = "event"
"""Event kind of the custom events that handlers emit."""


_timeline_decoder = msgspec.msgpack.Decoder(list[msgspec.Raw])


def record_event(store: Store, task: Task, kind: str, detail: Detail = "") -> None:
    """Append an event to the task's timeline and publish it to the event stream.

    A long `detail` is truncated. Events that handlers emit are exempt, because their size has already been checked.
    """
    stamp = store.now.stamp
    if detail and kind != CUSTOM_EVENT:
        detail = truncate(detail, DETAIL_CHARS)
    if task.event_count >= MAX_TIMELINE_EVENTS:
        task.timeline = _without_oldest(task.timeline)
    task.timeline += encode(TimelineEvent(kind, stamp, task.attempt, task.peer, detail))
    task.event_count += 1
    store.output.events.append(
        TaskEvent(
            kind,
            task.id,
            task.namespace,
            task.queue,
            task.handler,
            task.state,
            stamp,
            task.attempt,
            task.fence,
            task.peer,
            task.incarnation,
            detail,
            task,
        )
    )


def enqueue(store: Store, task: Task, kind: str) -> None:
    """Move a task to `blocked`, `scheduled` or `ready`, according to its dependencies and start time.

    The caller must have removed the task from the indexes of its previous state.
    """
    if task.pending_dependencies:
        task.state = BLOCKED
    elif task.not_before_ms and (start := _pending_start(store, task)):
        task.state, (task.due_ms, task.due_by_age) = SCHEDULED, start
    else:
        _mark_ready(store, task)
    task.reason = ""
    store.enter(task)
    record_event(store, task, kind, "" if task.state is READY else str(task.state))


def _pending_start(store: Store, task: Task) -> tuple[int, bool] | None:
    """Return `due_ms` and `due_by_age` for a task whose delay or start time has not passed."""
    if task.runtime is not None and (until := task.runtime.delay.until_age):
        return (until, True) if until > store.age else None
    return (task.not_before_ms, False) if task.not_before_ms > store.scheduling_ms else None


def _mark_ready(store: Store, task: Task) -> None:
    task.state, task.due_ms, task.due_by_age = READY, 0, False
    task.ready_stamp, task.ready_elapsed = store.now.stamp, store.now.elapsed
    if task.runtime is not None:
        task.runtime.position = task.runtime.position.for_next_wait()
    update_boost(store, task)


def submit_held(store: Store, task: Task) -> None:
    """Put a new task into the `held` state, as its submitter or an outbox requested."""
    task.state = HELD
    store.enter(task)
    record_event(store, task, "submitted", "held")


def unblock(store: Store, task: Task) -> None:
    """Unblock a task whose dependencies have all ended."""
    store.tasks.touch(task.id)
    store.leave(task)
    enqueue(store, task, "scheduled" if _pending_start(store, task) else "ready")


def make_ready(store: Store, task: Task, *, by_timer: bool = False) -> None:
    """Move a scheduled task that is due, or a workflow that can continue, to the ready queue."""
    store.tasks.touch(task.id)
    store.leave(task)
    _mark_ready(store, task)
    if by_timer and task.runtime is not None and task.runtime.has_journal:
        task.runtime.position = replace(task.runtime.position, is_woken_by_timer=True)
    task.reason = task.reason if task.reason in RETRIED_HOLDS else ""
    store.enter(task)
    record_event(store, task, "ready")


def start(store: Store, task: Task, peer: str, incarnation: int) -> None:
    """Start a new attempt of a ready task on a peer, with a new fencing token."""
    now = store.now
    store.tasks.touch(task.id)
    if store.ready.active > 1:
        store.ready.charge(task)
    if task.options is not None:
        store.throttle_index.start(task, now.elapsed)
        store.timers.stop_expiry(task)
    now.fence += 1
    overtaken = find_overtaken(store, task) if is_promotion_turn(now.fence) else None
    store.leave(task)
    task.state, task.reason, task.peer, task.incarnation = RUNNING, "", peer, incarnation
    task.attempt, task.fence, task.started_stamp = task.started_attempts + 1, now.fence, now.stamp
    if task.timeout_ms:
        task.due_ms = now.elapsed + task.timeout_ms + store.bounds.attempt_grace_ms
    store.enter(task)
    if overtaken is not None:
        with store.reorder(overtaken):
            runtime = runtime_of(overtaken)
            runtime.position = replace(runtime.position, is_promoted=True)
    adjust_running(store, peer, 1)
    if store.breaker_index.tripped:
        start_probe(store, task)
    if store.rollouts.records or task.runtime is not None:
        assign_variants(store, task)
    if store.peer_failures.recovering:
        record_recovery(store, task)
    record_event(store, task, "running", describe_resume_point(store, task.id) if store.checkpoints.records else "")


def adjust_running(store: Store, peer: str, change: int) -> None:
    """Add `change` to a peer's count of running attempts."""
    session = store.sessions.records.get(peer)
    if session is not None:
        store.sessions.touch(peer)
        session.running += change


def keep_until_stopped(store: Store, task: Task, *, needs_stack: bool) -> None:
    """Let a task's running attempt, if any, keep what it holds until its peer reports that the handler has stopped.

    Call this before a transition that does not result from the end of the handler.
    """
    session = store.sessions.records.get(task.peer) if task.state is RUNNING else None
    if session is None or session.incarnation != task.incarnation or task.id in store.stopping.records:
        return
    options = task.options
    attempt = StoppingAttempt(
        task.id,
        task.fence,
        task.peer,
        task.incarnation,
        task.namespace,
        None if task.throttle is None else task.throttle.key,
        unique_key_of(task),
        {} if options is None else options.requires,
        # While the failure handler runs, the task's error describes an earlier attempt.
        needs_stack and not (task.runtime is not None and task.runtime.failure_handler.is_active),
        schedule=task.schedule,
    )
    store.stopping.put(attempt)


def stop(store: Store, task: Task) -> None:
    """Prepare a task for a state change by removing it from the indexes of its current state.

    If it is running, also release its worker slot and, unless the attempt is stopping, its locks.
    The tasks that it has staged in batches are discarded unless they are committed. `task.peer` is not cleared.
    """
    store.tasks.touch(task.id)
    store.leave(task)
    if task.state is RUNNING:
        adjust_running(store, task.peer, -1)
        if store.staging.attempts.records:
            store.staging.decide(task.id, "discarded")
        if store.breaker_index.tripped:
            end_probe(store, task)
        if (store.leases.requests or store.leases.keys) and task.id not in store.stopping.records:
            store.leases.orphan(attempt_lease(task))
    elif task.state is SCHEDULED:
        task.reason = ""
    task.due_ms, task.due_by_age = 0, False


def _leave_peer(store: Store, task: Task, kind: str, detail: Detail) -> None:
    """Index a task in its new state, and clear its peer once the timeline event has recorded it."""
    store.enter(task)
    record_event(store, task, kind, detail)
    task.peer, task.incarnation = "", 0


def requeue(store: Store, task: Task, kind: str, detail: Detail) -> None:
    """Put a running task back in the ready queue, at the position that it had before it started."""
    stop(store, task)
    task.state = READY
    _leave_peer(store, task, kind, detail)


def quarantine(store: Store, task: Task, detail: Detail) -> None:
    """Hold a running task that is suspected of crashing peers."""
    stop(store, task)
    task.state, task.reason = HELD, "quarantined"
    _leave_peer(store, task, "quarantined", detail)


def reschedule(store: Store, task: Task, delay_ms: int, kind: str, detail: Detail) -> None:
    """Schedule another attempt after `delay_ms`. `kind` is `retrying`, `snoozed` or, if a peer was lost, `requeued`."""
    stop(store, task)
    task.state, task.due_ms, task.due_by_age = SCHEDULED, store.age + delay_ms, True
    task.reason = "" if kind == "snoozed" else RETRYING
    _leave_peer(store, task, kind, detail)


def park(store: Store, task: Task, detail: Detail) -> None:
    """Hold an unfinished task until an operator intervenes."""
    stop(store, task)
    task.state, task.reason = HELD, NEEDS_INTERVENTION
    _leave_peer(store, task, "parked", detail)


def end_attempt(store: Store, task: Task, kind: str, detail: Detail) -> None:
    """Complete a suspension, a restart or the change to the failure handler, after `stop` and the change of state."""
    if task.state is READY:
        _mark_ready(store, task)
    _leave_peer(store, task, kind, detail)


def deliver(store: Store, record: WorkflowRecord, event: JournalEvent) -> None:
    """Append an event to an open journal, and wake the workflow if it is suspended and not held."""
    journals.announce(store, record, event)
    if record.waiting_for is not None and (task := store.tasks.records[record.task]).state in (SCHEDULED, BLOCKED):
        make_ready(store, task)


def hand_over_signals(store: Store, task: Task, state: State) -> None:
    """Settle the updates of a workflow that is about to end, and pass its unread signals with start to the next run."""
    record = journals.find_open(store, task.id)
    if record is None or not record.signals:
        return
    deliver_signals(store, unread_signals.hand_over(store, task, record, state))


def deliver_signals(store: Store, handover: unread_signals.Handover | None) -> None:
    if handover is not None:
        for signal in handover.signals:
            deliver(store, handover.receiver, signal)


def outcome_of(store: Store, task: Task) -> Ended:
    """Describe an ended task for the journal of its workflow."""
    namespace = "" if task.lineage is None or task.lineage.parent_namespace == task.namespace else task.namespace
    error = task.error if task.state is FAILED else None
    failed_calls = () if error is None else list_causes(task)
    if namespace:
        failed_calls = failed_calls[-1:]  # The caller may have no access to the calls of a workflow there.
    record = store.workflows.journals.records.get(task.id)
    has_restarted = record is not None and record.restarts > 0  # Its journal no longer shows the earlier calls.
    return Ended(
        task.id,
        task.result,
        error,
        peer=task.peer[:TEXT_MAX],
        namespace=namespace[:TEXT_MAX],
        failed_calls=failed_calls,
        has_completed_calls=task.state is not SUCCEEDED and (has_restarted or bool(retry_point_of(task).completed)),
    )


def end_call(store: Store, parent: TaskId, outcome: Ended) -> None:
    """Give the outcome of a task to its parent, if that is a workflow that waits for it.

    The outcome is withheld while the task's handler or one of its abandoned descendants may still run, so that no
    compensation overtakes them.
    """
    call: tuple[TaskId, Ended] | None = (parent, outcome)
    while call is not None:
        parent, child = call[0], call[1].call
        record, abandoned = store.workflows.journals.records.get(parent), store.workflows.abandoned.records.get(parent)
        is_awaited = record is not None and child in record.children
        is_earlier = record is not None and child in record.earlier_children
        if not (is_awaited or is_earlier) and (abandoned is None or child not in abandoned.children):
            return
        if withhold_outcome(store, child, call):
            return
        if record is not None and is_awaited:
            store.workflows.journals.touch(parent)
            record.children.remove(child)
            deliver(store, record, call[1])
        elif record is not None and is_earlier:
            store.workflows.journals.touch(parent)
            record.earlier_children.remove(child)
        call = None if abandoned is None else _forget_abandoned(store, abandoned, child)


def withhold_outcome(store: Store, task: TaskId, call: tuple[TaskId, Ended]) -> bool:
    """Store an outcome with whatever a task has left running. Return False if nothing is left."""
    for table in (store.stopping, store.workflows.abandoned):
        if task in table.records:
            table.touch(task)
            table.records[task].call = call
            return True
    return False


def _forget_abandoned(store: Store, abandoned: AbandonedChildren, child: TaskId) -> tuple[TaskId, Ended] | None:
    """Note that a child has stopped. If it was the last one, return the withheld outcome of its workflow."""
    store.workflows.abandoned.touch(abandoned.parent)
    store.throttle_index.suspect(abandoned.parent)
    abandoned.children = [each for each in abandoned.children if each != child]
    return None if abandoned.children else store.workflows.abandoned.drop(abandoned.parent).call


def live_task(store: Store, task: TaskId) -> Task:
    """Return an unfinished task, or reject the command."""
    if task in store.tasks.records:
        return store.tasks.records[task]
    if task in store.history.tombstones.records:
        raise Rejection("already_ended.task", task=task, state=store.history.tombstones.records[task].state)
    raise Rejection("not_found.task", task=task)


def succeed(store: Store, task: Task, result: bytes) -> None:
    record_run_time(store, task)
    stop(store, task)
    task.result, task.error = result, None
    _end(store, task, SUCCEEDED, "")


def fail(store: Store, task: Task, error: TaskError, reason: str) -> None:
    """Fail an unfinished task permanently, whether it is running or waiting."""
    stop(store, task)
    task.error, task.reason = error, reason
    _end(store, task, FAILED, reason or error.type)


def cancel(store: Store, task: Task, reason: str, *, has_stopped: bool = False) -> None:
    if not has_stopped:
        keep_until_stopped(store, task, needs_stack=True)
    stop(store, task)
    task.reason = reason[:DETAIL_CHARS]
    _end(store, task, CANCELLED, reason)


def _end(store: Store, task: Task, state: State, detail: Detail) -> None:
    """Move a task to a terminal state, and queue its final record to be written to the task history."""
    if task.runtime is not None:
        close_plan(task, "ended")
    task.state, task.ended_stamp = state, store.now.stamp
    if task.lineage is not None:
        _note_caller(store, task, task.lineage.parent)
    record_event(store, task, str(state), detail)
    if store.workflows.journals.records or store.workflows.abandoned.records:
        hand_over_signals(store, task, state)
        journals.close(store, task, has_succeeded=state is SUCCEEDED)
        store.throttle_index.suspect(task.id)
        if task.lineage is not None:
            end_call(store, task.lineage.parent, outcome_of(store, task))
    if store.checkpoints.records:
        discard_unneeded(store, task.id, state)
    if store.peer_failures.recovering:
        record_recovery(store, task)
    store.tasks.drop(task.id)
    store.detach(task)
    if store.unique_keys.waiting and (unique_key := unique_key_of(task)) is not None:
        store.pass_on_unique_key(unique_key)
    dependencies = _keep_dependencies(store, task) if state is FAILED else []
    task.is_failure = retention.is_failure_row(task)
    archived_blobs = archive.save(store, task, dependencies)
    _add_row(store, task, archived_blobs, PENDING if task.id in store.graph.dependents else COMPLETE)
    for dependency in task.after:
        store.stale_priorities[dependency] = None
        drop_if_unused(store, dependency)


def _note_caller(store: Store, task: Task, parent: TaskId) -> None:
    """Record in an ending task whether a workflow waits for it, or has ended and will ask for it when it is retried."""
    record, abandoned = journals.find_open(store, parent), store.workflows.abandoned.records.get(parent)
    is_awaited = record is not None and task.id in record.children
    is_abandoned = abandoned is not None and task.id in abandoned.children
    if task.state is FAILED and (is_awaited or is_abandoned):
        runtime_of(task).failed_while_awaited = not runtime_of(task).is_ignored
    elif task.state is SUCCEEDED and is_abandoned:
        runtime_of(task).is_needed_for_retry = True


def _keep_dependencies(store: Store, task: Task) -> list[FinishedDependency]:
    """Return the outcomes that let a failed task run, and retain the dependencies that have no such outcome yet."""
    if task.id in store.graph.dependents:
        runtime_of(task).is_needed_for_retry = True  # Its dependents can be retried long after this task.
    outcomes = []
    for dependency in task.after:
        # Neither record exists if a minority partition's failure replaces the outcome of an old task.
        unfinished, ended = store.tasks.records.get(dependency), store.history.tombstones.records.get(dependency)
        if unfinished is not None:
            store.tasks.touch(dependency)
            runtime_of(unfinished).is_needed_for_retry = True
        elif ended is not None and (ended.state is SUCCEEDED or task.run_after_failure):
            producer = ended.producer if (record := ended.record) is None else record.producer
            outcomes.append(FinishedDependency(ended.id, ended.state, ended.result, producer))
    return outcomes


def replace_row(store: Store, task: Task) -> None:
    """Store a changed copy of an ended task. Rows of the history never change, so the task gets a new one."""
    tombstone, old = store.history.tombstones.records.get(task.id), store.history.blob_rows.records.get(task.end_seq)
    retention.delete_rows(store, retention.footprint_of(task))
    blobs = [] if old is None else old.blobs
    if tombstone is None:
        _add_row(store, task, blobs, COMPLETE)
    else:
        _add_row(store, task, blobs, tombstone.notify_state, tombstone.notified_seq)


def _add_row(
    store: Store, task: Task, archived_blobs: list[BlobId], notify_state: NotifyState, notified_seq: int = 0
) -> None:
    """Give an ended task a new row in the history, and the tombstone that stays in the replicated state for a while."""
    now = store.now
    now.end_seq += 1
    follows_archive = task.archive is not None and not task.end_seq
    task.end_seq, task.ended_age = now.end_seq, retention.current_age(store)
    payload_bytes = retention.payload_bytes(task)
    task.history_bytes = retention.estimate_task_bytes(task, payload_bytes)
    result, task.result = task.result, None
    packed = encode(task)
    task.result = result
    handled = task.runtime.failure_handler.result if task.runtime is not None else None
    args_bytes = len(task.args) if task.options is None else total_args_bytes(task)
    tombstone = Tombstone(
        task.id,
        task.seq,
        task.namespace,
        task.key,
        task.digest,
        task.state,
        result,
        now.index,
        task.end_seq,
        archive.removal_time(store),
        args_bytes + len(result or b"") + len(handled or b""),
        packed,
        notify_state,
        notified_seq,
        payload_bytes,
    )
    store.history.tombstones.put(tombstone)
    store.output.ended.append(task)
    retention.count_rows(store, retention.footprint_of(task), starts_block=not follows_archive)
    if store.blobs.records:
        blobs = find_blobs(b"".join([all_arguments(task), result or b"", handled or b""]))
        retention.retain_blobs(store, task.id, retention.footprints_of(task), [*blobs, *archived_blobs])
    retention.enforce_limits(store)


def _without_oldest(timeline: bytes) -> bytes:
    """Return an encoded task timeline without its oldest event.

    The timeline consists of concatenated msgpack values, so it is decoded as a list by prepending an array header.
    """
    try:
        events = _timeline_decoder.decode(b"\xdc" + MAX_TIMELINE_EVENTS.to_bytes(2, "big") + timeline)
    except msgspec.MsgspecError:
        return b""
    return timeline[len(bytes(events[0])) :]


def check_fence(store: Store, command: AttemptCommand) -> Task:
    """Return the task of a command, or reject the command unless it has the token of the task's running attempt."""
    task = store.tasks.records.get(command.task)
    if task is None or task.state is not RUNNING or task.fence != command.fence:
        raise Rejection("stale_fence", field="fence", fence=command.fence, task=command.task)
    return task
