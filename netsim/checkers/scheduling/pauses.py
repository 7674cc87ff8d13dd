"""Nothing is granted under a pause.

Law: while the log says that a cluster, namespace, queue, handler or peer is paused, no attempt of its is granted. In
the entry that begins or ends a pause, both are right.
"""

from quorate.consensus.protocol.commands import Pause, Resume
from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation
from quorate.scheduling.model.task import TaskId


class PausesEnforced(LedgerChecker):
    name = "pause_kept"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._paused: set[tuple[str, str]] = set()
        self._failing: dict[TaskId, str] = {}
        """The handlers of those whose failure handler is at work."""

    def read(self, line: LedgerEntry) -> None:
        changed: set[tuple[str, str]] = {
            (one.kind, one.name) for one in line.commands if isinstance(one, Pause | Resume)
        }
        for event in line.tasks:
            terms = event.record.options
            if event.kind == "failing" and terms is not None and terms.on_failure is not None:
                self._failing[event.task] = terms.on_failure.handler
            elif event.kind == "again":
                self._failing.pop(event.task, None)
            elif event.kind == "running" and self._paused:
                self._check_grant(line.at, event, changed)
        for one in line.commands:
            if isinstance(one, Pause):
                self._paused.add((one.kind, one.name))
            elif isinstance(one, Resume):
                self._paused.discard((one.kind, one.name))

    def _check_grant(self, at: int, event: TaskEvent, changed: set[tuple[str, str]]) -> None:
        about = {
            ("cluster", ""),
            ("namespace", event.namespace),
            ("queue", f"{event.namespace}/{event.queue}"),
            ("handler", self._failing.get(event.task, event.handler)),
            ("peer", event.peer),
        }
        for kind, name in sorted((about & self._paused) - changed):
            raise Violation(
                self.name, f"entry {at} grants {event.task} to {event.peer}; {kind} {name} is paused".replace("  ", " ")
            )
