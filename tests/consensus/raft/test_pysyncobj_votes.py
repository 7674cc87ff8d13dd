"""Election and membership defects of PySyncObj 0.3.17. Each is reproduced and then shown to be fixed in Quorate.

A comment in each test gives the ID of its defect in the table in `consensus/DESIGN.md`.
"""

from pathlib import Path

import pytest

from quorate.consensus.protocol.members import RaftConfig, RaftMember
from quorate.consensus.protocol.messages import AppendEntries, PreVote, PreVoteReply, RequestVote, RequestVoteReply
from quorate.consensus.raft.core.log import encode_config
from tests.consensus.raft.lab import LabCluster
from tests.consensus.raft.solo import SoloRaft
from tests.consensus.raft.stock import StockPeer

# PySyncObj never closes its metadata file.
pytestmark = pytest.mark.filterwarnings("ignore::ResourceWarning", "ignore::pytest.PytestUnraisableExceptionWarning")


def test_pysyncobj_counts_duplicate_vote() -> None:
    # See defect S15 in consensus/DESIGN.md.
    stock = StockPeer(peers=5)
    stock.tick(5.0)
    for _ in range(2):
        stock.deliver("b", type="response_vote", term=stock.sync.raftCurrentTerm)
    assert stock.sync._isLeader(), "the peer was elected by two of five voters"


def test_quorate_ignores_duplicate_vote() -> None:
    # See defect S15 in consensus/DESIGN.md.
    ours = SoloRaft(peers=5).bootstrapped()
    ours.now += 5.0
    ours.step()
    term = ours.take(PreVote)[-1].term
    for peer in "bc":
        ours.deliver(peer, PreVoteReply(term, granted=True, term=0))
    ours.settle()
    for _ in range(5):
        ours.deliver("b", RequestVoteReply(term, granted=True))
    ours.settle()
    assert ours.raft.role == "candidate"
    ours.deliver("c", RequestVoteReply(term, granted=True))
    ours.settle()
    assert ours.raft.role == "leader"


def test_quorate_ignores_duplicate_pre_vote() -> None:
    # See defect S15 in consensus/DESIGN.md.
    ours = SoloRaft(peers=5).bootstrapped()
    ours.now += 5.0
    ours.step()
    term = ours.take(PreVote)[-1].term
    for _ in range(5):
        ours.deliver("b", PreVoteReply(term, granted=True, term=0))
    ours.settle()
    assert (ours.raft.role, ours.raft.term) == ("follower", 0), "the peer must not campaign"


def test_pysyncobj_does_not_resend_lost_vote() -> None:
    # See defect L3 in consensus/DESIGN.md.
    stock = StockPeer()
    request = {"type": "request_vote", "term": 3, "last_log_index": 1, "last_log_term": 0}
    stock.deliver("b", **request)
    stock.deliver("b", **request)
    assert len(stock.sent("response_vote")) == 1


def test_quorate_repeats_its_vote_only_to_the_candidate_it_voted_for() -> None:
    # See defect L3 in consensus/DESIGN.md.
    ours = SoloRaft().bootstrapped()
    for _ in range(2):
        ours.deliver("b", RequestVote(3, 1, 0))
        ours.settle()
    assert ours.take(RequestVoteReply, "b") == [RequestVoteReply(3, granted=True)] * 2
    ours.deliver("c", RequestVote(3, 1, 0))
    ours.settle()
    assert ours.take(RequestVoteReply, "c") == [RequestVoteReply(3, granted=False)]


def test_pysyncobj_allows_concurrent_membership_changes() -> None:
    # See defect S5 in consensus/DESIGN.md.
    stock = StockPeer(dynamicMembershipChange=True)
    stock.become_leader()
    stock.tick(0.2)
    for peer in "bc":
        stock.deliver(peer, type="next_node_idx", next_node_idx=3, reset=False, success=True)
    stock.tick()
    stock.tick()
    for name in "de":
        stock.sync.addNodeToCluster(stock.nodes[name])
    stock.tick()
    assert {node.id for node in stock.sync.otherNodes} == set("bcde"), "two uncommitted changes are active"
    assert stock.sync.raftCommitIndex < stock.last_index - 1


def test_quorate_allows_one_membership_change_at_a_time() -> None:
    # See defect S5 in consensus/DESIGN.md.
    world = LabCluster(5, peers=5).start()
    world.wait_for_leader()
    lost = [peer for peer in world.voters if peer != world.wait_for_leader().peer][:2]
    for peer in lost:
        world.wipe(peer)
    for peer in lost:
        world.restart(peer)
    max_uncommitted = 0

    def admitted() -> bool:
        nonlocal max_uncommitted
        for node in world.up():
            log, commit_index = node.r.log, node.r.committed
            changes = [config for config in log._configs if config.index > commit_index]
            max_uncommitted = max(max_uncommitted, len(changes) if node.r.role == "leader" else 0)
        return all(world.nodes[peer].r.is_voter(peer) for peer in lost)

    world.until(admitted, 30.0, "both return as voters")
    assert max_uncommitted == 1


def test_pysyncobj_ignores_logged_configuration_after_restart(tmp_path: Path) -> None:
    # See defect S7 in consensus/DESIGN.md.
    journal = str(tmp_path / "journal")
    stock = StockPeer(dynamicMembershipChange=True, journalFile=journal)
    change = b"\x02" + stock.module.pickle.dumps(["add", "d", stock.nodes["d"]])
    message = {"term": 1, "commit_index": 1, "entries": [(change, 2, 1)], "prevLogIdx": 1, "prevLogTerm": 0}
    stock.deliver("b", type="append_entries", **message)
    assert {node.id for node in stock.sync.otherNodes} == set("bcd")

    restarted = StockPeer(dynamicMembershipChange=True, journalFile=journal)
    restarted.tick()
    assert restarted.last_index == 2
    assert {node.id for node in restarted.sync.otherNodes} == set("bc"), "the logged configuration was ignored"
    stock.close()
    restarted.close()


def test_quorate_uses_latest_logged_configuration_after_restart() -> None:
    # See defect S7 in consensus/DESIGN.md.
    ours = SoloRaft().bootstrapped()
    disks = {**ours.raft.config.voters, "b": "new disk of b"}
    ours.deliver("b", _append_config(disks))
    ours.settle()
    assert ours.raft.config == RaftConfig(2, _members(disks))
    assert not ours.raft.is_voter("b"), "b is connected with its old disk"

    restarted = SoloRaft(disk=ours.disk)
    assert restarted.raft.commit_index == 1
    assert restarted.raft.config == RaftConfig(2, _members(disks))


def test_quorate_reverts_membership_change_when_its_log_entry_is_truncated() -> None:
    # See defect S7 in consensus/DESIGN.md.
    ours = SoloRaft().bootstrapped()
    initial = ours.raft.config
    ours.deliver("b", _append_config({**initial.voters, "b": "new disk of b"}))
    ours.settle()
    ours.append("c", 2, (1, 0), [b"another history"])
    ours.settle()
    assert ours.raft.config == initial


def _append_config(disks: dict[str, str]) -> AppendEntries:
    return AppendEntries(1, 1, 0, 1, 0, 0, [(encode_config(_members(disks), {}), 2, 1)])


def _members(disks: dict[str, str]) -> dict[str, RaftMember]:
    return {peer: RaftMember(disk) for peer, disk in disks.items()}
