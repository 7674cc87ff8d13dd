"""The rules for the journal of a workflow, its suspensions and its children."""

from collections import Counter
from collections.abc import Iterable

from msgspec.structs import replace

from quorate.consensus.fsm.history.retention import footprint_of, is_retained
from quorate.consensus.fsm.lifecycle import timers
from quorate.consensus.fsm.records.sort_keys import effective_priority
from quorate.consensus.fsm.workflows import appends
from quorate.consensus.protocol import commands as c
from quorate.consensus.protocol.events import Event, TaskEvent
from quorate.netsim.rules import outcomes, retries, signals
from quorate.netsim.rules.model import (
    BLOCKED,
    CANCELLED,
    FAILED,
    HELD,
    READY,
    RUNNING,
    SCHEDULED,
    SUCCEEDED,
    Change,
    Entry,
    Journal,
    Model,
    Signal,
    TaskModel,
)
from quorate.netsim.rules.outcomes import change
from quorate.netsim.rules.rule import Contract, Rejections, Rule, add_rejections, contract
from quorate.netsim.rules.submissions import Plan
from quorate.scheduling.model import journal as j
from quorate.scheduling.model.lifecycle import RETRIED_HOLDS
from quorate.scheduling.model.published import MAX_PUBLISHED_NAMES
from quorate.scheduling.model.task import NewTask, unique_key_of
from quorate.scheduling.model.types import MAX_MS, TaskId


def summarize(event: j.JournalEvent) -> Entry:
    if isinstance(event, j.Ended):
        return j.Ended, event.call, event.result, event.error and event.error.type, event.has_completed_calls
    if isinstance(event, j.Released):
        return j.Released, event.skip, event.accept, event.hold
    if isinstance(event, j.TimedOut):
        return j.TimedOut, event.call, event.stack
    return type(event), getattr(event, "call", None)


def summarize_outcome(task: TaskModel) -> Entry:
    """Return the entry with which a workflow learns of the end of a child."""
    point = retries.find_point(task)
    has_calls = task.restarts or task.journal.has_signals or point.completed or point.after_error
    error = task.error if task.state is FAILED else None
    return j.Ended, task.id, task.result, error, task.state is not SUCCEEDED and bool(has_calls)


def _start(model: Model, task: TaskModel) -> None:
    model.hold_throttle(task)
    task.start_rank = task.start_rank or task.fence
    if not task.journal.is_started:
        model.owe(task, j.Started, None)
    task.journal.is_started = task.has_journal = task.has_run = True


def _write(
    model: Model, task: TaskModel, records: Iterable[j.Record], status: j.WorkflowStatus, *, has_advanced: bool
) -> None:
    """Note the records and the status that an attempt reports. An advance clears its earlier interruptions."""
    journal = task.journal
    model.changed[task.id] = None
    for record in records:
        model.owe(task, *summarize(record))
        if isinstance(record, j.Called):
            journal.calls[record.call] = record
            journal.failure = task.raised_type = None
        elif isinstance(record, j.Raised):
            journal.failure, task.raised_type = record, record.error_type
    if status.seen >= journal.seen:
        journal.seen = min(status.seen, journal.checked_length + journal.owed.total())
        journal.read |= Counter(status.signals_read)
    for name, publication in sorted(status.published.items()) if journal.is_started else ():
        if name in task.published or len(task.published) < MAX_PUBLISHED_NAMES:
            task.published[name] = publication.value
    if has_advanced:
        task.has_timed_out, task.hold, task.stalled_age = False, "", None
        task.peer_failures *= status.is_suspect


def write_finally(model: Model, task: TaskModel, write: j.FinalWrite | None) -> None:
    if write is not None and model.machine.workflows.get(task.id) is not None:
        _write(model, task, write.records, write.status, has_advanced=True)


