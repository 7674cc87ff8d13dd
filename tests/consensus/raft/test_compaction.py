"""Tests for incremental snapshots."""

from itertools import pairwise

import pytest
from msgspec.structs import replace

from quorate.consensus.protocol.messages import SnapshotChunk
from quorate.consensus.raft import compaction as compaction_module
from tests.consensus.raft import solo
from tests.consensus.raft.lab import SMALL, LabCluster
from tests.consensus.raft.solo import SoloRaft
from tests.consensus.raft.toy import ToySnapshot

SLICE_S = 0.002


def test_snapshot_writer_uses_at_most_a_fifth_of_event_loop_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    chunk_times: list[float] = []

    class SlowWalk(ToySnapshot):
        def chunk(self, limit_bytes: int) -> bytes | None:
            node.now += SLICE_S
            chunk_times.append(node.now)
            return super().chunk(limit_bytes)

    monkeypatch.setattr(solo, "ToySnapshot", SlowWalk)
    node = SoloRaft(peers=1)
    for number in range(50):
        assert node.raft.propose(b"%d" % number)
        node.settle()
    node.raft.compaction.request_snapshot()
    began, taken = node.now, node.raft.counters.snapshots_taken
    while node.raft.counters.snapshots_taken == taken:
        assert node.now < began + 5.0
        node.step()
        node.flush()
        node.now = max(node.now, node.raft.wake_at())
    pauses = [after - before - SLICE_S for before, after in pairwise(chunk_times)]
    assert len(pauses) >= 5
    assert min(pauses) >= 4 * SLICE_S
    assert max(pauses) < 5 * SLICE_S


def test_stalled_snapshot_transfer_does_not_keep_the_leader_from_compacting() -> None:
    world = LabCluster(7).start()
    leader = world.wait_for_leader()
    stalled = next(peer for peer in world.voters if peer != leader.peer)

    def write(count: int, size: int) -> None:
        for _ in range(count):
            assert world.propose(bytes(size))
            world.run(0.003)

    world.kill(stalled)
    write(300, 1)
    world.filter = lambda _sender, _to, message: not (isinstance(message, SnapshotChunk) and message.data)
    world.restart(stalled)
    world.run(2.0)
    compaction = leader.r.compaction
    [sending] = compaction._needed()
    # The toy state would retain every entry, so that its snapshot could never be smaller than the log.
    compaction._settings = replace(compaction._settings, keep_bytes=1_000)
    compaction._begin_snapshot = lambda: ToySnapshot([(index, term, b"") for index, term, _ in leader.toy.items])
    write(300, 500)
    world.run(1.0)
    assert compaction._needed() == [sending]
    assert compaction._log.base_index > sending
    world.filter = lambda _sender, _to, _message: True
    world.until(lambda: len(world.nodes[stalled].toy.items) == 600, 20.0)


def test_large_snapshot_postpones_the_next_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compaction_module, "SMALL_SNAPSHOT_BYTES", 100_000)
    node = SoloRaft(peers=1)
    assert node.raft.propose(bytes(300_000))
    entries_at_snapshot: list[int] = []
    for entries in range(250):
        assert node.raft.propose(b"small")
        for _ in range(30):
            node.step()
            node.flush()
            node.now += 0.001
        if node.raft.counters.snapshots_taken > len(entries_at_snapshot):
            entries_at_snapshot.append(entries)
    first, second = entries_at_snapshot[-2:]
    assert second - first == pytest.approx(3 * SMALL.snapshot_entries, abs=5)


def test_next_snapshot_does_not_begin_while_the_previous_one_is_renamed() -> None:
    node = SoloRaft(peers=1)
    for _ in range(SMALL.snapshot_entries + 40):
        assert node.raft.propose(b"small")
        node.step()
        node.step()
        node.flush()
        node.now += 0.001
    node.settle()
    assert node.raft.counters.snapshots_taken == 1
