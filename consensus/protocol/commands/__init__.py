"""The commands that can appear in the Raft log, and their outcomes.

"Result" in a command's docstring describes the `value` of its `Done` outcome.

Invariants:

- A command is self-contained plain data.
- Formats only grow, by new tags or by trailing fields with defaults. A peer rejects unknown tags and fields, so a new
  one is sent only once all voters support it (see `protocol/levels.py`).
- Every numeric type has bounds that keep the arithmetic in `apply` within the encodable range.
"""

# ruff: noqa: F401

from quorate.consensus.protocol.commands.cluster import (
    MAX_SLOTS,
    ActivateShard,
    CloseSession,
    CreateJoinToken,
    ForgetPeer,
    Join,
    Limit,
    Limits,
    OpenSession,
    OwnerRecord,
    PeerDescriptor,
    RaiseLevel,
    RecordOwners,
    ReportErasure,
    RevokeJoinToken,
    SetLimits,
    ShardGroup,
    ShardIdentity,
    Slots,
    StartErasure,
    TransferNamespace,
    UpdateSession,
)
from quorate.consensus.protocol.commands.coordination import (
    Acquire,
    Arrive,
    CastVote,
    CloseClientSession,
    CloseVote,
    Depart,
    ForceRelease,
    OpenClientSession,
    OpenVote,
    Proclaim,
    Release,
    RenewClientSessions,
    ResolveBarrier,
    Withdraw,
)
from quorate.consensus.protocol.commands.entry import IdempotentCommand, LogEntry, Op
from quorate.consensus.protocol.commands.outcomes import Applied, Done, Outcome, Refused, Rejection, Unknown, reject
from quorate.consensus.protocol.commands.reconciliation import (
    OfflineResult,
    PartitionEpisode,
    Reconcile,
    ResolveConflict,
)
from quorate.consensus.protocol.commands.resources import (
    AddBlobs,
    ChangeValue,
    DeleteConfig,
    DeleteRollout,
    FinishRollout,
    Pause,
    PutConfig,
    RejectCheckpoint,
    ReportBlobs,
    ResetBreaker,
    RestoreCheckpoint,
    Resume,
    SaveCheckpoint,
    SetNamespace,
    SetPriority,
    SetRollout,
)
from quorate.consensus.protocol.commands.schedules import (
    DeleteSchedule,
    ExpireDeclarations,
    FireSchedule,
    PauseSchedule,
    ResumeSchedule,
    SetSchedule,
    TriggerSchedule,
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
    PurgedTask,
    PurgeRecords,
    PurgeTasks,
    ReportStop,
    Requeue,
    RestoreArchive,
    RetryTask,
    SetError,
    SetResult,
    SnoozeAttempt,
    StageBatch,
    StageTasks,
    Submit,
    WithdrawClaim,
)
from quorate.consensus.protocol.commands.workflows import AppendJournal, SendSignal

Command = (
    OpenSession | UpdateSession | CloseSession | Submit | Claim | WithdrawClaim | Finish | MakeReady | Cancel
    | RetryTask | StageBatch | ReportStop | SetLimits | RaiseLevel
    | SetSchedule | DeleteSchedule | PauseSchedule | ResumeSchedule | FireSchedule | TriggerSchedule
    | ExpireDeclarations | AppendJournal | SendSignal | AddBlobs | ReportBlobs
    | PurgeTasks | ChangeValue | SaveCheckpoint | RejectCheckpoint | RestoreCheckpoint
    | PutConfig | DeleteConfig
    | ResetBreaker | StartErasure | ReportErasure
    | SetNamespace | Pause | Resume | SetPriority
    | OpenClientSession | CloseClientSession
    | Acquire | Release | Withdraw | Proclaim | ForceRelease | RenewClientSessions
    | IdempotentCommand
    | Arrive | Depart | ResolveBarrier | OpenVote | CastVote | CloseVote
    | CreateJoinToken | RevokeJoinToken | Join | ForgetPeer
    | Reconcile | ResolveConflict
    | SetRollout | FinishRollout | DeleteRollout
    | ActivateShard | TransferNamespace | RecordOwners | RestoreArchive | PurgeRecords
)  # fmt: skip
