"""Members come and go while the cluster works."""

import pytest
from msgspec.structs import replace

from quorate.consensus.protocol.members import ConfChange, ConfChangeRejection, Role
from quorate.consensus.protocol.ports import PeerId
from tests.consensus.raft.chaos import LabChaos
from tests.consensus.raft.lab import LabCluster, LabNode
from tests.consensus.raft.solo import SoloRaft


def change(world: LabCluster, peer: PeerId, role: Role | None, within_s: float = 20.0) -> LabNode:
    """Asked of whoever leads, again and again, until it is committed. The leader then."""
    until, asked = world.now + within_s, False
    while world.now < until:
        leader = world.leader()
        said = leader.r.change(ConfChange(peer, role)) if leader is not None else None
        if isinstance(said, ConfChangeRejection):
            assert (asked, role, said.reason) == (True, None, "unknown_peer"), said
            return world.wait_for_leader()
        if leader is not None and said is not None:
            asked = True
            if leader.r.commit_index >= said:
                return leader
            leader.schedule_step()
        world.run(0.02)
    raise AssertionError(f"not within {within_s} virtual seconds: {peer} as {role}")


def is_voter(world: LabCluster, peer: PeerId) -> bool:
    leader = world.leader()
    return leader is not None and leader.r.is_voter(peer) and leader.r.config.index <= leader.r.commit_index


def rejection_reason(world: LabCluster, peer: PeerId, role: Role | None) -> str:
    said = world.wait_for_leader().r.change(ConfChange(peer, role))
    assert isinstance(said, ConfChangeRejection), said
    return said.reason


def write(world: LabCluster, count: int = 30) -> None:
    for number in range(count):
        world.propose(b"%d at %f" % (number, world.now))
        world.run(0.01)


def test_a_new_peer_learns_first_and_then_votes() -> None:
    world = LabCluster(1, spares=1).start()
    world.start("d")
    write(world, 200)
    leader = change(world, "d", "voter")
    assert leader.r.config.members["d"].role == "learner"
    world.until(lambda: is_voter(world, "d"), 10.0, "d votes")
    for peer in world.voters[1:]:
        world.kill(peer)
    world.run(3.0)
    assert world.leader() is None, "two of four are no majority"
    world.restart(world.voters[1])
    world.wait_for_leader()
    write(world)
    world.restart(world.voters[2])
    world.run(2.0)
    world.check_all()


def test_whoever_is_removed_hears_of_it_and_is_needed_no_more() -> None:
    world = LabCluster(2).start()
    gone = next(peer for peer in world.voters if peer != world.wait_for_leader().peer)
    change(world, gone, None)
    world.until(lambda: world.nodes[gone].r.removed, 2.0, "it has heard")
    world.kill(gone)
    write(world)
    assert set(world.wait_for_leader().r.config.members) == set(world.voters) - {gone}


def test_a_leader_that_is_removed_hands_on_once_that_is_committed() -> None:
    world = LabCluster(3).start()
    old = world.wait_for_leader()
    change(world, old.peer, None)
    world.until(lambda: world.wait_for_leader() is not old, 2.0, "another one leads")
    write(world)
    assert old.r.removed
    assert old.r.role == "learner"
    assert not old.r.propose(b"of no use")


def test_a_dead_peer_is_replaced() -> None:
    world = LabCluster(4, spares=1).start()
    dead = next(peer for peer in world.voters if peer != world.wait_for_leader().peer)
    world.kill(dead, power=True)
    world.start("d")
    write(world, 100)
    change(world, dead, None)
    change(world, "d", "voter")
    world.until(lambda: is_voter(world, "d"), 10.0, "d votes")
    assert set(world.wait_for_leader().r.config.voters) == {*world.voters, "d"} - {dead}


