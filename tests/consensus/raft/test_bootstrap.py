"""Tests for cluster bootstrap, wiped disks, and data directories that belong to another peer or cluster."""

import pytest

from quorate.consensus.protocol.messages import (
    BootstrapStatus,
    Hello,
    PreVote,
    PreVoteReply,
    RequestVote,
    RequestVoteReply,
)
from quorate.consensus.raft import ForeignDataDirError, Raft
from quorate.consensus.raft.core.identity import read_identity
from tests.consensus.raft.lab import LabCluster
from tests.consensus.raft.lab_disk import LabDisk
from tests.consensus.raft.solo import SoloRaft


def test_bootstrap_waits_for_all_listed_peers() -> None:
    world = LabCluster(1)
    world.start("a", "b")
    world.run(20.0)
    assert [node.r.bootstrapped for node in world.up()] == [False, False]
    assert [node.r.role for node in world.up()] == ["learner", "learner"]
    world.nodes["c"].start()
    for peer in "ab":
        world._reconnect(peer, "c")
    world.wait_for_leader()
    assert len({node.r.hello().bootstrap_id for node in world.up()}) == 1


def test_bootstrap_waits_until_all_peers_report_the_same_disk_ids() -> None:
    """Peers that disagree about the ID of a member's disk could bootstrap two separate clusters."""
    solo = SoloRaft()
    disks = {"a": solo.raft.disk_id, "b": "disk of b", "c": "disk of c"}
    for peer, reported in (("b", {**disks, "c": "an older disk of c"}), ("c", disks)):
        assert solo.raft.on_hello(Hello(1, "lab", "", peer, disks[peer], 1, reported, 0)) is None
        solo.raft.connected(peer)
    solo.settle()
    assert solo.raft.hello().bootstrap_id == ""
    solo.deliver("b", BootstrapStatus("", "disk of b", disks))
    solo.settle()
    assert solo.raft.hello().bootstrap_id != ""
    assert solo.raft.config.voters == disks


def test_peer_joins_as_voter_if_cluster_was_bootstrapped_with_its_disk_id() -> None:
    solo = SoloRaft()
    disks = {"a": solo.raft.disk_id, "b": "disk of b", "c": "disk of c"}
    assert solo.raft.on_hello(Hello(1, "lab", "founding", "b", "disk of b", 1, disks, 0)) is None
    solo.settle()
    assert (solo.raft.role, solo.raft.hello().bootstrap_id) == ("follower", "founding")


def test_forced_bootstrap_needs_only_a_majority() -> None:
    world = LabCluster(2)
    world.nodes["a"].found = True
    world.start("a", "b")
    leader = world.wait_for_leader()
    assert set(leader.r.config.voters) == {"a", "b"}
    world.propose(b"before c")
    world.nodes["c"].start()
    for peer in "ab":
        world._reconnect(peer, "c")
    world.until(lambda: world.nodes["c"].r.is_voter("c"), 10.0)
    world.run(1.0)
    assert [entry for _, _, entry in world.nodes["c"].toy.items] == [b"before c"]


def test_single_peer_bootstraps_and_leads_immediately() -> None:
    world = LabCluster(4, peers=1).start()
    world.wait_for_leader(0.1)
    assert world.propose(b"x")
    world.run(0.1)
    assert world.acked == {b"x": 3}


def test_wiped_peer_cannot_vote_until_its_new_disk_id_is_committed() -> None:
    world = LabCluster(5).start()
    leader = world.wait_for_leader()
    lost, third = (peer for peer in world.voters if peer != leader.peer)
    world.run(1.0)
    world.wipe(lost)
    world.kill(third)
    world.restart(lost)
    world.run(10.0)
    assert world.nodes[lost].r.role == "learner"
    assert world.leader() is None, "a wiped disk must not count towards the quorum"
    target = world.nodes[lost].r
    target.receive(leader.peer, RequestVote(99, 10_000, 98))
    assert target.term < 99 or target.log.wal.vote is None
    world.restart(third)
    world.until(lambda: world.nodes[lost].r.role == "follower", 20.0, "it votes again")
    config = world.wait_for_leader().r.config
    assert config.voters[lost] == world.nodes[lost].r.disk_id
    world.check_all()


def test_promotion_of_wiped_peer_survives_restart() -> None:
    world = LabCluster(6).start()
    leader = world.wait_for_leader()
    lost = next(peer for peer in world.voters if peer != leader.peer)
    world.wipe(lost)
    world.restart(lost)
    world.until(lambda: world.nodes[lost].r.role == "follower", 20.0)
    world.run(0.5)
    for peer in world.voters:
        world.kill(peer)
    world.restart(leader.peer)
    world.restart(lost)
    world.wait_for_leader()
    assert world.nodes[lost].recovery.kind == "restarted"


def test_learner_neither_grants_nor_requests_votes() -> None:
    solo = SoloRaft()
    disks = {"a": "an older disk of a", "b": "disk of b", "c": "disk of c"}
    for peer in "bc":
        assert solo.raft.on_hello(Hello(1, "lab", "founding", peer, disks[peer], 1, disks, 0)) is None
        solo.raft.connected(peer)
    solo.settle()
    assert (solo.raft.role, solo.raft.bootstrapped) == ("learner", True)
    solo.deliver("b", PreVote(5, 10, 4))
    solo.deliver("b", RequestVote(5, 10, 4))
    solo.settle()
    assert [reply.granted for reply in solo.take(PreVoteReply)] == [False]
    assert [reply.granted for reply in solo.take(RequestVoteReply)] == [False]
    solo.now += 60.0
    solo.settle()
    assert solo.all(PreVote) == []


