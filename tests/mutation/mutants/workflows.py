"""Deliberate bugs in the journals of workflows, in their replay and in the runtime that drives it."""

from collections.abc import Iterable
from typing import Any

from msgspec.structs import replace

from quorate.consensus.execution import handler_rpc
from quorate.consensus.fsm import dispatch
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import endings, failures, journal_appends
from quorate.consensus.fsm.workflows import runs, unread_signals
from quorate.consensus.protocol.commands import AppendJournal, Done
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
from quorate.scheduling.model.task import Task
from quorate.scheduling.workflows.calls import Call
from quorate.scheduling.workflows.observations import Observations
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

    def mutated(store: Store, task: Task, *arguments: Any, **options: Any) -> None:
        store.tasks.touch(task.id)
        task.has_recorded_arguments = False
        fail_attempt(store, task, *arguments, **options)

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


def find_only_finished_workflows(patch: Patcher) -> None:
    """Look up the key of a workflow in the task history alone."""
    patch.setattr(
        handler_rpc,
        "find_addressed",
        lambda replica, address: replica.ports.history.find_key(address.namespace, address.key),
    )


def put_late_signals_before_cancellation(patch: Patcher) -> None:
    """Move the signals that follow a cancellation to the backlog, which the next run reads without waiting."""
    carry = unread_signals._carry_cancellation
    patch.setattr(unread_signals, "_carry_cancellation", lambda store, record: (record.length, carry(store, record)[1]))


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
