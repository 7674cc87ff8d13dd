"""A linearizability checker for histories of concurrent operations.

The verdicts `linearizable` and `not linearizable` are proven. If the search budget runs out, the verdict is `unknown`,
which must not be treated as success.

    history = OperationHistory(REGISTER)
    history.record(1, "invoke", "write", 5)
    history.record(1, "ok", "write", 5)
    verdict = check(history.operations(), REGISTER, SearchBudget())

`MODELS` holds the built-in models by name.
"""

from quorate.netsim.linearizability.check import check
from quorate.netsim.linearizability.history import OperationHistory
from quorate.netsim.linearizability.model import SequentialModel
from quorate.netsim.linearizability.registers import CAS_REGISTER, REGISTER
from quorate.netsim.linearizability.search import SearchBudget
from quorate.netsim.linearizability.submissions import SUBMISSIONS

MODELS = {model.name: model for model in (REGISTER, CAS_REGISTER, SUBMISSIONS)}

__all__ = ["CAS_REGISTER", "MODELS", "SUBMISSIONS", "OperationHistory", "SearchBudget", "SequentialModel", "check"]
