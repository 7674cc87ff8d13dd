"""Check that no task starts while its cluster, namespace, queue, handler or peer is paused.

A task may start in the same log entry that begins or ends the pause, because the checker cannot see the order of
changes within one entry. A peer without a quorum must obey the pauses that its disk holds.
"""

from quorate.consensus.protocol.commands import Pause, Resume
from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.commits import CommitTracker
from quorate.netsim.checkers.core.durable_log import DurableLogs
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World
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


class OfflinePausesEnforced(LedgerChecker):
    name = "offline_pauses_enforced"
    trigger = CheckTrigger.PERIODIC

    def __init__(self, world: World, ledger: Ledger, logs: DurableLogs, commits: CommitTracker) -> None:
        super().__init__(ledger)
        self._world = world
        self._logs = logs.by_host
        self._committed = commits.committed
        self._changes: list[tuple[int, Pause | Resume]] = []
        self._read = 0

    def read(self, entry: LedgerEntry) -> None:
        self._changes += [(entry.at, command) for command in entry.commands if isinstance(command, Pause | Resume)]

    def step(self, _host: SimHost) -> None:
        started, self._read = self._world.offline_attempts[self._read :], len(self._world.offline_attempts)
        for started_at, start in started:
            peer, attempt = self._world.running(start.peer), start.attempt
            if peer is None or peer.isolated_s < self._world.now - started_at:
                continue  # The peer's log may have changed since.
            scopes = {
                ("cluster", ""),
                ("namespace", attempt.namespace),
                ("queue", f"{attempt.namespace}/{attempt.queue}"),
                ("handler", attempt.handler),
                ("peer", start.peer),
            }
            for kind, name in sorted(scopes & self._paused_on_disk(start.peer)):
                scope = f"{kind} {name}".strip()
                text = f"peer {start.peer} started task {attempt.task} without a quorum, but its log pauses {scope}"
                raise Violation(self.name, text)

    def _paused_on_disk(self, peer: str) -> set[tuple[str, str]]:
        paused: set[tuple[str, str]] = set()
        for index, command in self._changes:
            if not self._logs[peer].holds(index, self._committed[index].term):
                break
            (paused.add if isinstance(command, Pause) else paused.discard)((command.kind, command.name))
        return paused
