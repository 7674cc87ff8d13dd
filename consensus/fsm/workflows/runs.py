"""The life of a workflow between its attempts: its start, suspension, restart, interruption and cancellation.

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

from quorate.consensus.fsm.lifecycle import transitions
from quorate.consensus.fsm.records.workflows import WorkflowRecord
from quorate.consensus.fsm.recovery import next_published_version
from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.throttles import held_key_of, queue_key_of
from quorate.consensus.fsm.store.versions import versions_of
from quorate.consensus.fsm.workflows import journals, signals, unread_signals, updates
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
from quorate.scheduling.model.rollout import FIRST_VERSION, oldest_version
from quorate.scheduling.model.task import State, Task, TaskError
from quorate.scheduling.model.types import MAX_MS
from quorate.scheduling.policy.recovery import TIMEOUT_ERROR_TYPE

DIVERGENCE_PATIENCE_MS = 600_000
"""How long a diverged workflow is tried again before it is held. This covers a rolling deploy."""
MIN_DIVERGENCE_DELAY_MS = 1_000
MAX_DIVERGENCE_DELAY_MS = 30_000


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
    elif outcome.wake_at_ms is None and not record.children and signals.is_full(store, record, is_awaited=True):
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


def release(store: Store, task: Task, event: Released) -> None:
    """Tell a started workflow that an operator has ended its hold."""
    end_stall(store, task)
    record = journals.find_open(store, task.id)
    if record is not None and record.version:
        journals.append(store, record, event)
        record.hold, record.waiting_for = "", None
