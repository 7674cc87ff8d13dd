"""A linearizability checker for histories of concurrent operations.

The verdicts `linearizable` and `not linearizable` are proven. If the search budget runs out, the verdict is `unknown`,
which must not be treated as success.

    events = [HistoryEvent(1, "invoke", "write", value=5), HistoryEvent(1, "ok", "write")]
    verdict = check(pair_events(enumerate(events), REGISTER), REGISTER)

`MODELS` holds the built-in models by name.
"""

from quorate.netsim.linearizability.check import check
from quorate.netsim.linearizability.history import HistoryEvent, pair_events
from quorate.netsim.linearizability.model import SequentialModel
from quorate.netsim.linearizability.registers import CAS_REGISTER, REGISTER
from quorate.netsim.linearizability.submissions import SUBMISSIONS

MODELS = {"register": REGISTER, "cas-register": CAS_REGISTER, "submissions": SUBMISSIONS}

__all__ = ["CAS_REGISTER", "MODELS", "SUBMISSIONS", "HistoryEvent", "SequentialModel", "check", "pair_events"]
