"""Tests for incremental snapshots."""

from itertools import pairwise

import pytest

from tests.consensus.raft import solo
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
    node.raft.snapshot_now()
    began, taken = node.now, node.raft.counters["snapshots_taken"]
    while node.raft.counters["snapshots_taken"] == taken:
        assert node.now < began + 5.0
        node.step()
        node.flush()
        node.now = max(node.now, node.raft.wake_at())
    pauses = [after - before - SLICE_S for before, after in pairwise(chunk_times)]
    assert len(pauses) >= 5
    assert min(pauses) >= 4 * SLICE_S
    assert max(pauses) < 5 * SLICE_S
