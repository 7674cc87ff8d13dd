"""Check that the record of a peer failure is marked as recovered at the right time.

When a peer's session ends without a graceful shutdown, the cluster records a peer failure and requeues the peer's
tasks.

Invariant: the record is marked as recovered as soon as all of those tasks have restarted or ended.
"""

from quorate.consensus.protocol.events import PeerFailureEvent, SessionEvent, TaskEvent
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation
from quorate.scheduling.model.task import TERMINAL_STATES, State, TaskId


class RecoveryTracked(LedgerChecker):
    name = "recovery_tracked"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._requeued: dict[str, set[TaskId]] = {}
        """Requeued tasks, by the peer whose session is ending."""
        self._unrecovered: dict[int, set[TaskId]] = {}
        """For each peer failure, the requeued tasks that have not restarted yet."""

    def read(self, entry: LedgerEntry) -> None:
        recovered: set[int] = set()
        for event in entry.events:
            if isinstance(event, TaskEvent):
                self._on_task_event(event)
            elif isinstance(event, SessionEvent) and event.kind == "closed":
                self._requeued.pop(event.peer, None)
            elif isinstance(event, PeerFailureEvent) and event.kind == "assessed":
                if lost := self._requeued.pop(event.peer, None):
                    self._unrecovered[event.number] = lost
            elif isinstance(event, PeerFailureEvent) and event.kind == "recovered":
                recovered.add(event.number)
        expected = {number for number, remaining in self._unrecovered.items() if not remaining}
        if expected != recovered:
            raise Violation(
                self.name,
                (
                    f"log entry {entry.at} marks the peer failures {sorted(recovered)} as recovered, but "
                    f"should mark {sorted(expected)}; a peer failure counts as recovered once all tasks "
                    "that the peer was running have restarted or ended"
                ),
            )
        for number in expected:
            del self._unrecovered[number]

    def _on_task_event(self, event: TaskEvent) -> None:
        if event.kind == "requeued":
            self._requeued.setdefault(event.peer, set()).add(event.task)
        elif event.state is State.RUNNING or event.state in TERMINAL_STATES:
            for remaining in self._unrecovered.values():
                remaining.discard(event.task)
