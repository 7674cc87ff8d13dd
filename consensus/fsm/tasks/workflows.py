"""The life of a workflow between its attempts: start, suspension, restart, signals, cancellation and retry.

Invariants:
- No wake-up is lost. A workflow is suspended only if it has seen its whole journal, and every later event wakes it.
- An attempt may continue only the cached function of the attempt directly before it, and only after an ordinary wait.
- A started workflow is cancelled by request, so that it can clean up. Only `force` ends it at once.
- A restart replaces only the journal and the arguments. A cancellation, the progress and the children outlast it.
- A workflow fails if its function raises an exception. A timeout, a crash or a faulty deploy only interrupts it.
"""

from collections import Counter
from hashlib import blake2b

from msgspec.structs import replace

from quorate.consensus.fsm.records.updates import UPDATE_BYTES
from quorate.consensus.fsm.records.workflows import AbandonedChildren, WorkflowRecord
from quorate.consensus.fsm.recovery import next_published_version
from quorate.consensus.fsm.store import archive, journals, unread_signals, updates
from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.tables import encode
from quorate.consensus.fsm.store.throttles import held_key_of, queue_key_of
from quorate.consensus.fsm.store.versions import versions_of
from quorate.consensus.fsm.tasks import transitions
from quorate.consensus.protocol.commands import Rejection, SendSignal
from quorate.scheduling.messages import coded
from quorate.scheduling.model.journal import (
    CLOCK_RESET_MS,
    TEXT_MAX,
    CancelRequested,
    FinalWrite,
    Hold,
    Record,
    Released,
    Replied,
    Restart,
    Retried,
    Signalled,
    SignalSkipped,
    Started,
    Suspend,
    Tick,
    TimedOut,
    WorkflowStatus,
)
from quorate.scheduling.model.lifecycle import DIVERGED, RETRIED_HOLDS, is_held
from quorate.scheduling.model.published import BEFORE_START, MAX_PUBLISHED_NAMES, Publication, VersionedValue
from quorate.scheduling.model.retries import Obstacle, RetryFrom
from quorate.scheduling.model.rollout import FIRST_VERSION, oldest_version
from quorate.scheduling.model.runtime import NO_OUTLOOK
from quorate.scheduling.model.task import NewTask, State, Task, TaskError, TaskId
from quorate.scheduling.model.types import MAX_MS
from quorate.scheduling.policy.recovery import TIMEOUT_ERROR_TYPE

DIVERGENCE_PATIENCE_MS = 600_000
"""How long a diverged workflow is tried again before it is held. This covers a rolling deploy."""
MIN_DIVERGENCE_DELAY_MS = 1_000
MAX_DIVERGENCE_DELAY_MS = 30_000
PARENT_ENDED = "parent_ended"
"""The `reason` of a child that was cancelled because its workflow failed or was cancelled."""


def start(store: Store, task: Task) -> WorkflowRecord:
    """Return the record of a running workflow for changing it. The first call pins the version and the seed."""
    record = journals.open_journal(store, task)
    record.has_started = True
    hold_throttle(store, task)
    if not task.start_rank:
        store.tasks.touch(task.id)
        runtime = runtime_of(task)
        runtime.position = replace(runtime.position, start_rank=task.fence)
    if not record.version:
        store.tasks.touch(task.id)
        runtime = runtime_of(task)
        versions = versions_of(store.sessions.records[task.peer].info, task.handler)
        record.version = runtime.variants.version or oldest_version(versions or (FIRST_VERSION,))
        runtime.variants = runtime.variants.with_version(record.version)
        store.mark_journal_started(task)
        journals.mark_workflow(store, task)  # Its handler may have been unknown at the submission.
        ended = store.history.tombstones.records
        record.failed_dependencies = tuple([each for each in task.after if each not in ended or not ended[each].result])
        # The sequence number tells a task from an earlier one with the same ID.
        source = f"{task.id}/{task.seq}/{record.restarts}".encode()
        if runtime.was_retried:  # The calls of a retry from the start need new IDs.
            source += f"/{task.fence}".encode()
        seed = blake2b(store.now.id_key + source, digest_size=16, person=b"workflow").digest()
        limits = (store.bounds.journal_entries, store.bounds.journal_bytes)
        journals.append(store, record, Started(seed, limits, store.now.level))
    return record


def hold_throttle(store: Store, task: Task) -> None:
    """Let a workflow keep its throttle, if it has one, until it ends. The workflow must not be in a ready queue."""
    if task.throttle is None or held_key_of(task) is not None:
        return
    store.tasks.touch(task.id)
    runtime_of(task).held_throttle = task.throttle.key
    store.throttle_index.adjust_holder(held_key_of(task), task.id, 1)


