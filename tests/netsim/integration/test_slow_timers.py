"""A cluster with the timers of small devices does not mistake the pauses between heartbeats for failures."""

from msgspec import structs

from quorate.consensus.protocol.codec import decode_message
from quorate.consensus.protocol.messages import IslandHeartbeat, StatusReport
from quorate.consensus.replica.settings import PeerSettings
from quorate.netsim.world.world import World
from quorate.node.config.model import SMALL_DEVICE_TIMEOUTS
from tests.netsim.cluster import ended_everywhere, leader_id, others, running, start_peers, submit, wait_for_reply


def start_small_cluster() -> World:
    world, timeouts = World(3), structs.asdict(SMALL_DEVICE_TIMEOUTS)
    world.settings_of = lambda peer: PeerSettings(me=peer, voters=world.ids, cluster="sim", **timeouts)
    start_peers(world)
    world.run(10.0)
    return world


def test_idle_peers_never_suspect_the_leader_and_report_every_three_heartbeats() -> None:
    world = start_small_cluster()
    leader = running(world, leader_id(world))
    received: list[type] = []
    on_frame = leader.on_frame

    def record(sender: str, frame: bytes) -> None:
        received.append(type(decode_message(frame)))
        on_frame(sender, frame)

    leader.on_frame = record  # type: ignore[method-assign,assignment]
    for _ in range(600):
        world.run(0.05)
        peers = [running(world, name) for name in world.ids]
        assert all(peer.replica.has_responsive_leader(peer.now()) for peer in peers)
    assert IslandHeartbeat not in received
    assert 18 <= received.count(StatusReport) <= 22


def test_tasks_run_again_after_the_leader_has_failed() -> None:
    world = start_small_cluster()
    leader = leader_id(world)
    survivor = others(world, leader)[0]
    world.kill(leader)
    world.run(2 * SMALL_DEVICE_TIMEOUTS.election_max_s)
    reply = submit(world, survivor)
    assert wait_for_reply(world, reply)
    world.start(leader)
    assert world.run_until(ended_everywhere(world, reply.task), 30.0)
