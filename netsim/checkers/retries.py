"""Check the manual retries of scripted workflows, from the calls that ran and without the product's analysis of them.

Invariants:
- A call that has taken effect is replaced by a new one only if its own compensation has run.
- Without a choice, a retry follows no call after the error, and keeps no message or result that follows an undone call.
- A failed call without a compensation keeps its ID, unless the operator has made a choice.
- A call that a saga has undone never runs again with its ID, and no later execution receives its result.
- A workflow that fails with the error of a call lists no call after that error, unless it has reported the error.
- A journal begins again only at a restart or by the operator's choice. A retry creates no task in place of the old one.
"""

from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from itertools import pairwise
from typing import NamedTuple

import msgspec

from quorate.consensus.protocol.commands import IdempotentCommand, RetryTask
from quorate.netsim.checkers.core.checker import LedgerChecker
from quorate.netsim.checkers.core.ledger import LedgerEntry
from quorate.netsim.world.workflows import REPORT_STEP, UNCOMPENSATED, UNDO_STEP, ObservedExecution
from quorate.scheduling.model.journal import Ended, Raised
from quorate.scheduling.model.retries import RetryFrom
from quorate.scheduling.model.task import State, TaskId


def _list_retry_commands(entry: LedgerEntry) -> Iterator[RetryTask]:
    for command in entry.commands:
        if isinstance(command, RetryTask):
            yield command
        elif isinstance(command, IdempotentCommand):
            with suppress(msgspec.ValidationError):
                yield msgspec.msgpack.decode(command.command, type=RetryTask)


class _Run(NamedTuple):
    """The start of a step, or the request of a child. `at` is the log index of the claim of the workflow's attempt."""

    at: int
    call: TaskId
    execution: ObservedExecution


