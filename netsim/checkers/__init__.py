"""Checkers that verify safety invariants during a run and liveness at its end.

Checkers observe the actions, responses and flushed bytes of peers. They do not rely on the peers' own logic. Every
checker must detect at least one deliberate bug in `tests/netsim/checkers/test_injected_bugs.py`.
"""

from quorate.netsim.checkers.attempts import (
    CheckpointResumes,
    FailureHandledOnce,
    IncreasingAttempts,
    IncreasingFences,
    OneHolder,
    RetriesEnforced,
    WithdrawnNeverStarted,
)
from quorate.netsim.checkers.barriers import AtomicBarriers, IdempotentIncrements, VoteOutcome, WaitersServed
from quorate.netsim.checkers.blobs import BlobsDurable, BlobsSettle
from quorate.netsim.checkers.claims import ClaimedInTime, DependencyOrder, NoStarvation, PriorityOrder
from quorate.netsim.checkers.core.checker import Checker
from quorate.netsim.checkers.core.client_record import ClientRecord
from quorate.netsim.checkers.core.commits import CommitTracker, FlushedMajority, ProgressTracker
from quorate.netsim.checkers.core.durable_log import DurableLogs
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.checkers.core.ledger import Ledger
from quorate.netsim.checkers.core.liveness import (
    SETTLE_WITHIN_S,
    HistoriesEqual,
    ReplicasConverge,
    TasksFinish,
    detect_busy_loop,
)
from quorate.netsim.checkers.core.monitor import InvariantMonitor
from quorate.netsim.checkers.deadlines import DeadlinesEnforced, ExpiryEnforced
from quorate.netsim.checkers.durability import (
    ClonesRejected,
    CommitsRemembered,
    DurableClaims,
    EarnedQuorums,
    HungDiskNoticed,
    RollbacksDetected,
    SentMessages,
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
    OfflineResultsAccounted,
    OutboxDelivered,
    PartitionDetected,
)
from quorate.netsim.checkers.leases import LeaseSafety, LeasesHonored, RecoveryTracked, SessionsSettle
from quorate.netsim.checkers.limits import (
    BreakersEnforced,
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
    TokenRotation,
    WaitQueueOrder,
)
from quorate.netsim.checkers.membership import (
    ConfigurationInForce,
    DiskTracker,
    RevocationsHold,
    VotersCaughtUp,
    VotersOverlap,
)
from quorate.netsim.checkers.ownership import NamespaceOwnership
from quorate.netsim.checkers.placement import ArgumentsAccepted, PlacementEnforced, RolloutsEnforced
from quorate.netsim.checkers.replication import (
    EqualStates,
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
from quorate.netsim.checkers.results import AtomicEffects, LineageRecorded, OneResult
from quorate.netsim.checkers.retention import PermanentPurge, RetentionBounded
from quorate.netsim.checkers.schedules import DeclaredSchedules, OccurrenceOnce
from quorate.netsim.checkers.streams import EveryEventOnce, WaitersWoken, WaitResults
from quorate.netsim.checkers.submissions import (
    DebounceEnforced,
    DelaysEnforced,
    NoDuplicates,
    RejectedNeverApplied,
    TaskDurability,
    UniqueWhilePending,
)
from quorate.netsim.checkers.timestamps import BoundedTimestamps, ClusterTimeFollows
from quorate.netsim.checkers.workflows import (
    DescendantsEnd,
    DivergenceHeld,
    JournalsFenced,
    ReplaysAgree,
    SignalsDeliveredOnce,
    StepsCommittedOnce,
    WorkflowsContinue,
)
from quorate.netsim.world.world import World


def all_checkers(world: World, record: ClientRecord) -> list[Checker]:
    """Create all checkers. Call this before any peer starts.

    Checkers run in list order. `ProgressTracker` and `MergedEventLog` come first, because they record what changed in
    each iteration of a peer's event loop, and the other checkers read that record.
    """
    progress, logs = ProgressTracker(), DurableLogs(world)
    event_log, commits = MergedEventLog(), CommitTracker(progress, logs)
    ledger = Ledger(progress, event_log, logs, commits)
    coordination, blobs = record.coordination, BlobsDurable(world, event_log, record)
    return [
        *_core_checkers(world, record, progress, event_log, logs, commits),
        blobs,
        RetriesEnforced(event_log),
        DependencyOrder(event_log),
        ValidStart(world, progress, event_log),
        SuspectsIsolated(world, event_log),
        HandlersStopped(),
        NoOverlap(world, event_log),
        HandlersWarned(),
        LeaseSafety(world, event_log),
        NoDuplicates(event_log, record),
        TaskDurability(world, progress, event_log, record),
        RejectedNeverApplied(event_log, record),
        OneResponse(world, record),
        ReadsSeeAcknowledged(event_log, record),
        Linearizable(record),
        WaitersWoken(progress, event_log),
        ClaimedInTime(world),
        NoFalseAlarm(),
        HungDiskNoticed(world),
        CommitsRemembered(world),
        RevocationsHold(world),
        RollbacksDetected(world),
        ClonesRejected(world),
        NamespaceOwnership(event_log, record),
        ReplicasConverge(world),
        JournalsFenced(world, ledger),
        DivergenceHeld(world),
        StepsCommittedOnce(world),
        SignalsDeliveredOnce(world, record),
        ReplaysAgree(world),
        DescendantsEnd(world),
        WorkflowsContinue(world),
        TasksFinish(world),
        HistoriesEqual(world),
        RetentionBounded(world),
        EveryEventOnce(world, event_log, record),
        WaitResults(world, event_log, record),
        *scheduling_checkers(world, record, ledger),
        FencedWrites(event_log, coordination),
        AtomicAcquire(coordination),
        OneElected(event_log),
        MutualExclusion(event_log, coordination),
        WaitQueueOrder(event_log, coordination),
        TokenRotation(event_log, coordination),
        AtomicBarriers(event_log, coordination),
        VoteOutcome(ledger, coordination),
        IdempotentIncrements(coordination),
        LossReportedOnce(event_log),
        SessionsSurviveOutage(ledger),
        WaitersServed(world, coordination),
        OutboxDelivered(world, record),
        IslandRunsOnce(world, record),
        PartitionDetected(world),
        OfflinePausesEnforced(world, ledger, logs, commits),
        OfflineResultsAccounted(world, ledger),
        ConflictResolutionChecker(world, ledger),
        BlobsSettle(world, record, blobs),
    ]


def raft_checkers(world: World, record: ClientRecord) -> list[Checker]:
    """Create the checkers for a scenario without tasks (`Conditions.raft_only`).

    They include checkers that examine every step and message, and so report a bug before it loses data or a lease.
    """
    detect_busy_loop(world)
    progress, logs, sent = ProgressTracker(), DurableLogs(world), SentMessages(world)
    event_log, commits = MergedEventLog(), CommitTracker(progress, logs)
    return [
        *_log_checkers(world, progress, event_log, logs, commits),
        DurableClaims(world, logs, sent),
        EarnedQuorums(sent),
        ConfigurationInForce(commits),
        LeadershipConfirmed(world, record, commits, sent),
        LeasesHonored(world, record, event_log),
        Ledger(progress, event_log, logs, commits),
        CommitsRemembered(world),
        RollbacksDetected(world),
        OneResponse(world, record),
        NoFalseAlarm(),
        RevocationsHold(world),
        ReplicasConverge(world),
        SessionsSettle(world),
    ]


def _log_checkers(
    world: World, progress: ProgressTracker, event_log: MergedEventLog, logs: DurableLogs, commits: CommitTracker
) -> list[Checker]:
    """Create the checkers for the replicated log and state."""
    disks = DiskTracker()
    return [
        progress,
        event_log,
        LogMatching(logs),
        commits,
        FlushedMajority(progress, logs),
        OneLeader(progress),
        LeaderCompleteness(progress, logs, commits),
        VotersOverlap(world, logs, disks),
        VotersCaughtUp(world, logs, commits, disks),
        EqualStates(progress),
        FullStates(world, progress),
    ]


def _core_checkers(
    world: World,
    record: ClientRecord,
    progress: ProgressTracker,
    event_log: MergedEventLog,
    logs: DurableLogs,
    commits: CommitTracker,
) -> list[Checker]:
    """Create the checkers for Raft, fencing tokens and results."""
    return [
        *_log_checkers(world, progress, event_log, logs, commits),
        IncreasingFences(world, event_log),
        OneHolder(event_log),
        WithdrawnNeverStarted(world, event_log),
        IncreasingAttempts(event_log),
        OneResult(world, event_log, record),
    ]


def application_checkers(world: World) -> list[Checker]:
    """Create the checkers that hold for any use of the cluster, such as a test of an application.

    Each of the other checkers either reads what only the simulator's clients and workers record, or assumes something
    that an application need not satisfy:

    - `TasksFinish`, `NoStarvation` and `OfflineResultsAccounted`: every task can run and finishes.
    - `ExpiryEnforced`: no task with `expires` waits in an outbox.
    - `NoDuplicates`: an idempotency key is reused only after a recorded purge.
    - `OccurrenceOnce` and `DeclaredSchedules`: schedules have a fixed interval and differ in their arguments.
    - `BreakersEnforced`: all handlers have the same breaker rule.
    - `VoteOutcome`: every ballot is valid, and a vote has few voters and is never closed early.
    - `RolloutsEnforced`, `ArgumentsAccepted`, `PriorityOrder` and `ConflictResolutionChecker`: tasks use the
      simulator's handler.
    """
    progress, logs = ProgressTracker(), DurableLogs(world)
    event_log, commits = MergedEventLog(), CommitTracker(progress, logs)
    ledger, record = Ledger(progress, event_log, logs, commits), ClientRecord()
    return [
        *_core_checkers(world, record, progress, event_log, logs, commits),
        RetriesEnforced(event_log, may_fail_early=True),
        DependencyOrder(event_log),
        ValidStart(world, progress, event_log),
        LeaseSafety(world, event_log),
        WaitersWoken(progress, event_log),
        ClaimedInTime(world),
        NoFalseAlarm(),
        ReplicasConverge(world),
        HistoriesEqual(world),
        ledger,
        BoundedTimestamps(world),
        ClusterTimeFollows(world),
        PausesEnforced(ledger),
        QuotasEnforced(ledger),
        ThrottlesEnforced(ledger),
        PlacementEnforced(world, ledger),
        DeadlinesEnforced(ledger),
        UniqueWhilePending(record, ledger),
        FailureHandledOnce(ledger),
        RecoveryTracked(ledger),
        AtomicEffects(world, ledger),
        LineageRecorded(world, ledger),
        CheckpointResumes(world, ledger),
        OneElected(event_log),
        LossReportedOnce(event_log),
        SessionsSurviveOutage(ledger),
    ]


def scheduling_checkers(world: World, record: ClientRecord, ledger: Ledger) -> list[Checker]:
    """Create the checkers for task order, placement, timing, outcomes and side effects."""
    return [
        ledger,
        BoundedTimestamps(world),
        ClusterTimeFollows(world),
        PausesEnforced(ledger),
        QuotasEnforced(ledger),
        ThrottlesEnforced(ledger),
        PlacementEnforced(world, ledger),
        RolloutsEnforced(world, ledger),
        ArgumentsAccepted(ledger),
        NoStarvation(world, ledger),
        PriorityOrder(world, ledger),
        DeadlinesEnforced(ledger),
        ExpiryEnforced(ledger),
        DelaysEnforced(record, ledger),
        DebounceEnforced(record, ledger),
        UniqueWhilePending(record, ledger),
        OccurrenceOnce(world, ledger),
        DeclaredSchedules(ledger),
        FailureHandledOnce(ledger),
        BreakersEnforced(world, ledger),
        RecoveryTracked(ledger),
        AtomicEffects(world, ledger),
        LineageRecorded(world, ledger),
        CheckpointResumes(world, ledger),
        KvLinearizable(record),
        PermanentPurge(world, record, ledger),
    ]


__all__ = [
    "SETTLE_WITHIN_S",
    "Checker",
    "ClientRecord",
    "InvariantMonitor",
    "all_checkers",
    "application_checkers",
    "raft_checkers",
]
