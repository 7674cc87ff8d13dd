"""What must hold at every step of every run and at its end, one file per promise or family.

Law: a checker knows nothing of how peers work; it looks at what they did, said and flushed. Each has a mistake planted
that it is seen to catch (`tests/netsim/checkers/test_planted.py`).
"""

from quorate.netsim.checkers.alarms import NoFalseAlarm
from quorate.netsim.checkers.answers import AnsweredOnce
from quorate.netsim.checkers.attempts import OneHolder, RisingFences
from quorate.netsim.checkers.bags import BagOnce
from quorate.netsim.checkers.breakers import BreakerKept
from quorate.netsim.checkers.checker import Checker
from quorate.netsim.checkers.checkpoints import CheckpointResumes
from quorate.netsim.checkers.claiming import ClaimedInTime
from quorate.netsim.checkers.commits import Commits, FlushedMajority
from quorate.netsim.checkers.coordination import of_coordination
from quorate.netsim.checkers.deadlines import DeadlineKept
from quorate.netsim.checkers.dependencies import Dependencies
from quorate.netsim.checkers.durable import DurableLogs
from quorate.netsim.checkers.elections import LeaderCompleteness, OneLeader
from quorate.netsim.checkers.failure_handlers import HandledOnce
from quorate.netsim.checkers.fairness import NoStarvation
from quorate.netsim.checkers.forgetting import ForgottenStaysGone
from quorate.netsim.checkers.groups import GroupCounts, GroupEnds, GroupOutcome, GroupParallel
from quorate.netsim.checkers.handlers import BegunRightly, HandlersStopped, HandlersWarned
from quorate.netsim.checkers.healing import HealingOrder
from quorate.netsim.checkers.islands import of_islands
from quorate.netsim.checkers.kept_values import ValuesLinearizable
from quorate.netsim.checkers.ledger import Ledger
from quorate.netsim.checkers.linearizable import Linearizable
from quorate.netsim.checkers.matching import LogMatching
from quorate.netsim.checkers.occasions import OccasionOnce
from quorate.netsim.checkers.pauses import PauseKept
from quorate.netsim.checkers.peer_failures import FailureFollowed
from quorate.netsim.checkers.places import ResourcesKept
from quorate.netsim.checkers.progress import Progress
from quorate.netsim.checkers.quotas import QuotaKept, ThrottleKept
from quorate.netsim.checkers.reads import ReadsSeeAcknowledged
from quorate.netsim.checkers.reconciling import DeedsAccounted
from quorate.netsim.checkers.record import Record
from quorate.netsim.checkers.results import OneResult
from quorate.netsim.checkers.retries import RetriesKept
from quorate.netsim.checkers.sagas import SagaEnd
from quorate.netsim.checkers.sessions import TrustEndsFirst
from quorate.netsim.checkers.settling import HEAL_WITHIN_S, HistoriesEqual, ReplicasConverge, TasksEnd
from quorate.netsim.checkers.staged import StagedWhole
from quorate.netsim.checkers.stamps import StampsAgreed
from quorate.netsim.checkers.states import EqualStates, FullStates
from quorate.netsim.checkers.story import Story
from quorate.netsim.checkers.streams import EveryEventOnce, ToldTheEnd
from quorate.netsim.checkers.submissions import AcceptedKept, NeverDoubled, RefusedNeverApplied
from quorate.netsim.checkers.versions import VersionKept
from quorate.netsim.checkers.voters import Disks, LearnedFirst, VotersOverlap
from quorate.netsim.checkers.waiting import WaitersWoken
from quorate.netsim.checkers.watch import Watch
from quorate.netsim.world import World


def standard(world: World, record: Record) -> list[Checker]:
    """All of them, before anything of the world has started. Each step of a peer goes to each, in this order: the
    first two say what the step has changed.
    """
    progress, logs, disks = Progress(), DurableLogs(world), Disks()
    story, commits = Story(progress), Commits(progress, logs)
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
        LearnedFirst(world, logs, commits, disks),
        EqualStates(progress),
        FullStates(world, progress),
        RisingFences(world, story),
        OneHolder(story),
        OneResult(world, story, record),
        RetriesKept(story),
        Dependencies(story),
        BegunRightly(world, progress, story),
        HandlersStopped(),
        HandlersWarned(),
        TrustEndsFirst(world, story),
        SagaEnd(story),
        GroupCounts(world, story),
        GroupOutcome(world, story),
        GroupParallel(world, story),
        BagOnce(world, story),
        NeverDoubled(story, record),
        AcceptedKept(world, progress, story, record),
        RefusedNeverApplied(story, record),
        AnsweredOnce(world, record),
        ReadsSeeAcknowledged(story, record),
        Linearizable(record),
        WaitersWoken(progress, story),
        ClaimedInTime(world),
        NoFalseAlarm(),
        ReplicasConverge(world),
        TasksEnd(world),
        GroupEnds(world),
        HistoriesEqual(world),
        EveryEventOnce(world, story, record),
        ToldTheEnd(world, story, record),
        *of_scheduling(world, record, ledger),
        *of_coordination(world, record, story, ledger),
        *of_islands(world, record),
        DeedsAccounted(world, ledger),
        HealingOrder(world, ledger),
    ]


def of_scheduling(world: World, record: Record, ledger: Ledger) -> list[Checker]:
    """What holds of the order, the places, the times and the ends of tasks, and of what is kept beside them."""
    return [
        ledger,
        StampsAgreed(world),
        PauseKept(ledger),
        QuotaKept(ledger),
        ThrottleKept(ledger),
        ResourcesKept(world, ledger),
        VersionKept(world, ledger),
        NoStarvation(world, ledger),
        DeadlineKept(ledger),
        OccasionOnce(world, ledger),
        HandledOnce(ledger),
        BreakerKept(world, ledger),
        FailureFollowed(ledger),
        StagedWhole(world, ledger),
        CheckpointResumes(world, ledger),
        ValuesLinearizable(record),
        ForgottenStaysGone(world, record, ledger),
    ]


def of_unfinished(world: World, record: Record) -> list[Checker]:
    """As `standard`, for runs that may leave tasks without an end."""
    return [checker for checker in standard(world, record) if not isinstance(checker, TasksEnd)]


__all__ = [
    "HEAL_WITHIN_S",
    "Checker",
    "Record",
    "Watch",
    "of_unfinished",
    "standard",
]