def test_vote_from_peer_with_unknown_disk_id_is_not_counted() -> None:
    solo = SoloRaft().bootstrapped()
    disks = solo.raft.config.voters
    hello = Hello(1, "lab", solo.raft.hello().bootstrap_id, "b", "another disk", 1, disks, 0)
    assert solo.raft.on_hello(hello) is None
    solo.now += 5.0
    solo.step()
    term = solo.take(PreVote)[-1].term
    solo.deliver("b", PreVoteReply(term, granted=True, term=0))
    solo.settle()
    assert solo.all(RequestVote) == []
    solo.deliver("c", PreVoteReply(term, granted=True, term=0))
    solo.settle()
    solo.deliver("b", RequestVoteReply(term, granted=True))
    assert solo.raft.role == "candidate"


@pytest.mark.parametrize(
    ("hello", "reason"),
    [
        (Hello(2, "lab", "", "b", "d", 1, {}, 0), "protocol 2"),
        (Hello(1, "prod", "", "b", "d", 1, {}, 0), "cluster 'prod'"),
        (Hello(1, "lab", "", "x", "d", 1, {}, 0), "'x' is not a member of this cluster"),
        (Hello(1, "lab", "", "a", "d", 1, {}, 0), "also has the ID 'a'"),
        (Hello(1, "lab", "another bootstrap ID", "b", "disk of b", 2, {}, 0), "different cluster with the same name"),
    ],
)
def test_invalid_handshake_is_rejected_with_reason(hello: Hello, reason: str) -> None:
    solo = SoloRaft().bootstrapped()
    before = solo.raft.hello()
    refused = solo.raft.on_hello(hello)
    assert refused is not None
    assert reason in refused
    assert solo.raft.hello() == before


def test_handshake_from_another_cluster_does_not_disqualify_the_voter_with_the_same_id() -> None:
    solo = SoloRaft().bootstrapped()
    assert solo.raft.on_hello(Hello(1, "lab", "restored-1", "b", "a disk of a test machine", 2, {}, 0)) is not None
    assert solo.raft.is_voter("b")


def test_restart_counter_increases_and_is_flushed_before_handshake() -> None:
    disk = LabDisk(LabCluster(0).rng)
    solo = SoloRaft(disk=disk)
    first = solo.raft.hello().incarnation
    restarted = _unflushed(disk)
    assert restarted.hello().incarnation > first
    assert not restarted.can_send_hello
    disk.batches.clear()
    third = SoloRaft(disk=disk)
    assert third.raft.hello().incarnation > first
    assert third.raft.can_send_hello
    assert third.raft.disk_id == solo.raft.disk_id


def _unflushed(disk: LabDisk) -> Raft:
    world = LabCluster(1)
    world.nodes["a"].disk = disk
    world.nodes["a"].start()
    return world.nodes["a"].r


def test_foreign_data_directory_is_rejected_without_being_modified() -> None:
    solo = SoloRaft().bootstrapped()
    before = {name: bytes(data) for name, data in solo.disk.files.items()}

    def open_as(cluster: str = "lab", me: str = "a") -> None:
        read_identity(solo.disk, cluster, me)

    with pytest.raises(ForeignDataDirError, match="belongs to cluster 'lab', but the cluster file says 'prod'"):
        open_as(cluster="prod")
    with pytest.raises(ForeignDataDirError, match="belongs to peer 'a', but this peer is 'b'"):
        open_as(me="b")
    identity = solo.disk.files.pop("identity")
    with pytest.raises(ForeignDataDirError, match="no 'identity' file"):
        open_as()
    solo.disk.files["identity"] = identity[:-1] + bytes([identity[-1] ^ 1])
    with pytest.raises(ForeignDataDirError, match="corrupt"):
        open_as()
    solo.disk.files["identity"] = identity
    assert {name: bytes(data) for name, data in solo.disk.files.items()} == before


def test_new_peer_wakes_up_to_repeat_its_bootstrap_status() -> None:
    solo = SoloRaft()
    assert solo.now < solo.raft.wake_at() < solo.now + 1.0


@pytest.mark.parametrize(("peers", "present"), [(3, 1), (3, 2), (4, 2), (4, 3), (5, 2), (5, 3)])
@pytest.mark.parametrize("forced", [True, False])
def test_incomplete_cluster_bootstraps_only_if_forced_with_a_majority_after_the_wait(
    peers: int, present: int, forced: bool
) -> None:
    world = LabCluster(1, peers)
    world.nodes["a"].found = forced
    world.start(*world.voters[:present])
    world.run(world.settings.bootstrap_wait_s - 0.1)
    results = [world.nodes["a"].r.bootstrapped]
    world.run(0.7)
    assert [*results, world.nodes["a"].r.bootstrapped] == [False, forced and present > peers / 2]


def test_peer_that_disconnected_does_not_count_towards_a_forced_bootstrap() -> None:
    world = LabCluster(1)
    world.nodes["a"].found = True
    world.start("a", "b").run(1.0)
    world.kill("b")
    world.run(world.settings.bootstrap_wait_s)
    assert not world.nodes["a"].r.bootstrapped
