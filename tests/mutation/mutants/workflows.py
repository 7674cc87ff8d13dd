"""Deliberate bugs in the journals of workflows, in their replay and in the runtime that drives it."""

from collections.abc import Callable, Iterable
from typing import Any

from msgspec.structs import replace

from quorate.consensus.execution import handler_rpc
from quorate.consensus.fsm import dispatch
from quorate.consensus.fsm.lifecycle import timers
from quorate.consensus.fsm.records.workflows import WorkflowRecord
from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import endings, failures, journal_appends
from quorate.consensus.fsm.workflows import appends, children, deadlocks, journals, rewind, runs, unread_signals
from quorate.consensus.protocol.commands import AppendJournal, Done
from quorate.consensus.protocol.commands.outcomes import rejection_of
from quorate.consensus.protocol.handler_rpc import RpcResponse
from quorate.consensus.protocol.levels import OLDEST
from quorate.node.workflows.actions import Action, Event, Proceed
from quorate.node.workflows.driver import Driver
from quorate.node.workflows.execution import Execution
from quorate.node.workflows.journal import JournalClient
from quorate.scheduling.model.journal import (
    CancelRequested,
    Ended,
    JournalEntry,
    JournalEvent,
    JournalPage,
    Observed,
    Restart,
    Started,
    Suspend,
    Tick,
)
from quorate.scheduling.model.published import Publication, VersionedValue
from quorate.scheduling.model.retries import RetryFrom
from quorate.scheduling.model.task import Task
from quorate.scheduling.workflows.calls import Call
from quorate.scheduling.workflows.observations import Observations
from quorate.scheduling.workflows.published import Publications
from quorate.scheduling.workflows.replay import Replay
from quorate.scheduling.workflows.requested_calls import RequestedCalls
from quorate.scheduling.workflows.rewind import SagaBlock
from quorate.testing.workers import LockstepWorkers, WorkflowRun
from tests.mutation.patch import Patcher
from tests.mutation.scenarios.upgrades import TRIAL_LEVEL


def append_without_fence_check(patch: Patcher) -> None:
    """Let a revoked attempt write to the journal of a workflow that is running again."""

    def mutated(store: Store, command: AppendJournal) -> Done:
        task = store.tasks.records.get(command.task)
        if task is not None and task.fence != command.fence:
            command = replace(command, fence=task.fence, number=store.workflows.journals.records[task.id].next_number)
        return journal_appends.append(store, command)

    patch.setitem(dispatch.APPLY, AppendJournal, mutated)


def rerun_steps_on_replay(patch: Patcher) -> None:
    """Run a step again although the journal has its outcome."""
    end = RequestedCalls.end

    def mutated(self: RequestedCalls, call: Call, outcome: Ended, position: int) -> None:
        is_replayed = call.id in self.queued_steps
        payload = call.payload
        end(self, call, outcome, position)
        if is_replayed and outcome.result is not None:
            self.return_step(call)
            call.payload = payload

    patch.setattr(RequestedCalls, "end", mutated)


def replay_at_the_current_time(patch: Patcher) -> None:
    """Deliver all entries at the time of the latest one, so that a replay decides races differently."""
    load = Replay.load

    def mutated(self: Replay, entries: Iterable[JournalEntry]) -> None:
        page = list(entries)
        load(self, [replace(entry, at_ms=page[-1].at_ms) for entry in page])

    patch.setattr(Replay, "load", mutated)


def count_timeout_from_claim(patch: Patcher) -> None:
    """Let the timeout of a workflow's attempt run on although the attempt writes."""
    patch.setattr(timers, "restart_attempt_timeout", lambda _store, _task, _step_timeout_ms: None)


def ignore_divergence(patch: Patcher) -> None:
    """Continue a replay whose code does not make the calls in the journal."""
    patch.setattr(Replay, "_check_requested", lambda _self, _entry, _how: None)


def forget_observations(patch: Patcher) -> None:
    """Let every replay generate its values again, although the journal has them."""
    load = Observations.load

    def mutated(self: Observations, event: JournalEvent) -> None:
        if not isinstance(event, Observed):
            load(self, event)

    patch.setattr(Observations, "load", mutated)


def fail_child_after_deploy(patch: Patcher) -> None:
    """Fail the child of a workflow if its worker no longer has the handler."""
    fail_attempt = failures.fail_attempt

    def mutated(store: Store, task: Task, *arguments: Any) -> None:
        store.tasks.touch(task.id)
        task.has_recorded_arguments = False
        fail_attempt(store, task, *arguments)

    patch.setattr(failures, "fail_attempt", mutated)


