"""Check that the key-value store behaves like a set of linearizable compare-and-set registers.

The history includes requests that were never answered. The store's compare-and-set compares version numbers, whereas
the register model compares values. The history therefore replaces each version number with the value that the key had
at that version.
"""

from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.client_record import ClientRecord
from quorate.netsim.linearizability import CAS_REGISTER, OperationHistory, SearchBudget, check
from quorate.netsim.linearizability.operation import Json
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost


class KvLinearizable:
    name = "kv_linearizable"
    trigger = CheckTrigger.END

    def __init__(self, record: ClientRecord) -> None:
        self._record = record
        self._checked = 0

    def step(self, host: SimHost) -> None:
        """Do nothing. This checker runs only once, at the end of the simulation."""

    def end(self) -> None:
        entries = self._record.kv_history
        if len(entries) == self._checked:
            return
        self._checked = len(entries)
        history = OperationHistory(CAS_REGISTER)
        for entry in entries:
            value: Json = [*entry.value] if isinstance(entry.value, tuple) else entry.value
            history.record(entry.process, entry.type, entry.f, value, entry.key)
        verdict = check(history.operations(), CAS_REGISTER, SearchBudget())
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
