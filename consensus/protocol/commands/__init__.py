"""The commands that can appear in the Raft log, and their outcomes.

"Result" in a command's docstring describes the `value` of its `Done` outcome.

Invariants:

- A command is self-contained plain data.
- Formats only grow, by new tags or by trailing fields with defaults. A peer rejects unknown tags and fields, so a new
  one is sent only once all voters support it (see `protocol/levels.py`).
- Every numeric type has bounds that keep the arithmetic in `apply` within the encodable range.
"""

# ruff: noqa: F401

from quorate.consensus.protocol.commands.barriers import Arrive, Depart, ResolveBarrier
from quorate.consensus.protocol.commands.blobs import AddBlobs, ReportBlobs
from quorate.consensus.protocol.commands.breakers import ResetBreaker
from quorate.consensus.protocol.commands.cluster import Limit, Limits, RaiseLevel, SetLimits
from quorate.consensus.protocol.commands.configs import DeleteConfig, PutConfig
from quorate.consensus.protocol.commands.coordination import (
    Acquire,
    CloseClientSession,
    ForceRelease,
    OpenClientSession,
    Proclaim,
    Release,
    RenewClientSessions,
    Withdraw,
)
from quorate.consensus.protocol.commands.entry import LogEntry, Op
from quorate.consensus.protocol.commands.idempotency import IdempotentCommand
from quorate.consensus.protocol.commands.join_tokens import CreateJoinToken, Join, RevokeJoinToken
from quorate.consensus.protocol.commands.kv import ChangeValue, RejectCheckpoint, RestoreCheckpoint, SaveCheckpoint
from quorate.consensus.protocol.commands.namespaces import Pause, Resume, SetNamespace, SetPriority
from quorate.consensus.protocol.commands.outcomes import Applied, Done, Outcome, Refused, Unknown, reject
from quorate.consensus.protocol.commands.reconciliation import (
    OfflineResult,
    PartitionEpisode,
    Reconcile,
    ResolveConflict,
)
from quorate.consensus.protocol.commands.rollouts import DeleteRollout, FinishRollout, SetRollout
from quorate.consensus.protocol.commands.schedules import (
    DeleteSchedule,
    ExpireDeclarations,
    FireSchedule,
    PauseSchedule,
    ResumeSchedule,
    SetSchedule,
    TriggerSchedule,
)
from quorate.consensus.protocol.commands.sessions import (
    MAX_SLOTS,
    CloseSession,
    OpenSession,
    PeerDescriptor,
    Slots,
    UpdateSession,
)
from quorate.consensus.protocol.commands.shards import (
    ActivateShard,
    OwnerRecord,
    RecordOwners,
    ShardGroup,
    ShardIdentity,
    TransferNamespace,
)
from quorate.consensus.protocol.commands.tasks import (
    MAX_PURGE,
    Cancel,
    Claim,
    Finish,
    FinishedDependency,
    FinishOp,
    MakeReady,
    OutcomeOp,
    PlannedRecovery,
    PurgeTasks,
    ReportStop,
    Requeue,
    RetryTask,
    SetError,
    SetResult,
    SnoozeAttempt,
    StageTasks,
    Submit,
    WithdrawClaim,
)
from quorate.consensus.protocol.commands.votes import CastVote, CloseVote, OpenVote
from quorate.consensus.protocol.commands.workflows import AppendJournal, SendSignal

Command = (
    OpenSession | UpdateSession | CloseSession | Submit | Claim | WithdrawClaim | Finish | MakeReady | Cancel
    | RetryTask | ReportStop | SetLimits | RaiseLevel
    | SetSchedule | DeleteSchedule | PauseSchedule | ResumeSchedule | FireSchedule | TriggerSchedule
    | ExpireDeclarations | AppendJournal | SendSignal | AddBlobs | ReportBlobs
    | PurgeTasks | ChangeValue | SaveCheckpoint | RejectCheckpoint | RestoreCheckpoint
    | PutConfig | DeleteConfig
    | ResetBreaker
    | SetNamespace | Pause | Resume | SetPriority
    | OpenClientSession | CloseClientSession
    | Acquire | Release | Withdraw | Proclaim | ForceRelease | RenewClientSessions
    | IdempotentCommand
    | Arrive | Depart | ResolveBarrier | OpenVote | CastVote | CloseVote
    | CreateJoinToken | RevokeJoinToken | Join
    | Reconcile | ResolveConflict
    | SetRollout | FinishRollout | DeleteRollout
    | ActivateShard | TransferNamespace | RecordOwners
)  # fmt: skip