def begin_attempt(store: Store, task: Task) -> None:
    record = start(store, task)
    record.next_number, record.waiting_for, record.is_cancellation_new = 0, None, False
    record.resumed_fence = record.cached_fence
    journals.uncache(store, record)


def record_status(store: Store, task: Task, record: WorkflowRecord, status: WorkflowStatus, *, advanced: bool) -> None:
    """Store what an attempt reports. A workflow that has `advanced` is no longer blamed for earlier interruptions."""
    if status.seen >= record.seen:
        record.seen, record.progress = min(status.seen, record.length), status.progress or record.progress
        # A rewound workflow that fails before it has read an answered update again must not withdraw that update.
        highest = Counter(record.signals_read) | Counter(status.signals_read)
        record.signals_read = dict(sorted(highest.items())[: record.signals])
        record.awaited = _find_awaited(store, record, status)
        record.undeclared_signals = status.undeclared_signals or record.undeclared_signals
    if status.published and record.version:
        publish(store, task, record, status.published)
    if advanced:
        record.timed_out, record.hold = False, ""
        end_stall(store, task)
        if task.peer_failures and not status.is_suspect:
            store.tasks.touch(task.id)
            task.peer_failures = 0


def publish(store: Store, task: Task, record: WorkflowRecord, publications: dict[str, Publication]) -> None:
    """Store published values. Those that have changed receive the workflow's next version."""
    store.tasks.touch(task.id)
    runtime = runtime_of(task)
    values, moments = dict(runtime.published or {}), dict(record.published_moments or {})
    version = next_published_version(store, values)
    for name, publication in sorted(publications.items()):
        if name not in values and len(values) >= MAX_PUBLISHED_NAMES:
            continue  # Only a faulty worker sends this, because the runtime raises an error in the body.
        moments[name] = publication.moment
        if name not in values or values[name].value != publication.value:
            values[name] = VersionedValue(publication.value, version)
    if values != runtime.published:
        store.output.published.append(task.id)
    store.replace_published(task, values)
    record.published_moments = moments


def _find_awaited(store: Store, record: WorkflowRecord, status: WorkflowStatus) -> tuple[str, ...]:
    """Return the awaited signals of a report, without those that have arrived while it was on its way."""
    if not status.awaited or not record.unread_signals:
        return status.awaited
    unseen = journals.read(store, record, status.seen, record.size_bytes)
    arrived = {entry.event.name for entry in unseen if isinstance(entry.event, Signalled)}
    return tuple([name for name in status.awaited if name not in arrived])


def append_record(store: Store, record: WorkflowRecord, event: Record) -> None:
    """Append what a workflow has written, and settle the update that this answers, if any."""
    update = updates.find_at(store, record, event.position) if isinstance(event, SignalSkipped | Replied) else None
    number, key = (0, "") if update is None else (update.number, update.key)
    if isinstance(event, SignalSkipped):
        updates.settle(store, number, "rejected", event.problem)
    elif isinstance(event, Replied):
        if event.rejection is None:
            updates.settle(store, number, "replied", result=event.result or b"null")
        else:
            updates.settle(store, number, "rejected", event.rejection)
        event = replace(event, result=None, update_key=key)
    journals.append(store, record, event)


def record_final_write(store: Store, task: Task, write: FinalWrite) -> None:
    if (record := journals.find_open(store, task.id)) is not None:
        store.workflows.journals.touch(task.id)
        for event in write.records:
            append_record(store, record, event)
        record_status(store, task, record, write.status, advanced=True)


