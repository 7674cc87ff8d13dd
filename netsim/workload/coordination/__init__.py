"""Simulated clients of locks, semaphores, elections, barriers, votes and counters.

Each client has its own clock, may freeze or crash, and fails over between peers. It handles sessions and retries like
the real client, and its locks protect simulated resources. The clients only record what they observe; the checkers
verify it.
"""

from collections.abc import Callable

from quorate.netsim.checkers.core.client_record import ClientRecord
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord
from quorate.netsim.scenario.operations import (
    BarrierParams,
    CounterParams,
    LockParams,
    OperationParams,
    VoteParams,
)
from quorate.netsim.scenario.scenario import Operation
from quorate.netsim.workload.coordination.barriers import SimBarrierClient
from quorate.netsim.workload.coordination.counters import SimCounterClient
from quorate.netsim.workload.coordination.fenced_resources import FencedResources
from quorate.netsim.workload.coordination.host import ClientHost
from quorate.netsim.workload.coordination.locks import SimLockClient
from quorate.netsim.workload.coordination.requester import SimRequester
from quorate.netsim.workload.coordination.votes import SimVoteClient
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.world import World

PEER_TIMEOUTS_S = (0.002, 0.02), (0.05, 1.0)
"""Two ranges for the timeout after which a client resends a request to another peer.

The first range is deliberately too short, so that the cluster receives duplicate requests.
"""


class CoordinationClients:
    """Starts the simulated clients of locks, barriers and other coordination primitives."""

    def __init__(self, world: World, record: ClientRecord) -> None:
        self._world = world
        self._record = record
        self._coordination: CoordinationRecord = record.coordination
        self._resources = FencedResources(self._coordination)
        self._started = 0

    def start(self, operation: Operation, rng: SeededEntropy) -> None:
        """Start a client that performs the operation."""
        self._started += 1
        params, session = operation.params, f"s{self._started}"
        host = ClientHost(
            self._world, session, params.clock_rate if isinstance(params, LockParams | BarrierParams) else 1.0
        )
        requester = SimRequester(
            host, self._record, operation.via, rng.between(*PEER_TIMEOUTS_S[not rng.with_probability(0.3)]), rng
        )
        _STARTERS[operation.do](self, requester, operation.key, params)

    def _acquire(self, requester: SimRequester, name: str, params: OperationParams | None) -> None:
        SimLockClient(
            requester,
            self._coordination,
            self._resources,
            name,
            params if isinstance(params, LockParams) else LockParams(),
        ).start()

    def _arrive(self, requester: SimRequester, name: str, params: OperationParams | None) -> None:
        SimBarrierClient(
            requester, self._coordination, name, params if isinstance(params, BarrierParams) else BarrierParams()
        ).start()

    def _vote(self, requester: SimRequester, name: str, params: OperationParams | None) -> None:
        SimVoteClient(
            requester, self._coordination, name, params if isinstance(params, VoteParams) else VoteParams()
        ).start()

    def _increment(self, requester: SimRequester, name: str, params: OperationParams | None) -> None:
        SimCounterClient(requester, self._coordination, name).start(
            2 if isinstance(params, CounterParams) and params.twice else 1
        )


_STARTERS: dict[str, Callable[[CoordinationClients, SimRequester, str, OperationParams | None], None]] = {
    "acquire": CoordinationClients._acquire,
    "arrive": CoordinationClients._arrive,
    "vote": CoordinationClients._vote,
    "increment": CoordinationClients._increment,
}
"""Maps `Operation.do` to the method that starts the client."""
