"""Task state transitions, and the fencing token check for commands sent on behalf of an attempt.

The packages above decide which transition applies, and call one function of this module.

Invariants:
- A transition is complete. It marks the task as changed, frees what its running attempt holds, moves the task between
  the indexes, appends one event to its timeline and emits one `TaskEvent`. `kind` and `detail` describe that event.
  Only `end` and `reinstate` leave a part of this to their callers.
- An attempt can commit an outcome or save a checkpoint only while it is the task's running attempt. After a
  cancellation, timeout or lease expiry, its commands are rejected with `stale_fence`.
"""

from collections.abc import Iterator
from contextlib import contextmanager

import msgspec
from msgspec.structs import replace

from quorate.consensus.fsm.history import archive
from quorate.consensus.fsm.lifecycle import timers
from quorate.consensus.fsm.lifecycle.checkpoint_retention import describe_resume_point
from quorate.consensus.fsm.lifecycle.peer_failures import record_recovery
from quorate.consensus.fsm.records.coordination import attempt_lease
from quorate.consensus.fsm.records.core import PeerSession, StoppingAttempt
from quorate.consensus.fsm.resources.breakers import end_probe, start_probe
from quorate.consensus.fsm.resources.priority import find_overtaken, update_boost
from quorate.consensus.fsm.resources.rollouts import assign_variants
from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.store import BLOCKED, HELD, READY, RUNNING, SCHEDULED, Store
from quorate.consensus.fsm.store.tables import encode
from quorate.consensus.protocol.commands import Rejection
from quorate.consensus.protocol.commands.entry import AttemptCommand
from quorate.consensus.protocol.commands.reconciliation import OfflineResult
from quorate.consensus.protocol.events import TaskEvent
from quorate.scheduling.messages import Detail, truncate
from quorate.scheduling.model.lifecycle import RETRIED_HOLDS
from quorate.scheduling.model.runtime import FailureHandlerRun, TaskRuntime
from quorate.scheduling.model.task import (
    MAX_TIMELINE_EVENTS,
    NewTask,
    State,
    Task,
    TaskId,
    TimelineEvent,
    unique_key_of,
)
from quorate.scheduling.model.task_fields import copy_runtime_for_retry
from quorate.scheduling.policy.priority import is_promotion_turn

DETAIL_CHARS = 200
NEEDS_INTERVENTION = "needs_intervention"
"""The `reason` of a task that a recovery strategy has held for an operator."""
QUARANTINED = "quarantined"
"""The `reason` of a task that is held because it is suspected of crashing peers."""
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


def admit(store: Store, task: Task, kind: str, *, is_held: bool = False) -> None:
    """Add a new or retried task to the unfinished tasks, and start its total timeout."""
    if task.options is not None:
        timers.start_total_timeout(store, task)
    archive.drop_copy(store, task.id)  # The ID may have belonged to a task that has left the history.
    store.tasks.put(task)
    store.attach(task)
    if is_held:
        task.state = HELD
        _enter(store, task, kind, "held")
    else:
        _enqueue(store, task, kind)


def _enqueue(store: Store, task: Task, kind: str) -> None:
    """Make a task that has left its state `blocked`, `scheduled` or `ready`, by its dependencies and start time.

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
    task.ready_stamp = store.now.stamp
    task.ready_elapsed = store.now.elapsed
    if task.runtime is not None:
        # Clear the flags that applied only to the task's previous wait in the queue.
        task.runtime.position = task.runtime.position.for_next_wait()
    update_boost(store, task)


def unblock(store: Store, task: Task) -> None:
    """Unblock a task whose dependencies have all ended."""
    _leave(store, task)
    _enqueue(store, task, "scheduled" if _pending_start(store, task) else "ready")


def release(store: Store, task: Task, not_before_ms: int | None) -> None:
    """Queue a held or stalled task at an operator's request. A start time replaces any earlier one or any delay."""
    _leave(store, task)
    timers.end_stall(store, task)
    task.peer_failures = 0  # A quarantined task would otherwise be held again after a single further crash.
    if task.reason == NEEDS_INTERVENTION:
        # The task was held instead of failed, so it needs new retries and a new total timeout.
        task.failures = 0
        timers.restart_total_timeout(store, task)
    if not_before_ms is not None:
        task.not_before_ms = not_before_ms
        if task.runtime is not None:
            task.runtime.delay = replace(task.runtime.delay, until_age=0)
    _enqueue(store, task, "made_ready")
    store.throttle_index.suspect(task.id)  # Its new wait may complete a deadlock.


