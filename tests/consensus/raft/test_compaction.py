"""Taking snapshots beside everything else."""

from itertools import pairwise

import pytest

from tests.consensus.raft import solo
from tests.consensus.raft.solo import SoloRaft
from tests.consensus.raft.toy import ToySnapshot

SLICE_S = 0.002


def test_a_snapshot_has_a_fifth_of_the_time_and_ends_though_nothing_else_happens(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Whoever waits for this peer meanwhile waits for one slice at most, and not for one after the other."""
    sliced: list[float] = []

    class SlowWalk(ToySnapshot):
        def chunk(self, limit_bytes: int) -> bytes | None:
            alone.now += SLICE_S
            sliced.append(alone.now)
            return super().chunk(limit_bytes)

    monkeypatch.setattr(solo, "ToySnapshot", SlowWalk)
    alone = SoloRaft(peers=1)
    for number in range(50):
        assert alone.raft.propose(b"%d" % number)
        alone.settle()
    alone.raft.snapshot_now()
    began, taken = alone.now, alone.raft.counters["snapshots_taken"]
    while alone.raft.counters["snapshots_taken"] == taken:
        assert alone.now < began + 5.0
        alone.step()
        alone.flush()
        alone.now = max(alone.now, alone.raft.wake_at())
    rests = [after - before - SLICE_S for before, after in pairwise(sliced)]
    assert len(rests) >= 5
    assert min(rests) >= 4 * SLICE_S
    assert max(rests) < 5 * SLICE_S
