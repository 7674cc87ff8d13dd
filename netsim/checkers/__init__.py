"""Checkers that verify safety invariants during a run and liveness at its end.

Checkers observe the actions, responses and flushed bytes of peers. They do not rely on the peers' own logic.
`SharedRules` checks the state machine. The others check what it cannot see, or run in the tests of applications.
"""

from quorate.netsim.checkers.attempts import (
    CheckpointResumes,
    FailureHandledOnce,
    IncreasingAttempts,
    IncreasingFences,
    OneHolder,
    RetriesBounded,
    RetriesEnforced,
    UnstartedNotCounted,
    WithdrawnNeverStarted,
)
from quorate.netsim.checkers.backups import BackupsComplete
from quorate.netsim.checkers.barriers import AtomicBarriers, IdempotentIncrements, WaitersServed
from quorate.netsim.checkers.blobs import BlobsDurable, BlobsSettle
from quorate.netsim.checkers.claims import ClaimedInTime, DependencyOrder, NoStarvation
from quorate.netsim.checkers.core.checker import Checker
from quorate.netsim.checkers.core.liveness import (
    HistoriesEqual,
    ReplicasConverge,
    TasksFinish,
)
from quorate.netsim.checkers.deadlines import DeadlinesEnforced
from quorate.netsim.checkers.durability import (
    ClonesRejected,
    CommitsRemembered,
    DurableClaims,
    EarnedQuorums,
    HungDiskNoticed,
    RollbacksDetected,
)
from quorate.netsim.checkers.handlers import (
    HandlersStopped,
    HandlersWarned,
    NoOverlap,
    SuspectsIsolated,
    ValidStart,
)
from quorate.netsim.checkers.islands import (
    ConflictResolutionChecker,
    IslandRunsOnce,
    OutboxDelivered,
    PartitionDetected,
)
from quorate.netsim.checkers.journals import JournalsConsistent
from quorate.netsim.checkers.leases import LeaseSafety, LeasesHonored, RecoveryTracked, SessionsSettle
from quorate.netsim.checkers.limits import (
    OfflinePausesEnforced,
    PausesEnforced,
    QuotasEnforced,
    ThrottlesEnforced,
)
from quorate.netsim.checkers.locks import (
    AtomicAcquire,
    FencedWrites,
    LossReportedOnce,
    MutualExclusion,
    OneElected,
    SessionsSurviveOutage,
)
from quorate.netsim.checkers.membership import (
    ConfigurationInForce,
    RevocationsHold,
    VotersCaughtUp,
    VotersOverlap,
)
from quorate.netsim.checkers.placement import ArgumentsAccepted, PlacementEnforced, RolloutsEnforced
from quorate.netsim.checkers.published import PublishedInOrder
from quorate.netsim.checkers.replication import (
    EqualStates,
    FaultyReleaseStops,
    FlushedMajority,
    FullStates,
    LeaderCompleteness,
    LogMatching,
    NoFalseAlarm,
    OneLeader,
)
from quorate.netsim.checkers.requests import (
    KvLinearizable,
    LeadershipConfirmed,
    Linearizable,
    OneResponse,
    ReadsSeeAcknowledged,
)
from quorate.netsim.checkers.restarts import RestartsInvisible
from quorate.netsim.checkers.results import AtomicEffects, LineageRecorded, OneResult
from quorate.netsim.checkers.retention import (
    ErasureCompletes,
    PermanentPurge,
    RetentionBounded,
    RetentionChanges,
    RetentionKept,
)
from quorate.netsim.checkers.retries import RetriesRepeatNothing
from quorate.netsim.checkers.rules import SharedRules
from quorate.netsim.checkers.schedules import OccurrenceOnce
from quorate.netsim.checkers.streams import EveryEventOnce, WaitersWoken, WaitResults
from quorate.netsim.checkers.submissions import (
    DebounceEnforced,
    NoDuplicates,
    RejectedNeverApplied,
    TaskDurability,
    UniqueWhilePending,
)
from quorate.netsim.checkers.temporary import OldTasksFound, WorkersComeAndGo
from quorate.netsim.checkers.timestamps import BoundedTimestamps, ClusterTimeFollows
from quorate.netsim.checkers.updates import KeysRemembered, StartSignalsDelivered, UpdatesAnswered
from quorate.netsim.checkers.workflows import (
    CacheIsCurrent,
    ChildrenSurviveDeploys,
    DivergenceHeld,
    ReplaysAgree,
    SagasCompensate,
    ScriptsFollowed,
    SignalsDeliveredOnce,
    SignalsSentOnce,
    StepsCommittedOnce,
)