def _restart_with(patch: Patcher, signals_read: int) -> None:
    restart = runs.restart

    def mutated(store: Store, task: Task, outcome: Restart) -> None:
        status = replace(outcome.status, signals_read={"number": signals_read})
        restart(store, task, replace(outcome, status=status))

    patch.setattr(runs, "restart", mutated)


def keep_read_signals_on_restart(patch: Patcher) -> None:
    """Copy all signals to the new journal, including those that the workflow has read."""
    _restart_with(patch, 0)


def drop_unread_signals_on_restart(patch: Patcher) -> None:
    """Begin the new journal without the signals that the workflow has not read."""
    _restart_with(patch, 1_000)


def suspend_despite_unseen_entries(patch: Patcher) -> None:
    """Suspend a workflow although an event arrived after its attempt had read the journal."""
    suspend = runs.suspend

    def mutated(store: Store, task: Task, outcome: Suspend) -> None:
        if not outcome.hold:  # A task without a journal can be held too.
            outcome = replace(
                outcome, status=replace(outcome.status, seen=store.workflows.journals.records[task.id].length)
            )
        suspend(store, task, outcome)

    patch.setattr(runs, "suspend", mutated)


def keep_children_of_ended_workflow(patch: Patcher) -> None:
    """Let the children of a failed or cancelled workflow run on."""
    cancel = endings.cancel_gracefully

    def mutated(store: Store, task: Task, reason: str) -> None:
        if reason != endings.PARENT_ENDED:
            cancel(store, task, reason)

    patch.setattr(endings, "cancel_gracefully", mutated)


def apply_resent_write_again(patch: Patcher) -> None:
    """Apply a write again if it arrives after a later one of the same attempt."""

    def mutated(store: Store, command: AppendJournal) -> Done:
        record = store.workflows.journals.records.get(command.task)
        if record is not None and command.number < record.next_number - 1:
            command = replace(command, number=record.next_number)
        return journal_appends.append(store, command)

    patch.setitem(dispatch.APPLY, AppendJournal, mutated)


def send_signal_of_resent_write(patch: Patcher) -> None:
    """Deliver the signal of a write again, although its records are recognized as a repetition."""

    def mutated(store: Store, command: AppendJournal) -> Done:
        record = journals.find_open(store, command.task)
        is_resent = record is not None and command.number < record.next_number
        outcome = journal_appends.append(store, command)
        if is_resent and command.signal is not None:
            appends.send_signal(store, store.tasks.records[command.task], command.signal)
        return outcome

    patch.setitem(dispatch.APPLY, AppendJournal, mutated)


def record_rejected_signal_as_sent(patch: Patcher) -> None:
    """Apply a write although the recipient of its signal has ended."""
    send = appends.send_signal
    patch.setattr(appends, "send_signal", lambda *arguments: rejection_of(send, *arguments))


def find_only_finished_workflows(patch: Patcher) -> None:
    """Look up the key of a workflow in the task history alone."""
    patch.setattr(
        handler_rpc,
        "find_addressed",
        lambda replica, address: replica.ports.history.find_key(address.namespace, address.key),
    )


def _restart_with_field(patch: Patcher, name: str, value_of: Callable[[WorkflowRecord], object]) -> None:
    """Set a field after each restart, to the value that `value_of` returns for the record before the restart."""
    restart = runs.restart

    def mutated(store: Store, task: Task, outcome: Restart) -> None:
        value = value_of(runs.start(store, task))
        restart(store, task, outcome)
        setattr(store.workflows.journals.records[task.id], name, value)

    patch.setattr(runs, "restart", mutated)


def drop_cancellation_on_restart(patch: Patcher) -> None:
    """Begin the new journal without the cancellation that has arrived just before the restart."""
    patch.setattr(unread_signals, "_carry_cancellation", lambda _store, record: (record.length, []))


def keep_children_on_restart(patch: Patcher) -> None:
    """Deliver the outcomes of the children from before a restart to the new journal."""
    _restart_with_field(patch, "children", lambda record: record.children)


def forget_children_on_restart(patch: Patcher) -> None:
    """Let the children from before a restart run on when their workflow is cancelled."""
    _restart_with_field(patch, "earlier_children", lambda _record: [])


