"""The rules for signals and updates: each is read once and in order, or passed on, or reported as unread."""

from collections import Counter
from collections.abc import Iterable, Sequence

from msgspec import msgpack
from msgspec.structs import replace

from quorate.consensus.fsm.records.updates import read_update
from quorate.consensus.fsm.workflows import updates
from quorate.consensus.protocol import commands as c
from quorate.consensus.protocol.events import Event, TaskEvent
from quorate.netsim.rules.model import FAILED, Journal, Model, NextRun, Signal, TaskModel, Update
from quorate.netsim.rules.rule import Contract, Rejections, Rule, add_rejections, contract, permitted_if
from quorate.scheduling.model import journal as j
from quorate.scheduling.model.task import NewTask
from quorate.scheduling.model.types import TaskId


def used_fraction(model: Model, task: TaskId, *, with_signals: bool, added: Sequence[int] = ()) -> float:
    """Return how full a journal is. Signals count only against further signals, and observations never count."""
    record, limits = model.machine.workflows.get(task), model.store.bounds
    if record is None:
        return 0
    entries = record.length - record.observations + (record.backlog_signals if with_signals else -record.signals)
    size = (
        record.size_bytes - record.observation_bytes + (record.backlog_bytes if with_signals else -record.signal_bytes)
    )
    return max((entries + len(added)) / limits.journal_entries, (size + sum(added)) / limits.journal_bytes)


def is_full(model: Model, task: TaskId, name: str | None) -> bool:
    """Return whether a journal rejects a signal, or with None, even one for which the workflow waits."""
    record = model.machine.workflows.get(task)
    has_reserve = record is not None and (name is None or name in record.awaited) and record.unread_signals
    return used_fraction(model, task, with_signals=True) >= (2 if has_reserve else 1)


def _is_plain_task(model: Model, task: TaskId, handler: str) -> bool:
    declared = model.store.declaration_of(handler)
    return declared is not None and not declared.is_workflow and model.machine.workflows.get(task) is None


def reject_signal(model: Model, task: TaskId, name: str, value: bytes) -> Rejections:
    receiver = model.live.get(task)
    if receiver is None or receiver.is_failing:
        return reject_ended(model, task)
    return {
        "not_a_workflow": _is_plain_task(model, task, receiver.request.handler),
        "journal_full": is_full(model, task, name),
        "too_many_bytes": model.store.live_bytes + len(value) > model.store.bounds.live_bytes,
    }


def reject_ended(model: Model, task: TaskId) -> Rejections:
    return {"already_ended.task" if model.store.knows_task(task) else "not_found.task": True}


def _check_repetition(model: Model, task: TaskId, key: str, name: str, value: bytes) -> Rejections | None:
    """Return the conditions for an update whose key is in use, or None if it is a new update."""
    update = model.tasks[task].updates.get(key) if task in model.tasks else None
    if update is None:
        return None
    if update.row is None or updates.find_recent(model.store, task, key):
        return {"key_reused": (update.name, update.value) != (name, value)}
    return {"stale_lookup": True} if model.is_retained(update.row) and not update.is_purged else None


def reject_start_signals(model: Model, signals: Sequence[tuple[NewTask, TaskId]]) -> Rejections:
    rejections: Rejections = {}
    limits = model.store.bounds
    for number, (request, task) in enumerate(signals):
        signal, options = request.signal, request.options
        assert signal is not None
        is_malformed = options is None or not options.unique_key or bool(options.debounce_ms or request.after)
        earlier = [len(msgpack.encode(each)) for each, receiver in signals[:number] if receiver == task]
        conditions: Rejections = {
            "malformed.signal": is_malformed,
            "quota_burst.signals": len(earlier) >= limits.journal_entries or sum(earlier) >= limits.journal_bytes,
            "too_many_signals": bool(earlier) and used_fraction(model, task, with_signals=True, added=earlier) >= 1,
        }
        add_rejections(rejections, conditions)
        repetition = (
            _check_repetition(model, task, request.key, signal.name, signal.value) if signal.is_update else None
        )
        if repetition is None:
            is_plain = _is_plain_task(model, task, request.handler)
            repetition = {"not_a_workflow": is_plain, "too_many_signals": is_full(model, task, signal.name)}
        add_rejections(rejections, repetition)
    return rejections


def send_with_start(model: Model, request: NewTask, task: TaskModel) -> None:
    signal = request.signal
    assert signal is not None
    assert request.options is not None
    known = task.updates.get(request.key) if signal.is_update else None
    if known is None or (known.row is not None and not _is_recent(model, task, known)):
        # A fixed time may have ended this run, and must not end the next one.
        options = replace(request.options, expires_at_ms=0)
        start = replace(request, key="", digest=b"", signal=None, waited_ms=0, deadline_ms=0, options=options)
        send(model, task, Signal(signal.name, signal.value, start=start), request.key if signal.is_update else "")


def _is_recent(model: Model, task: TaskModel, update: Update) -> bool:
    record = updates.find_recent(model.store, task.id, update.key)
    return record is not None and record.state != "pending"


