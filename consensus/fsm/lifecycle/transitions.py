"""Task state transitions, and the fencing token check for commands sent on behalf of an attempt.

`tasks/endings.py` has the transitions to a terminal state, and `workflows/runs.py` chooses the state of a workflow that
suspends. `tasks/leases.py` requeues a task that was wrongly suspected of crashing peers, and
`reconciliation/adoption.py` applies results from a minority partition.

Invariants:
- Each transition is allowed by `scheduling.model.lifecycle`, appends one event to the task's timeline and emits one
  `TaskEvent`.
- An attempt can commit an outcome or save a checkpoint only while it is the task's running attempt. After a
  cancellation, timeout or lease expiry, its commands are rejected with `stale_fence`.
"""

import msgspec
from msgspec.structs import replace

from quorate.consensus.fsm.lifecycle.checkpoint_retention import describe_resume_point
from quorate.consensus.fsm.lifecycle.peer_failures import record_recovery
from quorate.consensus.fsm.records.coordination import attempt_lease
from quorate.consensus.fsm.records.core import StoppingAttempt
from quorate.consensus.fsm.resources.breakers import end_probe, start_probe
from quorate.consensus.fsm.resources.priority import find_overtaken, update_boost
from quorate.consensus.fsm.resources.rollouts import assign_variants
from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.store import (
    BLOCKED,
    HELD,
    READY,
    RUNNING,
    SCHEDULED,
    Store,
)
from quorate.consensus.fsm.store.tables import encode
from quorate.consensus.protocol.commands import Rejection
from quorate.consensus.protocol.commands.entry import AttemptCommand
from quorate.consensus.protocol.events import TaskEvent
from quorate.scheduling.messages import Detail, truncate
from quorate.scheduling.model.lifecycle import RETRIED_HOLDS, RETRYING
from quorate.scheduling.model.task import (
    MAX_TIMELINE_EVENTS,
    Task,
    TaskId,
    TimelineEvent,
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

    `kind` names the timeline event. The caller must have removed the task from the indexes of its previous state.
    A delay sets `not_before_ms` too, so that field is 0 only if the task has neither a delay nor a start time.
    """
    if task.pending_dependencies:
        task.state = BLOCKED
    elif task.not_before_ms and (start := _pending_start(store, task)):
        task.state = SCHEDULED
        task.due_ms, task.due_by_age = start
    else:
        _mark_ready(store, task)
    task.reason = ""
    store.enter(task)
    record_event(store, task, kind, "" if task.state is READY else str(task.state))


def _pending_start(store: Store, task: Task) -> tuple[int, bool] | None:
    """Return a task's due time and whether that is an age, or None if its delay or start time has passed.

    A delay is measured in the cluster's age (True), and a fixed start time in Unix time (False).
    """
    if task.runtime is not None and (until := task.runtime.delay.until_age):
        return (until, True) if until > store.age else None
    return (task.not_before_ms, False) if task.not_before_ms > store.scheduling_ms else None


def _mark_ready(store: Store, task: Task) -> None:
    """Set the fields of a task that becomes ready now, including those that decide its place in the ready queue.

    Its wait in the queue begins now. Its *boost* moves it ahead because of its dependents, deadline and failures.
    """
    task.state = READY
    task.due_ms = 0
    task.due_by_age = False
    task.ready_stamp = store.now.stamp
    task.ready_elapsed = store.now.elapsed
    if task.runtime is not None:
        # Clear the flags that applied only to the task's previous wait in the queue.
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
    """Move a scheduled task that is due, or a workflow that can continue, to the ready queue.

    `by_timer` says that a timer has made the task due. A workflow records this, because a peer takes only a limited
    number of the workflows that timers have woken, so that they leave room for other tasks.
    """
    store.tasks.touch(task.id)
    store.leave(task)
    _mark_ready(store, task)
    if by_timer and task.runtime is not None and task.runtime.has_journal:
        task.runtime.position = replace(task.runtime.position, is_woken_by_timer=True)
    # A stalled task keeps its reason while it is tried again, so that operators still see it.
    if task.reason not in RETRIED_HOLDS:
        task.reason = ""
    store.enter(task)
    record_event(store, task, "ready")


def start(store: Store, task: Task, peer: str, incarnation: int) -> None:
    """Start a new attempt of a ready task on a peer, with a new fencing token."""
    now = store.now
    store.tasks.touch(task.id)
    if store.ready.active_queues > 1:
        store.ready.charge(task)  # Several queues compete, so the start counts against this one's fair share.
    # Count the start against the task's throttle, and remove its expiry time, which only limits the first wait.
    if task.options is not None:
        store.throttle_index.start(task, now.elapsed)
        store.timers.stop_expiry(task)
    now.fence += 1
    # One in `PROMOTION_INTERVAL` starts moves the task that has been overtaken for longest to the front of its queue,
    # so that low priorities do not starve. The fencing token serves as the counter.
    overtaken = find_overtaken(store, task) if is_promotion_turn(now.fence) else None

    store.leave(task)
    task.state = RUNNING
    task.reason = ""
    task.peer = peer
    task.incarnation = incarnation
    task.attempt = task.started_attempts + 1
    task.fence = now.fence
    task.started_stamp = now.stamp
    if task.timeout_ms:
        # The peer enforces the timeout itself. This later timer revokes the attempt if the peer does not report it.
        task.due_ms = now.elapsed + task.timeout_ms + store.bounds.attempt_grace_ms
    store.enter(task)

    if overtaken is not None:
        _promote(store, overtaken)
    adjust_running(store, peer, 1)
    # Every start passes here, so each optional feature is skipped without a call while it is unused.
    if store.breaker_index.tripped:
        start_probe(store, task)
    if store.rollouts.records or task.runtime is not None:
        assign_variants(store, task)
    if store.peer_failures.recovering:
        record_recovery(store, task)
    record_event(store, task, "running", describe_resume_point(store, task.id) if store.checkpoints.records else "")


def _promote(store: Store, task: Task) -> None:
    """Move a ready task to the front of its queue."""
    with store.reorder(task):
        runtime = runtime_of(task)
        runtime.position = replace(runtime.position, is_promoted=True)


def adjust_running(store: Store, peer: str, change: int) -> None:
    """Add `change` to a peer's count of running attempts."""
    session = store.sessions.records.get(peer)
    if session is not None:
        store.sessions.touch(peer)
        session.running += change


def keep_until_stopped(store: Store, task: Task, *, needs_stack: bool) -> None:
    """Let a task's running attempt, if any, keep what it holds until its peer reports that the handler has stopped.

    Call this before a transition that does not result from the end of the handler. With `needs_stack`, the peer's
    report adds the handler's stack to the task's error.
    """
    session = store.sessions.records.get(task.peer) if task.state is RUNNING else None
    # Without the session in which the attempt has started, nobody would report the stop. An existing record in
    # `stopping` belongs to a handler that has not stopped yet, and replacing it would release that handler's resources.
    if session is None or session.incarnation != task.incarnation or task.id in store.stopping.records:
        return
    attempt = StoppingAttempt(
        task=task.id,
        fence=task.fence,
        peer=task.peer,
        incarnation=task.incarnation,
        namespace=task.namespace,
        throttle=None if task.throttle is None else task.throttle.key,
        unique_key=unique_key_of(task),
        requires={} if task.options is None else task.options.requires,
        # While the failure handler runs, the task's error describes an earlier attempt.
        needs_stack=needs_stack and not task.is_in_failure_handler,
        schedule=task.schedule,
    )
    store.stopping.put(attempt)


def stop(store: Store, task: Task) -> None:
    """Prepare a task for a state change by removing it from the indexes of its current state.

    If the task is running, this also frees its worker slot, ends its probe of a circuit breaker, and discards the tasks
    that the attempt has staged in batches, unless they are already committed. Housekeeping then releases the attempt's
    locks, unless `keep_until_stopped` was called first.

    The caller must set the new state and index the task again, or end it. `task.peer` is not cleared, because the next
    timeline event still records it.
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
            store.leases.orphan(attempt_lease(task))  # Housekeeping releases the attempt's locks and leased keys.
    elif task.state is SCHEDULED:
        task.reason = ""  # A reason such as `retrying` describes only the wait that ends now.
    task.due_ms = 0
    task.due_by_age = False


def _leave_peer(store: Store, task: Task, kind: str, detail: Detail) -> None:
    """Index a task in its new state, and clear its peer once the timeline event has recorded it."""
    store.enter(task)
    record_event(store, task, kind, detail)
    task.peer = ""
    task.incarnation = 0


def requeue(store: Store, task: Task, kind: str, detail: Detail) -> None:
    """Put a running task back in the ready queue, at the position that it had before it started."""
    stop(store, task)
    task.state = READY
    _leave_peer(store, task, kind, detail)


def quarantine(store: Store, task: Task, detail: Detail) -> None:
    """Hold a running task that is suspected of crashing peers."""
    stop(store, task)
    task.state = HELD
    task.reason = "quarantined"
    _leave_peer(store, task, "quarantined", detail)


def reschedule(store: Store, task: Task, delay_ms: int, kind: str, detail: Detail) -> None:
    """Take a task from its peer, and schedule another attempt after `delay_ms`.

    `kind` and `detail` describe the timeline event. `kind` is `retrying`, `snoozed` or, if a peer was lost, `requeued`.
    """
    stop(store, task)
    mark_delayed(task, store.age + delay_ms)
    task.reason = "" if kind == "snoozed" else RETRYING
    _leave_peer(store, task, kind, detail)


def park(store: Store, task: Task, detail: Detail) -> None:
    """Hold an unfinished task until an operator intervenes."""
    stop(store, task)
    task.state = HELD
    task.reason = NEEDS_INTERVENTION
    _leave_peer(store, task, "parked", detail)


def end_attempt(store: Store, task: Task, kind: str, detail: Detail) -> None:
    """Index a task in its new state, record the event `kind` and clear the task's peer.

    This is the last step when a workflow suspends or restarts, or when a task moves on to its failure handler. The
    caller must have called `stop` and set `task.state`. Unlike with `requeue`, a task that is now ready counts as
    having become ready at this moment.
    """
    if task.state is READY:
        _mark_ready(store, task)
    _leave_peer(store, task, kind, detail)


def live_task(store: Store, task: TaskId) -> Task:
    """Return an unfinished task, or reject the command."""
    if task in store.tasks.records:
        return store.tasks.records[task]
    if task in store.history.tombstones.records:
        raise Rejection("already_ended.task", task=task, state=store.history.tombstones.records[task].state)
    raise Rejection("not_found.task", task=task)


def _without_oldest(timeline: bytes) -> bytes:
    """Return an encoded task timeline without its oldest event.

    The timeline must be full, which means that it consists of `MAX_TIMELINE_EVENTS` concatenated msgpack values. It is
    decoded as a list by prepending an array header: the byte 0xdc, followed by that length in two bytes.
    """
    try:
        events = _timeline_decoder.decode(b"\xdc" + MAX_TIMELINE_EVENTS.to_bytes(2, "big") + timeline)
    except msgspec.MsgspecError:
        return b""  # A record from a command can have a damaged timeline, and applying an entry must not raise.
    return timeline[len(bytes(events[0])) :]


def check_fence(store: Store, command: AttemptCommand) -> Task:
    """Return the task of a command, or reject the command unless it has the token of the task's running attempt."""
    task = store.tasks.records.get(command.task)
    if task is None or task.state is not RUNNING or task.fence != command.fence:
        raise Rejection("stale_fence", field="fence", fence=command.fence, task=command.task)
    return task


def mark_delayed(task: Task, until_age: int) -> None:
    """Make a task `scheduled` until an age of the cluster. The caller must have called `stop`, and must index it."""
    task.state = SCHEDULED
    task.due_ms = until_age
    task.due_by_age = True
