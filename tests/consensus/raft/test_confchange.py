"""Tests for membership changes in a running Raft cluster."""

import pytest
from msgspec.structs import replace

from quorate.consensus.protocol.members import ConfChange, ConfChangeRejection, Role
from quorate.consensus.protocol.ports import PeerId
from tests.consensus.raft.chaos import LabChaos
from tests.consensus.raft.lab import LabCluster, LabNode
from tests.consensus.raft.solo import SoloRaft


def change(world: LabCluster, peer: PeerId, role: Role | None, within_s: float = 20.0) -> LabNode:
    """Retry a membership change until it commits, and return the leader."""
    until, requested = world.now + within_s, False
    while world.now < until:
        leader = world.leader()
        result = leader.r.change(ConfChange(peer, role)) if leader is not None else None
        if isinstance(result, ConfChangeRejection):
            assert (requested, role, result.reason) == (True, None, "unknown_peer"), result
            return world.wait_for_leader()
        if leader is not None and result is not None:
            requested = True
            if leader.r.commit_index >= result:
                return leader
            leader.schedule_step()
        world.run(0.02)
    raise AssertionError(f"not within {within_s} virtual seconds: {peer} as {role}")


def is_voter(world: LabCluster, peer: PeerId) -> bool:
    leader = world.leader()
    return leader is not None and leader.r.is_voter(peer) and leader.r.config.index <= leader.r.commit_index


def rejection_reason(world: LabCluster, peer: PeerId, role: Role | None) -> str:
    result = world.wait_for_leader().r.change(ConfChange(peer, role))
    assert isinstance(result, ConfChangeRejection), result
    return result.reason


def write(world: LabCluster, count: int = 30) -> None:
    for number in range(count):
        world.propose(b"%d at %f" % (number, world.now))
        world.run(0.01)


def test_new_peer_joins_as_learner_and_is_promoted() -> None:
    world = LabCluster(1, spares=1).start()
    world.start("d")
    write(world, 200)
    leader = change(world, "d", "voter")
    assert leader.r.config.members["d"].role == "learner"
    world.until(lambda: is_voter(world, "d"), 10.0, "d votes")
    for peer in world.voters[1:]:
        world.kill(peer)
    world.run(3.0)
    assert world.leader() is None, "two of four voters are not a quorum"
    world.restart(world.voters[1])
    world.wait_for_leader()
    write(world)
    world.restart(world.voters[2])
    world.run(2.0)
    world.check_all()


def test_removed_peer_learns_of_its_removal() -> None:
    world = LabCluster(2).start()
    removed = next(peer for peer in world.voters if peer != world.wait_for_leader().peer)
    change(world, removed, None)
    world.until(lambda: world.nodes[removed].r.removed, 2.0, "the peer learns of its removal")
    world.kill(removed)
    write(world)
    assert set(world.wait_for_leader().r.config.members) == set(world.voters) - {removed}


def test_removed_leader_transfers_leadership_after_commit() -> None:
    world = LabCluster(3).start()
    old = world.wait_for_leader()
    change(world, old.peer, None)
    world.until(lambda: world.wait_for_leader() is not old, 2.0, "a new leader")
    write(world)
    assert old.r.removed
    assert old.r.role == "learner"
    assert not old.r.propose(b"of no use")


def test_dead_peer_can_be_replaced() -> None:
    world = LabCluster(4, spares=1).start()
    dead = next(peer for peer in world.voters if peer != world.wait_for_leader().peer)
    world.kill(dead, power=True)
    world.start("d")
    write(world, 100)
    change(world, dead, None)
    change(world, "d", "voter")
    world.until(lambda: is_voter(world, "d"), 10.0, "d votes")
    assert set(world.wait_for_leader().r.config.voters) == {*world.voters, "d"} - {dead}


def test_peer_removed_while_offline_cannot_rejoin_or_disrupt_the_cluster() -> None:
    world = LabCluster(5).start()
    removed = next(peer for peer in world.voters if peer != world.wait_for_leader().peer)
    world.kill(removed)
    leader = change(world, removed, None)
    world.run(3.0)
    term = leader.r.term
    world.restart(removed)
    world.run(20.0)
    assert any(f"'{removed}' was removed from this cluster" in reason for reason in world.refused)
    assert (world.wait_for_leader(), leader.r.term) == (leader, term)
    change(world, removed, "voter")
    world.until(lambda: is_voter(world, removed), 10.0, "the peer is a voter again")


def test_all_voters_can_be_replaced_during_writes() -> None:
    world = LabCluster(6, spares=3).start()
    world.start("d", "e", "f")
    for new, old in zip("def", "abc", strict=True):
        write(world, 50)
        change(world, new, "voter")
        world.until(lambda new=new: is_voter(world, new), 20.0, f"{new} votes")  # type: ignore[misc]  # mypy cannot infer it
        change(world, old, None)
    world.run(3.0)
    for old in "abc":
        world.kill(old)
    write(world)
    for peer in "def":
        world.kill(peer, power=True)
    for peer in "def":
        world.restart(peer)
    assert set(world.wait_for_leader().r.config.voters) == {"d", "e", "f"}
    world.run(2.0)
    world.check_all()


def test_single_peer_cluster_grows_to_three() -> None:
    world = LabCluster(7, peers=1, spares=2).start()
    world.start("b", "c")
    write(world, 100)
    for new in "bc":
        change(world, new, "voter")
        world.until(lambda new=new: is_voter(world, new), 10.0, f"{new} votes")  # type: ignore[misc]  # mypy cannot infer it
    world.kill("a")
    write(world)
    world.wait_for_leader()


