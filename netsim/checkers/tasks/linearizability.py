"""Check that the clients' operations are linearizable, separately for each key, including unanswered requests."""

from collections.abc import Sequence

from quorate.netsim.checkers.core.checker import Checker
from quorate.netsim.checkers.core.client_record import ClientHistoryEntry, ClientRecord
from quorate.netsim.linearizability import (
    CAS_REGISTER,
    SUBMISSIONS,
    OperationHistory,
    SearchBudget,
    SequentialModel,
    check,
)
from quorate.netsim.linearizability.model import Json
from quorate.netsim.scenario.violation import Violation


class Linearizable(Checker):
    """Checks the operations on tasks, by idempotency key.

    Tasks that are purged or that a time limit may cancel are excluded, because the sequential specification has neither
    purges nor deadlines. Other checkers cover those tasks.
    """

    name = "linearizable"

    def __init__(self, record: ClientRecord) -> None:
        self._record = record
        self._checked = 0

    def end(self) -> None:
        excluded = self._record.purged_keys | self._record.self_cancelling_keys
        entries = (entry for entry in self._record.history if entry.f in SUBMISSIONS.signatures)
        self._check(SUBMISSIONS, [entry for entry in entries if entry.key not in excluded])

    def _check(self, model: SequentialModel, entries: Sequence[ClientHistoryEntry]) -> None:
        if len(entries) == self._checked:
            return  # The final checks run twice, and the search is expensive.
        self._checked = len(entries)
        history = OperationHistory(model)
        for entry in entries:
            value: Json = [*entry.value] if isinstance(entry.value, tuple) else entry.value
            history.record(entry.process, entry.type, entry.f, value, entry.key)
        verdict = check(history.operations(), model, SearchBudget())
        if verdict.result != "linearizable":
            counterexample = "; ".join(map(str, verdict.counterexample.operations)) if verdict.counterexample else ""
            raise Violation(
                self.name,
                f"the linearizability check of the operations on key {verdict.key!r} returned "
                f"{verdict.result!r}: {counterexample}",
            )


class KvLinearizable(Linearizable):
    """Checks that the key-value store behaves like a set of compare-and-set registers.

    The store compares version numbers, whereas the register model compares values. The history therefore replaces each
    version number with the value that the key had at that version.
    """

    name = "kv_linearizable"

    def end(self) -> None:
        self._check(CAS_REGISTER, self._record.kv_history)
