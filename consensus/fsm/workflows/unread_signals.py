"""What becomes of the unread signals of a workflow that restarts or ends.

A *signal with start* has a submission with it, so it can start a *next run* if its receiver ends without reading it.
The next run *inherits* those signals. If it passed them on again without reading any, a faulty workflow would start new
runs forever. It therefore *drops* them: they go no further, and wait in a failed run for a manual retry.

A signal is identified by its *position*, the index of its entry in the journal. Two further terms apply to unread ones:
- A signal is *noticed* if the workflow's code has seen that it is there. For example, `as_completed` has yielded it,
  but the code has not called `get`. The code may have chosen a branch because of it, so a replay needs the signal.
- A signal is *withdrawn* if a `SignalsWithdrawn` entry lists it. Its own entry stays, but a manual retry skips it.

Invariants:
- The unread signals with start go to the next run, in order and in the log entry that ends the workflow.
- A run that has read no signal with start causes no further run for those that it has inherited. Each further run thus
  uses up at least one signal, so the runs end when the senders stop.
- Dropped signals stay in the journal of a failed run, whose retry reads them. If the run that ends has not failed, they
  go to a run that fails at once. Only a forced cancellation discards inherited signals.
- A manual retry reads no signal that was passed on, and no update whose caller was told that it is unread.
"""

import math
from collections import Counter
from collections.abc import Collection, Iterable
from itertools import takewhile
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from quorate.consensus.fsm.records.workflows import InheritedFate, NextRun, WorkflowRecord
from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.workflows import backlogs, journals, updates
from quorate.scheduling.model.failures import was_retried
from quorate.scheduling.model.journal import (
    Called,
    CancelRequested,
    JournalEntry,
    Observed,
    Signalled,
    SignalsWithdrawn,
)
from quorate.scheduling.model.task import NewTask, State, Task, TaskId, unique_key_of

_decode_start = msgspec.msgpack.Decoder(tuple[NewTask, bytes]).decode


class JournalSignals(NamedTuple):
    """The signals in a journal that were not withdrawn, by position and in their order of arrival."""

    entries: list[JournalEntry]
    """The whole journal, if it has signals."""
    read: dict[int, Signalled]
    unread: dict[int, Signalled]


class PassedSignals(NamedTuple):
    """The signals that the caller must deliver to a run that already has a journal.

    `signals.deliver_passed` performs the delivery.
    """

    receiver: WorkflowRecord
    signals: list[Signalled]


class SortedSignals(NamedTuple):
    """The unread signals of a workflow that ends, by position. A plain signal is in no group, and just stays."""

    passed: dict[int, Signalled]
    """The signals and updates with start that go to the next run."""
    refused: dict[int, Signalled]
    """The other updates, whose callers are told that they are unread."""
    dropped: dict[int, Signalled]
    """The inherited signals that go no further."""


def _by_arrival(item: tuple[int, Signalled]) -> tuple[float, int]:
    """Sort the signals from the backlog first. They are the oldest, however late they have entered the journal."""
    position, signal = item
    return signal.backlog_number or math.inf, position


def read_signals(store: Store, record: WorkflowRecord) -> JournalSignals:
    """Decode a journal, and divide its signals into those that the workflow has read and the others.

    The result omits the withdrawn signals, and those that are still in the backlog.
    """
    entries = journals.read_all(store, record) if record.signals else []
    withdrawals = [entry.event for entry in entries if isinstance(entry.event, SignalsWithdrawn)]
    withdrawn = {position for withdrawal in withdrawals for position in withdrawal.positions}
    signals = [(position, entry.event) for position, entry in enumerate(entries) if isinstance(entry.event, Signalled)]
    found = JournalSignals(entries, read={}, unread={})
    # A workflow reads the signals of each name in their order of arrival, and reports only how many it has read.
    counts = Counter[str]()
    for position, signal in sorted(signals, key=_by_arrival):
        if position in withdrawn:
            continue
        counts[signal.name] += 1
        if counts[signal.name] <= record.signals_read.get(signal.name, 0):
            found.read[position] = signal
        else:
            found.unread[position] = signal
    return found