def suspend(store: Store, task: Task, outcome: Suspend) -> None:
    if outcome.hold in RETRIED_HOLDS:
        stall(store, task, outcome.hold, outcome.reason)
        return
    record = start(store, task)
    record_status(store, task, record, outcome.status, advanced=True)
    transitions.stop(store, task)
    if task.runtime is not None:
        task.runtime.group_size = 0
    is_due = outcome.wake_at_ms is not None and outcome.wake_at_ms <= store.scheduling_ms
    if outcome.wake_at_ms and journals.read(store, record, record.length - 1, 1)[0].at_ms >= (
        store.scheduling_ms + CLOCK_RESET_MS
    ):
        journals.append(store, record, Tick())  # The workflow must learn of the setback to correct its timers.
    if outcome.hold and not record.is_cancellation_new:
        task.state, task.reason, record.hold = State.HELD, outcome.hold, outcome.hold
    elif outcome.hold or is_due or record.length > outcome.status.seen:
        task.state = State.READY
    elif outcome.wake_at_ms is None and not record.children and _is_full(store, record, is_awaited=True):
        task.state, task.reason, record.hold = State.HELD, "journal_full", "journal_full"  # No signal could wake it.
    elif outcome.wake_at_ms is None:
        task.state, record.awaited_children = State.BLOCKED, outcome.awaited_children
        store.throttle_index.suspect(task.id)
    else:
        # Like a delay, a timer counts real time, so that a change of the clocks does not strand the workflow.
        delay_ms = outcome.wake_at_ms - store.scheduling_ms
        task.state, task.due_ms, task.due_by_age = State.SCHEDULED, min(store.age + delay_ms, MAX_MS), True
    record.waiting_for = outcome.reason
    record.cached_fence = task.fence if outcome.is_cached and task.state is not State.HELD else 0
    record.cached_on = (task.peer, task.incarnation) if record.cached_fence else None
    transitions.end_attempt(store, task, "suspended", outcome.reason)


def stall(store: Store, task: Task, hold: Hold, reason: str) -> None:
    """Try a workflow or its child again later, or hold it if its attempts have ended like this for too long."""
    transitions.stop(store, task)
    runtime = runtime_of(task)
    if runtime.stalled_age is None:
        runtime.stalled_age = store.age
    waited_ms = store.age - runtime.stalled_age
    task.state, task.reason = State.HELD, hold
    if (record := journals.find_open(store, task.id)) is not None:
        store.workflows.journals.touch(task.id)
        record.waiting_for, record.hold = reason, hold
    if waited_ms < DIVERGENCE_PATIENCE_MS:
        delay_ms = min(max(waited_ms, MIN_DIVERGENCE_DELAY_MS), MAX_DIVERGENCE_DELAY_MS)
        task.state, task.due_ms, task.due_by_age = State.SCHEDULED, store.age + delay_ms, True
    transitions.end_attempt(store, task, "suspended", reason)
    if not waited_ms or task.state is State.HELD:
        _wake_parent(store, task)


def _wake_parent(store: Store, child: Task) -> None:
    """Replay the workflow that waits for a stalled child. The same deploy has probably made it diverge too."""
    record = None if child.lineage is None else journals.find_open(store, child.lineage.parent)
    if record is None or record.hold or record.waiting_for is None or child.id not in record.children:
        return
    parent = store.tasks.records[record.task]
    if parent.state in (State.BLOCKED, State.SCHEDULED):
        journals.uncache(store, record)
        transitions.make_ready(store, parent)


def list_stalled_children(store: Store, task: Task) -> list[Task]:
    """List the children that are tried again or held for one of the `RETRIED_HOLDS`."""
    record = journals.find_open(store, task.id)
    children = [] if record is None else [store.tasks.records.get(child) for child in record.children]
    return [child for child in children if child is not None and child.reason in RETRIED_HOLDS and is_held(child)]


def end_stall(store: Store, task: Task) -> None:
    """Note that a task has made progress, so that it is tried for the full time if it stalls again."""
    if task.runtime is not None and task.runtime.stalled_age is not None:
        store.tasks.touch(task.id)
        task.runtime.stalled_age = None


def restart(store: Store, task: Task, outcome: Restart) -> None:
    record = start(store, task)
    record_status(store, task, record, outcome.status, advanced=True)
    record.signals_read = outcome.status.signals_read
    unread_signals.begin_new_journal(store, record)
    record.restarts += 1
    if record.published_moments:
        record.published_moments = dict.fromkeys(record.published_moments, BEFORE_START)
    record.earlier_children, record.children, record.raised_type = record.all_children, [], None
    record.seen, record.signals_read, record.awaited = 0, {}, ()
    transitions.stop(store, task)
    store.replace_arguments(task, outcome.args)
    task.has_recorded_arguments = True
    task.state = State.READY
    runtime = runtime_of(task)
    runtime.position = replace(runtime.position, start_rank=0)
    transitions.end_attempt(store, task, "restarted", "")


def survive(store: Store, task: Task, record: WorkflowRecord, error: TaskError) -> bool:
    """Continue a workflow whose attempt failed with an error that its function did not raise, or return False."""
    store.workflows.journals.touch(task.id)
    store.tasks.touch(task.id)
    if error.type == TIMEOUT_ERROR_TYPE and not record.timed_out:
        record.timed_out = True
        journals.append(store, record, TimedOut(error.traceback))
        transitions.requeue(store, task, "suspended", coded("attempt.timed_out"))
    elif error.type == "ProcessDied":
        task.peer_failures += 1
        if task.peer_failures < store.bounds.poison_limit:
            transitions.requeue(store, task, "handed_back", error.message)
        else:
            transitions.quarantine(store, task, error.message)
    elif error.type == "UnknownHandler" and record.seen:
        stall(store, task, DIVERGED, error.message[:TEXT_MAX])
    else:
        return False
    return True


