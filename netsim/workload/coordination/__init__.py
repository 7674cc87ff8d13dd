"""Simulated clients of locks, semaphores, elections, barriers, votes and counters.

Each client has its own clock, may freeze or crash, and fails over between peers. It handles sessions and retries like
the real client, and its locks protect simulated resources. The clients only record what they observe; the checkers
verify it.
"""

from quorate.netsim.checkers.core.client_record import ClientRecord
from quorate.netsim.scenario.operations import (
    BarrierParams,
    CounterParams,
    LockParams,
    VoteParams,
)
from quorate.netsim.scenario.scenario import Operation
from quorate.netsim.workload.coordination.barriers import SimBarrierClient, SimCounterClient, SimVoteClient
from quorate.netsim.workload.coordination.locks import FencedResources, SimLockClient
from quorate.netsim.workload.coordination.requester import ClientHost, SimRequester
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
        self._resources = FencedResources(record.coordination)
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
        name, record = operation.key, self._record.coordination
        match operation.do:
            case "acquire":
                SimLockClient(requester, record, self._resources, name, operation.params_as(LockParams)).start()
            case "arrive":
                SimBarrierClient(requester, record, name, operation.params_as(BarrierParams)).start()
            case "vote":
                SimVoteClient(requester, record, name, operation.params_as(VoteParams)).start()
            case _:
                SimCounterClient(requester, record, name).start(1 + operation.params_as(CounterParams).twice)