def predict_outcome(model: Model, task: TaskModel, outcome: j.WorkflowOutcome) -> Change:
    if isinstance(outcome, j.AcceptCancel) and task.has_total_timeout_error:
        return outcomes.fail_from_outside(task, "deadline", "TotalTimeout")
    if isinstance(outcome, j.AcceptCancel):
        return change("cancelled", CANCELLED, reason=task.cancellation or "")
    if isinstance(outcome, j.Suspend) and outcome.hold in (*RETRIED_HOLDS, j.CHANGED_CALL):
        return outcomes.stall(model, task, outcome.hold)
    _start(model, task)
    _write(model, task, (), outcome.status, has_advanced=True)
    if isinstance(outcome, j.Suspend):
        return _suspend(model, task, outcome)
    task.journal.read = Counter(outcome.status.signals_read)  # A retry may restart before it has read them all again.
    return change("restarted", READY, request=replace(task.request, args=outcome.args, has_recorded_arguments=True))


def _suspend(model: Model, task: TaskModel, outcome: j.Suspend) -> Change:
    """Return how a workflow waits. It must not wait if it has not seen its whole journal."""
    journal, now_ms = task.journal, model.store.scheduling_ms
    if outcome.wake_at_ms and journal.last_ms >= now_ms + j.CLOCK_RESET_MS and not journal.owed:
        model.owe(task, j.Tick, None)
    has_unseen = journal.checked_length + journal.owed.total() > outcome.status.seen
    hold = outcome.hold
    if hold and task.is_cancellation_new:
        state, hold = READY, ""
    elif hold:
        state = HELD
    elif has_unseen or (outcome.wake_at_ms is not None and outcome.wake_at_ms <= now_ms):
        state = READY
    elif outcome.wake_at_ms is not None:
        state = SCHEDULED
    elif not journal.children and signals.is_full(model, task.id, None):
        state, hold = HELD, "journal_full"
    else:
        state = BLOCKED
    task.cached_fence = task.fence if outcome.is_cached and state is not HELD else 0
    task.awaited_children = j.decode_subset(outcome.awaited_children, journal.children)
    wake = min(model.store.age + (outcome.wake_at_ms or 0) - now_ms, MAX_MS), True
    return change("suspended", state, reason=hold, hold=hold, wake=wake)


def stop_handler(model: Model, task: TaskId) -> None:
    del model.stopping[task]
    _report(model, model.tasks[task])


def _report(model: Model, child: TaskModel) -> None:
    """Give the outcome of a call to its workflow, once its handler and all that it has abandoned have stopped."""
    if child.withheld is None or child.id in model.stopping or child.abandoned or child.parent not in model.tasks:
        return
    parent = model.tasks[child.parent]
    outcome, child.withheld = child.withheld, None
    if child.id in parent.journal.children:
        parent.journal.children.remove(child.id)
        model.owe(parent, *outcome)
    elif child.id in parent.journal.earlier_children:
        parent.journal.earlier_children.remove(child.id)
    if child.id in parent.abandoned:
        parent.abandoned = [each for each in parent.abandoned if each != child.id]
        # If an operator has retried the child, the call has ended before housekeeping could cancel that retry.
        child.is_orphan &= bool(parent.abandoned)
        _report(model, parent)


