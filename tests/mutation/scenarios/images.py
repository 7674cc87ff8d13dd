"""Scenarios in which a data directory is reverted to a copy, or cloned."""

from tests.mutation.scenarios.harness import ScenarioCluster, require


def rollback_during_restart_of_witnesses() -> None:
    """Revert a peer to before its last restart while all peers are down. Only a stale peer returns with it at first."""
    cluster = ScenarioCluster(1)
    world, leader = cluster.world, cluster.leader()
    stale, reverted = cluster.others(leader)
    world.kill(reverted)
    revert = world.take_image(reverted)
    world.start(reverted)
    cluster.run(1.0)
    world.kill(stale)
    cluster.write(leader, 3)
    world.kill(leader)
    revert()
    world.start(stale)
    world.start(reverted)
    cluster.run(10.0)
    cluster.finish()


def rollback_during_power_loss() -> None:
    """Revert a peer while all are down. The only peer with the last writes returns, but is too slow to be elected."""
    cluster = ScenarioCluster(1)
    world, leader = cluster.world, cluster.leader()
    stale, reverted = cluster.others(leader)
    revert = world.take_image(reverted)
    world.kill(stale)
    cluster.write(leader, 3)
    cluster.run(0.2)
    world.lose_power(leader)
    revert()
    for peer in cluster.ids:
        world.start(peer)
    cluster.run(0.2)
    with world.fault("freeze", leader):
        cluster.run(10.0)
    cluster.finish()


def original_restarts_beside_its_clone() -> None:
    """Run a clone of a follower, and restart the original. The clone must not take its place in the meantime."""
    cluster = ScenarioCluster(1)
    world, leader = cluster.world, cluster.leader()
    original = cluster.others(leader)[0]
    with world.fault("clone", original):
        dropped = world.network.dropped_connections
        cluster.run(10.0)
        require(world.network.dropped_connections == dropped, "clones_rejected", "the original was disconnected")
        with world.fault("kill", original):
            cluster.run(3.0)
        cluster.run_until(lambda: cluster.has_session(original), 1.0, "the original is serving again")
    cluster.finish()
