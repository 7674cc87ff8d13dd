"""A cluster elects and keeps a leader while the disks of its peers are slow."""

import pytest

from quorate.consensus.protocol.commands import Done
from quorate.netsim.scenario.scenario import Conditions
from quorate.netsim.world.world import World
from tests.netsim.cluster import (
    ReplyRecorder,
    cluster,
    leader_id,
    others,
    running,
    start_peers,
    submit,
    wait_for_reply,
)

pytestmark = pytest.mark.exhaustive

FLUSHES_S = [1.0, 0.5, 2.0, 3.0]
SEEDS = range(3)


def slow_down(world: World, flush_s: float, *peers: str) -> None:
    """Make the disks slow from now on, so that no peer has measured a slow flush."""
    for peer in peers or world.ids:
        world.hosts[peer].disk.flush_s = (0.8 * flush_s, 1.2 * flush_s)


def assert_stable_leader(world: World, flush_s: float) -> None:
    """Assert that a leader is elected in the time of a few elections, commits a write and stays in office."""
    assert world.run_until(lambda: any(peer.raft.ready_to_serve for peer in world.live_peers()), 4.0 + 10 * flush_s)
    leader = running(world, leader_id(world))
    term = leader.raft.term
    reply = submit(world, leader.id, held=True, deadline_s=60.0)
    assert wait_for_reply(world, reply, 60.0)
    assert isinstance(reply.outcome, Done)
    assert {peer.raft.term for peer in world.live_peers()} == {term}
    assert leader.raft.leading


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("peers", [3, 5])
@pytest.mark.parametrize("flush_s", FLUSHES_S)
def test_leader_is_replaced_when_all_disks_become_slow_as_it_fails(flush_s: float, peers: int, seed: int) -> None:
    world = cluster(seed, peers)
    slow_down(world, flush_s)
    for peer in world.ids:
        submit(world, peer)
    world.run(0.01 * seed)
    world.kill(leader_id(world))
    assert_stable_leader(world, flush_s)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("peers", [3, 5])
def test_candidate_with_a_fast_disk_waits_for_the_votes_of_slow_peers(peers: int, seed: int) -> None:
    world = cluster(seed, peers)
    leader = leader_id(world)
    slow_down(world, 2.0, *others(world, leader)[peers // 2 :])
    world.kill(leader)
    assert_stable_leader(world, 2.0)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("peers", [3, 5])
@pytest.mark.parametrize("flush_s", FLUSHES_S)
def test_leader_is_elected_after_all_peers_restart_on_slow_disks(flush_s: float, peers: int, seed: int) -> None:
    world = cluster(seed, peers)
    slow_down(world, flush_s)
    for peer in world.ids:
        world.kill(peer)
    for peer in world.ids:
        world.start(peer)
    assert_stable_leader(world, flush_s)


@pytest.mark.parametrize("flush_s", FLUSHES_S)
@pytest.mark.parametrize("keep_entries", [0, 1_000])
def test_new_leader_keeps_its_quorum_while_a_slow_follower_catches_up(keep_entries: int, flush_s: float) -> None:
    world = start_peers(World(1, conditions=Conditions(snapshot_entries=20, keep_entries=keep_entries)))
    leader = leader_id(world)
    behind = others(world, leader)[0]
    world.kill(behind)
    for _ in range(30):
        assert wait_for_reply(world, submit(world, leader, held=True))
    world.run(1.0)
    slow_down(world, flush_s)
    world.kill(leader)
    world.start(behind)
    assert world.run_until(lambda: any(peer.raft.leading for peer in world.live_peers()), 4.0 + 8 * flush_s)
    successor = next(peer.raft for peer in world.live_peers() if peer.raft.leading)
    assert world.run_until(lambda: successor.ready_to_serve or not successor.leading, 60.0)
    assert successor.ready_to_serve


@pytest.mark.parametrize("peers", [3, 5])
@pytest.mark.parametrize("flush_s", FLUSHES_S)
def test_leadership_is_transferred_while_writes_wait_for_slow_disks(flush_s: float, peers: int) -> None:
    world = cluster(1, peers)
    leader = running(world, leader_id(world))
    target = others(world, leader.id)[0]
    slow_down(world, flush_s)
    for _ in range(3):
        submit(world, leader.id, held=True)
        world.run(0.1)
    reply = ReplyRecorder()
    leader.transfers.request(target, leader.now() + 30.0, reply)
    world.wake(leader.id)
    assert wait_for_reply(world, reply, 30.0)
    assert reply.outcome == Done([target])
    assert_stable_leader(world, flush_s)
