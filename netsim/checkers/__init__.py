"""What must hold at every step of every run and at its end, one file per promise or family.

Law: a checker knows nothing of how peers work; it looks at what they did, said and flushed. Each has a mistake planted
that it is seen to catch (`tests/netsim/checkers/test_injected_bugs.py`).
"""

from quorate.netsim.checkers.coordination import coordination_checkers
from quorate.netsim.checkers.coordination.kv import KvLinearizable
from quorate.netsim.checkers.core.checker import Checker
from quorate.netsim.checkers.core.client_record import ClientRecord
from quorate.netsim.checkers.core.commits import CommitTracker, FlushedMajority
from quorate.netsim.checkers.core.durable_log import DurableLogs
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.checkers.core.ledger import Ledger
from quorate.netsim.checkers.core.liveness import SETTLE_WITHIN_S, HistoriesEqual, ReplicasConverge, TasksFinish
from quorate.netsim.checkers.core.monitor import InvariantMonitor
from quorate.netsim.checkers.core.progress import ProgressTracker
from quorate.netsim.checkers.islands.conflicts import ConflictResolutionChecker
from quorate.netsim.checkers.islands.offline import island_checkers
from quorate.netsim.checkers.islands.reconciliation import OfflineResultsAccounted
from quorate.netsim.checkers.raft.alarms import NoFalseAlarm
from quorate.netsim.checkers.raft.elections import LeaderCompleteness, OneLeader
from quorate.netsim.checkers.raft.log_consistency import LogMatching
from quorate.netsim.checkers.raft.reads import ReadsSeeAcknowledged
from quorate.netsim.checkers.raft.states import EqualStates, FullStates
from quorate.netsim.checkers.raft.timestamps import BoundedTimestamps
from quorate.netsim.checkers.raft.voters import DiskTracker, VotersCaughtUp, VotersOverlap
from quorate.netsim.checkers.scheduling.breakers import BreakersEnforced
from quorate.netsim.checkers.scheduling.deadlines import DeadlinesEnforced
from quorate.netsim.checkers.scheduling.fairness import NoStarvation
from quorate.netsim.checkers.scheduling.pauses import PausesEnforced
from quorate.netsim.checkers.scheduling.placement import PlacementEnforced
from quorate.netsim.checkers.scheduling.quotas import QuotasEnforced, ThrottlesEnforced
from quorate.netsim.checkers.scheduling.rollouts import RolloutsEnforced
from quorate.netsim.checkers.scheduling.schedules import OccurrenceOnce
from quorate.netsim.checkers.tasks.attempts import IncreasingFences, OneHolder
from quorate.netsim.checkers.tasks.checkpoints import CheckpointResumes
from quorate.netsim.checkers.tasks.claims import ClaimedInTime
from quorate.netsim.checkers.tasks.dependencies import DependencyOrder
from quorate.netsim.checkers.tasks.effects import AtomicEffects
from quorate.netsim.checkers.tasks.failure_handlers import FailureHandledOnce
from quorate.netsim.checkers.tasks.groups import GroupConcurrency, GroupCountsChecker, GroupOutcomeChecker, GroupsFinish
from quorate.netsim.checkers.tasks.handlers import HandlersStopped, HandlersWarned, ValidStart
from quorate.netsim.checkers.tasks.leases import LeaseSafety
from quorate.netsim.checkers.tasks.linearizability import Linearizable
from quorate.netsim.checkers.tasks.peer_failures import RecoveryTracked
from quorate.netsim.checkers.tasks.purge import PermanentPurge
from quorate.netsim.checkers.tasks.responses import OneResponse
from quorate.netsim.checkers.tasks.results import OneResult
from quorate.netsim.checkers.tasks.retries import RetriesEnforced
from quorate.netsim.checkers.tasks.sagas import SagaCompensation
from quorate.netsim.checkers.tasks.streams import EveryEventOnce, WaitResults
from quorate.netsim.checkers.tasks.submissions import NoDuplicates, RejectedNeverApplied, TaskDurability
from quorate.netsim.checkers.tasks.waiters import WaitersWoken
from quorate.netsim.checkers.tasks.work_queues import WorkItemsOnce
from quorate.netsim.world.world import World


def all_checkers(world: World, record: ClientRecord) -> list[Checker]:
    """All of them, before anything of the world has started. Each step of a peer goes to each, in this order: the
    first two say what the step has changed.
    """
    progress, logs, disks = ProgressTracker(), DurableLogs(world), DiskTracker()
    story, commits = MergedEventLog(progress), CommitTracker(progress, logs)
    ledger = Ledger(progress, story, logs, commits)
    return [
        progress,
        story,
        LogMatching(logs),
        commits,
        FlushedMajority(progress, logs),
        OneLeader(progress),
        LeaderCompleteness(progress, logs, commits),
        VotersOverlap(world, logs, disks),
        VotersCaughtUp(world, logs, commits, disks),
        EqualStates(progress),
        FullStates(world, progress),
        IncreasingFences(world, story),
        OneHolder(story),
        OneResult(world, story, record),
        RetriesEnforced(story),
        DependencyOrder(story),
        ValidStart(world, progress, story),
        HandlersStopped(),
        HandlersWarned(),
        LeaseSafety(world, story),
        SagaCompensation(story),
        GroupCountsChecker(world, story),
        GroupOutcomeChecker(world, story),
        GroupConcurrency(world, story),
        WorkItemsOnce(world, story),
        NoDuplicates(story, record),
        TaskDurability(world, progress, story, record),
        RejectedNeverApplied(story, record),
        OneResponse(world, record),
        ReadsSeeAcknowledged(story, record),
        Linearizable(record),
        WaitersWoken(progress, story),
        ClaimedInTime(world),
        NoFalseAlarm(),
        ReplicasConverge(world),
        TasksFinish(world),
        GroupsFinish(world),
        HistoriesEqual(world),
        EveryEventOnce(world, story, record),
        WaitResults(world, story, record),
        *scheduling_checkers(world, record, ledger),
        *coordination_checkers(world, record, story, ledger),
        *island_checkers(world, record),
        OfflineResultsAccounted(world, ledger),
        ConflictResolutionChecker(world, ledger),
    ]


def scheduling_checkers(world: World, record: ClientRecord, ledger: Ledger) -> list[Checker]:
    """What holds of the order, the places, the times and the ends of tasks, and of what is kept beside them."""
    return [
        ledger,
        BoundedTimestamps(world),
        PausesEnforced(ledger),
        QuotasEnforced(ledger),
        ThrottlesEnforced(ledger),
        PlacementEnforced(world, ledger),
        RolloutsEnforced(world, ledger),
        NoStarvation(world, ledger),
        DeadlinesEnforced(ledger),
        OccurrenceOnce(world, ledger),
        FailureHandledOnce(ledger),
        BreakersEnforced(world, ledger),
        RecoveryTracked(ledger),
        AtomicEffects(world, ledger),
        CheckpointResumes(world, ledger),
        KvLinearizable(record),
        PermanentPurge(world, record, ledger),
    ]


def checkers_for_partial_run(world: World, record: ClientRecord) -> list[Checker]:
    """As `standard`, for runs that may leave tasks without an end."""
    return [checker for checker in all_checkers(world, record) if not isinstance(checker, TasksFinish)]


__all__ = [
    "SETTLE_WITHIN_S",
    "Checker",
    "ClientRecord",
    "InvariantMonitor",
    "all_checkers",
    "checkers_for_partial_run",
]
