"""The replicated state and the one way it changes: `Machine.apply`.

Law: in place, total, deterministic. Stored tables (`tables.py`, `records.py`) are hashed, walked and restored;
derived ones (`store.py`, `order.py`, `timers.py`) are rebuilt. One file per rule: taking in (`submit.py`), attempts,
sessions, deaths, dependants, stubs, deduplication, derived work.
"""

from quorate.consensus.fsm.machine import ApplyResult, SnapshotRestore, StateMachine
from quorate.consensus.fsm.queries.explain import PeerEligibility, TaskExplanation
from quorate.consensus.fsm.queries.tasks import LAST_SEQ, SeqRange, TaskFilter, TaskSelection
from quorate.consensus.fsm.records.breakers import Breaker
from quorate.consensus.fsm.records.core import PeerSession, Tombstone
from quorate.consensus.fsm.snapshot import CorruptStateError, IncrementalSnapshot

__all__ = [
    "LAST_SEQ",
    "ApplyResult",
    "Breaker",
    "CorruptStateError",
    "IncrementalSnapshot",
    "PeerEligibility",
    "PeerSession",
    "SeqRange",
    "SnapshotRestore",
    "StateMachine",
    "TaskExplanation",
    "TaskFilter",
    "TaskSelection",
    "Tombstone",
]