def send_signal(store: Store, command: SendSignal, child: str = "") -> None:
    key = command.update_key
    if key:
        if updates.is_repeated(updates.find_recent(store, command.task, key), command.name, command.value):
            return
        store.check_lookup(command.lookup_index)
    task = transitions.live_task(store, command.task)
    record, declared = journals.find_open(store, task.id), store.declaration_of(task.handler)
    if task.runtime is not None and task.runtime.failure_handler.is_active:
        raise Rejection("already_ended.task", task=task.id, state=State.FAILED)
    if record is None and declared is not None and not declared.is_workflow:
        raise Rejection("not_a_workflow", task=task.id, handler=task.handler)
    if record is not None and _is_full(store, record, is_awaited=command.name in record.awaited):
        raise Rejection("journal_full", task=task.id)
    store.check_live_bytes(len(command.value))
    update = updates.create(store, task, key, command.name, command.value) if key else 0
    _deliver_signal(store, task, Signalled(command.name, command.value, update, child=child))


def check_start_signals(store: Store, signals: list[tuple[NewTask, TaskId]]) -> int:
    """Check the requests of a batch that signal the given workflows, and return the bytes that they need."""
    batches: dict[TaskId, list[NewTask]] = {}
    for request, receiver in signals:
        batches.setdefault(receiver, []).append(request)
    for receiver, requests in batches.items():
        if len(requests) > 1:
            _check_batch_fits(store, requests, receiver)
    return sum([_check_start_signal(store, request, receiver) for request, receiver in signals])


def _check_batch_fits(store: Store, requests: list[NewTask], receiver: TaskId) -> None:
    """Reject a batch whose last signal would find the journal full."""
    earlier_sizes = [len(encode(request)) for request in requests[:-1]]
    if len(earlier_sizes) >= store.bounds.journal_entries or sum(earlier_sizes) >= store.bounds.journal_bytes:
        raise Rejection("quota_burst.signals", field="tasks", count=len(requests))
    record = journals.find_open(store, receiver)
    if record is not None and journals.used_fraction(store, record, with_signals=True, added=earlier_sizes) >= 1:
        raise Rejection("too_many_signals", task=receiver)


def _check_start_signal(store: Store, request: NewTask, receiver: TaskId) -> int:
    """Check the signal of a submission, and return the bytes that it needs. The receiver may not exist yet."""
    signal, options = request.signal, request.options
    assert signal is not None
    if options is None or not options.unique_key or options.debounce_ms or request.after:
        raise Rejection("malformed.signal", field="signal")
    known = updates.find_recent(store, receiver, request.key) if signal.is_update else None
    if updates.is_repeated(known, signal.name, signal.value):
        return 0
    record, declared = journals.find_open(store, receiver), store.declaration_of(request.handler)
    if record is None and declared is not None and not declared.is_workflow:
        raise Rejection("not_a_workflow", task=receiver, handler=request.handler)
    if record is not None and _is_full(store, record, is_awaited=signal.name in record.awaited):
        raise Rejection("too_many_signals", task=receiver)
    return len(encode(request)) + UPDATE_BYTES * signal.is_update


def send_start_signal(store: Store, request: NewTask, task: Task) -> None:
    signal, update = request.signal, 0
    assert signal is not None
    assert request.options is not None
    if signal.is_update:
        if updates.find_recent(store, task.id, request.key) is not None:
            return
        update = updates.create(store, task, request.key, signal.name, signal.value, submission=request.digest)
    # A fixed deadline or expiry time may have ended this run, and would then end the next one at once.
    options = replace(request.options, expires_at_ms=0)
    start = replace(request, key="", digest=b"", signal=None, waited_ms=0, deadline_ms=0, options=options)
    declared = store.declaration_of(request.handler)
    types_digest = b"" if declared is None else declared.types_digest  # A deploy may precede the next run.
    _deliver_signal(store, task, Signalled(signal.name, signal.value, update, encode((start, types_digest))))


def _deliver_signal(store: Store, task: Task, signal: Signalled) -> None:
    record = journals.open_journal(store, task)
    record.awaited = tuple([name for name in record.awaited if name != signal.name])
    transitions.deliver(store, record, signal)


