"""Check signals with start, updates and their keys, from what the scripted workflows and their clients saw.

Invariants:
- Each acknowledged signal with start is read once and in order, or a run that has read none reports it as dropped.
  Only a run that was ended by force may have read a signal without recording that, before any step for it.
- An update has one outcome. It is the reply of the run that read it, or says that this run ended first, or that no
  run read it.
- A request that is repeated after its key has left the replicated state gets its first outcome, from every peer.
"""

from collections import Counter, defaultdict

from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.checker import Checker, TaskEventChecker
from quorate.netsim.world.workflows import READ_STEP, WORKFLOWS
from quorate.scheduling.model.journal import AcceptCancel
from quorate.scheduling.model.task import State, Task, TaskId

Reader = tuple[TaskId, int]
"""A run and the index of one of its actions."""


class _RunChecker(TaskEventChecker):
    _submitted: list[TaskId] = []
    _retried: set[TaskId] = set()
    _stopped: set[TaskId] = set()
    """The runs that have failed or were cancelled, even if they were then retried."""

    def on_task_event(self, event: TaskEvent) -> None:
        if event.kind == "submitted" and event.handler in WORKFLOWS:
            self._submitted.append(event.task)
        elif event.kind == "retried":
            self._retried.add(event.task)
        elif event.state in (State.FAILED, State.CANCELLED):
            self._stopped.add(event.task)

    def _list_runs(self) -> dict[TaskId, tuple[str, Task]]:
        """Return the workflows that have a unique key, with that key."""
        tasks = filter(None, map(self.world.find_on_leader, self._submitted))
        return {task.id: (task.options.unique_key, task) for task in tasks if task.options and task.options.unique_key}

    def _list_readers(self) -> tuple[defaultdict[tuple[str, int], set[Reader]], set[TaskId]]:
        """Return who has read each value of each unique key, and the runs that may not have recorded a read."""
        log = self.world.workflows
        runs = self._list_runs()
        readers: defaultdict[tuple[str, int], set[Reader]] = defaultdict(set)
        for execution in log.executions:
            for index, value in execution.served.items() if execution.task in runs else ():
                readers[runs[execution.task][0], value].add((execution.task, index))
        cleaned_up = {fence for fence, attempt in log.attempts.items() if isinstance(attempt.outcome, AcceptCancel)}
        forced = {run.id for _, run in runs.values() if run.state is State.CANCELLED and run.fence not in cleaned_up}
        return readers, forced

    def _list_handling(self) -> set[Reader]:
        """Return the readers that have started a step for their value."""
        labels = [
            step.label.removesuffix(READ_STEP) for step in self.world.workflows.steps if step.label.endswith(READ_STEP)
        ]
        return {(TaskId(task), int(index)) for task, _, index in (label.rpartition("/") for label in labels)}


class KeysRemembered(Checker):
    def end(self) -> None:
        for request, first, repeated in self.record.late_repetitions:
            if repeated != first:
                raise self.violation(f"{request} returned {first}, but its repetition returned {repeated}")


class StartSignalsDelivered(_RunChecker):
    def end(self) -> None:
        runs = self._list_runs()
        (readers, forced) = self._list_readers()
        unread = Counter[str]()
        latest = dict[str, tuple[int, int]]()
        handling = self._list_handling()
        for key, value in sorted(self.record.start_signals) if runs else ():
            certain = sorted(reader for reader in readers[key, value] if reader[0] not in forced or reader in handling)
            # The caller of an update is told if it was not read, which `UpdatesAnswered` checks.
            is_refused = ("unread", b"") in self.record.update_outcomes.get((key, value), ())
            unread[key] += not readers[key, value] and not is_refused
            if len(certain) > 1:
                raise self.violation(f"the signal {value} for {key} was read by {certain}")
            if not certain or certain[0][0] in self._retried:  # A retried run continues after later ones.
                continue
            task, index = certain[0]
            run = runs[task][1]
            if (run.seq, index) <= latest.get(key, (0, 0)):
                raise self.violation(f"workflow {task} read the signal {value} for {key} before an earlier one")
            if run.runtime is not None and run.runtime.summary.dropped_signals and task not in forced:
                raise self.violation(f"workflow {task} dropped signals although it had read the signal {value}")
            latest[key] = run.seq, index
        for key, run in runs.values():
            if run.runtime is not None and (run.state is State.FAILED or run.id in forced):
                unread[key] -= run.runtime.summary.dropped_signals
        for key, count in (+unread).items():
            raise self.violation(f"{count} signals for {key} were neither read nor kept by a failed run")


class UpdatesAnswered(_RunChecker):
    def end(self) -> None:
        readers, forced = self._list_readers()
        handling = self._list_handling()
        interruptible = {
            (execution.task, index)
            for execution in self.world.workflows.executions
            for index in execution.served
            if execution.script.actions[index] == "handle"
        }
        for update, outcomes in self.record.update_outcomes.items() if self.world.leader() else ():
            certain = {reader for reader in readers[update] if reader[0] not in forced or reader in handling}
            allowed = {("replied", f'"{task}/{index}"'.encode()) for task, index in certain or readers[update]}
            if not certain:
                allowed.add(("unread", b""))
            if any(reader in interruptible and reader[0] in self._stopped for reader in readers[update]):
                allowed.add(("unanswered", b""))
            if len(outcomes) > 1 or not outcomes <= allowed:
                raise self.violation(f"the update {update} ended as {sorted(outcomes)}, not one of {sorted(allowed)}")
