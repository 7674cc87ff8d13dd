"""Check that no task starts while its cluster, namespace, queue, handler or peer is paused.

A task may start in the same log entry that begins or ends the pause, because the checker cannot see the order of
changes within one entry.
"""

from quorate.consensus.protocol.commands import Pause, Resume
from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation
from quorate.scheduling.model.task import TaskId


class PausesEnforced(LedgerChecker):
    name = "pauses_enforced"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._paused: set[tuple[str, str]] = set()
        self._failing: dict[TaskId, str] = {}
        """Maps each task that is running its failure handler to that handler's name."""

    def read(self, entry: LedgerEntry) -> None:
        changed: set[tuple[str, str]] = {
            (command.kind, command.name) for command in entry.commands if isinstance(command, Pause | Resume)
        }
        for event in entry.tasks:
            options = event.record.options
            if event.kind == "failing" and options is not None and options.on_failure is not None:
                self._failing[event.task] = options.on_failure.handler
            elif event.kind == "retried":
                self._failing.pop(event.task, None)
            elif event.kind == "running" and self._paused:
                self._check_grant(entry.at, event, changed)
        for command in entry.commands:
            if isinstance(command, Pause):
                self._paused.add((command.kind, command.name))
            elif isinstance(command, Resume):
                self._paused.discard((command.kind, command.name))

    def _check_grant(self, index: int, event: TaskEvent, changed: set[tuple[str, str]]) -> None:
        scopes = {
            ("cluster", ""),
            ("namespace", event.namespace),
            ("queue", f"{event.namespace}/{event.queue}"),
            ("handler", self._failing.get(event.task, event.handler)),
            ("peer", event.peer),
        }
        for kind, name in sorted((scopes & self._paused) - changed):
            raise Violation(
                self.name,
                (
                    f"log entry {index} assigns task {event.task} to peer {event.peer} while {kind} {name} is paused"
                ).replace("  ", " "),
            )