def send(model: Model, task: TaskModel, signal: Signal, update_key: str = "") -> None:
    if update_key:
        signal.update = task.updates[update_key] = Update(update_key, signal.name, signal.value, task)
    _deliver(task, signal)
    model.changed[task.id] = None


def _deliver(task: TaskModel, signal: Signal, *, is_backlog: bool = False) -> None:
    signal.position, signal.is_backlog = None, is_backlog
    signal.follows_cancellation = task.cancellation is not None and not is_backlog
    task.journal.has_signals = True
    if not is_backlog:
        task.journal.inherited.discard(signal)  # It may have come back from another run.
    task.journal.inbox.append(signal)
    task.journal.unplaced.append(signal)


def split(journal: Journal) -> tuple[list[Signal], list[Signal]]:
    """Return the signals that a workflow has read, and the others."""
    read: list[Signal] = []
    unread: list[Signal] = []
    counts = Counter[str]()
    for signal in journal.inbox:
        counts[signal.name] += 1
        (read if counts[signal.name] <= journal.read[signal.name] else unread).append(signal)
    return read, unread


def _has_noticed(journal: Journal, signals: Iterable[Signal]) -> bool:
    return any(str(signal.position) in journal.noticed for signal in signals)


def withdraw_dropped(model: Model, task: TaskModel) -> None:
    """Give the dropped signals of a run that is retried to the run behind which the retry must wait."""
    journal = task.journal
    dropped = [signal for signal in split(journal)[1] if signal.start]
    receiver = model.find_receiver(task.unique_key, task.id)
    if receiver is not None and not _has_noticed(journal, dropped):
        journal.inbox = [signal for signal in journal.inbox if signal not in dropped]
        model.changed[receiver.id] = None
        for signal in dropped:
            _deliver(receiver, signal)


def begin_again(old: Journal) -> Journal:
    """Return the journal of a retry from the start. It has the signals, except those that the old calls have sent."""
    read, _ = split(old)
    inbox = [signal for signal in old.inbox if signal.child not in old.calls]
    for signal in inbox:
        signal.is_backlog = False
    counts = Counter([signal.name for signal in read if signal in inbox])
    return Journal(inbox=inbox, unplaced=list(inbox), has_signals=bool(inbox), read=counts)


