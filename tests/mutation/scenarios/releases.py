"""Scenarios in which peers are upgraded to a release with an undeclared change of a rule."""

from quorate.consensus.protocol.ports import PeerId
from quorate.netsim.world.releases import CURRENT_RELEASE, FAULTY_RELEASE, FaultyPeer
from tests.mutation.scenarios.harness import ScenarioCluster, require

CHECK = "faulty_release_stops"
NOT_YET = 1 << 40


def faulty_release_runs_on_leader_and_majority() -> None:
    """Let a changed rule take effect on two upgraded peers, of which one leads and has received the request.

    Both must stop without answering and stay quarantined after a restart, while the third peer serves.
    """
    cluster = ScenarioCluster(77)
    upgraded = cluster.others("a")
    for peer in upgraded:
        cluster.host(peer).faulty_from = NOT_YET
        _install(cluster, peer, FAULTY_RELEASE)
    cluster.peer(cluster.leader()).raft.transfer("b")
    cluster.run_until(lambda: cluster.peer("b").raft.leading, 5.0, "b leads")
    cluster.write("b", 3)
    cluster.run(2.0)
    for peer in upgraded:
        process = cluster.peer(peer)
        assert isinstance(process, FaultyPeer)
        process.faulty_from = 0
    reply = cluster.submit("b")
    cluster.run(0.5)
    _require_quarantine(cluster, upgraded)
    require(reply.answered() and not reply.done and not reply.rejected, CHECK, f"b answered with {reply.outcome}")
    cluster.write("a", 3)
    for peer in upgraded:
        cluster.world.kill(peer)
        cluster.world.start(peer)
    cluster.write("a", 3)
    _require_quarantine(cluster, upgraded)
    for peer in upgraded:
        _install(cluster, peer, CURRENT_RELEASE)
    cluster.finish()


def _install(cluster: ScenarioCluster, peer: PeerId, release: int) -> None:
    cluster.world.install(peer, release)
    cluster.world.start(peer)
    cluster.run_until(lambda: cluster.has_session(peer), 15.0, f"{peer} has a session again")


def _require_quarantine(cluster: ScenarioCluster, expected: list[PeerId]) -> None:
    found = [peer for peer in cluster.ids if cluster.peer(peer).status().quarantined]
    require(found == expected, CHECK, f"expected {expected} to be quarantined, got {found}")
