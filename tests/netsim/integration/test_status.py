"""What the peers of a simulated cluster report about each other."""

from tests.netsim.cluster import cluster, leader_id, others


def test_lag_of_dead_former_leader_is_unknown() -> None:
    world = cluster()
    dead = leader_id(world)
    world.kill(dead)
    world.run(10.0)
    for host in world.live():
        assert host.peer is not None
        lags = {member.id: member.replication_lag for member in host.peer.status().members}
        assert lags == {dead: None, **dict.fromkeys(others(world, dead), 0)}