_LOG_CHECKERS: tuple[type[Checker], ...] = (
    LogMatching,
    FlushedMajority,
    OneLeader,
    LeaderCompleteness,
    VotersOverlap,
    VotersCaughtUp,
    FaultyReleaseStops,
    EqualStates,
    FullStates,
)
"""The checkers for the replicated log and state."""
_CORE_CHECKERS: tuple[type[Checker], ...] = (
    *_LOG_CHECKERS,
    IncreasingFences,
    OneHolder,
    UnstartedNotCounted,
    WithdrawnNeverStarted,
    IncreasingAttempts,
    OneResult,
)
"""The checkers for Raft, fencing tokens and results."""
_SCRIPT_CHECKERS: tuple[type[Checker], ...] = (
    CacheIsCurrent,
    DivergenceHeld,
    ChildrenSurviveDeploys,
    StepsCommittedOnce,
    RetriesRepeatNothing,
    KeysRemembered,
    StartSignalsDelivered,
    UpdatesAnswered,
    SignalsSentOnce,
    SignalsDeliveredOnce,
    ReplaysAgree,
    JournalsConsistent,
    SagasCompensate,
    ScriptsFollowed,
    PublishedInOrder,
    RestartsInvisible,
)
"""The checkers for scripted workflows and their journals."""
_PROGRESS_CHECKERS: tuple[type[Checker], ...] = (ReplicasConverge, *_SCRIPT_CHECKERS, TasksFinish, HistoriesEqual)
"""The checkers for scripted workflows, and for the convergence of replicas, tasks and histories."""

