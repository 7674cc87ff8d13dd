"""What holds of locks, permits, offices, barriers, latches, votes, rates and counters: one file per promise.

Law: judged by what programs believed, did and were told, beside the story of the cluster. No line, no session and no
round of any peer is looked at.
"""

from quorate.netsim.checkers.coordination.barriers import AtomicBarriers
from quorate.netsim.checkers.coordination.counters import IdempotentIncrements
from quorate.netsim.checkers.coordination.fences import FencedWrites
from quorate.netsim.checkers.coordination.holders import AtomicAcquire, MutualExclusion, OneElected
from quorate.netsim.checkers.coordination.liveness import WaitersServed
from quorate.netsim.checkers.coordination.outages import SessionsSurviveOutage
from quorate.netsim.checkers.coordination.rate_limiters import RateLimitsEnforced
from quorate.netsim.checkers.coordination.rings import TokenRotation
from quorate.netsim.checkers.coordination.session_loss import LossReportedOnce
from quorate.netsim.checkers.coordination.votes import VoteOutcome
from quorate.netsim.checkers.coordination.wait_queues import WaitQueueOrder
from quorate.netsim.checkers.core.checker import Checker
from quorate.netsim.checkers.core.client_record import ClientRecord
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.checkers.core.ledger import Ledger
from quorate.netsim.world.world import World


def coordination_checkers(world: World, record: ClientRecord, story: MergedEventLog, ledger: Ledger) -> list[Checker]:
    parties = record.coordination
    return [
        FencedWrites(story, parties),
        AtomicAcquire(parties),
        OneElected(story),
        MutualExclusion(story, parties),
        WaitQueueOrder(story, parties),
        TokenRotation(story, parties),
        AtomicBarriers(story, parties),
        VoteOutcome(ledger, parties),
        RateLimitsEnforced(parties),
        IdempotentIncrements(parties),
        LossReportedOnce(story),
        SessionsSurviveOutage(ledger),
        WaitersServed(world, parties),
    ]


__all__ = ["coordination_checkers"]
