"""A linearizability checker for histories of concurrent operations.

The verdicts `linearizable` and `not linearizable` are proven. If the search budget runs out, the verdict is `unknown`,
which must not be treated as success.

    history = OperationHistory(REGISTER)
    history.record(1, "invoke", "write", 5)
    history.record(1, "ok", "write", 5)
    verdict = check(history.operations(), REGISTER, SearchBudget())

`MODELS` holds the built-in models by name. Create a `SequentialModel` to check another kind of object.
"""

from quorate.netsim.linearizability.budget import SearchBudget
from quorate.netsim.linearizability.check import LinearizabilityVerdict, check
from quorate.netsim.linearizability.counterexample import Counterexample
from quorate.netsim.linearizability.history import MalformedHistoryError, OperationHistory
from quorate.netsim.linearizability.locks import LOCK
from quorate.netsim.linearizability.model import IMPOSSIBLE, OperationSignature, SequentialModel
from quorate.netsim.linearizability.operation import NEVER, UNKNOWN, HistoryOperation
from quorate.netsim.linearizability.queues import QUEUE
from quorate.netsim.linearizability.registers import CAS_REGISTER, REGISTER
from quorate.netsim.linearizability.submissions import SUBMISSIONS

MODELS = {model.name: model for model in (REGISTER, LOCK, CAS_REGISTER, QUEUE, SUBMISSIONS)}

__all__ = [
    "CAS_REGISTER",
    "IMPOSSIBLE",
    "LOCK",
    "MODELS",
    "NEVER",
    "QUEUE",
    "REGISTER",
    "SUBMISSIONS",
    "UNKNOWN",
    "Counterexample",
    "HistoryOperation",
    "LinearizabilityVerdict",
    "MalformedHistoryError",
    "OperationHistory",
    "OperationSignature",
    "SearchBudget",
    "SequentialModel",
    "check",
]