def forget_progress_on_restart(patch: Patcher) -> None:
    """Report no progress for a workflow that has restarted."""
    _restart_with_field(patch, "progress", lambda _record: None)


def put_late_signals_before_cancellation(patch: Patcher) -> None:
    """Move the signals that follow a cancellation to the backlog, which the next run reads without waiting."""
    carry = unread_signals._carry_cancellation
    patch.setattr(unread_signals, "_carry_cancellation", lambda store, record: (record.length, carry(store, record)[1]))


def deliver_outcome_of_stopping_child(patch: Patcher) -> None:
    """Tell a workflow that its child was cancelled while the child's handler is still running."""
    patch.setattr(children, "withhold_outcome", lambda _store, _task, _call: False)


def keep_bytes_of_replaced_journal(patch: Patcher) -> None:
    """Count the journal from before a restart towards the size of the state, until the next restore."""
    replace_entries = journals.replace_entries

    def mutated(store: Store, record: WorkflowRecord, entries: Iterable[JournalEntry]) -> None:
        store.workflows.live_bytes += record.size_bytes
        replace_entries(store, record, entries)

    patch.setattr(journals, "replace_entries", mutated)


def fire_timers_early(patch: Patcher) -> None:
    """Start every timer so that it fires with the next entry."""
    start_timer = RequestedCalls.start_timer
    patch.setattr(
        RequestedCalls, "start_timer", lambda self, _due_ms, line="": start_timer(self, self._timers.now_ms + 1, line)
    )


def compensate_in_order_of_registration(patch: Patcher) -> None:
    """Run the compensations of a saga from the first to the last."""
    list_to_undo = SagaBlock.list_to_undo
    patch.setattr(SagaBlock, "list_to_undo", lambda block: list_to_undo(block)[::-1])


def publish_replayed_values(patch: Patcher) -> None:
    """Write the values that a replay sets, even if later ones are committed."""

    def mutated(self: Publications, name: str, value: bytes, event: tuple[int, int]) -> None:
        self.pending[name] = Publication(value, (*event, 1, 0))

    patch.setattr(Publications, "set", mutated)


def keep_published_moments_on_restart(patch: Patcher) -> None:
    """Compare the values of a restarted workflow with the moments of its previous journal."""
    _restart_with_field(patch, "published_moments", lambda record: record.published_moments)


def _choose_versions(patch: Patcher, choose: Callable[[dict[str, VersionedValue], str, bytes], int]) -> None:
    """Give each written value the version that `choose` returns for the earlier values, its name and its data."""
    publish = runs.publish

    def mutated(store: Store, task: Task, record: WorkflowRecord, publications: dict[str, Publication]) -> None:
        old = runtime_of(task).published or {}
        publish(store, task, record, publications)
        new = {name: VersionedValue(each.value, choose(old, name, each.value)) for name, each in publications.items()}
        runtime_of(task).published = old | new

    patch.setattr(runs, "publish", mutated)


def count_versions_by_name(patch: Patcher) -> None:
    """Give each name its own sequence of versions, so that a reader of all values misses a change."""

    def choose(old: dict[str, VersionedValue], name: str, value: bytes) -> int:
        return old[name].version + (old[name].value != value) if name in old else 1

    _choose_versions(patch, choose)


def continue_versions_of_first_name(patch: Patcher) -> None:
    """Derive the next version from the first published name, and not from the one that has changed last."""

    def choose(old: dict[str, VersionedValue], name: str, value: bytes) -> int:
        if name in old and old[name].value == value:
            return old[name].version
        return old[min(old)].version + 1 if old else 1

    _choose_versions(patch, choose)


def renew_version_of_unchanged_value(patch: Patcher) -> None:
    """Give a value a new version whenever it is written, which wakes its readers for nothing."""
    _choose_versions(patch, lambda old, _name, _value: 1 + max([each.version for each in old.values()], default=0))


def resume_after_any_attempt(patch: Patcher) -> None:
    """Let an attempt continue the function of the previous one, however that has ended."""
    begin_attempt = runs.begin_attempt

    def mutated(store: Store, task: Task) -> None:
        begin_attempt(store, task)
        store.workflows.journals.records[task.id].cached_fence = task.fence

    patch.setattr(runs, "begin_attempt", mutated)