class Workflows(Rule):
    """A journal has exactly the entries that were committed to it, and a child's outcome never overtakes its work."""

    guarantee = "guarantee 12"

    def __init__(self, model: Model) -> None:
        super().__init__(model)
        self._seeds: set[bytes] = set()
        self._versions: dict[tuple[TaskId, str, int], tuple[bytes, int]] = {}
        """The latest value and version that each workflow has published under each name."""

    @contract(c.AppendJournal)
    def append(self, command: c.AppendJournal) -> Contract:
        model = self.model
        task = model.find_attempt(command.task, command.fence)
        if task is None or task.is_failing or command.number < task.journal.next_number:
            yield {"stale_fence": task is None, "not_a_workflow": task is not None and task.is_failing}
            return
        if command.wanted_signal:
            yield from self._load_signals(task, command)
            return
        calls = {record.call: record for record in command.records if isinstance(record, j.Called)}
        stage = command.tasks or c.StageTasks(())
        children = [new for new in stage.tasks if new.id in calls and calls[new.id].kind == "task"]
        repeats = retries.RepeatedCalls(
            model, task, command, [new for new in stage.tasks if new.id in calls and calls[new.id].round]
        )
        plan = Plan(model, stage.lookup_index, repeated=repeats.rerun)
        is_only_child = len(children) == len(stage.tasks) == 1 and not task.journal.children
        plan.add(repeats.filter(stage.tasks), [*stage.found, *repeats.results], is_only_child=is_only_child)
        for conditions in (
            repeats.rejections,
            self._reject_calls(task, calls, children),
            self._reject_signal(task, command),
        ):
            add_rejections(plan.rejections, conditions)
        plan.reject("malformed.ignored", bool(command.ignored and (command.effects or stage.tasks)))
        ignored = self._find_ignored(task, command, plan)
        priority = effective_priority(model.store.tasks.records[task.id])
        yield plan.rejections

        if signal := command.signal:
            child = self._find_child(signal.task, task)
            signals.send(model, model.live[signal.task], Signal(signal.name, signal.value, child=child))
        _start(model, task)
        has_advanced = any(not isinstance(record, j.Tick | j.Raised) for record in command.records)
        _write(model, task, j.name_receivers(command.records, plan.aliases), command.status, has_advanced=has_advanced)
        self._restart_timeout(task, command)
        for each in ignored:
            each.is_ignored, each.failed_while_awaited = True, False
            model.changed[each.id] = None
        task.journal.children += [new.id for new in children]
        plan.admit(task.id)
        repeats.expect(plan)
        for new in children:
            self._link(new, priority, task.start_rank)
        yield None
        self._check_links(children, calls, priority)

    def _link(self, new: NewTask, priority: int, start_rank: int) -> None:
        child = self.model.tasks[new.id]
        if child.state is SUCCEEDED:  # It has succeeded since the workflow failed, and must not run again.
            child.withheld = summarize_outcome(child)
            _report(self.model, child)
            return
        child.start_rank = start_rank
        own = child.request.priority
        child.request = replace(
            child.request, inherits_priority=new.inherits_priority, priority=priority if new.inherits_priority else own
        )

    def _check_links(self, children: list[NewTask], calls: dict[TaskId, j.Called], priority: int) -> None:
        for new in children:
            if record := self.model.store.tasks.records.get(new.id):
                is_linked = record.runtime and record.runtime.undoes == calls[new.id].undoes and record.start_rank
                has_priority = not new.inherits_priority or record.priority == priority
                self.require(is_linked and has_priority, "the call {} lacks what it inherits from its workflow", new.id)

    @contract(c.AppendJournal)
    def cancel_calls(self, command: c.AppendJournal) -> Contract:
        """Cancel the children that a write names. This runs after `append`, which may have created them."""
        task = self.model.find_attempt(command.task, command.fence)
        cancelled = {record.call: record for record in command.records if isinstance(record, j.CallCancelled)}
        if task is None or not cancelled or command.number < task.journal.next_number:
            return
        yield {}
        for call in [each for each in cancelled if each in task.journal.children]:
            child = self.model.tasks[call]
            if not child.has_ended and not (cancelled[call].if_unstarted and child.attempts):
                cancellation = outcomes.cancel_gracefully(child, "cancelled_by_parent")
                is_new = child.state is None  # It may fail at once, because of a dependency.
                self.model.expect(child, cancellation and cancellation._replace(is_optional=is_new))

    def _load_signals(self, task: TaskModel, command: c.AppendJournal) -> Contract:
        has_more = command.records or command.tasks or command.effects or command.signal or command.ignored
        waiting = [signal for signal in task.journal.unplaced if signal.name == command.wanted_signal]
        yield {"malformed.wanted_signal": bool(has_more)}
        _start(self.model, task)
        self._restart_timeout(task, command)
        yield None
        self.require(not waiting or waiting[0].position is not None, "workflow {} cannot load its backlog", task.id)

    def _restart_timeout(self, task: TaskModel, command: c.AppendJournal) -> None:
        model, timeout_ms = self.model, task.request.timeout_ms
        model.changed[task.id] = None
        task.journal.next_number = min(command.number + 1, appends.MAX_APPEND_NUMBER)
        due = min(
            model.elapsed + max(timeout_ms, command.step_timeout_ms) + model.store.bounds.attempt_grace_ms, MAX_MS
        )
        if timeout_ms and abs(due - task.timeout_at) >= timers.TIMEOUT_PRECISION_MS:
            task.timeout_at = due

    def _reject_calls(self, task: TaskModel, calls: dict[TaskId, j.Called], children: list[NewTask]) -> Rejections:
        model = self.model
        unfinished = len(task.journal.children) + len(task.journal.earlier_children) + len(children)
        record = model.machine.workflows.get(task.id)
        repeated = [call for call, called in calls.items() if called.round]
        is_running = any(call in model.live or call in model.stopping or call in task.abandoned for call in repeated)
        return {
            "journal_full": bool(calls) and signals.used_fraction(model, task.id, with_signals=False) >= 2,
            "delayed.children": bool(children) and unfinished > j.MAX_UNFINISHED_CHILDREN,
            "malformed.child_key": any(new.key or unique_key_of(new) for new in children),
            "too_deep": record is not None
            and record.depth >= j.MAX_DEPTH
            and any(model.store.is_workflow(new.handler) for new in children),
            # Housekeeping may also have yet to pass an ended call on its list of those to cancel.
            "delayed.unfinished": is_running or (bool(repeated and task.abandoned) and None),
        }

    def _reject_signal(self, task: TaskModel, command: c.AppendJournal) -> Rejections:
        if (signal := command.signal) is None:
            return {}
        receiver = self.model.live.get(signal.task)
        if receiver is not None and receiver.request.namespace != signal.namespace:
            return {"not_found.task": True}
        rejections = signals.reject_signal(self.model, signal.task, signal.name, signal.value)
        if receiver is not task:  # The sender must not take its own journal to be full.
            rejections["delayed.signal"] = rejections.pop("journal_full", False)
        return rejections

    def _find_child(self, ancestor: TaskId, sender: TaskModel) -> str:
        task: TaskModel | None = sender
        for _ in range(j.MAX_DEPTH):
            if task is None or task.parent == ancestor:
                return task.id if task else ""
            task = self.model.live.get(task.parent) if task.parent else None
        return ""

    def _find_ignored(self, task: TaskModel, command: c.AppendJournal, plan: Plan) -> list[TaskModel]:
        """List the children whose failures become open ones, because the workflow has not read their outcomes."""
        model = self.model
        children = [model.tasks[call] for call in command.ignored if call in model.tasks]
        named = [
            child
            for child in children
            if child.parent == task.id
            and (not child.has_ended or (child.state is FAILED and child.failed_while_awaited))
        ]
        found = [child for child in named if model.store.find_task(child.id) or child.id in command.history]
        plan.reject("stale_lookup", any(child not in found and model.is_retained(child.row) for child in named))
        return [child for child in found if not child.row or is_retained(model.store, footprint_of(child.row))]

    def on_event(self, event: Event) -> None:
        if not isinstance(event, TaskEvent):
            return
        model, task = self.model, self.model.tasks[event.task]
        if event.kind == "running":
            self._begin_attempt(task, event)
        elif event.kind == "suspended" and "timed_out" not in _code_of(event):
            self._on_suspension(task)
        elif event.kind == "cancel_requested":
            task.must_wake = task.state not in (READY, RUNNING) and not self._awaits_dependencies(task)
        elif event.kind == "restarted":
            self._restart(task)
        elif event.kind == "failing" or task.has_ended:
            self._close(task)
        if task.has_ended and task.parent in model.tasks:
            self._end_call(task, model.tasks[task.parent])

    def _awaits_dependencies(self, task: TaskModel) -> bool:
        record = self.model.store.tasks.records.get(task.id)
        return task.awaits_dependencies and (task.state is not HELD or bool(record and record.pending_dependencies))

    def _begin_attempt(self, task: TaskModel, event: TaskEvent) -> None:
        handler = self.model.machine.handlers.get(task.request.handler)
        declared = handler and handler.declaration_on(event.peer)
        task.suspended_at = None
        if not task.is_failing and (task.journal.is_started or (declared and declared.is_workflow)):
            _start(self.model, task)
            record = self.model.machine.workflows.get(task.id)
            is_current = record is not None and record.resumed_fence == task.cached_fence
            self.require(is_current, "an attempt of workflow {} may continue the wrong cached function", task.id)
            if record and task.attempts == 1 and (caller := self.model.find_caller(task)) and not caller.was_retried:
                outer = self.model.machine.workflows.get(caller.id)
                self.require(outer and record.depth > outer.depth, "workflow {} has the wrong depth", task.id)
            task.journal.next_number, task.cached_fence, task.is_cancellation_new = 0, 0, False

    def _on_suspension(self, task: TaskModel) -> None:
        model = self.model
        record = model.machine.workflows.get(task.id)
        task.suspended_at = None if record is None else record.length
        # The deploy that has stalled a child has probably changed its workflow too, which only a replay can show.
        is_news = task.reason in RETRIED_HOLDS and (task.stalled_age == model.store.age or task.state is HELD)
        caller = model.find_caller(task) if is_news else None
        if caller and caller.suspended_at is not None and not caller.hold and caller.state in (BLOCKED, SCHEDULED):
            caller.must_wake, caller.cached_fence = True, 0

    def _restart(self, task: TaskModel) -> None:
        old = task.journal
        task.journal = Journal(
            earlier_children=old.earlier_children + old.children,
            inbox=old.inbox,
            unplaced=list(old.inbox),
            has_signals=bool(old.inbox),
            inherited=old.inherited,
            inherited_fate=old.inherited_fate,
        )
        task.restarts += 1
        task.start_rank = 0
        task.raised_type, task.is_cancellation_new = None, False
        if task.cancellation is not None:
            self.model.owe(task, j.CancelRequested, None)

    def _close(self, task: TaskModel) -> None:
        """End a journal, and decide which children are cancelled and which keep the workflow's throttle taken."""
        model, journal = self.model, task.journal
        if journal.is_closed:
            return
        declared = model.store.declaration_of(task.current_handler)
        is_compensated = task.is_failing and declared is not None and declared.compensates
        if task.is_failing and task.error == "PeerLost" and (record := model.store.find_task(task.id)):
            # The command that lost the attempt may then have replaced the declaration that the state machine had read.
            is_compensated |= model.machine.find_obstacle(record) == "compensated"
        task.has_obstacle |= is_compensated or (task.raised_type is None and task.cancellation is not None)
        children = journal.earlier_children + journal.children
        is_cancelled = task.state is CANCELLED or task.cancellation is not None
        orphans = [] if task.state is SUCCEEDED else children if is_cancelled else journal.children
        left = [model.tasks[each] for each in children if each not in orphans and task.held_throttle]
        stopping = [child.id for child in left if child.has_ended or child.cancellation is not None]
        if orphans or stopping:
            task.abandoned, task.abandoned_throttle = [*orphans, *stopping, *task.abandoned], task.held_throttle
        for each in orphans:
            model.tasks[each].is_orphan = True
        journal.is_closed, journal.unfinished = True, journal.children
        journal.children, journal.earlier_children, task.suspended_at = [], [], None

    def _end_call(self, task: TaskModel, parent: TaskModel) -> None:
        is_abandoned = task.id in parent.abandoned
        is_awaited = is_abandoned or task.id in parent.journal.children
        task.failed_while_awaited |= task.state is FAILED and is_awaited and not task.is_ignored
        task.is_needed_for_retry |= task.state is SUCCEEDED and is_abandoned
        if is_awaited or task.id in parent.journal.earlier_children:
            task.withheld = summarize_outcome(task)
            _report(self.model, task)

    def after_step(self) -> None:
        for task in self.model.changed:
            self._check_journal(self.model.tasks[task])

    def when_settled(self) -> None:
        model = self.model
        for task in model.live.values():
            self._check_journal(task)
        records = model.store.workflows.abandoned.records
        for task in [model.tasks[each] for each in {*records, *model.throttle_holders}]:
            children = set(records[task.id].children if task.id in records else ())
            self.require(
                children == set(task.abandoned), "workflow {} must await the stop of {}", task.id, task.abandoned
            )

    def _check_journal(self, task: TaskModel) -> None:
        model, journal = self.model, task.journal
        record = model.machine.workflows.get(task.id)
        if task.published:
            self._check_published(task)
        if record is None or (record.length == journal.checked_length and not journal.owed):
            self.require(task.has_ended or not journal.owed, "workflow {} has no journal", task.id)
            return
        entries = model.machine.workflows.read(task.id, journal.checked_length, 1 << 40).entries
        events = [entry.event for entry in entries if not isinstance(entry.event, j.Signalled | j.SignalsWithdrawn)]
        actual = Counter(map(summarize, events))
        # A result from a minority partition can replace the outcome of a child within the step that reports it.
        # It can also revive a plain task that has received signals before its handler was declared.
        calls = [model.tasks.get(event.call) for event in events if isinstance(event, j.Ended)]
        if actual != journal.owed and not any(each and each.was_adopted for each in (task, *calls)):
            difference = f"has the entries {list(actual - journal.owed)}, and lacks {list(journal.owed - actual)}"
            raise self.violation(f"the journal of workflow {task.id} {difference}")
        for event in events:
            if isinstance(event, j.Started):
                self.require(event.seed not in self._seeds, "workflow {} reuses the IDs of earlier calls", task.id)
                self._seeds.add(event.seed)
            elif isinstance(event, j.Ended) and event.namespace:
                self.require(len(event.failed_calls) <= 1, "workflow {} sees the calls of another namespace", task.id)
        self.require(entries, "the journal of workflow {} has lost entries", task.id)
        last = entries[-1].event
        if task.state is RUNNING and journal.is_started and isinstance(last, j.Signalled) and not last.backlog_number:
            self.require(task.id in model.store.output.journal_news, "the attempt of {} misses a signal", task.id)
        journal.owed.clear()
        journal.checked_length = record.length
        journal.last_ms = entries[-1].at_ms

    def _check_published(self, task: TaskModel) -> None:
        record = self.model.store.find_task(task.id)
        if record is None:
            return
        values = (record.runtime and record.runtime.published) or {}
        shown = {name: each.value for name, each in values.items()}
        self.require(
            shown == task.published, "workflow {} shows the values {} instead of {}", task.id, shown, task.published
        )
        for name, each in values.items():
            value, version = self._versions.get((task.id, name, task.seq), (None, 0))
            is_right = each.version >= version if each.value == value else each.version > version
            self.require(is_right, "the version of {} in workflow {} has not increased", name, task.id)
            self._versions[task.id, name, task.seq] = each.value, each.version


def _code_of(event: TaskEvent) -> str:
    return "" if isinstance(event.detail, str) else event.detail.phrases[0].code
