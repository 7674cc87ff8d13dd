"""A disk that stops completing writes takes its peer out of service, but not the cluster."""

import pytest

from quorate.consensus.protocol.commands import Done, Refused
from quorate.netsim.scenario.scenario import Fault
from quorate.netsim.world.faults.base import ActiveFault
from quorate.netsim.world.world import World
from tests.netsim.cluster import cluster, leader_id, others, running, submit, wait_for_reply

pytestmark = pytest.mark.exhaustive

THREE_TIMEOUTS_S = 1.8
"""Three times the shortest election timeout."""


def hang(world: World, *peers: str, amount: str = "all") -> ActiveFault:
    fault = world.inject(Fault(at=0.0, do="disk_hang", on=peers, amount=amount))
    assert fault is not None
    return fault


def settled_cluster(peers: int = 3, seed: int = 1) -> World:
    world = cluster(seed, peers)
    world.run(1.0)
    return world


def terms(world: World) -> set[int]:
    return {running(world, peer).raft.term for peer in world.ids}


def is_ready(world: World, peer: str) -> bool:
    return running(world, peer).status().ready


@pytest.mark.parametrize("peers", [3, 5])
def test_each_new_leader_steps_down_when_its_disk_hangs_and_recovers_with_it(peers: int) -> None:
    world = settled_cluster(peers)
    for _ in range(3):
        hung = leader_id(world)
        fault = hang(world, hung)
        reply = submit(world, others(world, hung)[0])
        assert wait_for_reply(world, reply, THREE_TIMEOUTS_S)
        assert isinstance(reply.outcome, Done)
        assert leader_id(world) != hung
        assert not running(world, hung).status().checks["flush"].ok
        rejected = submit(world, hung).outcome
        assert isinstance(rejected, Refused)
        assert rejected.reason == "disk_hung"
        world.run(8.0)
        fault.end()
        assert world.run_until(lambda: all(is_ready(world, peer) for peer in world.ids), 3.0)


def test_idle_leader_steps_down_when_its_snapshot_hangs() -> None:
    world = settled_cluster()
    hung = leader_id(world)
    hang(world, hung)
    running(world, hung).raft.compaction.request_snapshot()
    world.run(THREE_TIMEOUTS_S)
    assert leader_id(world) != hung


def test_leader_steps_down_before_a_hung_history_stops_it_from_applying() -> None:
    world = settled_cluster()
    hung = leader_id(world)
    fault = hang(world, hung, amount="history")
    assert wait_for_reply(world, submit(world, hung))
    world.run(7.0)
    assert leader_id(world) != hung
    assert not is_ready(world, hung)
    fault.end()
    assert world.run_until(lambda: is_ready(world, hung), 1.0)


def test_time_spent_frozen_does_not_count_towards_a_hung_disk() -> None:
    world = settled_cluster()
    leader = leader_id(world)
    frozen = others(world, leader)[0]
    hang(world, frozen)
    assert wait_for_reply(world, submit(world, leader, held=True))
    freeze = world.inject(Fault(at=0.0, do="freeze", on=(frozen,)))
    assert freeze is not None
    world.run(7.0)
    freeze.end()
    raft = running(world, frozen).raft
    assert not world.run_until(lambda: raft.is_disk_hung, 0.5)
    assert world.run_until(lambda: raft.is_disk_hung, 3.0)


def test_follower_with_hung_disk_is_not_ready_and_does_not_campaign() -> None:
    world = settled_cluster(5)
    leader = leader_id(world)
    hung = others(world, leader)[0]
    hang(world, hung)
    assert wait_for_reply(world, submit(world, leader, held=True))
    world.run(3.0)
    peer = running(world, hung)
    assert not is_ready(world, hung)
    assert peer.attempts.free_slots() == 0
    term = peer.raft.term
    assert running(world, leader).raft.transfer(hung)
    world.run(1.0)
    assert terms(world) == {term}
    world.kill(leader)
    peer.raft.election_at = float("-inf")
    assert not world.run_until(lambda: peer.raft.role == "candidate", 3.0)
    assert leader_id(world) != hung


@pytest.mark.parametrize(("peers", "hung_followers"), [(1, 0), (2, 0), (3, 1), (3, 2)])
def test_leader_stays_if_the_others_cannot_commit_without_it(peers: int, hung_followers: int) -> None:
    world = settled_cluster(peers)
    leader, before = leader_id(world), terms(world)
    fault = hang(world, leader, *others(world, leader)[:hung_followers])
    reply = submit(world, leader, held=True)
    world.run(3.0)
    assert not is_ready(world, leader)
    world.run(3.0)
    fault.end()
    assert wait_for_reply(world, reply, 0.5)
    assert isinstance(reply.outcome, Done)
    assert terms(world) == before
    assert world.run_until(lambda: is_ready(world, leader), 3.0)


@pytest.mark.parametrize("flush_s", [(0.3, 0.9), (1.0, 2.0)])
def test_slow_disks_on_all_peers_cause_no_election_or_rejection(flush_s: tuple[float, float]) -> None:
    world = settled_cluster()
    before = terms(world)
    for host in world.hosts.values():
        host.disk.flush_s = flush_s
    for peer in world.ids * 5:
        reply = submit(world, peer, held=True, deadline_s=20.0)
        assert wait_for_reply(world, reply, 20.0)
        assert isinstance(reply.outcome, Done)
        assert all(running(world, each).status().checks["flush"].ok for each in world.ids)
    assert terms(world) == before
