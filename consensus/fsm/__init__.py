"""The replicated state machine. `StateMachine.apply` is the only way to change its state.

Each of these packages uses only those above it:

- `records` defines what is stored, and `store` holds the tables and their indexes.
- `history`, `coordination` and `resources` have the rules for ended tasks, for locks and barriers, and for such things
  as key-value entries, quotas and rollouts.
- `lifecycle` has the state transitions of a task.
- `workflows` has the rules for journals, signals and suspended workflows.
- `tasks` submits, claims, finishes, retries and schedules tasks, including workflows.
- `reconciliation` applies the results of minority partitions.
- `queries` provides read-only views.

Invariant: `apply` updates the state in place, never raises on any log data, and is deterministic. Tables are hashed and
included in snapshots. Indexes are not; they are rebuilt on restore.
"""

# ruff: noqa: F401

from quorate.consensus.fsm.history.retention import payload_bytes
from quorate.consensus.fsm.machine import SnapshotRestore, StateMachine
from quorate.consensus.fsm.queries.explain import PeerEligibility, TaskExplanation
from quorate.consensus.fsm.queries.tasks import LAST_SEQ, SeqRange, TaskFilter, TaskSelection
from quorate.consensus.fsm.records.core import PeerSession, Tombstone
from quorate.consensus.fsm.records.resources import Breaker
from quorate.consensus.fsm.snapshot import CorruptStateError, IncrementalSnapshot
from quorate.consensus.fsm.store.store import ApplyResult