def _is_full(store: Store, record: WorkflowRecord, *, is_awaited: bool) -> bool:
    """Return whether a journal rejects a signal. Unread signals must not lock out the one that is awaited."""
    return journals.used_fraction(store, record, with_signals=True) >= (
        2 if is_awaited and record.unread_signals else 1
    )


def cancel(store: Store, task: Task, reason: str) -> None:
    """Cancel an unfinished task, or request the cancellation if it is a started workflow."""
    if task.runtime is not None and task.runtime.summary.dropped_signals and task.error is not None:
        # Only the failure handler is left to cancel. The run must end as failed, so that a retry can read its signals.
        transitions.keep_until_stopped(store, task, needs_stack=False)
        transitions.fail(store, task, task.error, "")
    elif not request_cancellation(store, task, reason):
        transitions.cancel(store, task, reason)


def request_cancellation(store: Store, task: Task, reason: str, error: TaskError | None = None) -> bool:
    """Ask a started workflow to clean up and end, with `error` if that is given. Return False for any other task."""
    record = journals.find_open(store, task.id)
    if record is None or not (record.version or record.restarts) or task.runtime is None:
        return False
    if record.cancellation is not None:
        return True
    if task.key_turn or queue_key_of(task) is not None:
        return False  # A retry that still waits for its key or throttle has done nothing since the workflow failed.
    store.tasks.touch(task.id)
    with store.timers.edit_limits(task) as runtime:
        runtime.is_cancelling = True
        runtime.limits = runtime.limits.without_total_timeout()
    journals.announce(store, record, CancelRequested(reason[:TEXT_MAX]))
    record.cancellation, record.cancellation_error, record.is_cancellation_new = reason[:TEXT_MAX], error, True
    transitions.record_event(store, task, "cancel_requested", reason)
    if task.state not in (State.READY, State.RUNNING) and not task.pending_dependencies:
        transitions.make_ready(store, task)
    return True


def cancel_one_abandoned(store: Store, abandoned: AbandonedChildren) -> None:
    """Cancel one child of a workflow that has failed or was cancelled, unless the child has ended by itself."""
    child = store.tasks.records.get(store.workflows.pop_child_to_cancel(abandoned))
    if child is not None:
        cancel(store, child, PARENT_ENDED)


def release(store: Store, task: Task, event: Released) -> None:
    """Tell a started workflow that an operator has ended its hold."""
    end_stall(store, task)
    record = journals.find_open(store, task.id)
    if record is not None and record.version:
        journals.append(store, record, event)
        record.hold, record.waiting_for = "", None


def find_obstacle(store: Store, task: Task) -> Obstacle:
    """Return why an ended workflow cannot continue from its journal, or "" if it can or has not started."""
    if task.runtime is None or not task.runtime.has_journal:
        return ""
    is_retained = task.id in store.workflows.journals.records or archive.needs_restore(store, task)
    return task.runtime.retry_outlook.obstacle or ("" if is_retained else "journal_lost")


def reopen(store: Store, task: Task, choice: RetryFrom | None) -> None:
    """Let a task that is being retried continue from its journal, if it has one, or give it a new journal."""
    runtime = task.runtime
    if runtime is None:
        return
    starts_again = runtime.has_journal and (choice == "start" or find_obstacle(store, task))
    runtime.held_throttle = None
    runtime.retry_outlook = NO_OUTLOOK
    runtime.position = replace(runtime.position, start_rank=0)
    record = store.workflows.journals.records.get(task.id)
    if record is not None:
        with store.workflows.journals.edit(record):
            record.is_closed = record.timed_out = record.has_started = False
            record.has_choice = choice is not None
        if runtime.summary.dropped_signals:
            transitions.deliver_signals(store, unread_signals.withdraw_dropped(store, task, record))
    if starts_again:
        _start_again(store, task, record)
    elif record is not None:
        # A run that has not started can have withdrawn signals too, and only this entry hides them from the code.
        if record.version or record.signals or record.cancellation is not None:
            journals.append(store, record, Retried())
        record.raised_type = record.cancellation = record.cancellation_error = None


def _start_again(store: Store, task: Task, old: WorkflowRecord | None) -> None:
    runtime = runtime_of(task)
    runtime.has_journal = False
    runtime.variants = runtime.variants.with_version("")
    runtime.was_retried = True
    record = journals.open_journal(store, task) if old is None else unread_signals.begin_again(store, old)
    if runtime.published:
        record.published_moments = dict.fromkeys(runtime.published, BEFORE_START)