def test_whoever_was_removed_while_it_was_away_is_turned_away_and_disturbs_nobody() -> None:
    world = LabCluster(5).start()
    gone = next(peer for peer in world.voters if peer != world.wait_for_leader().peer)
    world.kill(gone)
    leader = change(world, gone, None)
    world.run(3.0)
    term = leader.r.term
    world.restart(gone)
    world.run(20.0)
    assert any(f"'{gone}' was removed from this cluster" in reason for reason in world.refused)
    assert (world.wait_for_leader(), leader.r.term) == (leader, term)
    change(world, gone, "voter")
    world.until(lambda: is_voter(world, gone), 10.0, "taken back, it votes again")


def test_all_three_machines_are_replaced_while_clients_write() -> None:
    world = LabCluster(6, spares=3).start()
    world.start("d", "e", "f")
    for new, old in zip("def", "abc", strict=True):
        write(world, 50)
        change(world, new, "voter")
        world.until(lambda new=new: is_voter(world, new), 20.0, f"{new} votes")  # type: ignore[misc]  # bound now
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


def test_a_cluster_of_one_grows_to_three() -> None:
    world = LabCluster(7, peers=1, spares=2).start()
    world.start("b", "c")
    write(world, 100)
    for new in "bc":
        change(world, new, "voter")
        world.until(lambda new=new: is_voter(world, new), 10.0, f"{new} votes")  # type: ignore[misc]  # bound now
    world.kill("a")
    write(world)
    world.wait_for_leader()


def test_who_does_not_vote_follows_and_counts_for_nothing() -> None:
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
    assert world.leader() is None, "one of three voters, whoever else follows"
    assert [world.nodes[peer].r.role for peer in "de"] == ["learner", "learner"]


def test_a_voter_can_lose_its_vote_and_get_it_back() -> None:
    world = LabCluster(9).start()
    one = next(peer for peer in world.voters if peer != world.wait_for_leader().peer)
    change(world, one, "nonvoter")
    world.run(1.0)
    assert set(world.wait_for_leader().r.config.voters) == set(world.voters) - {one}
    assert not world.nodes[one].r.removed
    change(world, one, "voter")
    world.until(lambda: is_voter(world, one), 10.0, "it votes again")


def test_a_newcomer_is_not_sent_where_another_member_is() -> None:
    """Neither to the leader nor to anybody it has heard; once that one is removed, its place is free."""
    world = LabCluster(8, spares=1).start()
    leader = world.wait_for_leader()
    for peer in world.voters:
        said = leader.r.change(ConfChange("d", "voter", f"{peer}:7101"))
        assert isinstance(said, ConfChangeRejection), peer
        assert (said.reason, f"{peer} is at {peer}:7101" in said.detail) == ("address_taken", True)
    assert not isinstance(leader.r.change(ConfChange("a", "voter", "a:7101")), ConfChangeRejection), "that is its own"
    gone = next(peer for peer in world.voters if peer != leader.peer)
    leader = change(world, gone, None)
    assert not isinstance(leader.r.change(ConfChange("d", "voter", f"{gone}:7101")), ConfChangeRejection)


def test_what_would_leave_no_majority_is_refused() -> None:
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


def test_the_next_change_waits_for_the_last_one() -> None:
    world = LabCluster(12, spares=2).start()
    leader = world.wait_for_leader()
    world.partition((leader.peer,), [peer for peer in world.ids if peer != leader.peer])
    first = leader.r.change(ConfChange("d", "nonvoter"))
    assert first == leader.r.last_index
    assert leader.r.change(ConfChange("e", "nonvoter")) is None
    assert leader.r.change(ConfChange("d", "nonvoter")) == first, "the same again is the same"
    world.heal()
    world.run(5.0)
    world.wait_for_leader()


@pytest.mark.parametrize("seed", range(40, 46))
def test_promises_hold_while_members_come_and_go_and_everything_goes_wrong(seed: int) -> None:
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


def test_thirty_peers_follow_three_voters() -> None:
    """A commit waits for two disks, however many there are."""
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


def test_a_new_leader_that_does_not_yet_know_what_is_committed_makes_no_voter_of_who_lacks_it() -> None:
    """After a restart it knows of no commit, and by that measure a learner with next to nothing had caught up."""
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
