"""The record of a peer's failure says what became of it: neither too early nor too late.

Law: by the events in the order of the log. What was put back when a session ended without a word is lost with that
peer; its failure is told as recovered in the very entry after which all of it runs again or has ended.
"""

from quorate.consensus.protocol.events import PeerFailureEvent, SessionEvent, TaskEvent
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation
from quorate.scheduling.model.task import TERMINAL_STATES, State, TaskId


class RecoveryTracked(LedgerChecker):
    name = "failure_followed"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._requeued: dict[str, set[TaskId]] = {}
        """By the peer whose session is about to be told as ended."""
        self._unrecovered: dict[int, set[TaskId]] = {}
        """By the number of a failure: what does not run again yet."""

    def read(self, line: LedgerEntry) -> None:
        recovered: set[int] = set()
        for event in line.events:
            if isinstance(event, TaskEvent):
                self._on_task_event(event)
            elif isinstance(event, SessionEvent) and event.kind == "closed":
                self._requeued.pop(event.peer, None)
            elif isinstance(event, PeerFailureEvent) and event.kind == "assessed":
                if lost := self._requeued.pop(event.peer, None):
                    self._unrecovered[event.number] = lost
            elif isinstance(event, PeerFailureEvent) and event.kind == "recovered":
                recovered.add(event.number)
        over = {number for number, left in self._unrecovered.items() if not left}
        if over != recovered:
            raise Violation(
                self.name,
                f"entry {line.at} tells failures {sorted(recovered)} as recovered; all that was lost runs again or has "
                f"ended of {sorted(over)}",
            )
        for number in over:
            del self._unrecovered[number]

    def _on_task_event(self, event: TaskEvent) -> None:
        if event.kind == "requeued":
            self._requeued.setdefault(event.peer, set()).add(event.task)
        elif event.state is State.RUNNING or event.state in TERMINAL_STATES:
            for left in self._unrecovered.values():
                left.discard(event.task)
