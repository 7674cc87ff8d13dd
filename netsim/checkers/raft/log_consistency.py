"""Check Log Matching (Raft paper, figure 3).

Invariant: entries with the same index and term have the same content and the same predecessor. This applies to every
entry ever flushed, including entries that were later truncated.
"""

from quorate.netsim.checkers.core.checker import Checker
from quorate.netsim.checkers.core.durable_log import DurableLog, DurableLogs
from quorate.netsim.scenario.violation import Violation


class LogMatching(Checker):
    name = "log_matching"

    def __init__(self, logs: DurableLogs) -> None:
        self._seen: dict[tuple[int, int], tuple[int, int | None, str]] = {}
        """Maps each log entry's (index, term) to its hash, the previous entry's term and the host that stored it."""
        logs.append_listeners.append(self.on_append)

    def on_append(self, log: DurableLog, index: int, term: int, fingerprint: int) -> None:
        before = log.term_at(index - 1)
        first = self._seen.get((index, term))
        if first is None or first[1] is None:
            self._seen[index, term] = (fingerprint, before, log.host.id)
        if first is None:
            return
        if first[0] != fingerprint:
            raise Violation(
                self.name,
                (f"log entry {index} of term {term} has different contents on peers {first[2]} and {log.host.id}"),
            )
        if before is not None and first[1] is not None and before != first[1]:
            raise Violation(
                self.name,
                (
                    f"the predecessor of log entry {index} of term {term} has term {first[1]} on "
                    f"{first[2]}, but term {before} on {log.host.id}"
                ),
            )