@contextmanager
def debounce(store: Store, task: Task, new: NewTask) -> Iterator[None]:
    """Let the caller copy a later submission into a waiting task, and then restart its timers and queue it again.

    The task is in no index during the block, so any field may change.
    """
    _leave(store, task)
    store.detach(task)
    yield
    timers.apply_submission(store, task, new)
    timers.start_total_timeout(store, task)
    store.attach(task)
    if task.state is READY and runtime_of(task).delay.until_age <= store.age:
        # The task keeps its place in the queue, or else steady submissions would keep it behind a backlog forever.
        update_boost(store, task)  # A deadline can move a task ahead in its queue, and the deadline may have changed.
        _enter(store, task, "debounced", "")
    else:
        _enqueue(store, task, "debounced")


def make_ready(store: Store, task: Task, kind: str = "ready", detail: Detail = "", *, by_timer: bool = False) -> None:
    """Put a task that is due, or a workflow that can continue, in the ready queue. Its wait there begins now.

    `by_timer` says that a timer has made the task due. A workflow records this, because a peer takes only a limited
    number of the workflows that timers have woken, so that they leave room for other tasks.
    """
    _leave(store, task)
    _mark_ready(store, task)
    if by_timer and task.runtime is not None and task.runtime.has_journal:
        task.runtime.position = replace(task.runtime.position, is_woken_by_timer=True)
    # A stalled task keeps its reason while it is tried again, so that operators still see it.
    if task.reason not in RETRIED_HOLDS:
        task.reason = ""
    _enter(store, task, kind, detail)


def start(store: Store, task: Task, session: PeerSession) -> None:
    """Start a new attempt of a ready task on a peer, with a new fencing token."""
    now = store.now
    store.tasks.touch(task.id)
    if store.ready.active_queues > 1:
        store.ready.charge(task)  # Several queues compete, so the start counts against this one's fair share.
    # Count the start against the task's throttle, and remove its expiry time, which only limits the first wait.
    if task.options is not None:
        store.throttle_index.start(task, now.elapsed)
        timers.stop_expiry(store, task)
    now.fence += 1
    # One in `PROMOTION_INTERVAL` starts moves the task that has been overtaken for longest to the front of its queue,
    # so that low priorities do not starve. The fencing token serves as the counter.
    overtaken = find_overtaken(store, task) if is_promotion_turn(now.fence) else None

    store.leave(task)
    task.state = RUNNING
    task.reason = ""
    task.peer = session.peer
    task.incarnation = session.incarnation
    task.attempt = task.started_attempts + 1
    task.fence = now.fence
    task.started_stamp = now.stamp
    if task.timeout_ms:
        # The peer enforces the timeout itself. This later timer revokes the attempt if the peer does not report it.
        task.due_ms = now.elapsed + task.timeout_ms + store.bounds.attempt_grace_ms
    store.enter(task)

    if overtaken is not None:
        _promote(store, overtaken)
    store.sessions.touch(session.peer)
    session.running += 1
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


def _adjust_running(store: Store, peer: str, change: int) -> None:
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


def requeue(store: Store, task: Task, kind: str, detail: Detail) -> None:
    """Put a running or quarantined task back in the ready queue, at the position that it had before it started."""
    _leave(store, task)
    task.state = READY
    task.reason = ""
    _enter(store, task, kind, detail)


def withdraw(store: Store, task: Task, detail: Detail) -> None:
    """Requeue a claimed task whose attempt has never begun, and refund that start to its throttle."""
    store.throttle_index.refund_start(task)
    requeue(store, task, "withdrawn", detail)
    task.started_stamp = 0  # This marks the attempt as never started, so the next one reuses its number.


def reschedule(store: Store, task: Task, delay_ms: int, kind: str, detail: Detail, *, reason: str = "") -> None:
    """End a task's attempt, and schedule another one after `delay_ms` of the cluster's age."""
    _leave(store, task)
    task.state = SCHEDULED
    task.reason = reason
    task.due_ms = store.age + delay_ms
    task.due_by_age = True
    _enter(store, task, kind, detail)


def block(store: Store, task: Task, kind: str, detail: Detail) -> None:
    """End the attempt of a workflow that only an event can wake."""
    _leave(store, task)
    task.state = BLOCKED
    _enter(store, task, kind, detail)
    store.throttle_index.suspect(task.id)  # Its new wait may complete a deadlock.


def hold(store: Store, task: Task, kind: str, detail: Detail, *, reason: str) -> None:
    """Hold an unfinished task until an operator releases it."""
    _leave(store, task)
    task.state = HELD
    task.reason = reason
    _enter(store, task, kind, detail)