def begin_again(store: Store, record: WorkflowRecord) -> WorkflowRecord:
    """Replace the journal of a workflow that is retried from the start with one that has only its signals.

    The new journal has the read signals as well as the unread ones, because the function runs from its first line and
    needs them all again. Return the new record, which replaces `record` in the table.
    """
    found = read_signals(store, record)
    calls = {entry.event.call for entry in found.entries if isinstance(entry.event, Called)}
    store.workflows.drop_journal(record.task)
    fresh = WorkflowRecord(record.task, record.depth, restarts=record.restarts)
    store.workflows.journals.put(fresh)
    for position, signal in sorted((found.read | found.unread).items(), key=_by_arrival):
        # `signal.child` is set if a child of this workflow has sent the signal. The retry makes all calls again, and
        # the new child sends its own signal, so keeping this one would duplicate it.
        if signal.child in calls:
            continue
        journals.append(store, fresh, replace(signal, backlog_number=0))
        if position in found.read:
            # The retry receives the signal again, but the cluster still counts it as read. Otherwise, a retry that
            # fails before it reaches the signal would pass it to a next run, which would process it twice.
            fresh.signals_read[signal.name] = fresh.signals_read.get(signal.name, 0) + 1
    return fresh


def find_receiver(store: Store, task: Task | NewTask, ending: TaskId) -> TaskId | None:
    """Return the oldest workflow other than `ending` that has the unique key of `task` and can still read a signal.

    A task that holds the key comes before those that wait for it. A task that runs its failure handler has closed its
    journal, so it is skipped. Return None if there is no such workflow, or if `task` has no unique key.
    """
    key = unique_key_of(task)
    if key is None:
        return None
    for seq in store.unique_keys.iter_seqs(key):
        holder = store.by_seq[seq]
        if holder.id != ending and not holder.is_in_failure_handler:
            return holder.id
    return None


def decide_inherited(store: Store, task: Task, fate: InheritedFate) -> None:
    """Set what becomes of the inherited signals if a run ends without reading them. See `InheritedFate`."""
    if (record := journals.find_open(store, task.id)) is not None:
        store.workflows.journals.touch(task.id)
        record.inherited_fate = fate


def _note_progress(record: WorkflowRecord, found: JournalSignals) -> None:
    """Allow a run to pass on its inherited signals if it has read at least one signal with start.

    Such a run leaves fewer signals than it has received, so it cannot cause an endless chain of next runs.
    """
    if record.inherited_fate == "drop" and any(signal.start for signal in found.read.values()):
        record.inherited_fate = "pass_on"


def begin_new_journal(store: Store, record: WorkflowRecord) -> None:
    """Empty the journal of a workflow that restarts, and move its unread signals to the backlog.

    The new journal receives the first page of the backlog. Updates that were read but not answered are settled.

    A pending cancellation is copied to the new journal, and the unread signals that arrived after it are copied behind
    it. They cannot go to the backlog: the function can read the backlog from its first line, so it would receive them
    before the cancellation, which is not the order in which they arrived.
    """
    found = read_signals(store, record)
    _note_progress(record, found)
    for signal in found.read.values():  # An update that was read but not answered can no longer get a reply.
        updates.settle(store, signal.update, "unanswered", "restarted")
    cancellation_position, kept_entries = _carry_cancellation(store, record)
    for position, signal in found.unread.items():
        # A signal from the backlog is older than the cancellation, wherever it is in the journal.
        if position < cancellation_position or signal.backlog_number:
            backlogs.add(store, record, found.entries[position].at_ms, signal)
        else:
            kept_entries.append(found.entries[position])
    journals.replace_entries(store, record, kept_entries)
    backlogs.load_page(store, record)


