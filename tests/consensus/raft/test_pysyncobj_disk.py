"""Storage defects of PySyncObj 0.3.17. Each is reproduced and then shown to be fixed in Quorate.

A comment in each test gives the ID of its defect in the table in `consensus/DESIGN.md`.
"""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from pysyncobj.journal import FileJournal

from quorate.consensus.protocol.messages import AppendEntriesReply, PreVoteReply, RequestVote, RequestVoteReply
from quorate.consensus.raft import CorruptWalError, MissingSnapshotError, RaftSettings
from tests.consensus.raft.lab import SMALL
from tests.consensus.raft.lab_disk import LabDisk
from tests.consensus.raft.solo import SoloRaft
from tests.consensus.raft.stock import StockPeer

# PySyncObj never closes its metadata file.
pytestmark = pytest.mark.filterwarnings("ignore::ResourceWarning", "ignore::pytest.PytestUnraisableExceptionWarning")


class Killed(BaseException):
    """Simulates `kill -9` at the point where it is raised."""


def _kill(*_anything: object) -> None:
    raise Killed


# --- unmodified PySyncObj


def test_pysyncobj_loses_entries_after_snapshot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # See defect S3 in consensus/DESIGN.md.
    files: dict[str, Any] = {
        "journalFile": str(tmp_path / "journal"),
        "fullDumpFile": str(tmp_path / "dump"),
        "useFork": False,
    }
    stock = StockPeer(peers=1, **files)
    stock.tick(5.0)
    answered: list[int] = []

    def put(numbers: range) -> None:
        for number in numbers:
            stock.sync.put(number, callback=lambda _result, error: answered.append(error))
        stock.tick()

    put(range(50))
    stock.tick()
    stock.sync.forceLogCompaction()
    put(range(50, 70))  # the snapshot is renamed at the end of this tick
    monkeypatch.setattr(type(stock.sync), "_SyncObj__tryLogCompaction", _kill)
    with pytest.raises(Killed):
        stock.tick()  # Acknowledges 20 more commands, then crashes before trimming the journal.
    assert answered == [0] * 70

    restarted = StockPeer(peers=1, **files)
    restarted.sync.items = []
    for _ in range(10):
        restarted.tick(5.0)
    assert restarted.sync.items == list(range(50)), "20 acknowledged commands are gone"
    stock.close()
    restarted.close()


def test_pysyncobj_loses_entries_on_crash_during_compaction(tmp_path: Path) -> None:
    # See defect S4 in consensus/DESIGN.md.
    class Dying(FileJournal):  # type: ignore[misc]  # PySyncObj is untyped.
        added = 0

        def add(self, *entry: object) -> None:
            self.added += 1
            if self.added == 1_100:
                raise Killed
            super().add(*entry)

    journal = Dying(str(tmp_path / "journal"))
    for index in range(1, 1_001):
        journal.add(b"x", index, 1)
    with pytest.raises(Killed):
        journal.deleteEntriesTo(100)
    restarted = FileJournal(str(tmp_path / "journal"))
    assert len(restarted) == 99, "only 99 of 900 entries survived"
    assert restarted[-1][1] == 199
    journal._destroy()
    restarted._destroy()


