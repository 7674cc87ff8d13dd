"""Programs outside the cluster that agree with each other through it: they hold locks, permits and offices, wait for
each other at barriers and latches, vote, keep a pace, and count.

Laws:
- Each has a clock of its own, may stand still or die, and asks whichever peer answers.
- They trust their sessions and repeat their wishes as our own clients do, and what they hold guards something real.
- They judge nothing: `record` is what checkers judge by.
"""

from collections.abc import Callable

from quorate.netsim.checkers.core.client_record import ClientRecord
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord
from quorate.netsim.scenario.operations import (
    BarrierParams,
    CounterParams,
    LatchParams,
    LockParams,
    OperationParams,
    RateLimitParams,
    VoteParams,
)
from quorate.netsim.scenario.scenario import Operation
from quorate.netsim.workload.coordination.barriers import SimBarrierClient
from quorate.netsim.workload.coordination.counters import SimCounterClient
from quorate.netsim.workload.coordination.fenced_resources import FencedResources
from quorate.netsim.workload.coordination.host import ClientHost
from quorate.netsim.workload.coordination.latches import SimLatchClient
from quorate.netsim.workload.coordination.locks import SimLockClient
from quorate.netsim.workload.coordination.rate_limiters import SimRateLimitClient
from quorate.netsim.workload.coordination.requester import SimRequester
from quorate.netsim.workload.coordination.votes import SimVoteClient
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.world import World

PEER_TIMEOUTS_S = (0.002, 0.02), (0.05, 1.0)
"""With a peer that does not answer, before another is asked as well: what the first was told may still be done.
Some have very little."""


class CoordinationClients:
    """All of one world."""

    def __init__(self, world: World, record: ClientRecord) -> None:
        self._world = world
        self._record = record
        self._coordination: CoordinationRecord = record.coordination
        self._resources = FencedResources(self._coordination)
        self._started = 0

    def start(self, operation: Operation, draw: SeededEntropy) -> None:
        """One that does what the operation says, from now on."""
        self._started += 1
        ask, session = operation.ask, f"s{self._started}"
        host = ClientHost(self._world, session, ask.clock if isinstance(ask, LockParams | BarrierParams) else 1.0)
        asking = SimRequester(
            host, self._record, operation.via, draw.between(*PEER_TIMEOUTS_S[not draw.with_probability(0.3)]), draw
        )
        _STARTERS[operation.do](self, asking, operation.key, ask)

    def _hold(self, asking: SimRequester, name: str, ask: OperationParams | None) -> None:
        SimLockClient(
            asking, self._coordination, self._resources, name, ask if isinstance(ask, LockParams) else LockParams()
        ).start()

    def _arrive(self, asking: SimRequester, name: str, ask: OperationParams | None) -> None:
        SimBarrierClient(
            asking, self._coordination, name, ask if isinstance(ask, BarrierParams) else BarrierParams()
        ).start()

    def _count_down(self, asking: SimRequester, name: str, ask: OperationParams | None) -> None:
        SimLatchClient(asking, self._coordination, name, ask if isinstance(ask, LatchParams) else LatchParams()).start()

    def _vote(self, asking: SimRequester, name: str, ask: OperationParams | None) -> None:
        SimVoteClient(asking, self._coordination, name, ask if isinstance(ask, VoteParams) else VoteParams()).start()

    def _rate_limit(self, asking: SimRequester, name: str, ask: OperationParams | None) -> None:
        SimRateLimitClient(
            asking, self._coordination, name, ask if isinstance(ask, RateLimitParams) else RateLimitParams()
        ).start()

    def _increment(self, asking: SimRequester, name: str, ask: OperationParams | None) -> None:
        SimCounterClient(asking, self._coordination, name).start(
            2 if isinstance(ask, CounterParams) and ask.twice else 1
        )


_STARTERS: dict[str, Callable[[CoordinationClients, SimRequester, str, OperationParams | None], None]] = {
    "hold": CoordinationClients._hold,
    "arrive": CoordinationClients._arrive,
    "count_down": CoordinationClients._count_down,
    "ballot": CoordinationClients._vote,
    "pace": CoordinationClients._rate_limit,
    "count": CoordinationClients._increment,
}
"""By what `Operation.do` says."""
