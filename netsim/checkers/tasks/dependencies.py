"""Dependencies are never early.

Law: when an attempt is granted, everything its task waits for had ended at that point of the log; had succeeded,
unless the task runs after failures too. What gets another round has not ended any more, but for those that had no more
to wait for.
"""

from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.scheduling.model.task import TERMINAL_STATES, State, Task, TaskId


class DependencyOrder:
    name = "dependencies"
    trigger = CheckTrigger.EVENTS

    def __init__(self, story: MergedEventLog) -> None:
        self._event_log = story
        self._submitted: set[TaskId] = set()
        """Others that are waited for are results that the state keeps for who merges or undoes a conflict."""
        self._ended: set[TaskId] = set()
        self._succeeded: set[TaskId] = set()
        self._dependents: dict[TaskId, list[Task]] = {}
        """Who names a task in `after`."""
        self._failing: set[TaskId] = set()
        """Their failure handlers wait for nothing."""
        self._released: set[TaskId] = set()
        """Had nothing more to wait for when one of theirs got another round."""

    def step(self, machine: SimHost) -> None:  # noqa: ARG002 - the story is of all
        for at, event in self._event_log.tasks:
            if event.kind == "submitted":
                self._submitted.add(event.task)
                for task in event.record.after:
                    self._dependents.setdefault(task, []).append(event.record)
            elif event.kind == "again":
                self._failing.discard(event.task)
                self._on_manual_retry(event.task)
            elif event.kind == "failing":
                self._failing.add(event.task)
            if event.state in TERMINAL_STATES:
                self._ended.add(event.task)
                if event.state is State.SUCCEEDED:
                    self._succeeded.add(event.task)
            elif event.kind == "running" and event.record.after and not self._is_exempt(event.task):
                waits = self._submitted.intersection(event.record.after)
                early = [task for task in sorted(waits) if task not in self._satisfied(event.record, task)]
                if early:
                    raise Violation(self.name, f"entry {at} grants {event.task}, which waits for {early[0]}")

    def _is_exempt(self, task: TaskId) -> bool:
        return task in self._released or task in self._failing

    def _satisfied(self, waiting: Task, task: TaskId) -> set[TaskId]:
        """Those that are not in its way any more, if it is `task` that it waits for."""
        any_end = waiting.run_after_failure or (waiting.options is not None and task in waiting.options.after_any)
        return self._ended if any_end else self._succeeded

    def _on_manual_retry(self, task: TaskId) -> None:
        waiting = self._dependents.get(task, ())
        self._released.update(other.id for other in waiting if self._ended.issuperset(other.after))
        self._released.discard(task)
        self._ended.discard(task)

    def end(self) -> None:
        """Every grant has been judged."""
