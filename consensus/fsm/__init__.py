"""The replicated state machine. `StateMachine.apply` is the only way to change its state.

Each of these packages uses only those above it:

- `records` defines what is stored, and `store` holds the tables and their indexes.
- `history`, `coordination` and `resources` have the rules for ended tasks, for locks and barriers, and for such things
  as key-value entries, quotas and rollouts.
- `lifecycle` has the state transitions and the timers of a task.
- `workflows` has the rules for journals, signals and suspended workflows.
- `tasks` submits, claims, finishes, retries and schedules tasks, including workflows.
- `reconciliation` applies the results of minority partitions.
- `queries` provides read-only views.

The rules follow these conventions:

- Before it changes a record, code calls its table's `touch`, so that the state hash and a snapshot in progress notice
  the change. If the change concerns an indexed field, it uses `edit` instead.
- Only `lifecycle` assigns the state, the reason and the timers of a task, and it updates the indexes too. Other code
  uses `Store.reorder` to change what decides a task's place in the ready queue.
- An `adjust` or `_index` method adds a record if `change` is 1, and removes it if `change` is -1.
- The state machine cannot read the history. The proposer of a command searches it and sends what it has found, and
  `Store.check_lookup` rejects the command if that search was too early.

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