def _carry_cancellation(store: Store, record: WorkflowRecord) -> tuple[int, list[JournalEntry]]:
    """Return the position of the pending cancellation, and a list with its entry for the next journal.

    A workflow that restarts after a request to cancel it keeps that request. The copied entry counts these restarts,
    which `MAX_CANCELLED_RESTARTS` limits.

    The position separates the signals that arrived before the cancellation from those that must stay behind it. If no
    cancellation is pending, the position is the end of the journal, and the list is empty.
    """
    if record.cancellation is not None:
        for position, entry in reversed(list(enumerate(journals.read_all(store, record)))):
            if isinstance(entry.event, CancelRequested):
                carried = replace(entry.event, restarts=entry.event.restarts + 1)
                return position, [replace(entry, event=carried)]
    return record.length, []


def hand_over(store: Store, task: Task, record: WorkflowRecord, state: State) -> PassedSignals | None:
    """Settle the updates of a workflow that ends in `state`, and pass its unread signals with start to the next run.

    The next run is an existing workflow with the same unique key, or else a new one, whose task is queued in
    `store.next_runs`. The signals that leave are withdrawn from this journal, and the task's summary records the next
    run and the number of dropped signals.

    Return the signals that the caller must still deliver if the next run already has journal entries, and otherwise
    None.
    """
    store.workflows.journals.touch(task.id)
    runtime = runtime_of(task)
    has_updates = task.id in store.workflows.update_index.pending
    if state is not State.FAILED and not record.unread_signals and not has_updates:
        # Nothing has to be passed on or settled. This shortcut only saves decoding a long journal at the usual end.
        record.inherited_fate = "pass_on"
        runtime.summary = replace(runtime.summary, dropped_signals=0)
        return None

    in_journal = read_signals(store, record)
    _note_progress(record, in_journal)
    existing_run = find_receiver(store, task, task.id)
    is_force_cancelled = record.inherited_fate == "discard"
    # `inherited_fate` is still "drop" if no `Cancel` command has changed it and the run has read no signal with start.
    # A new run for the same inherited signals could then end in the same way, and so on forever.
    # Passing the signals to an existing run starts no such chain.
    risks_endless_runs = record.inherited_fate == "drop" and existing_run is None
    drops_inherited = is_force_cancelled or risks_endless_runs
    # The inherited signals are those with a backlog number up to `inherited_until`. A limit of 0 drops none.
    dropped_until = record.inherited_until if drops_inherited else 0
    record.inherited_fate = "pass_on"  # After a manual retry, the dropped signals get another chance.
    if record.backlog_signals:
        # The signals that stay with this run move from the backlog to the journal. `in_journal` lacks them, so the
        # journal is read again.
        _keep_in_journal(store, record, dropped_until)
        in_journal = read_signals(store, record)

    passed, refused, dropped = _sort_unread(in_journal, dropped_until)
    # Dropped signals wait for a manual retry, and only a failed run can be retried. If this run has not failed, a next
    # run therefore takes them and fails at once.
    next_must_fail = bool(dropped) and not is_force_cancelled and state is not State.FAILED
    if next_must_fail:
        passed = dropped | passed
    else:
        runtime.summary = replace(runtime.summary, dropped_signals=len(dropped))
    if _has_noticed_any(in_journal, [*passed, *refused]):
        # A replay without a noticed signal could take another branch, so a retry can only start again.
        runtime.note_obstacle("signal_withdrawn")
    for signal in in_journal.read.values():
        updates.settle(store, signal.update, "unanswered", str(state))
    for signal in refused.values():
        updates.settle(store, signal.update, "unread", str(state))
    # The backlog now collects everything that the next run receives, in the order of arrival.
    for position, signal in passed.items():
        backlogs.add(store, record, in_journal.entries[position].at_ms, signal)

    to_deliver = None
    if record.backlog_signals:  # There is something to pass on.
        if existing_run is None:
            next_run = _create_next_run(store, task, record, dropped_until if next_must_fail else None)
        else:
            next_run = journals.open_journal(store, store.tasks.records[existing_run])
        runtime.summary = replace(runtime.summary, next_run=next_run.task)
        to_deliver = _pass_backlog(store, record, next_run)
        _withdraw(store, record, in_journal, SignalsWithdrawn(tuple(passed), next_run.task))
    _withdraw(store, record, in_journal, SignalsWithdrawn(tuple(refused)))
    return to_deliver


