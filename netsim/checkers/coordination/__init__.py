"""Checkers for locks, semaphores, elections, barriers, votes and the key-value store.

They compare what clients observed with the cluster's events. They never inspect a peer's wait queues, sessions or
barrier state.
"""

from quorate.netsim.checkers.coordination.barriers import AtomicBarriers
from quorate.netsim.checkers.coordination.counters import IdempotentIncrements
from quorate.netsim.checkers.coordination.fences import FencedWrites
from quorate.netsim.checkers.coordination.holders import AtomicAcquire, MutualExclusion, OneElected
from quorate.netsim.checkers.coordination.liveness import WaitersServed
from quorate.netsim.checkers.coordination.outages import SessionsSurviveOutage
from quorate.netsim.checkers.coordination.rings import TokenRotation
from quorate.netsim.checkers.coordination.session_loss import LossReportedOnce
from quorate.netsim.checkers.coordination.votes import VoteOutcome
from quorate.netsim.checkers.coordination.wait_queues import WaitQueueOrder
from quorate.netsim.checkers.core.checker import Checker
from quorate.netsim.checkers.core.client_record import ClientRecord
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.checkers.core.ledger import Ledger
from quorate.netsim.world.world import World


def coordination_checkers(
    world: World, record: ClientRecord, event_log: MergedEventLog, ledger: Ledger
) -> list[Checker]:
    coordination = record.coordination
    return [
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
    ]


__all__ = ["coordination_checkers"]