def test_pysyncobj_votes_and_acknowledges_without_fsync(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # See defect S12 in consensus/DESIGN.md.
    flushes: list[str] = []
    monkeypatch.setattr(os, "fsync", lambda _fd: flushes.append("fsync"))
    monkeypatch.setattr(os, "fdatasync", lambda _fd: flushes.append("fdatasync"))
    stock = StockPeer(journalFile=str(tmp_path / "journal"))
    stock.private("raftLog").flush = lambda: flushes.append("flush")
    stock.deliver("b", type="request_vote", term=3, last_log_index=1, last_log_term=0)
    stock.append("b", term=3, previous=(1, 0), items=["x"])
    assert [message["type"] for _, message in stock.outbox.sent] == ["response_vote", "next_node_idx"]
    assert flushes == []
    stock.close()


def test_pysyncobj_does_not_detect_corruption(tmp_path: Path) -> None:
    # See defect S12 in consensus/DESIGN.md.
    path = tmp_path / "journal"
    journal = FileJournal(str(path))
    journal.add(b"pay 1 to bob", 1, 1)
    journal._destroy()
    path.write_bytes(path.read_bytes().replace(b"bob", b"eve"))
    restarted = FileJournal(str(path))
    assert restarted[0] == (b"pay 1 to eve", 1, 1)
    restarted._destroy()


def test_pysyncobj_without_dump_file_loses_data_on_restart(tmp_path: Path) -> None:
    # See defect S13 in consensus/DESIGN.md.
    files: dict[str, Any] = {"journalFile": str(tmp_path / "journal"), "logCompactionMinEntries": 20}
    stock = StockPeer(peers=1, **files)
    stock.tick(5.0)
    for number in range(100):
        stock.sync.put(number)
        stock.tick()
    for _ in range(10):
        stock.tick()
    assert len(stock.sync.items) == 100
    stock.close()
    restarted = StockPeer(peers=1, **files)
    for _ in range(20):
        restarted.tick(5.0)
    assert len(restarted.sync.items) < 100
    restarted.close()


def test_pysyncobj_starts_empty_with_corrupt_dump(tmp_path: Path) -> None:
    # See defect L5 in consensus/DESIGN.md.
    dump = tmp_path / "dump"
    files: dict[str, Any] = {"journalFile": str(tmp_path / "journal"), "fullDumpFile": str(dump), "useFork": False}
    stock = StockPeer(peers=1, **files)
    stock.tick(5.0)
    for number in range(50):
        stock.sync.put(number)
        stock.tick()
    stock.tick()
    stock.sync.forceLogCompaction()
    for _ in range(3):
        stock.tick()
    stock.close()
    dump.write_bytes(b"rot" + dump.read_bytes()[3:])
    restarted = StockPeer(peers=1, **files)
    for _ in range(10):
        restarted.tick(5.0)
    assert restarted.sync._isLeader()
    assert len(restarted.sync.items) < 50, "the leader has lost data"
    restarted.close()


# --- Quorate


class CrashingDisk(LabDisk):
    """A disk that raises `Killed` after a given number of operations."""

    def __init__(self, disk: LabDisk, operations: int) -> None:
        super().__init__(disk.rng)
        self.files = {name: bytearray(data) for name, data in disk.files.items()}
        self.left = operations

    def finish_batch(self) -> int:
        ticket, ops = self.batches.popleft()
        for op in ops:
            if self.left == 0:
                raise Killed
            self.left -= 1
            self._do(op)
        return ticket


def run_workload(disk: LabDisk, settings: RaftSettings) -> tuple[list[bytes], bool]:
    """Write, snapshot and compact on a single peer. Return the acknowledged entries and whether it crashed."""
    try:
        solo = SoloRaft(peers=1, disk=disk, settings=settings)
    except Killed:
        return [], True
    try:
        for number in range(30):
            assert solo.raft.propose(b"new %d" % number + b"." * 300)
            if number % 6 == 3:
                solo.raft.compaction.request_snapshot()
            solo.settle()
    except Killed:
        return list(solo.applied), True
    return list(solo.applied), False


def crash_points(disk: LabDisk, settings: RaftSettings) -> Iterator[tuple[SoloRaft, list[bytes]]]:
    """Crash the workload after each disk operation, and yield the restarted peer with the acknowledged entries."""
    operations, died = 0, True
    while died:
        operations += 1
        dying = CrashingDisk(disk, operations)
        acknowledged, died = run_workload(dying, settings)
        recovered = LabDisk(disk.rng)
        recovered.files = dying.files
        yield SoloRaft(peers=1, disk=recovered, settings=settings), acknowledged


@pytest.mark.slow
def test_quorate_survives_every_crash_point_of_compaction() -> None:
    # See defects S3 and S4 in consensus/DESIGN.md.
    settings = RaftSettings(keep_entries=2, segment_bytes=2_048, snapshot_step_bytes=200)
    first = SoloRaft(peers=1, settings=settings)
    for number in range(15):
        assert first.raft.propose(b"%d" % number)
        first.settle()
    points = 0
    removed_segments = 0
    for recovered, acknowledged in crash_points(first.disk, settings):
        points += 1
        removed_segments += "wal-0000000000000001" not in recovered.disk.names()
        recovered.settle()
        assert recovered.applied[: len(acknowledged)] == acknowledged
        assert recovered.applied[:15] == [b"%d" % number for number in range(15)]
    assert points > 60
    assert removed_segments > 5, "some runs must reach compaction"


def test_quorate_votes_and_acknowledges_only_after_fsync() -> None:
    # See defect S12 in consensus/DESIGN.md.
    ours = SoloRaft().bootstrapped()
    ours.deliver("b", RequestVote(3, 1, 0))
    ours.step()
    assert ours.all(RequestVoteReply) == []
    ours.flush()
    assert ours.take(RequestVoteReply) == [RequestVoteReply(3, granted=True)]
    ours.append("b", 3, (1, 0), [b"x"], commit=2)
    ours.step()
    assert {reply.match for reply in ours.all(AppendEntriesReply)} <= {1}, (
        "the unflushed entry must not be acknowledged"
    )
    assert ours.applied == [], "the unflushed entry must not be applied"
    ours.flush()
    assert ours.take(AppendEntriesReply)[-1].match == 2
    ours.settle()
    assert ours.applied == [b"x"]


def test_quorate_requests_votes_only_after_flushing_its_own_vote() -> None:
    # See defect S12 in consensus/DESIGN.md.
    ours = SoloRaft().bootstrapped()
    ours.now += 5.0
    ours.step()
    for peer in "bc":
        ours.deliver(peer, PreVoteReply(ours.raft.term + 1, granted=True, term=0))
    ours.step()
    assert ours.raft.role == "candidate"
    assert ours.all(RequestVote) == []
    ours.flush()
    assert len(ours.take(RequestVote)) == 2


def test_quorate_leader_commits_only_flushed_entries() -> None:
    # See defect S12 in consensus/DESIGN.md.
    ours = SoloRaft().bootstrapped()
    ours.become_leader()
    ours.acknowledge("b", ours.raft.last_index)
    ours.settle()
    before = ours.raft.commit_index
    assert ours.raft.propose(b"x")
    ours.step()
    ours.acknowledge("b", ours.raft.last_index)
    ours.step()
    assert ours.raft.committed == before, "the engine must not commit the unflushed entry"
    assert ours.raft.commit_index == before
    ours.flush()
    ours.step()
    assert ours.raft.commit_index == before + 1


def test_quorate_detects_corruption() -> None:
    # See defect S12 in consensus/DESIGN.md.
    ours = SoloRaft().bootstrapped()
    ours.append("b", 1, (1, 0), [b"pay 1 to bob"], commit=2)
    ours.settle()
    (name,) = [name for name in ours.disk.names() if name.startswith("wal-") and b"bob" in ours.disk.read(name)]
    offset = ours.disk.read(name).index(b"bob")
    ours.disk.files[name][offset : offset + 3] = b"eve"
    with pytest.raises(CorruptWalError, match=name):
        SoloRaft(disk=ours.disk)


def test_quorate_keeps_data_after_compaction_and_restart() -> None:
    # See defect S13 in consensus/DESIGN.md.
    ours = SoloRaft(peers=1, settings=SMALL)
    for number in range(300):
        assert ours.raft.propose(b"%d" % number)
        ours.settle()
    assert ours.raft.counters.snapshots_taken >= 3
    assert ours.raft.log.base_index + 1 > 200
    restarted = SoloRaft(peers=1, disk=ours.disk)
    restarted.settle()
    restarted.now += 5
    restarted.settle()
    assert restarted.applied == [b"%d" % number for number in range(300)]


def test_quorate_refuses_to_start_with_corrupt_snapshot() -> None:
    # See defect L5 in consensus/DESIGN.md.
    ours = SoloRaft(peers=1, settings=SMALL)
    for number in range(300):
        assert ours.raft.propose(b"%d" % number)
        ours.settle()
    (name,) = [name for name in ours.disk.names() if name.startswith("snapshot-")]
    intact = {name: bytearray(data) for name, data in ours.disk.files.items()}
    for damage in (30, len(intact[name]) // 2, len(intact[name]) - 1):
        ours.disk.files = {file: bytearray(data) for file, data in intact.items()}
        ours.disk.files[name][damage] ^= 1
        with pytest.raises(MissingSnapshotError, match="move the data directory aside"):
            SoloRaft(peers=1, disk=ours.disk)
    ours.disk.files = {file: bytearray(data) for file, data in intact.items() if file != name}
    with pytest.raises(MissingSnapshotError):
        SoloRaft(peers=1, disk=ours.disk)
    assert sorted(ours.disk.files) == sorted(file for file in intact if file != name), "nothing was touched"
