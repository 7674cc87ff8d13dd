"""What clients were told is linearizable: it could have come from one object for each key, asked one thing at a time.

Law: judged by the general checker (`quorate.netsim.linearizability`) over everything clients asked about each submission, in the
order in which they saw it, what was never answered included. Left out are those whose key somebody freed by forgetting
its task, and those that a deadline may cancel: the model knows neither, and checkers of their own do.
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

    def step(self, machine: SimHost) -> None:
        """A history is judged as a whole."""

    def end(self) -> None:
        entries = self._record.history
        if len(entries) == self._checked:
            return
        self._checked = len(entries)
        history = OperationHistory(SUBMISSIONS)
        left_out = self._record.purged_keys | self._record.self_cancelling_keys
        for entry in entries:
            if entry.f in SUBMISSIONS.signatures and entry.key not in left_out:
                value: Json = [*entry.value] if isinstance(entry.value, tuple) else entry.value
                history.record(entry.process, entry.type, entry.f, value, entry.key)
        verdict = check(history.operations(), SUBMISSIONS, SearchBudget())
        if verdict.result != "linearizable":
            part = (
                "; ".join(str(operation) for operation in verdict.counterexample.operations)
                if verdict.counterexample
                else ""
            )
            raise Violation(self.name, f"what clients were told of {verdict.key!r} is {verdict.result}: {part}")
