"""A peer that restarts without a quorum keeps the state that it had."""

from math import inf

import pytest

from quorate.consensus.protocol.commands import Pause, Resume
from quorate.netsim.world.world import World
from tests.netsim.cluster import cluster, commit, leader_id, others, running, submit, wait_for_reply
from tests.netsim.integration.test_islands import accept, runs_of, wait_for_offline_results

QUEUE = "default/default"


def restart_alone(world: World, peer_id: str, off_s: float = 0.0) -> None:
    for each in world.ids:
        world.lose_power(each)
    world.run(off_s)
    world.start(peer_id)
    assert world.run_until(lambda: running(world, peer_id).island.active, 10.0)


@pytest.mark.parametrize("peer", ["a", "b", "c"])
def test_state_survives_a_power_cut_soon_after_the_last_write(peer: str) -> None:
    world = cluster()
    reply = submit(world, "a", held=True)
    assert wait_for_reply(world, reply)
    world.run(0.1)
    restart_alone(world, peer)
    assert running(world, peer).find(reply.task) is not None


@pytest.mark.exhaustive
@pytest.mark.parametrize("idle_s", [0.0, 1.0], ids=["commit unknown", "commit stored"])
@pytest.mark.parametrize("pause", [Pause("queue", QUEUE), Pause("cluster", ""), Pause("peer", "a")], ids=str)
def test_pause_holds_after_restart(pause: Pause, idle_s: float) -> None:
    world = cluster()
    commit(world, "a", pause)
    world.run(idle_s)
    restart_alone(world, "a")
    assert bool(running(world, "a").machine.pauses) == bool(idle_s)
    task = accept(world, "a")
    world.run(5.0)
    assert runs_of(world, task) == []


def test_resumed_queue_runs_after_restart() -> None:
    world = cluster()
    commit(world, "a", Pause("queue", QUEUE))
    commit(world, "a", Resume("queue", QUEUE))
    world.run(0.1)
    restart_alone(world, "a")
    assert wait_for_offline_results(world, "a", accept(world, "a"))


def test_age_after_restart_includes_the_time_that_the_peer_was_off() -> None:
    world = cluster()
    assert wait_for_reply(world, submit(world, "a", held=True))
    world.run(0.1)
    stopped_at = world.now
    restart_alone(world, "a", off_s=60.0)
    assert 0.0 <= running(world, "a").status().stale_s - (world.now - stopped_at) < 1.0


def test_age_after_restart_is_unknown_if_the_wall_clock_went_back() -> None:
    world = cluster()
    world.run(0.1)
    world.hosts["a"].clock.wall_offset_ms -= 3_600_000
    restart_alone(world, "a")
    assert running(world, "a").status().stale_s == inf


def test_age_grows_on_a_peer_that_hears_the_leader_but_cannot_apply() -> None:
    world = cluster()
    world.run(1.0)
    leader = leader_id(world)
    slow = others(world, leader)[0]
    world.hosts[slow].disk.added_s.append(4.0)
    assert wait_for_reply(world, submit(world, leader, held=True))
    world.run(3.0)
    assert 3.0 <= running(world, slow).status().stale_s < 3.5