class Signals(Rule):
    guarantee = "guarantees 12 and 14"

    def __init__(self, model: Model) -> None:
        super().__init__(model)
        self._settled = Counter[tuple[str, str, bytes]]()
        """The key, state and reply of each update that the current step must settle, once for each run."""
        self._read_rows = 0

    @contract(c.SendSignal)
    def send_signal(self, command: c.SendSignal) -> Contract:
        model, key = self.model, command.update_key
        stale: Rejections = {"stale_lookup": permitted_if(key and model.is_lookup_stale(command.lookup_index))}
        repetition = _check_repetition(model, command.task, key, command.name, command.value) if key else None
        if repetition is not None:
            yield stale | repetition
            return
        yield stale | reject_signal(model, command.task, command.name, command.value)
        send(model, model.live[command.task], Signal(command.name, command.value), key)
        record = model.machine.workflows.get(command.task)
        self.require(
            record and command.name not in record.awaited, "workflow {} awaits a signal that it has", command.task
        )

    @contract(c.AppendJournal, c.Finish)
    def reply(self, command: c.AppendJournal | c.Finish) -> Contract:
        task = self.model.find_attempt(command.task, command.fence)
        if task is None or not task.journal.inbox or task.is_failing:
            return
        if isinstance(command, c.AppendJournal):
            records = command.records if command.number >= task.journal.next_number else ()
        else:
            writes = [op.final_write for op in command.ops if isinstance(op, c.SetResult)]
            records = tuple([record for write in writes if write for record in write.records])
        if (yield {}).value:  # The side effects were rejected.
            return
        for record in records:
            if isinstance(record, j.Observed) and record.kind == "signal":
                task.journal.noticed.add(record.name)
            elif isinstance(record, j.Replied | j.SignalSkipped):
                signals = [signal for signal in task.journal.inbox if signal.position == record.position]
                if isinstance(record, j.Replied) and record.rejection is None:
                    self._settle(task, signals, "replied", record.result or b"null")
                else:
                    self._settle(task, signals, "rejected")

    def _settle(self, task: TaskModel, signals: Iterable[Signal], state: str, reply: bytes = b"") -> None:
        for update in [signal.update for signal in signals if signal.update and signal.update.row is None]:
            # This step may already have added the row.
            update.row = replace(self.model.next_row(task.request.namespace), end_seq=self._read_rows + 1)
            self._settled[update.key, state, reply] += 1 + (update.first_run.id != task.id)

    def on_event(self, event: Event) -> None:
        """Follow the unread signals of a workflow. This rule runs before `Workflows`, which replaces the journal."""
        if not isinstance(event, TaskEvent) or not (task := self.model.tasks[event.task]).journal.inbox:
            return
        journal = task.journal
        if event.kind == "cancel_requested":
            for signal in journal.inbox:
                signal.follows_cancellation = False
        elif not journal.is_closed and (event.kind in ("restarted", "failing") or task.has_ended):
            read, unread = split(journal)
            self._settle(task, read, "unanswered")
            if journal.inherited_fate == "drop" and any(signal.start for signal in read):
                journal.inherited_fate = "pass_on"
            if event.kind != "restarted":
                self._hand_over(task, unread, has_failed=task.state is FAILED or task.is_failing)
                return
            journal.inbox = unread
            for signal in unread:
                signal.position, signal.is_backlog = None, task.cancellation is None or not signal.follows_cancellation

    def _hand_over(self, task: TaskModel, unread: list[Signal], *, has_failed: bool) -> None:
        """Pass the unread signals with start to the next run, unless that could start new runs forever."""
        model, journal = self.model, task.journal
        fate, journal.inherited_fate = journal.inherited_fate, "pass_on"
        receiver = model.find_receiver(task.unique_key, task.id)
        stuck = journal.inherited if fate == "discard" or (fate == "drop" and receiver is None) else set()
        refused = [signal for signal in unread if signal.update and (signal in stuck or not signal.start)]
        dropped = [signal for signal in unread if signal in stuck and not signal.update]
        # Only a failed run can be retried, so another run receives the dropped signals and fails at once.
        must_fail = bool(dropped) and fate != "discard" and not has_failed
        passed = [each for each in unread if (each.start and each not in stuck) or (must_fail and each in dropped)]
        task.dropped_signals = 0 if must_fail else len(dropped)
        task.has_obstacle |= _has_noticed(journal, passed + refused)
        self._settle(task, refused, "unread")
        journal.inbox = [signal for signal in journal.inbox if signal not in passed and signal not in refused]
        if not passed:
            return
        if receiver is None:
            assert passed[0].start is not None
            receiver = TaskModel(passed[0].start)
            receiver.journal.inherited = set(dropped if must_fail else passed)
            model.next_runs.append(NextRun(receiver, must_fail))
        else:
            model.changed[receiver.id] = None
        is_empty = not (receiver.journal.has_signals or receiver.journal.checked_length or receiver.journal.owed)
        for signal in passed:
            _deliver(receiver, signal, is_backlog=is_empty)
            if (update := signal.update) and update.row is None:
                if update.first_run.id != task.id:
                    del task.updates[update.key]
                receiver.updates.setdefault(update.key, update)

    def after_step(self) -> None:
        model = self.model
        if self._settled or model.store.output.settled_updates:
            self._check_settled_updates()
        self._read_rows = model.store.now.end_seq
        for task in model.changed:
            if task in model.live:
                self._scan(model.live[task])

    def _check_settled_updates(self) -> None:
        rows = [row for row in self.model.store.output.archived if row.end_seq > self._read_rows]
        records = [read_update(row) for row in rows if row.name.startswith("u")]
        actual = Counter([(record.key, str(record.state), record.result) for record in records if record])
        self.require(actual == self._settled, "the updates {} were settled instead of {}", actual, self._settled)
        self._settled.clear()

    def _scan(self, task: TaskModel) -> None:
        """Check that the new signals in a journal are the next ones, and that the others are in its backlog."""
        journal, workflows = task.journal, self.model.machine.workflows
        record = workflows.get(task.id)
        if journal.is_closed or not (journal.unplaced or (record and record.signals)):
            return
        entries = workflows.read(task.id, journal.scanned_length, 1 << 40).entries
        events = dict(enumerate([entry.event for entry in entries], journal.scanned_length))
        journal.scanned_length += len(entries)
        withdrawn = {at for each in events.values() if isinstance(each, j.SignalsWithdrawn) for at in each.positions}
        found = [(at, each) for at, each in events.items() if isinstance(each, j.Signalled) and at not in withdrawn]
        for position, event in sorted(found, key=lambda item: (item[1].backlog_number or 1 << 62, item[0])):
            place = event.name, event.backlog_number > 0
            signal = next((each for each in journal.unplaced if (each.name, each.is_backlog) == place), None)
            if signal is None or (signal.value, signal.child) != (event.value, event.child):
                raise self.violation(f"workflow {task.id} has received {event.value!r} twice, or out of order")
            journal.unplaced.remove(signal)
            signal.position = position
        in_backlog = record.backlog_signals if record and record.signals else 0
        is_kept = len(journal.unplaced) == in_backlog and all(signal.is_backlog for signal in journal.unplaced)
        self.require(is_kept, "workflow {} has lost or gained signals", task.id)

    def when_settled(self) -> None:
        pending = 0
        for task in self.model.live.values():
            self._scan(task)
            if task.journal.inbox and not task.journal.is_closed:
                pending += sum(1 for each in task.journal.inbox if each.update and each.update.row is None)
                record = self.model.machine.workflows.get(task.id)
                unread = len(split(task.journal)[1])
                self.require(record and record.unread_signals >= unread, "workflow {} hides unread signals", task.id)
        self.require(
            pending == len(self.model.machine.workflows.pending_updates), "{} updates must be pending", pending
        )
