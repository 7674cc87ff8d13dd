"""What was forgotten stays gone, and its key is free.

Laws:
- When somebody has been told that a task is forgotten, nothing more is told of it in the log behind that, and in the
  end no peer finds it.
- Whoever looks for it after that is told that there is no such task.
- A submission under its key that is asked after that is given another task.
"""

from quorate.consensus.protocol.commands import Done
from quorate.netsim.checkers.core.client_record import ClientRecord
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import TaskId


class PermanentPurge(LedgerChecker):
    name = "forgotten_stays_gone"

    def __init__(self, world: World, record: ClientRecord, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._world = world
        self._record = record

    def read(self, line: LedgerEntry) -> None:
        gone = self._record.purged
        for event in line.tasks if gone else ():
            if event.task in gone and line.at > gone[event.task].entry:
                raise Violation(self.name, f"entry {line.at} tells of {event.task}, which was forgotten")

    def end(self) -> None:
        gone = self._record.purged
        if not gone:
            return
        for machine in self._world.live():
            assert machine.peer is not None
            for task in gone:
                if machine.peer.find(task) is not None:
                    raise Violation(self.name, f"{machine.id} still finds {task}, which was forgotten")
        self._check_reads()
        for position, asked in enumerate(self._record.requests):
            if asked.do == "submit" and isinstance(asked.outcome, Done):
                told = gone.get(TaskId(asked.outcome.value[0]))
                if told is not None and position >= told.requests_before:
                    raise Violation(
                        self.name, f"key {asked.key} was given {asked.outcome.value[0]}, which had been forgotten"
                    )

    def _check_reads(self) -> None:
        began: dict[int, int] = {}
        for line, entry in enumerate(self._record.history):
            if entry.f != "look":
                continue
            if entry.type == "invoke":
                began[entry.process] = line
            elif isinstance(entry.value, tuple):
                task, state, _fence = entry.value
                told = self._record.purged.get(TaskId(str(task)))
                if told is not None and state and began[entry.process] >= told.history_length:
                    raise Violation(self.name, f"a look found {task} {state}, which had been forgotten")
