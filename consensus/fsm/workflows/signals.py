"""The acceptance and delivery of signals and updates.

A *signal with start* is part of a submission. It goes to the workflow that has the submission's unique key, or else
starts one.

Invariant: a signal is either rejected or appended to a journal, which wakes the workflow if it is suspended.
"""

from msgspec.structs import replace

from quorate.consensus.fsm.lifecycle import transitions
from quorate.consensus.fsm.records.updates import UPDATE_BYTES
from quorate.consensus.fsm.records.workflows import WorkflowRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.tables import encode
from quorate.consensus.fsm.workflows import journals, unread_signals, updates
from quorate.consensus.protocol.commands import Rejection, SendSignal
from quorate.scheduling.model.journal import Signalled
from quorate.scheduling.model.task import NewTask, State, Task, TaskId


def hand_over_unread(store: Store, task: Task, state: State) -> None:
    """Pass the unread signals with start of a workflow that is about to end in `state` to its next run.

    The callers of the unread updates that are not passed on are told that the workflow has not read them.
    """
    record = journals.find_open(store, task.id)
    if record is None or not record.signals:
        return  # The backlog is empty too, because a journal always has the first page of its backlog.
    deliver_passed(store, unread_signals.hand_over(store, task, record, state))


def deliver_passed(store: Store, passed: unread_signals.PassedSignals | None) -> None:
    """Append the signals that one run has passed on to the journal of the run that receives them."""
    if passed is not None:
        for signal in passed.signals:
            journals.deliver(store, passed.receiver, signal)


def send_signal(store: Store, command: SendSignal, child: str = "") -> None:
    """Deliver a signal or an update to an unfinished workflow.

    `child` is set if the sender descends from the workflow. If A has called B and B has called C, a signal to A from
    either B or C has B's ID as `child`. A retry of A that discards the call of B then discards the signal too.
    """
    key = command.update_key
    if key:  # Only an update has a key. Its caller may resend it, but it must be delivered only once.
        recent_update = updates.find_recent(store, command.task, key)
        if updates.is_repeated(recent_update, command.name, command.value):  # This raises if the contents differ.
            return
        # Older updates are only in the history, so the proposer's search for this key must be recent enough.
        store.check_lookup(command.lookup_index)
    task = transitions.live_task(store, command.task)
    record = journals.find_open(store, task.id)
    declared = store.declaration_of(task.handler)
    if task.is_in_failure_handler:  # The task has already failed.
        raise Rejection("already_ended.task", task=task.id, state=State.FAILED)
    # A handler that no peer has declared yet may turn out to be a workflow.
    if record is None and declared is not None and not declared.is_workflow:
        raise Rejection("not_a_workflow", task=task.id, handler=task.handler)
    if record is not None and is_full(store, record, is_awaited=command.name in record.awaited):
        raise Rejection("journal_full", task=task.id)
    store.check_live_bytes(len(command.value))
    update = updates.create(store, task, key, command.name, command.value) if key else 0
    _deliver_signal(store, task, Signalled(command.name, command.value, update, child=child))


def check_start_signals(store: Store, signals: list[tuple[NewTask, TaskId]]) -> int:
    """Validate the signals with start of one request, and return the bytes that they add to the replicated state.

    Each pair has a submission and the ID of the workflow that will receive its signal. Several signals for the same
    workflow must also fit into its journal together.
    """
    batches: dict[TaskId, list[NewTask]] = {}
    for request, receiver in signals:
        batches.setdefault(receiver, []).append(request)
    for receiver, requests in batches.items():
        if len(requests) > 1:
            _check_batch_fits(store, requests, receiver)
    return sum([_check_start_signal(store, request, receiver) for request, receiver in signals])