def _sort_unread(found: JournalSignals, dropped_until: int) -> SortedSignals:
    """Divide the unread signals into those that are passed on, refused and dropped. This changes nothing.

    - A signal with start is passed on, unless it is an inherited one that must be dropped. Those have a backlog number
      from 1 to `dropped_until`. The numbers increase as signals enter a backlog, and 0 means that a signal has none.
    - An update that is not passed on is refused, never dropped, because its caller is waiting for an answer.
    - A plain signal without start belongs to no group, and stays in the journal.
    """
    groups = SortedSignals(passed={}, refused={}, dropped={})
    for position, signal in found.unread.items():
        is_dropped = 0 < signal.backlog_number <= dropped_until
        if signal.start and not is_dropped:
            groups.passed[position] = signal
        elif signal.update:
            groups.refused[position] = signal
        elif signal.start:
            groups.dropped[position] = signal
    return groups


def _keep_in_journal(store: Store, record: WorkflowRecord, dropped_until: int) -> None:
    """Move the signals that will not be passed on from the backlog to the journal, where a retry finds them.

    These are the signals without start, and the inherited ones up to the backlog number `dropped_until`. The archive of
    an ended workflow contains its journal but no backlog, so they would otherwise be lost.
    """
    dropped = takewhile(lambda number: number <= dropped_until, backlogs.list_numbers(store, record))
    without_start = store.workflows.backlog_index.without_start.get(record.backlog, ())
    for number in sorted({*dropped, *without_start}):
        backlogs.move_to_journal(store, record, number)


def _create_next_run(store: Store, task: Task, record: WorkflowRecord, dropped_until: int | None) -> WorkflowRecord:
    """Open the journal of a new run, and queue its task, which uses the submission of the oldest unread signal.

    The task is created from `store.next_runs` before the next command. The caller must first put the unread signals
    into the backlog of `record` with `backlogs.add`, and afterwards pass that backlog to the record that this returns.

    Each signal in a backlog has an increasing *backlog number*. `dropped_until` is None for an ordinary next run, which
    inherits the whole backlog. Otherwise, the run exists only to hold the dropped signals of a workflow that has not
    failed and therefore cannot be retried. It inherits the signals up to the number `dropped_until` and fails at once,
    so that an operator can retry it.
    """
    request, types_digest = _decode_start(backlogs.find_oldest(store, record).start)
    # A retry from the start can pass on the same signal from a journal of the same length. Without the suffix, it would
    # repeat the ID of the earlier next run, which only the history may still have.
    suffix = f"/{store.now.tickets}" if was_retried(task) else ""
    run = store.derive_unused_id(request.id, f"run/{task.seq}/{record.restarts}/{record.length}{suffix}")
    dropped_by = "" if dropped_until is None else task.id  # A next run with `dropped_by` fails at once.
    store.next_runs.append(NextRun(replace(request, id=run), types_digest, dropped_by))
    # Backlog numbers come from the same counter as lock tickets, so no signal has a number above its current value.
    latest_backlog_number = store.now.tickets
    next_run = WorkflowRecord(run, inherited_until=dropped_until or latest_backlog_number)
    store.workflows.journals.put(next_run)
    return next_run


def _pass_backlog(store: Store, record: WorkflowRecord, next_run: WorkflowRecord) -> PassedSignals | None:
    """Give the backlog and the pending updates of a workflow to the next run.

    If the next run's journal is empty, it takes over the backlog as a whole, and the result is None. Otherwise, the
    signals must follow the entries that it already has, so they are returned for the caller to append. Their
    `backlog_number` is cleared, because a workflow reads the signals that have one before all others.
    """
    for update in list(store.workflows.update_index.pending.get(record.task, ())):
        updates.move(store, update, next_run.task)
    if not next_run.length:
        backlogs.transfer(store, record, next_run)
        return None
    removed = [backlogs.remove(store, record, number) for number in list(backlogs.list_numbers(store, record))]
    return PassedSignals(next_run, [replace(each.signal, backlog_number=0) for each in removed])


