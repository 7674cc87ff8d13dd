"""Deliberate bugs in the journals of workflows and in their replay."""

from collections.abc import Iterable
from typing import Any

from msgspec.structs import replace

from quorate.consensus.fsm import dispatch
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import failures, journal_appends, workflows
from quorate.consensus.protocol.commands import AppendJournal
from quorate.scheduling.model.journal import Ended, JournalEntry, JournalEvent, Observed, Restart, Suspend
from quorate.scheduling.model.task import Task
from quorate.scheduling.workflows.observations import Observations
from quorate.scheduling.workflows.replay import Call, Replay
from tests.mutation.patch import Patcher


def append_without_fence_check(patch: Patcher) -> None:
    """Let a revoked attempt write to the journal of a workflow that is running again."""

    def mutated(store: Store, command: AppendJournal) -> None:
        task = store.tasks.records.get(command.task)
        if task is not None and task.fence != command.fence:
            command = replace(command, fence=task.fence, number=store.workflows.records[task.id].next_number)
        journal_appends.append(store, command)

    patch.setitem(dispatch.APPLY, AppendJournal, mutated)


def rerun_steps_on_replay(patch: Patcher) -> None:
    """Run a step again although the journal has its outcome."""
    end = Replay._end

    def mutated(self: Replay, call: Call, outcome: Ended) -> None:
        is_replayed = call.id in self.steps
        end(self, call, outcome)
        if is_replayed:
            self.steps[call.id] = call

    patch.setattr(Replay, "_end", mutated)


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

    def mutated(store: Store, task: Task, *arguments: Any) -> None:
        store.tasks.touch(task.id)
        task.has_recorded_arguments = False
        fail_attempt(store, task, *arguments)

    patch.setattr(failures, "fail_attempt", mutated)


def _restart_with(patch: Patcher, signals_read: int) -> None:
    restart = workflows.restart

    def mutated(store: Store, task: Task, outcome: Restart) -> None:
        status = replace(outcome.status, signals_read={"number": signals_read})
        restart(store, task, replace(outcome, status=status))

    patch.setattr(workflows, "restart", mutated)


def keep_read_signals_on_restart(patch: Patcher) -> None:
    """Copy all signals to the new journal, including those that the workflow has read."""
    _restart_with(patch, 0)


def drop_unread_signals_on_restart(patch: Patcher) -> None:
    """Begin the new journal without the signals that the workflow has not read."""
    _restart_with(patch, 1_000)


def suspend_despite_unseen_entries(patch: Patcher) -> None:
    """Suspend a workflow although an event arrived after its attempt had read the journal."""
    suspend = workflows.suspend

    def mutated(store: Store, task: Task, outcome: Suspend) -> None:
        status = replace(outcome.status, seen=store.workflows.records[task.id].length)
        suspend(store, task, replace(outcome, status=status))

    patch.setattr(workflows, "suspend", mutated)


def keep_children_of_ended_workflow(patch: Patcher) -> None:
    """Let the children of a failed or cancelled workflow run on."""
    cancel = workflows.cancel

    def mutated(store: Store, task: Task, reason: str) -> None:
        if reason != workflows.PARENT_ENDED:
            cancel(store, task, reason)

    patch.setattr(workflows, "cancel", mutated)