def _check_batch_fits(store: Store, requests: list[NewTask], receiver: TaskId) -> None:
    """Reject a batch whose last signal would find the journal full."""
    # A journal accepts a signal unless it is already full, so only the signals before the last one count.
    earlier_sizes = [len(encode(request)) for request in requests[:-1]]
    if len(earlier_sizes) >= store.bounds.journal_entries or sum(earlier_sizes) >= store.bounds.journal_bytes:
        # Not even an empty journal could take the batch, so sending it again later would not help.
        raise Rejection("quota_burst.signals", field="tasks", count=len(requests))
    record = journals.find_open(store, receiver)
    if record is not None and journals.used_fraction(store, record, with_signals=True, added=earlier_sizes) >= 1:
        raise Rejection("too_many_signals", task=receiver)


def _check_start_signal(store: Store, request: NewTask, receiver: TaskId) -> int:
    """Check the signal of a submission, and return the bytes that it needs. The receiver may not exist yet."""
    signal = request.signal
    options = request.options
    assert signal is not None
    # The unique key is what identifies the receiver. Debouncing and dependencies are not supported with a signal.
    if options is None or not options.unique_key or options.debounce_ms or request.after:
        raise Rejection("malformed.signal", field="signal")
    known = updates.find_recent(store, receiver, request.key) if signal.is_update else None
    if updates.is_repeated(known, signal.name, signal.value):  # This raises if the contents differ.
        return 0  # A repeated update is not delivered again.
    record = journals.find_open(store, receiver)
    declared = store.declaration_of(request.handler)
    # A handler that no peer has declared yet may turn out to be a workflow.
    if record is None and declared is not None and not declared.is_workflow:
        raise Rejection("not_a_workflow", task=receiver, handler=request.handler)
    if record is not None and is_full(store, record, is_awaited=signal.name in record.awaited):
        raise Rejection("too_many_signals", task=receiver)
    pending_update_bytes = UPDATE_BYTES if signal.is_update else 0
    return len(encode(request)) + pending_update_bytes


def send_start_signal(store: Store, request: NewTask, task: Task) -> None:
    """Deliver the signal or update of a submission to `task`, the workflow that has the submission's unique key.

    The journal entry includes a copy of the submission, from which a next run is created if `task` ends without reading
    the signal. The copy omits the signal itself and what belongs only to the original request, such as its idempotency
    key.
    """
    signal = request.signal
    update = 0  # This is the number of the update, or 0 for a plain signal.
    assert signal is not None
    assert request.options is not None
    if signal.is_update:
        if updates.find_recent(store, task.id, request.key) is not None:
            return  # The caller has repeated an update that the workflow already has.
        update = updates.create(store, task, request.key, signal.name, signal.value, submission=request.digest)
    # A fixed deadline or expiry time may have ended this run, and would then end the next one at once.
    options = replace(request.options, expires_at_ms=0)
    start = replace(request, key="", digest=b"", signal=None, waited_ms=0, deadline_ms=0, options=options)
    declared = store.declaration_of(request.handler)
    # The digest identifies the parameter types for which the arguments were written, in case a deploy changes them
    # before the next run is created.
    types_digest = b"" if declared is None else declared.types_digest
    _deliver_signal(store, task, Signalled(signal.name, signal.value, update, encode((start, types_digest))))


def _deliver_signal(store: Store, task: Task, signal: Signalled) -> None:
    """Append a signal to a workflow's journal, which is opened if the workflow has not started yet."""
    record = journals.open_journal(store, task)
    record.awaited = tuple([name for name in record.awaited if name != signal.name])
    journals.deliver(store, record, signal)


def is_full(store: Store, record: WorkflowRecord, *, is_awaited: bool) -> bool:
    """Return whether a journal rejects a signal. `is_awaited` says whether the workflow waits for that signal."""
    # If unread signals with other names have filled the journal, rejecting the awaited one would block the workflow
    # forever. That signal is therefore accepted up to twice the limit. If no signal is unread, the workflow has filled
    # the journal with what it has written or read, and the normal limit applies.
    max_fraction = 2 if is_awaited and record.unread_signals else 1
    return journals.used_fraction(store, record, with_signals=True) >= max_fraction