def withdraw_dropped(store: Store, task: Task, record: WorkflowRecord) -> PassedSignals | None:
    """Take the dropped signals from a run that is being retried, if it must wait for another run with its unique key.

    A retry cannot start until the other run has ended. That run may be waiting for these very signals, or may never
    end, so it receives them instead.

    Return the signals for the caller to deliver. Return None, and leave them for the retry, if there is no other run or
    if the retried workflow has noticed one of them.
    """
    receiver = find_receiver(store, task, task.id)
    if receiver is None:
        return None
    found = read_signals(store, record)
    # `hand_over` has withdrawn the signals that it passed on, so the unread signals with start are the dropped ones.
    dropped = {position: signal for position, signal in found.unread.items() if signal.start}
    if _has_noticed_any(found, dropped):
        return None  # The retry's replay needs them to take the same path.
    _withdraw(store, record, found, SignalsWithdrawn(tuple(dropped), receiver))
    # A backlog number marks a signal that arrived before its journal began. For the receiver, these arrive only now.
    signals = [replace(signal, backlog_number=0) for signal in dropped.values()]
    return PassedSignals(journals.open_journal(store, store.tasks.records[receiver]), signals)


def _list_noticed(found: JournalSignals) -> set[str]:
    """Return the positions of the signals that the workflow's code has seen, whether or not it has read them.

    The runtime writes an `Observed` entry when it first converts the value of a signal, which it also does to decide a
    race such as `as_completed`. The entry's name is the signal's position as text, so this function returns strings.
    """
    observations = [entry.event for entry in found.entries if isinstance(entry.event, Observed)]
    return {observed.name for observed in observations if observed.kind == "signal"}


def _has_noticed_any(found: JournalSignals, positions: Iterable[int]) -> bool:
    """Return whether the code has seen the signal at any of the positions, so that a replay depends on it."""
    return not _list_noticed(found).isdisjoint(map(str, positions))


def _withdraw(store: Store, record: WorkflowRecord, found: JournalSignals, withdrawal: SignalsWithdrawn) -> None:
    """Append `withdrawal` to a journal, so that a manual retry skips the unread signals that it lists.

    With a `next_run`, that run receives copies of the signals. `record` no longer counts them as unread, and most of
    their values are erased from its journal. The erasure saves space: if 1,000 signals pass through a chain of runs
    that each read one, every run would otherwise archive all the remaining values. A withdrawal without a `next_run`
    lists refused updates, which keep their values.

    No retry needs an erased value. A retry from the failure skips the withdrawn positions, and a retry from the start
    copies only the other signals to its new journal (see `begin_again`).
    """
    if not withdrawal.positions:
        return
    if withdrawal.next_run:
        # Two groups keep their values. The first few are for people who inspect the journal of the ended run (see
        # `quorate docs reference/limits`). The noticed ones are for a replay of the run as it happened, for example by
        # `quorate task replay`, which converts them again.
        noticed = _list_noticed(found)
        surplus = withdrawal.positions[backlogs.FIRST_PAGE_SIGNALS :]
        _erase_values(store, record, {position for position in surplus if str(position) not in noticed})
        record.signals_passed_on += len(withdrawal.positions)
    journals.append(store, record, withdrawal)


def _erase_values(store: Store, record: WorkflowRecord, positions: Collection[int]) -> None:
    """Rewrite a journal so that the signals at `positions` have a null value and no submission.

    The entries cannot be deleted, because other entries refer to signals by their positions, which would then shift.
    """
    if not positions:
        return
    entries = journals.read_all(store, record)
    passed_on = record.signals_passed_on
    for position in positions:
        entry = entries[position]
        assert isinstance(entry.event, Signalled)
        entries[position] = JournalEntry(entry.at_ms, replace(entry.event, value=b"null", start=b""))
    journals.replace_entries(store, record, entries)
    # `replace_entries` has reset the number of signals that went to another run, but the journal still has them.
    record.signals_passed_on = passed_on