def continue_stale_cached_function(patch: Patcher) -> None:
    """Keep a function in the cache, and continue it, although the workflow has run elsewhere since."""
    patch.setattr(LockstepWorkers, "evict", lambda _self, _task: None)
    patch.setattr(WorkflowRun, "may_continue", lambda _self, _attempt, _handler: True)


def compensate_on_eviction(patch: Patcher) -> None:
    """Unwind an evicted function with a cancellation, and let it start its cleanup."""
    evict = Execution.evict

    def mutated(self: Execution) -> None:
        if not self._is_parked or any(isinstance(entry.event, CancelRequested) for entry in self.replay.entries):
            evict(self)
            return
        self.replay.load([JournalEntry(self.replay.timers.now_ms, CancelRequested())])
        self.resume()

    patch.setattr(Execution, "evict", mutated)


def resend_write_with_new_number(patch: Patcher) -> None:
    """Give a write a new number when it is sent again, so that both copies can be applied."""
    on_response = JournalClient.on_response

    def mutated(self: JournalClient, response: RpcResponse) -> None:
        on_response(self, response)
        if self.request is not None and self.request.is_resend and isinstance(self.request.message, AppendJournal):
            self.writes += 1
            self.request.message = replace(self.request.message, number=self.writes)

    patch.setattr(JournalClient, "on_response", mutated)


def start_steps_during_replay(patch: Patcher) -> None:
    """Start a requested step before the remaining entries, which may have its outcome, are delivered."""
    decide = Driver._decide

    def mutated(self: Driver) -> Action:
        action = decide(self)
        is_early = isinstance(action, Proceed) and self._final_records is None and self._replay.calls.queued_steps
        return (self.steps.start() if is_early else None) or action

    patch.setattr(Driver, "_decide", mutated)


def ignore_pushed_entries(patch: Patcher) -> None:
    """Report the entries that the peer has pushed as seen, without delivering them."""
    handle = Driver.handle

    def mutated(self: Driver, event: Event) -> None:
        if isinstance(event, JournalPage):
            event = replace(event, entries=tuple([replace(entry, event=Tick()) for entry in event.entries]))
        handle(self, event)

    patch.setattr(Driver, "handle", mutated)


def release_throttle_while_waiting(patch: Patcher) -> None:
    """Count only the attempts of a workflow against its throttle."""
    patch.setattr(runs, "hold_throttle", lambda _store, _task: None)


def release_throttle_before_cleanup(patch: Patcher) -> None:
    """Free the throttle of an ended workflow while its cancelled children still run."""
    patch.setattr(children, "held_key_of", lambda _task: None)


def ignore_throttle_deadlocks(patch: Patcher) -> None:
    """Let a workflow wait forever for a child that needs its throttle."""
    patch.setattr(deadlocks, "_end_deadlock", lambda _store, _knot, _fail_task: None)


def exceed_throttle_without_deploy(patch: Patcher) -> None:
    """End every deadlock by starting a task beyond the limit, although no deploy has caused it."""
    patch.setattr(deadlocks, "_find_last_change", lambda store, _knot: store.now.seq)


def keep_cancellation_on_retry(patch: Patcher) -> None:
    """Remember the cancellation of a workflow that is retried, so that the next one is ignored."""
    reopen = rewind.reopen

    def mutated(store: Store, task: Task, choice: RetryFrom | None) -> None:
        record = store.workflows.journals.records.get(task.id)
        cancellation = None if record is None else record.cancellation
        reopen(store, task, choice)
        if record is not None:
            store.workflows.journals.records[task.id].cancellation = cancellation

    patch.setattr(rewind, "reopen", mutated)


def _start_journals_at(patch: Patcher, runtime: int) -> None:
    patch.setattr(runs, "Started", lambda seed, limits, _level: Started(seed, limits, runtime))


def start_journal_at_newest_runtime_version(patch: Patcher) -> None:
    """Give a journal the newest runtime version of the release, although the feature level has not risen."""
    _start_journals_at(patch, TRIAL_LEVEL)


def start_journal_at_oldest_runtime_version(patch: Patcher) -> None:
    """Give a journal the first runtime version, although the feature level has risen."""
    _start_journals_at(patch, OLDEST)


def ignore_runtime_version_of_journal(patch: Patcher) -> None:
    """Replay a journal of any runtime version as if it had the first."""
    load = Replay.load

    def mutated(self: Replay, entries: Iterable[JournalEntry]) -> None:
        load(self, entries)
        self.runtime = min(self.runtime, OLDEST)

    patch.setattr(Replay, "load", mutated)