def test_nonvoters_replicate_but_do_not_count_towards_quorum() -> None:
    world = LabCluster(8, spares=2).start()
    world.start("d", "e")
    for new in "de":
        change(world, new, "nonvoter")
    write(world, 100)
    world.run(1.0)
    assert len(world.nodes["d"].toy.items) >= 100
    leader = world.wait_for_leader()
    for peer in set(world.voters) - {leader.peer}:
        world.kill(peer)
    world.run(3.0)
    assert world.leader() is None, "nonvoters must not count towards the quorum"
    assert [world.nodes[peer].r.role for peer in "de"] == ["learner", "learner"]


def test_voter_can_be_demoted_and_promoted() -> None:
    world = LabCluster(9).start()
    follower = next(peer for peer in world.voters if peer != world.wait_for_leader().peer)
    change(world, follower, "nonvoter")
    world.run(1.0)
    assert set(world.wait_for_leader().r.config.voters) == set(world.voters) - {follower}
    assert not world.nodes[follower].r.removed
    change(world, follower, "voter")
    world.until(lambda: is_voter(world, follower), 10.0, "it votes again")


def test_new_member_cannot_use_address_of_existing_member() -> None:
    world = LabCluster(8, spares=1).start()
    leader = world.wait_for_leader()
    for peer in world.voters:
        result = leader.r.change(ConfChange("d", "voter", f"{peer}:7101"))
        assert isinstance(result, ConfChangeRejection), peer
        assert (result.reason, f"{peer} already uses {peer}:7101" in result.detail) == ("address_taken", True)
        assert result.detail.endswith(f"give d another address, or remove {peer} first")
    assert not isinstance(leader.r.change(ConfChange("a", "voter", "a:7101")), ConfChangeRejection), (
        "a peer can keep its own address"
    )
    removed = next(peer for peer in world.voters if peer != leader.peer)
    leader = change(world, removed, None)
    assert not isinstance(leader.r.change(ConfChange("d", "voter", f"{removed}:7101")), ConfChangeRejection)


def test_change_that_would_lose_quorum_is_rejected() -> None:
    world = LabCluster(10).start()
    leader = world.wait_for_leader()
    dead, alive = (peer for peer in world.voters if peer != leader.peer)
    world.kill(dead)
    world.run(2.0)
    before = leader.r.config
    assert rejection_reason(world, alive, None) == "no_majority"
    assert rejection_reason(world, "x", None) == "unknown_peer"
    assert leader.r.config == before
    alone = LabCluster(11, peers=1).start()
    assert rejection_reason(alone, "a", None) == "last_voter"
    assert rejection_reason(alone, "a", "nonvoter") == "last_voter"


def test_only_one_change_is_uncommitted_at_a_time() -> None:
    world = LabCluster(12, spares=2).start()
    leader = world.wait_for_leader()
    world.partition((leader.peer,), [peer for peer in world.ids if peer != leader.peer])
    first = leader.r.change(ConfChange("d", "nonvoter"))
    assert first == leader.r.last_index
    assert leader.r.change(ConfChange("e", "nonvoter")) is None
    assert leader.r.change(ConfChange("d", "nonvoter")) == first, "repeating a change is idempotent"
    world.heal()
    world.run(5.0)
    world.wait_for_leader()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(40, 46))
def test_safety_holds_under_membership_changes_and_faults(seed: int) -> None:
    world = LabCluster(seed, spares=2).start()
    world.start("d", "e")
    chaos = LabChaos(
        world,
        faults=("kill", "drop", "isolate", "one_way", "power", "compact", "transfer", "slow_net", "member", "member"),
        every_s=0.5,
        client_s=0.1,
    )
    world.run(40.0)
    chaos.converge()
    assert world.wait_for_leader().r.config.index > 0
    assert len(world.acked) > 20


def test_three_voters_commit_independently_of_27_nonvoters() -> None:
    world = LabCluster(13, spares=27).start()
    world.start(*world.ids[3:])
    for peer in world.ids[3:]:
        change(world, peer, "nonvoter")
    write(world, 20)
    world.run(2.0)
    assert len(world.wait_for_leader().r.config.members) == 30
    for peer in world.ids[3:]:
        world.kill(peer)
    write(world, 20)
    assert len(world.acked) == 40


def test_new_leader_does_not_promote_lagging_learner() -> None:
    """A leader's commit index is too low just after a restart, so a learner that has reached it may still lag."""
    solo = SoloRaft().bootstrapped()
    solo.become_leader()
    solo.acknowledge("b", solo.raft.last_index)
    solo.settle()
    added = solo.raft.change(ConfChange("d", "voter"))
    assert isinstance(added, int)
    for number in range(5):
        assert solo.raft.propose(b"%d" % number)
    solo.settle()
    solo = SoloRaft(disk=solo.disk).reconnected()
    assert solo.raft.on_hello(replace(solo.raft.hello(), peer="d", disk="disk of d")) is None
    solo.raft.connected("d")
    solo.become_leader()
    solo.acknowledge("b", solo.raft.last_index)
    for held, may_vote in ((added, False), (solo.raft.last_index, True)):
        solo.acknowledge("d", held)
        solo.settle()
        assert solo.raft.is_voter("d") == may_vote
