"""The takeover time of a standby under one-way cuts, with the production client and HTTP server in virtual time."""

import asyncio
from collections.abc import Collection
from typing import Any

import pytest

from quorate import Client
from quorate.client.protocol.messages import ClientRequest
from quorate.client.standby import election_arguments
from quorate.supervise.settings import StandbySettings
from quorate.testing.cluster import Cluster

SETTINGS = StandbySettings("invoices", "billing", heartbeat_frequency=1, liveness_check_interval=5)
ELECTION = election_arguments(SETTINGS, "test", "default")
LIMIT_S = SETTINGS.liveness_check_interval + 1


def cut_client(client: Client, peers: Collection[str], direction: str) -> None:
    """Drop the responses of some peers to a client. Unless the direction is "inbound", drop its requests too."""
    backend: Any = client._runner.core.transport.backend
    open_exchange = backend.open

    async def open_across_cut(endpoint: str, request: ClientRequest) -> Any:
        if endpoint.removeprefix("http://") not in peers:
            return await open_exchange(endpoint, request)
        if direction == "inbound":
            (await open_exchange(endpoint, request)).close()
        return await asyncio.Event().wait()

    backend.open = open_across_cut


def measure_takeover_s(seed: int, neighbour: str, direction: str, peers: int = 3) -> float:
    """Cut off the host of the active instance, which also runs the "leader", a "follower" or "no peer"."""
    with Cluster(seed, peers=peers) as cluster:
        world, random = cluster._world, cluster.random
        # The fixture skips idle time on the assumption that every client can renew its sessions.
        skipper: Any = cluster._driver.skipper
        skipper.run_until = lambda condition, limits, _: world.run_until(condition, min(limits.end - world.now, 30))
        active, standby = [cluster.connect(*random.sample(cluster.peers, peers)) for _ in range(2)]
        leadership = active.election(**ELECTION).campaign()
        followers = [peer for peer in cluster.peers if peer != cluster.leader]
        local = {"leader": [cluster.leader], "follower": followers[:1], "no peer": []}[neighbour]
        remote = [peer for peer in cluster.peers if peer not in local]
        is_standby_cut = random.random() < 0.5  # Otherwise it still reaches the peer that has no quorum.

        def cut() -> None:
            cut_client(active, remote, direction)
            if is_standby_cut:
                cut_client(standby, local, "inbound" if direction == "outbound" else "outbound")
            for inside in local:
                for outside in remote:
                    if direction != "outbound":
                        world.network.block(outside, inside)
                    if direction != "inbound":
                        world.network.block(inside, outside)

        cluster.run(random.random())
        delay_s = random.uniform(1, 4)
        cut_at = cluster.now + delay_s
        world.after(delay_s, cut)
        successor = standby.election(**ELECTION).campaign(20)
        assert leadership.lost
        assert successor.fence > leadership.fence
        return cluster.now - cut_at


@pytest.mark.slow
@pytest.mark.parametrize("direction", ["inbound", "outbound", "both"])
@pytest.mark.parametrize("neighbour", ["leader", "follower", "no peer"])
def test_standby_takes_over_in_time_from_a_host_that_is_cut_off(neighbour: str, direction: str) -> None:
    assert max(measure_takeover_s(seed, neighbour, direction) for seed in range(10)) <= LIMIT_S
