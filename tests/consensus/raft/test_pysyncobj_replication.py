"""Replication defects of PySyncObj 0.3.17. Each is reproduced and then shown to be fixed in Quorate.

A comment in each test gives the ID of its defect in the table in `consensus/DESIGN.md`.
"""

from quorate.consensus.protocol.messages import AppendEntries, AppendEntriesReply, SnapshotChunk, SnapshotReply
from tests.consensus.raft.solo import SoloRaft, snapshot_file
from tests.consensus.raft.stock import StockPeer

DEAD = [b"dead 1", b"dead 2"]


def test_pysyncobj_commits_stale_entries_on_snapshot_message() -> None:
    # See defect S1 in consensus/DESIGN.md.
    stock = StockPeer()
    stock.append("b", term=1, previous=(1, 0), items=["dead 1", "dead 2"])
    stock.deliver("c", type="append_entries", term=2, commit_index=50, serialized=None)
    stock.tick()
    assert stock.sync.items == ["dead 1", "dead 2"], "uncommitted entries were applied"


def test_quorate_follower_does_not_advance_commit_index_when_snapshot_chunk_arrives() -> None:
    # See defect S1 in consensus/DESIGN.md.
    ours = SoloRaft().bootstrapped()
    ours.append("b", 1, (1, 0), DEAD)
    ours.settle()
    assert ours.raft.last_index == 3
    before = ours.raft.commit_index
    data = snapshot_file(50, 2, [(50, 2, b"x")], {})
    ours.deliver("c", SnapshotChunk(2, 50, 2, 0, len(data), data[:10], 0, 0))
    ours.settle()
    assert ours.raft.commit_index == before
    assert ours.applied == []


def test_pysyncobj_truncates_acknowledged_entries_on_resend() -> None:
    # See defect S2 in consensus/DESIGN.md.
    stock = StockPeer()
    items = list(range(8))
    stock.append("b", term=1, previous=(1, 0), items=items)
    assert stock.sent("next_node_idx")[-1] == {
        "type": "next_node_idx", "next_node_idx": 10, "reset": False, "success": True,
    }  # fmt: skip
    stock.append("b", term=1, previous=(1, 0), items=items[:4])
    assert stock.last_index == 5, "acknowledged entries were truncated"


def test_quorate_follower_keeps_its_log_when_leader_resends_entries_it_already_has() -> None:
    # See defect S2 in consensus/DESIGN.md.
    ours = SoloRaft().bootstrapped()
    items = [b"%d" % number for number in range(8)]
    ours.append("b", 1, (1, 0), items)
    ours.settle()
    assert ours.take(AppendEntriesReply)[-1].match == 9
    ours.append("b", 1, (1, 0), items[:4])
    ours.settle()
    assert ours.raft.last_index == 9
    assert ours.raft.counters.truncations == 0
    ours.append("c", 2, (3, 1), [b"other"])
    ours.settle()
    assert ours.raft.last_index == 4, "a conflict truncates the log"


def _stock_snapshot(upto: int) -> bytes:
    """Return a PySyncObj snapshot that contains the numbers below `upto`."""
    source = StockPeer(peers=1)
    source.tick(5.0)
    for number in range(upto):
        source.sync.put(number)
        source.tick()
        source.tick()
    source.sync.forceLogCompaction()
    source.tick()
    source.tick()
    data, first, last = source.private("serializer").getTransmissionData("b")
    assert first
    assert not last
    return bytes(data)


def test_pysyncobj_rolls_back_to_old_snapshot() -> None:
    # See defect S8 in consensus/DESIGN.md.
    old = _stock_snapshot(5)
    stock = StockPeer()
    stock.append("b", term=1, previous=(1, 0), items=list(range(20)), commit=21)
    stock.tick()
    assert len(stock.sync.items) == 20
    for part in ((old, True, False), (b"", False, True)):
        stock.deliver("b", type="append_entries", term=1, commit_index=21, serialized=part)
    assert len(stock.sync.items) < 20
    assert stock.sync.raftLastApplied < 21, "the applied index went backwards"
    assert stock.last_index < 21


def test_quorate_ignores_old_snapshot() -> None:
    # See defect S8 in consensus/DESIGN.md.
    ours = SoloRaft().bootstrapped()
    ours.append("b", 1, (1, 0), [b"%d" % number for number in range(20)], commit=21)
    ours.settle()
    assert len(ours.applied) == 20
    data = snapshot_file(7, 1, [(2, 1, b"0")], {})
    ours.deliver("b", SnapshotChunk(1, 7, 1, 0, len(data), data, 0, 0))
    ours.settle()
    reply = ours.all(SnapshotReply)[-1]
    assert (reply.received, reply.index) == (-1, 21), "the snapshot is not needed"
    assert len(ours.applied) == 20
    assert ours.raft.applied_index == ours.raft.last_index == 21
    assert ours.installs == 0


def test_quorate_keeps_matching_entries_after_snapshot() -> None:
    # See defect S8 in consensus/DESIGN.md.
    ours = SoloRaft().bootstrapped()
    ours.append("b", 1, (1, 0), [b"%d" % number for number in range(9)])
    ours.settle()
    assert ours.raft.applied_index == 1
    disks = ours.raft.hello().disks
    data = snapshot_file(5, 1, [(at, 1, b"%d" % (at - 2)) for at in range(2, 6)], disks)
    ours.deliver("b", SnapshotChunk(1, 5, 1, 0, len(data), data, 0, 0))
    ours.settle()
    assert (ours.installs, ours.raft.applied_index, ours.raft.last_index) == (1, 5, 10)
    ours.append("b", 1, (10, 1), [], commit=10)
    ours.settle()
    assert ours.applied == [b"%d" % number for number in range(9)]


