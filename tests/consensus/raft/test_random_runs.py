"""Seeded random fault runs against Raft.

During a run, `lab.py` checks election safety and that all peers apply the same entries once and in order. Afterwards,
the cluster must have every acknowledged entry and accept a new one.
"""

import random

import pytest

from tests.consensus.raft.chaos import LabChaos
from tests.consensus.raft.lab import LabCluster

NETWORK = ("kill", "drop", "isolate", "one_way", "slow_net", "transfer")
DISKS = ("kill", "power", "blackout", "compact", "slow_disk", "drop")
EVERYTHING = (*NETWORK, *DISKS, "wipe")


def run(seed: int, faults: tuple[str, ...], peers: int, seconds: float = 40.0) -> LabCluster:
    rng = random.Random(f"profile {seed}")
    world = LabCluster(seed, peers).start()
    chaos = LabChaos(world, faults=faults, every_s=rng.choice((0.3, 0.7, 1.5)), client_s=rng.choice((0.1, 0.3)))
    world.run(seconds)
    chaos.converge()
    assert sum(chaos.done.values()) > 4
    return world


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_safety_holds_under_network_faults(seed: int) -> None:
    assert len(run(seed, NETWORK, 3).acked) > 20


@pytest.mark.exhaustive
@pytest.mark.parametrize("seed", range(10, 15))
def test_safety_holds_when_unflushed_writes_are_lost(seed: int) -> None:
    assert len(run(seed, DISKS, 3).acked) > 20


@pytest.mark.exhaustive
@pytest.mark.parametrize("seed", range(20, 25))
def test_safety_holds_under_all_faults_including_disk_loss(seed: int) -> None:
    assert len(run(seed, EVERYTHING, 3).acked) > 20


@pytest.mark.exhaustive
@pytest.mark.parametrize("seed", range(30, 32))
def test_safety_holds_with_five_peers(seed: int) -> None:
    assert len(run(seed, EVERYTHING, 5, 25.0).acked) > 20


def test_same_seed_gives_same_run() -> None:
    one, other = run(3, EVERYTHING, 3, 15.0), run(3, EVERYTHING, 3, 15.0)
    assert one.committed == other.committed
    assert one.leaders == other.leaders
    assert one.now == other.now


def test_repeated_power_loss_on_all_peers_loses_nothing() -> None:
    world = LabCluster(7).start()
    for _ in range(12):
        world.wait_for_leader()
        for number in range(20):
            world.propose(b"%d at %f" % (number, world.now))
            world.run(0.004)
        for peer in world.voters:
            world.kill(peer, power=True)
        for peer in world.voters:
            world.restart(peer)
    world.wait_for_leader()
    world.run(2.0)
    assert len(world.acked) > 100
    world.check_all()


def test_crashed_leader_is_replaced_within_two_seconds() -> None:
    for seed in range(10):
        world = LabCluster(seed).start()
        leader = world.wait_for_leader()
        world.run(0.5)
        world.kill(leader.peer)
        died = world.now
        world.wait_for_leader(10.0)
        assert world.now - died < 2.0, f"seed {seed}"
