"""Check that the restart of a scripted workflow hides nothing from its clients.

Invariants:
- Unless it is retried, a workflow reads no signal that arrived after its cancellation. No script reads in its cleanup.
- The progress of a workflow does not disappear, unless it is retried from the start.
"""

from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.checker import TaskEventChecker
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.workflows import SIGNAL, UPDATE
from quorate.scheduling.model.journal import CancelRequested, Signalled
from quorate.scheduling.model.task import TaskId


class RestartsInvisible(TaskEventChecker):
    _retried: set[TaskId] = set()
    _with_progress: set[tuple[TaskId, int]] = set()

    def on_task_event(self, event: TaskEvent) -> None:
        if event.kind == "retried":
            self._retried.add(event.task)

    def step(self, host: SimHost) -> None:
        super().step(host)
        if host.live_peer.machine.index >= max(self.world.workflows.applied, self.event_log.last_index):
            self._check_progress(host)

    def _check_progress(self, host: SimHost) -> None:
        journals = self.world.workflows.journals
        for record in filter(None, map(host.live_peer.machine.workflows.get, journals)):
            starts = max([key.starts for key in journals[record.task]], default=0)
            if record.progress is not None:
                self._with_progress.add((record.task, starts))
            elif (record.task, starts) in self._with_progress:
                raise self.violation(f"workflow {record.task} has lost its progress")

    def end(self) -> None:
        late = self._list_late_signals()
        for execution in self.world.workflows.executions:
            for name, values in ((SIGNAL, execution.signals), (UPDATE, execution.served.values())):
                for value in values:
                    if (execution.task, name, value) in late and execution.task not in self._retried:
                        raise self.violation(f"workflow {execution.task} read {name} {value} after its cancellation")

    def _list_late_signals(self) -> set[tuple[TaskId, str, int]]:
        late = set()
        for task, journal in self.world.workflows.list_journals():
            is_cancelled = False
            for event in journal:
                is_cancelled |= isinstance(event, CancelRequested)
                # The entry of a signal from the backlog does not show when it arrived. An erased value is `null`.
                if is_cancelled and isinstance(event, Signalled) and not event.backlog_number and event.value.isdigit():
                    late.add((task, event.name, int(event.value)))
        return late
