"""Check that the clients' task operations are linearizable, separately for each idempotency key.

Requests that were never answered are included. Tasks that are purged or that a time limit may cancel are excluded,
because the sequential specification has neither purges nor deadlines. Other checkers cover those tasks.
"""

from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.client_record import ClientRecord
from quorate.netsim.linearizability import SUBMISSIONS, OperationHistory, SearchBudget, check
from quorate.netsim.linearizability.operation import Json
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost


class Linearizable:
    name = "linearizable"
    trigger = CheckTrigger.END

    def __init__(self, record: ClientRecord) -> None:
        self._record = record
        self._checked = 0

    def step(self, host: SimHost) -> None:
        """Do nothing. This checker runs only once, at the end of the simulation."""

    def end(self) -> None:
        entries = self._record.history
        if len(entries) == self._checked:
            return
        self._checked = len(entries)
        history = OperationHistory(SUBMISSIONS)
        excluded = self._record.purged_keys | self._record.self_cancelling_keys
        for entry in entries:
            if entry.f in SUBMISSIONS.signatures and entry.key not in excluded:
                value: Json = [*entry.value] if isinstance(entry.value, tuple) else entry.value
                history.record(entry.process, entry.type, entry.f, value, entry.key)
        verdict = check(history.operations(), SUBMISSIONS, SearchBudget())
        if verdict.result != "linearizable":
            counterexample = (
                "; ".join(str(operation) for operation in verdict.counterexample.operations)
                if verdict.counterexample
                else ""
            )
            raise Violation(
                self.name,
                (
                    f"the linearizability check of the operations on key {verdict.key!r} returned "
                    f"{verdict.result!r}: {counterexample}"
                ),
            )