def test_quorate_discards_corrupt_snapshot() -> None:
    # See defect S8 in consensus/DESIGN.md.
    ours = SoloRaft().bootstrapped()
    good = snapshot_file(30, 1, [(at, 1, b"%d" % at) for at in range(2, 31)], ours.raft.hello().disks)
    for offset in (0, 20, len(good) // 2, len(good) - 1):
        bad = bytearray(good)
        bad[offset] ^= 0x10
        ours.deliver("b", SnapshotChunk(1, 30, 1, 0, len(bad), bytes(bad), 0, 0))
        ours.settle()
        assert ours.installs == 0
        assert ours.raft.applied_index == 1
        assert not [name for name in ours.disk.names() if name.startswith(("snapshot", "incoming"))]
    ours.deliver("b", SnapshotChunk(1, 30, 1, 0, len(good), good, 0, 0))
    ours.settle()
    assert (ours.installs, ours.raft.applied_index) == (1, 30)


def test_pysyncobj_accepts_acknowledgement_from_old_term() -> None:
    # See defect S14 in consensus/DESIGN.md.
    stock = StockPeer()
    stock.append("b", term=1, previous=(1, 0), items=list(range(8)))
    stock.become_leader()
    assert stock.sync.raftCurrentTerm == 2
    stale = {"type": "next_node_idx", "next_node_idx": 9, "reset": False, "success": True}
    stock.deliver("b", **stale)
    assert stock.index_of("b", "MatchIndex") == 8, "an acknowledgement from an old term was accepted"


def test_quorate_drops_acknowledgement_from_old_term_or_connection() -> None:
    # See defect S14 in consensus/DESIGN.md.
    ours = SoloRaft().bootstrapped()
    ours.append("b", 1, (1, 0), [b"%d" % number for number in range(8)])
    ours.settle()
    ours.become_leader()
    ours.acknowledge("b", 10, term=1)
    ours.settle()
    assert ours.raft.commit_index == 1
    ours.raft.disconnected("b")
    old = max(message.epoch for message in ours.all(AppendEntries, "b"))
    ours.raft.connected("b")
    ours.settle()
    ours.acknowledge("b", 10, epoch=old)
    ours.settle()
    assert ours.raft.commit_index == 1, "the reply belongs to the previous connection"
    ours.acknowledge("b", 10)
    ours.settle()
    assert ours.raft.commit_index == 10


def test_quorate_ignores_match_index_beyond_its_log() -> None:
    # See defect S14 in consensus/DESIGN.md.
    ours = SoloRaft().bootstrapped()
    ours.become_leader()
    ours.acknowledge("b", 1_000)
    ours.settle()
    assert ours.raft.commit_index == 1


def test_pysyncobj_late_rejection_overwrites_next_index() -> None:
    # See defect L1 in consensus/DESIGN.md.
    stock = StockPeer()
    stock.append("b", term=1, previous=(1, 0), items=list(range(80)))
    stock.become_leader()
    rejection = {"type": "next_node_idx", "reset": True, "success": False}
    stock.deliver("b", next_node_idx=10, **rejection)
    assert stock.index_of("b", "NextIndex") == 10
    stock.deliver("b", next_node_idx=60, **rejection)
    assert stock.index_of("b", "NextIndex") == 60, "the late rejection overwrote the correction"


def test_quorate_does_not_let_late_append_rejection_overwrite_next_index() -> None:
    # See defect L1 in consensus/DESIGN.md.
    ours = SoloRaft().bootstrapped()
    ours.append("b", 1, (1, 0), [b"%d" % number for number in range(80)])
    ours.settle()
    ours.become_leader()
    epoch = ours.take(AppendEntries, "b")[-1].epoch
    ours.reject("b", 9, epoch=epoch)
    ours.reject("b", 59, epoch=epoch)
    ours.settle()
    first = ours.take(AppendEntries, "b")[0]
    assert first.prev_index == 9
    assert first.epoch == epoch + 1
    assert ours.raft.counters.corrections == 1


def test_pysyncobj_does_not_answer_stale_leader() -> None:
    # See defect L2 in consensus/DESIGN.md.
    stock = StockPeer()
    stock.append("b", term=5, previous=(1, 0), items=[])
    stock.outbox.sent.clear()
    stock.append("c", term=4, previous=(1, 0), items=[1])
    assert stock.outbox.sent == [], "the stale leader receives no reply"


def test_quorate_makes_stale_leader_step_down() -> None:
    # See defect L2 in consensus/DESIGN.md.
    ours = SoloRaft().bootstrapped()
    ours.append("b", 5, (1, 0), [])
    ours.settle()
    ours.sent.clear()
    ours.append("c", 4, (1, 0), [b"x"])
    reply = ours.take(AppendEntriesReply, "c")[-1]
    assert (reply.term, reply.ok) == (5, False)
    assert ours.raft.last_index == 1

    leader = SoloRaft().bootstrapped()
    leader.become_leader()
    leader.deliver("b", AppendEntriesReply(9, False, 0, True, 0, 0, 0))
    leader.settle()
    assert (leader.raft.role, leader.raft.term) == ("follower", 9)
