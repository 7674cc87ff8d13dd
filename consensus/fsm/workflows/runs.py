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

from quorate.consensus.fsm.lifecycle import timers, transitions
from quorate.consensus.fsm.records.workflows import WorkflowRecord
from quorate.consensus.fsm.recovery import next_published_version
from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.throttles import held_key_of, queue_key_of
from quorate.consensus.fsm.store.versions import versions_of
from quorate.consensus.fsm.workflows import journals, signals, unread_signals, updates
from quorate.scheduling.messages import coded
from quorate.scheduling.model.journal import (
    CHANGED_CALL,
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
from quorate.scheduling.model.published import MAX_PUBLISHED_NAMES, Publication, VersionedValue
from quorate.scheduling.model.rollout import FIRST_VERSION, oldest_version
from quorate.scheduling.model.task import State, Task, TaskError
from quorate.scheduling.model.types import MAX_MS
from quorate.scheduling.policy.recovery import TIMEOUT_ERROR_TYPE

DIVERGENCE_PATIENCE_MS = 600_000
"""How long a diverged workflow is tried again before it is held. This covers a rolling deploy."""
MIN_DIVERGENCE_DELAY_MS = 1_000
MAX_DIVERGENCE_DELAY_MS = 30_000


def start(store: Store, task: Task) -> WorkflowRecord:
    """Mark a running workflow as started, and return its record, which the caller may change.

    Every attempt and every write calls this, and each part takes effect only if it is still missing. The workflow takes
    its throttle, receives its start rank, and gets a journal with a `Started` entry. A restart or a retry clears some
    of these, so that the next call sets them again.
    """
    record = journals.open_journal(store, task)
    record.has_started = True
    hold_throttle(store, task)
    # In the ready queue, the start rank places the workflow and its children ahead of workflows that start later.
    # The fencing token serves as the rank, because later attempts get higher tokens.
    if not task.start_rank:
        store.tasks.touch(task.id)
        runtime = runtime_of(task)
        runtime.position = replace(runtime.position, start_rank=task.fence)
    if not record.version:  # The journal has no `Started` entry yet.
        _begin_journal(store, task, record)
    return record


def _begin_journal(store: Store, task: Task, record: WorkflowRecord) -> None:
    """Append the `Started` entry, and pin the handler's version, the seed and which dependencies have a result.

    Every replay must see these unchanged. The version is the one that a rollout has selected, or else the oldest that
    the attempt's peer provides.
    """
    store.tasks.touch(task.id)
    runtime = runtime_of(task)
    versions = versions_of(store.sessions.records[task.peer].info, task.handler)
    record.version = runtime.variants.version or oldest_version(versions or (FIRST_VERSION,))
    runtime.variants = runtime.variants.with_version(record.version)
    store.mark_journal_started(task)
    # A task that was submitted before its handler was known has not been marked as a workflow yet.
    journals.mark_workflow(store, task)
    # A dependency without a result could be retried and succeed later. A replay must not see that later result.
    ended = store.history.tombstones.records
    record.failed_dependencies = tuple([each for each in task.after if each not in ended or not ended[each].result])
    limits = (store.bounds.journal_entries, store.bounds.journal_bytes)
    journals.append(store, record, Started(_derive_seed(store, task, record), limits, store.now.level))


def _derive_seed(store: Store, task: Task, record: WorkflowRecord) -> bytes:
    """Return the seed from which a run derives its random values and the IDs of its calls.

    The cluster's secret `id_key` makes the seed unpredictable.
    """
    # The sequence number tells a task from an earlier one with the same ID.
    source = f"{task.id}/{task.seq}/{record.restarts}"
    # A seed is derived only for a new journal. If a manual retry has begun that journal, `source` may be the same as
    # before. The attempt's fencing token makes it differ, so that the calls get new IDs.
    if runtime_of(task).was_retried:
        source += f"/{task.fence}"
    return blake2b(store.now.id_key + source.encode(), digest_size=16, person=b"workflow").digest()


def hold_throttle(store: Store, task: Task) -> None:
    """Make a workflow a holder of its throttle, if it has one, until the workflow ends.

    Its later attempts do not wait for the throttle. That changes the queue in which it belongs when it is ready (see
    `queue_key_of`), so the workflow must not be in a ready queue during this call.
    """
    if task.throttle is None or held_key_of(task) is not None:
        return
    store.tasks.touch(task.id)
    runtime_of(task).held_throttle = task.throttle.key
    store.throttle_index.adjust_holder(held_key_of(task), task.id, 1)


def begin_attempt(store: Store, task: Task) -> None:
    """Prepare the record of a workflow for the attempt that a claim has just started."""
    record = start(store, task)
    record.next_number = 0  # Each attempt numbers its writes from 0.
    record.waiting_for = None
    record.is_cancellation_new = False
    # A peer may have cached the function that the attempt `cached_fence` suspended. `resumed_fence` lets this attempt
    # continue that function without a replay. No later attempt may do so, because the function is outdated by then.
    record.resumed_fence = record.cached_fence
    journals.uncache(store, record)


def record_status(store: Store, task: Task, record: WorkflowRecord, status: WorkflowStatus, *, advanced: bool) -> None:
    """Store the status that an attempt reports, and forget the workflow's interruptions if it has `advanced`.

    The status has the number of journal entries that the attempt has processed (`seen`), the latest report of
    `Context.progress`, the workflow's use of signals and its published values. An earlier timeout, stall or crash is
    forgotten so that the workflow fails or is held only if it is interrupted repeatedly without advancing.
    """
    if status.seen >= record.seen:  # An attempt that is still replaying knows less than an earlier one has reported.
        record.seen = min(status.seen, record.length)
        record.progress = status.progress or record.progress
        if record.signals_read or status.signals_read:
            # When the workflow ends, the signals beyond these counts are passed on or withdrawn as unread. After a
            # retry, it may fail before it has read an answered update again, and a lower count would withdraw that
            # update. `|` therefore keeps the higher count of each name.
            highest = Counter(record.signals_read) | Counter(status.signals_read)
            max_names = record.signals  # Only a faulty worker reports more names than there are signals.
            record.signals_read = dict(sorted(highest.items())[:max_names])
        record.awaited = _find_awaited(store, record, status)
        record.undeclared_signals = status.undeclared_signals or record.undeclared_signals
    if status.published and record.version:  # `version` is empty while the journal has no `Started` entry.
        publish(store, task, record, status.published)
    if advanced:
        record.timed_out = False
        record.hold = ""
        timers.end_stall(store, task)
        # `is_suspect` says that one of the attempt's first steps is still running. That step may have crashed the
        # earlier attempts and may do so again, so those crashes still count.
        if task.peer_failures and not status.is_suspect:
            store.tasks.touch(task.id)
            task.peer_failures = 0


def publish(store: Store, task: Task, record: WorkflowRecord, publications: dict[str, Publication]) -> None:
    """Store a workflow's published values. Those that have changed get a new version number, which clients wait for.

    Also store each value's `moment`, the point in the workflow's execution at which the code set it. A replay sets the
    earlier values again, and compares the moments so that it does not overwrite a later one.
    """
    store.tasks.touch(task.id)
    runtime = runtime_of(task)
    values = dict(runtime.published or {})
    moments = dict(record.published_moments or {})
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
    """Return the names of the signals that a status reports as awaited, except for those that have since arrived.

    A signal can be appended between the attempt's last look at the journal (`status.seen`) and the commit of its
    status.
    """
    if not status.awaited or not record.unread_signals:
        return status.awaited
    unseen = journals.read(store, record, start=status.seen, limit_bytes=record.size_bytes)
    arrived = {entry.event.name for entry in unseen if isinstance(entry.event, Signalled)}
    return tuple([name for name in status.awaited if name not in arrived])


def append_record(store: Store, record: WorkflowRecord, event: Record) -> None:
    """Append `event`, which a workflow has written, to the journal of that workflow (`record`).

    If `event` replies to a pending update, the update gets that answer. If it skips one, the update is rejected.
    """
    if isinstance(event, Replied):
        event = _settle_reply(store, record, event)
    elif isinstance(event, SignalSkipped) and (update := updates.find_at(store, record, event.position)) is not None:
        updates.settle(store, update.number, "rejected", event.problem)
    journals.append(store, record, event)


def _settle_reply(store: Store, record: WorkflowRecord, reply: Replied) -> Replied:
    """Settle the update that a reply answers, and return the form of the reply that the journal stores.

    No replay needs the result, so it is archived with the update. The journal entry has the update's key instead, with
    which the result can be looked up.
    """
    update = updates.find_at(store, record, reply.position)
    if update is None:
        # The update is no longer pending, for example because it was answered before a retry.
        return replace(reply, result=None, update_key="")
    if reply.rejection is None:
        updates.settle(store, update.number, "replied", result=reply.result or b"null")
    else:
        updates.settle(store, update.number, "rejected", reply.rejection)
    return replace(reply, result=None, update_key=update.key)


def record_final_write(store: Store, task: Task, write: FinalWrite) -> None:
    """Append the records that a workflow has sent with its result to its journal, and store its final status."""
    if (record := journals.find_open(store, task.id)) is not None:
        store.workflows.journals.touch(task.id)
        for event in write.records:
            append_record(store, record, event)
        record_status(store, task, record, write.status, advanced=True)


def suspend(store: Store, task: Task, outcome: Suspend) -> None:
    """End the attempt of a workflow that waits for an event or a timer, or that needs an operator.

    If the peer keeps the function in memory (`is_cached`), record where, so that the next attempt needs no replay.
    """
    if outcome.hold in RETRIED_HOLDS or outcome.hold == CHANGED_CALL:  # The function was unwound, and has no status.
        stall(store, task, outcome.hold, outcome.reason)
        return
    record = start(store, task)
    record_status(store, task, record, outcome.status, advanced=True)
    # A workflow takes its time from its journal entries. If the clocks were set back, it needs an entry with the new
    # time to move its timers back too. That entry is unseen, so it also makes the workflow ready.
    if outcome.wake_at_ms and _is_ahead_of_clock(store, record):
        journals.append(store, record, Tick())
    process = (task.peer, task.incarnation)
    _begin_wait(store, task, record, outcome)
    runtime_of(task).group_size = 0  # The attempt has ended normally, so it is no longer suspected of blocking workers.
    record.waiting_for = outcome.reason
    if outcome.is_cached and task.state is not State.HELD:
        record.cached_fence = task.fence
        record.cached_on = process
    else:
        record.cached_fence = 0
        record.cached_on = None


def _is_ahead_of_clock(store: Store, record: WorkflowRecord) -> bool:
    """Return whether the clocks were set back far since the last entry of a journal."""
    (last,) = journals.read(store, record, record.length - 1, 1)  # A limit of one byte reads a single chunk.
    return last.at_ms >= store.scheduling_ms + CLOCK_RESET_MS


def _begin_wait(store: Store, task: Task, record: WorkflowRecord, outcome: Suspend) -> None:
    """Move a workflow that suspends to its next state.

    It is held if it needs an operator, ready if it can already continue, scheduled if it waits for a timer, and blocked
    if only an event can wake it.
    """
    is_due = outcome.wake_at_ms is not None and outcome.wake_at_ms <= store.scheduling_ms
    has_unseen_entries = record.length > outcome.status.seen
    if outcome.hold and record.is_cancellation_new:
        # A cancellation makes a held workflow ready for its cleanup. This one arrived during the attempt, just before
        # the hold, and must have the same effect.
        transitions.make_ready(store, task, "suspended", outcome.reason)
    elif outcome.hold:
        record.hold = outcome.hold
        transitions.hold(store, task, "suspended", outcome.reason, reason=record.hold)
    elif is_due or has_unseen_entries:
        transitions.make_ready(store, task, "suspended", outcome.reason)
    elif outcome.wake_at_ms is not None:
        # Like a delay, a timer counts real time, so that a change of the clocks does not strand the workflow.
        delay_ms = min(outcome.wake_at_ms - store.scheduling_ms, MAX_MS - store.age)
        transitions.reschedule(store, task, delay_ms, "suspended", outcome.reason)
    elif not record.children and signals.is_full(store, record, is_awaited=True):
        record.hold = "journal_full"  # Only a signal could wake it, and every signal would be rejected.
        transitions.hold(store, task, "suspended", outcome.reason, reason=record.hold)
    else:
        record.awaited_children = outcome.awaited_children
        transitions.block(store, task, "suspended", outcome.reason)


def stall(store: Store, task: Task, hold: Hold, detail: str) -> None:
    """Try a workflow or its child again later, or hold it if its attempts have ended like this for too long.

    A task stalls if its code no longer matches its journal, for example. During a rolling deploy, a later attempt may
    well reach a peer with the right code. `hold` names the kind of problem, such as "diverged", and `detail` is the
    message that describes it. Only an operator can resolve `CHANGED_CALL`, so that holds the workflow at once.
    """
    if (record := journals.find_open(store, task.id)) is not None:
        store.workflows.journals.touch(task.id)
        record.waiting_for = detail
        record.hold = hold
    reason = DIVERGED if hold == CHANGED_CALL else hold
    waited_ms = timers.record_stall(store, task)
    if waited_ms < DIVERGENCE_PATIENCE_MS and hold != CHANGED_CALL:
        # Waiting for as long as the stall has lasted doubles the delay each time.
        delay_ms = min(max(waited_ms, MIN_DIVERGENCE_DELAY_MS), MAX_DIVERGENCE_DELAY_MS)
        transitions.reschedule(store, task, delay_ms, "suspended", detail, reason=reason)
    else:
        transitions.hold(store, task, "suspended", detail, reason=reason)
    is_first_stall = waited_ms == 0
    if is_first_stall or task.state is State.HELD:  # The attempts in between tell the parent nothing new.
        _wake_parent(store, task)


def _wake_parent(store: Store, child: Task) -> None:
    """Make the suspended workflow that waits for a stalled child ready, and force it to replay its journal.

    The deploy that has stalled the child has probably changed the parent's code too. A suspended parent would not
    reveal that until it next runs.
    """
    record = journals.find_caller(store, child)
    if record is None or record.hold or record.waiting_for is None:
        return  # There is no calling workflow, or it is already stalled, held or running.
    parent = store.tasks.records[record.task]
    if parent.state in (State.BLOCKED, State.SCHEDULED):
        journals.uncache(store, record)  # Only a replay can reveal the divergence.
        transitions.make_ready(store, parent)


def list_stalled_children(store: Store, task: Task) -> list[Task]:
    """List the children that a divergence or a lost blob has stalled or held. `is_held` is true in both cases."""
    record = journals.find_open(store, task.id)
    children = [] if record is None else [store.tasks.records.get(child) for child in record.children]
    return [child for child in children if child is not None and child.reason in RETRIED_HOLDS and is_held(child)]


def restart(store: Store, task: Task, outcome: Restart) -> None:
    """Give a workflow new arguments and a new journal, and make it ready. Its unread signals and children stay.

    This ends the current attempt. The unfinished children become `earlier_children`, whose outcomes the new journal
    does not receive.
    """
    record = start(store, task)
    record_status(store, task, record, outcome.status, advanced=True)
    # `begin_new_journal` keeps the signals that `signals_read` does not count. It needs this attempt's counts, whereas
    # `record_status` has stored the highest of any attempt. If a failed attempt has read three signals and its retry
    # restarts after one, the other two must reach the new journal.
    record.signals_read = outcome.status.signals_read
    unread_signals.begin_new_journal(store, record)
    # The copy has no `version`, so the next attempt pins the current one again.
    store.workflows.journals.put(record.copy_for_restart())
    store.tasks.touch(task.id)
    store.replace_arguments(task, outcome.args)
    task.has_recorded_arguments = True
    # `start_rank` orders workflows in the queue by when they started. Clear it, or a workflow that restarts forever
    # would stay ahead of all later ones.
    runtime = runtime_of(task)
    runtime.position = replace(runtime.position, start_rank=0)
    transitions.make_ready(store, task, "restarted")


def survive(store: Store, task: Task, record: WorkflowRecord, error: TaskError) -> bool:
    """Continue a workflow whose attempt has failed with an error that its function did not raise.

    - After a timeout, the workflow is requeued, unless it has not advanced since its previous timeout.
    - After the death of its worker, it is requeued, or quarantined once that has happened `poison_limit` times.
    - If its handler is unknown although an attempt has processed journal entries (`record.seen`), it stalls.

    Return True in these cases, in which the attempt has been ended. Otherwise, return False, and the caller must treat
    the error as a failure.
    """
    store.workflows.journals.touch(task.id)
    store.tasks.touch(task.id)
    if error.type == TIMEOUT_ERROR_TYPE and not record.timed_out:  # A second timeout without progress is a failure.
        record.timed_out = True
        journals.append(store, record, TimedOut(error.traceback))
        transitions.requeue(store, task, "suspended", coded("attempt.timed_out"))
    elif error.type == "ProcessDied":  # The loss of a worker counts like that of a peer.
        task.peer_failures += 1
        if task.peer_failures < store.bounds.poison_limit:
            transitions.requeue(store, task, "handed_back", error.message)
        else:
            transitions.hold(store, task, "quarantined", error.message, reason=transitions.QUARANTINED)
    elif error.type == "UnknownHandler" and record.seen:  # The handler has run before, so a deploy has removed it.
        stall(store, task, DIVERGED, error.message[:TEXT_MAX])
    else:
        return False
    return True


def request_cancellation(store: Store, task: Task, reason: str, error: TaskError | None = None) -> bool:
    """Ask a started workflow to clean up and end, and wake it if it is suspended or held.

    With `error`, which a total timeout passes, the workflow fails with that error after its cleanup instead of ending
    as cancelled. Return False if the task has nothing to clean up, because it is not a workflow, has not started, or is
    a retry that has not run yet. The caller must then end the task itself.
    """
    record = journals.find_open(store, task.id)
    # An early signal opens a journal too. A workflow has started only if it has a pinned `version`, or has restarted,
    # which clears the version. Every started workflow has a `runtime`.
    if record is None or not (record.version or record.restarts) or task.runtime is None:
        return False
    if record.cancellation is not None:
        return True  # It is already cleaning up.
    if task.key_turn or queue_key_of(task) is not None:
        return False  # A retry that still waits for its key or throttle has done nothing since the workflow failed.
    timers.mark_cancelling(store, task)
    journals.announce(store, record, CancelRequested(reason[:TEXT_MAX]))
    record.cancellation = reason[:TEXT_MAX]
    record.cancellation_error = error
    record.is_cancellation_new = True
    transitions.record_event(store, task, "cancel_requested", reason)
    # Wake the workflow for its cleanup. A retry that still waits for its dependencies keeps waiting for them.
    if task.state not in (State.READY, State.RUNNING) and not task.pending_dependencies:
        transitions.make_ready(store, task)
    return True


def record_release(store: Store, task: Task, event: Released) -> None:
    """Tell a task that an operator has released it, if it is a started workflow.

    A workflow has started if its record has a pinned `version`. Its journal then receives `event`, which has the
    operator's choices, and the record forgets why the workflow was held and suspended.
    """
    record = journals.find_open(store, task.id)
    if record is not None and record.version:
        journals.append(store, record, replace(event, hold=record.hold))
        record.hold = ""
        record.waiting_for = None