@contextmanager
def start_failure_handler(store: Store, task: Task, detail: Detail) -> Iterator[None]:
    """Queue a failed task to run its failure handler, ignoring the task's dependencies, total timeout and expiry.

    The block runs before the task becomes ready, and sees the failure handler as its current handler.
    """
    _leave(store, task)
    timers.stop_total_timeout(store, task)
    timers.stop_expiry(store, task)
    runtime_of(task).failure_handler = FailureHandlerRun(is_active=True)
    task.failures = 0  # From here on, this counts the failures of the failure handler.
    task.pending_dependencies = 0
    yield
    _mark_ready(store, task)
    task.reason = ""
    _enter(store, task, "failing", detail)


def end(store: Store, task: Task, state: State, reason: str) -> None:
    """Give an unfinished task a terminal state. `tasks/endings.py` then records the event and removes the task."""
    _leave(store, task)
    task.state = state
    task.reason = reason
    task.ended_stamp = store.now.stamp


def reinstate(store: Store, task: Task, ended: Task) -> None:
    """Add `task`, the new record of `ended`, to the unfinished tasks without an event, for `start_offline`."""
    if ended.runtime is not None:
        task.runtime = _copy_runtime(ended.runtime)
    task.state = HELD  # Keep the task out of the ready queue.
    store.tasks.put(task)
    store.attach(task)
    store.enter(task)


def start_offline(store: Store, task: Task, offline_result: OfflineResult, detail: Detail) -> None:
    """Make the attempt from a minority partition the running attempt of its task, in place of any other."""
    # The handler of a replaced attempt may still run, so it keeps its locks and resources until it has stopped.
    keep_until_stopped(store, task, needs_stack=False)
    _leave(store, task)
    timers.stop_expiry(store, task)
    if task.is_in_failure_handler:
        # The uploaded attempt has run the task's own handler, which may have another throttle.
        store.throttle_index.adjust(task, -1)
        old = runtime_of(task)
        task.runtime = _copy_runtime(old)
        # The task has not ended, so it is still indexed by these fields.
        task.runtime.held_throttle = old.held_throttle
        task.runtime.key_turn = old.key_turn
        task.runtime.is_cancelling = old.is_cancelling
        store.throttle_index.adjust(task, 1)
    now = store.now
    now.fence += offline_result.attempts  # One token per attempt preserves `task.attempt <= task.fence`.
    # If the first attempt has a fencing token, it started before the network partition and is already counted.
    uncounted_attempts = offline_result.attempts - 1 if offline_result.fence else offline_result.attempts
    # `started_attempts` omits a withdrawn claim, so the sum can be below `task.attempt`, which must never decrease.
    task.attempt = max(task.attempt, task.started_attempts + uncounted_attempts)
    task.delegated = False
    task.failures += offline_result.attempts - 1  # All attempts before the last one have failed.
    task.state = RUNNING
    task.reason = ""
    # The attempt has already run, so the task waits for no dependency, and the attempt belongs to no current process
    # (incarnation) of its peer.
    task.pending_dependencies = 0
    task.peer = offline_result.peer
    task.incarnation = 0
    task.fence = now.fence
    task.started_stamp = offline_result.started_stamp
    # A stamp of 0 would mean that the attempt did not run in a minority partition.
    runtime_of(task).island_stamp = max(1, offline_result.ended_stamp)
    store.enter(task)
    _adjust_running(store, task.peer, 1)
    record_event(store, task, "reconciled", detail)


def _copy_runtime(old: TaskRuntime) -> TaskRuntime:
    """Return the runtime state of a task whose failure or other outcome an offline attempt replaces.

    That attempt is not a manual retry, so the time limits run on, and a workflow has still received the failure.
    """
    runtime = copy_runtime_for_retry(old)
    runtime.limits = old.limits.without_expiry()
    runtime.failed_while_awaited = old.failed_while_awaited
    return runtime


def _leave(store: Store, task: Task) -> None:
    """Begin a transition: mark a task as changed, and remove it from the indexes and the timer of its current state.

    If the task is running, this also frees its worker slot, ends its probe of a circuit breaker, and discards the tasks
    that the attempt has staged in batches, unless they are already committed. Housekeeping then releases the attempt's
    locks, unless `keep_until_stopped` was called first.
    """
    store.tasks.touch(task.id)
    store.leave(task)
    if task.state is RUNNING:
        _adjust_running(store, task.peer, -1)
        if store.staging.attempts.records:
            store.staging.decide(task.id, "discarded")
        if store.breaker_index.tripped:
            end_probe(store, task)
        if (store.leases.requests or store.leases.keys) and task.id not in store.stopping.records:
            store.leases.orphan(attempt_lease(task))  # Housekeeping releases the attempt's locks and leased keys.
    task.due_ms = 0
    task.due_by_age = False


def _enter(store: Store, task: Task, kind: str, detail: Detail) -> None:
    """Complete a transition to a waiting state. The task's peer is cleared once the event has recorded it."""
    store.enter(task)
    record_event(store, task, kind, detail)
    task.peer = ""
    task.incarnation = 0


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
