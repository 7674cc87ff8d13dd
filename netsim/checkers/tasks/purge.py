"""Check that purging a task is permanent and frees its idempotency key.

Invariants, once a purge has been acknowledged:
- No later log entry emits an event for the task, and eventually no peer can find it.
- Every new read reports that the task does not exist.
- A new submission with the same key creates a new task.
"""

from quorate.consensus.protocol.commands import Done
from quorate.netsim.checkers.core.client_record import ClientRecord
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import TaskId


class PermanentPurge(LedgerChecker):
    name = "permanent_purge"

    def __init__(self, world: World, record: ClientRecord, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._world = world
        self._record = record

    def read(self, entry: LedgerEntry) -> None:
        purged = self._record.purged
        for event in entry.tasks if purged else ():
            if event.task in purged and entry.at > purged[event.task].entry:
                raise Violation(self.name, f"log entry {entry.at} emits an event for the purged task {event.task}")

    def end(self) -> None:
        purged = self._record.purged
        if not purged:
            return
        for host in self._world.live():
            assert host.peer is not None
            for task in purged:
                if host.peer.find(task) is not None:
                    raise Violation(self.name, f"peer {host.id} still has the purged task {task}")
        self._check_reads()
        for position, request in enumerate(self._record.requests):
            if request.do == "submit" and isinstance(request.outcome, Done):
                purge = purged.get(TaskId(request.outcome.value[0]))
                if purge is not None and position >= purge.requests_before:
                    raise Violation(
                        self.name,
                        f"a submission with key {request.key} returned the purged task {request.outcome.value[0]}",
                    )

    def _check_reads(self) -> None:
        invoked_at: dict[int, int] = {}
        for position, entry in enumerate(self._record.history):
            if entry.f != "get":
                continue
            if entry.type == "invoke":
                invoked_at[entry.process] = position
            elif isinstance(entry.value, tuple):
                task, state, _fence = entry.value
                purge = self._record.purged.get(TaskId(str(task)))
                if purge is not None and state and invoked_at[entry.process] >= purge.history_length:
                    raise Violation(self.name, f"a read returned the purged task {task} in state {state}")