ALL_CHECKERS: tuple[type[Checker], ...] = (
    *_CORE_CHECKERS,
    BackupsComplete,
    BlobsDurable,
    RetriesEnforced,
    DependencyOrder,
    ValidStart,
    SuspectsIsolated,
    HandlersStopped,
    NoOverlap,
    HandlersWarned,
    LeaseSafety,
    NoDuplicates,
    TaskDurability,
    RejectedNeverApplied,
    OneResponse,
    ReadsSeeAcknowledged,
    Linearizable,
    WaitersWoken,
    ClaimedInTime,
    NoFalseAlarm,
    HungDiskNoticed,
    CommitsRemembered,
    RevocationsHold,
    RollbacksDetected,
    ClonesRejected,
    *_PROGRESS_CHECKERS,
    RetentionBounded,
    RetentionChanges,
    RetentionKept,
    EveryEventOnce,
    WaitResults,
    BoundedTimestamps,
    ClusterTimeFollows,
    PausesEnforced,
    QuotasEnforced,
    ThrottlesEnforced,
    PlacementEnforced,
    RolloutsEnforced,
    ArgumentsAccepted,
    NoStarvation,
    DeadlinesEnforced,
    DebounceEnforced,
    UniqueWhilePending,
    OccurrenceOnce,
    FailureHandledOnce,
    RecoveryTracked,
    AtomicEffects,
    LineageRecorded,
    CheckpointResumes,
    KvLinearizable,
    PermanentPurge,
    FencedWrites,
    AtomicAcquire,
    OneElected,
    MutualExclusion,
    AtomicBarriers,
    IdempotentIncrements,
    LossReportedOnce,
    SessionsSurviveOutage,
    WaitersServed,
    OutboxDelivered,
    IslandRunsOnce,
    PartitionDetected,
    OfflinePausesEnforced,
    ConflictResolutionChecker,
    BlobsSettle,
    ErasureCompletes,
    OldTasksFound,
    WorkersComeAndGo,
    SharedRules,
)
"""The checkers for the simulator's own workloads. If several would fail, the first one reports the violation."""
WORKFLOW_CHECKERS: tuple[type[Checker], ...] = (
    *_CORE_CHECKERS,
    BlobsDurable,
    RetriesEnforced,
    ValidStart,
    HandlersStopped,
    NoOverlap,
    OneResponse,
    ClaimedInTime,
    NoFalseAlarm,
    *_PROGRESS_CHECKERS,
    DeadlinesEnforced,
    LineageRecorded,
    SharedRules,
)
"""The checkers for a scenario that has only workflows (`Conditions.workflows_only`)."""
RETENTION_CHECKERS: tuple[type[Checker], ...] = (
    *_CORE_CHECKERS,
    BackupsComplete,
    RetentionKept,
    RetentionBounded,
    RetriesEnforced,
    ValidStart,
    OneResponse,
    NoFalseAlarm,
    *_PROGRESS_CHECKERS,
    SharedRules,
)
"""The checkers for a scenario in which tasks expire early (`Conditions.has_small_history`)."""
UNDISTURBED_CHECKERS: tuple[type[Checker], ...] = (
    KeysRemembered,
    ScriptsFollowed,
    SignalsDeliveredOnce,
    SignalsSentOnce,
    StartSignalsDelivered,
    UpdatesAnswered,
)
"""The checkers that a scenario with the operation `intervene` omits.

They assume that only a workflow's own client signals, cancels or retries it, and that nobody purges it.
"""
RAFT_CHECKERS: tuple[type[Checker], ...] = (
    *_LOG_CHECKERS,
    DurableClaims,
    EarnedQuorums,
    ConfigurationInForce,
    LeadershipConfirmed,
    LeasesHonored,
    CommitsRemembered,
    RollbacksDetected,
    OneResponse,
    NoFalseAlarm,
    RevocationsHold,
    ReplicasConverge,
    SessionsSettle,
)
"""The checkers for a scenario without tasks (`Conditions.raft_only`).

They include checkers that examine every step and message, and so report a bug before it loses data or a lease.
"""
APPLICATION_CHECKERS: tuple[type[Checker], ...] = (
    *_CORE_CHECKERS,
    RetriesBounded,
    DependencyOrder,
    ValidStart,
    LeaseSafety,
    WaitersWoken,
    ClaimedInTime,
    NoFalseAlarm,
    ReplicasConverge,
    HistoriesEqual,
    BoundedTimestamps,
    ClusterTimeFollows,
    PausesEnforced,
    QuotasEnforced,
    ThrottlesEnforced,
    PlacementEnforced,
    DeadlinesEnforced,
    UniqueWhilePending,
    FailureHandledOnce,
    RecoveryTracked,
    AtomicEffects,
    LineageRecorded,
    CheckpointResumes,
    OneElected,
    LossReportedOnce,
    SessionsSurviveOutage,
)
"""The checkers that hold for any use of the cluster, such as a test of an application.

`SharedRules` holds too, but would slow down every test. Each of the other checkers either reads what only the
simulator's clients and workers record, or assumes something that an application need not satisfy:

- `TasksFinish` and `NoStarvation`: every task can run and finishes.
- `NoDuplicates`: an idempotency key is reused only after a recorded purge.
- `OccurrenceOnce`: schedules have a fixed interval.
- `RolloutsEnforced`, `ArgumentsAccepted` and `ConflictResolutionChecker`: tasks use the simulator's handler.
"""