class RetriesRepeatNothing(LedgerChecker):
    _claimed_at: dict[int, int] = {}
    _roots: dict[TaskId, TaskId] = {}
    _retries: dict[TaskId, list[tuple[int, set[RetryFrom | None]]]] = {}
    """The log index of each requested retry of a task, and the choices in that entry."""
    _effective: set[TaskId] = set()

    def read(self, entry: LedgerEntry) -> None:
        for event in entry.tasks:
            if event.kind == "running":
                self._claimed_at[event.fence] = entry.at
            elif event.state is State.SUCCEEDED:
                self._effective.add(event.task)
            elif event.kind == "submitted":
                self._roots[event.task] = event.record.lineage.root if event.record.lineage else event.task
            if event.kind == "retried":
                choices = {each.choice for each in _list_retry_commands(entry) if each.task == event.task}
                self._retries.setdefault(event.task, []).extend([(entry.at, choices)] if choices else [])

    def end(self) -> None:
        for task in self.record.retried_tasks:
            if task not in self._retries:
                raise self.violation(f"the retry of {task} was acknowledged, but the log has not retried that ID")
        log = self.world.workflows
        sagas = {execution.task for execution in log.executions if execution.script.is_saga}
        reporters = {execution.task for execution in log.executions if execution.script.reports_error}
        for task, _, event in log.appended:
            if isinstance(event, Raised) and event.failed_calls and event.point.after_error and task not in reporters:
                raise self.violation(f"workflow {task} wrongly lists {event.point.after_error} after its error")
            if isinstance(event, Ended) and event.result is not None:
                self._effective.add(event.call)
                self._effective.update({task} - sagas)
        for task, journals in log.journals.items():
            if any(key.starts for key in journals) and not self._list_choices(task, 0, log.applied + 1) - {None}:
                raise self.violation(f"the journal of workflow {task} has begun again without a choice")
        runs = self._list_runs()
        self._check_reports(runs)
        self._check_replaced(runs)
        self._check_uncompensated(runs)
        self._check_undone(runs)
        self._check_kept()

    def _list_runs(self) -> dict[str, list[_Run]]:
        log = self.world.workflows
        runs = defaultdict[str, list[_Run]](list)
        for step in log.steps:
            if step.attempt is not None and (execution := step.attempt.execution) is not None:
                runs[step.label].append(_Run(self._claimed_at[step.attempt.attempt.fence], step.call, execution))
        for execution in log.executions:
            for label, child in execution.children.items():
                if child in self._roots:
                    runs[label].append(_Run(self._claimed_at[execution.first.attempt.fence], child, execution))
        return {label: sorted(found, key=lambda run: run.at) for label, found in runs.items()}

    def _list_choices(self, task: TaskId, start: int, end: int) -> set[RetryFrom | None]:
        """Return the choices of the retries between two log indexes that concern a workflow or its root."""
        retries = [*self._retries.get(task, ()), *self._retries.get(self._roots[task], ())]
        return {choice for at, choices in retries if start < at <= end for choice in choices}

    def _follows_choice(self, execution: ObservedExecution, start: int) -> bool:
        """Return whether the operator has made a choice between a log index and the start of an execution."""
        return bool(self._list_choices(execution.task, start, self._claimed_at[execution.first.attempt.fence]) - {None})

    def _check_reports(self, runs: dict[str, list[_Run]]) -> None:
        for task, retries in self._retries.items():
            # A workflow that was interrupted before its function had raised merely continues in a retry.
            reports = [run for run in runs.get(REPORT_STEP + task, ()) if self._was_rewound(run.execution)]
            for (start, _), (end, choices) in pairwise([(0, set()), *retries]):
                if choices == {None} and any(start < run.at < end for run in reports):
                    raise self.violation(
                        f"workflow {task} was retried without a choice after it had reported its error"
                    )

    def _was_rewound(self, execution: ObservedExecution) -> bool:
        return any(each.first.follows_rewind_of(execution.first) for each in self.world.workflows.executions)

    def _check_replaced(self, runs: dict[str, list[_Run]]) -> None:
        for label, found in runs.items():
            for old, new in pairwise(found) if not label.startswith((UNDO_STEP, REPORT_STEP)) else ():
                is_same_journal = old.execution.first.started == new.execution.first.started
                is_replaced = old.call != new.call and old.call in self._effective and is_same_journal
                compensations = runs.get(UNDO_STEP + label, ())
                # Every replay requests a child again, even after its compensation, so only the first request counts.
                began_at = min([run.at for run in found if run.call == old.call])
                if is_replaced and not any(began_at <= run.at <= new.at for run in compensations):
                    raise self.violation(f"a retry repeated {label}, which no compensation had undone")

    def _check_uncompensated(self, runs: dict[str, list[_Run]]) -> None:
        for label, found in runs.items():
            for old, new in pairwise(found) if label.endswith(UNCOMPENSATED) else ():
                if old.call != new.call and not self._follows_choice(new.execution, old.at):
                    raise self.violation(f"a retry gave a new ID to the step {label}, which had taken effect")

    def _check_kept(self) -> None:
        executions = self.world.workflows.executions
        for failed in [each for each in executions if each.kept]:
            started_at = self._claimed_at[failed.first.attempt.fence]
            for retried in executions:
                if retried.first.follows_rewind_of(failed.first) and not self._follows_choice(retried, started_at):
                    raise self.violation(f"a retry without a choice kept {failed.kept}, which followed an undone call")

    def _check_undone(self, runs: dict[str, list[_Run]]) -> None:
        log = self.world.workflows
        for undo_label, compensations in runs.items():
            label = undo_label.removeprefix(UNDO_STEP)
            for compensation in compensations if label != undo_label else ():
                first = compensation.execution.first
                undone = {run.call for run in runs.get(label, ()) if run.execution.first.is_same_pass(first)}
                later = [each for each in log.executions if each.first.follows_rewind_of(first)]
                if compensation.call not in self._effective:  # It was skipped, so that a choice may keep its call.
                    later = [each for each in later if not self._follows_choice(each, compensation.at)]
                used = {run.call for run in runs.get(label, ()) if run.execution in later}
                used.update([each.results[label] for each in later if label in each.results])
                for call in sorted(undone & used):
                    raise self.violation(f"a retry used the call {call} ({label}), which its saga had undone")
