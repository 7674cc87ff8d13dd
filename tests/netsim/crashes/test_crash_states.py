"""Crash consistency and corruption detection on the real on-disk formats."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from quorate.consensus.protocol.ports import DiskOp, Rename, Sync, Write
from quorate.consensus.raft.core import context, flush_gate, recovery, voters
from quorate.consensus.raft.core.flush_gate import FlushGate
from quorate.consensus.raft.core.identity import ForeignDataDirError
from quorate.consensus.raft.core.identity import write_identity as original_write_identity
from quorate.consensus.raft.core.voters import VoterEligibility
from quorate.consensus.replica.settings import PeerSettings
from quorate.consensus.storage import wal_recovery
from quorate.consensus.storage.snapshot import snapshot_index
from quorate.consensus.storage.wal import segment_number
from quorate.consensus.storage.wal_recovery import CorruptWalError
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.clock import SeededEntropy
from quorate.node.disk.directory import DirectoryDisk
from quorate.node.disk.writer import DirectoryWriter
from tests.netsim.crashes.campaign import campaign
from tests.netsim.crashes.directory import CrashDirectory, Inode
from tests.netsim.crashes.disk import crash, pick_survival_rates
from tests.netsim.crashes.recorder import DiskRecorder
from tests.netsim.crashes.recovery import open_peer, recover_state, verify_startup

pytestmark = pytest.mark.xdist_group("crash states")  # The tests share one recording.
SETTINGS = PeerSettings(me="a", voters=("a", "b", "c"), cluster="sim")


@pytest.fixture(scope="module")
def recording() -> DiskRecorder:
    instance = DiskRecorder(6)
    instance.run(6)
    return instance


def first_batch() -> list[DiskOp]:
    """Return the first batch of disk operations that a peer performs when it starts in an empty directory."""
    _, disk, _ = open_peer({}, SETTINGS)
    return disk.submitted


def flushed_files(recording: DiskRecorder) -> dict[str, bytes]:
    """Return the name and contents of each file of peer `a`, with all recorded writes flushed to disk."""
    return recording.flushed_files("a")


def newest_segment(files: dict[str, bytes]) -> str:
    """Return the name of the last WAL segment that contains records."""
    return max(name for name, data in files.items() if segment_number(name) is not None and any(data))


# --- Random crash and corruption trials


@pytest.mark.slow
def test_crashes_keep_flushed_data_and_corruption_is_detected() -> None:
    """Simulate random crashes, bit flips and file truncations, a tenth as many as `make soak` does."""
    report = campaign(1_000, 1_000, 200, seed=1)
    assert report.states == 1_000
    assert 0 < report.kills < report.states
    assert report.with_unflushed_records > 50, "too few crashes preserved unflushed records"
    for counts, trials in ((report.flips, 1_000), (report.truncations, 200)):
        assert counts.rejected + counts.harmless + counts.recovered == trials
        assert counts.rejected > trials // 2
        assert counts.repaired == trials // 50


@pytest.mark.slow
def test_recorded_disk_operations_include_wal_rotation_truncation_and_snapshots(recording: DiskRecorder) -> None:
    operations = [op for _, batch in recording.recorded_batches() for op in batch.ops]
    kinds = {type(op).__name__ for op in operations}
    assert kinds == {"Create", "Write", "Sync", "Rename", "Remove"}
    assert any(isinstance(op, Rename) and op.old.startswith("incoming-") for op in operations)
    assert any(isinstance(op, Rename) and snapshot_index(op.new) is not None for op in operations)
    reached = recording.world.reached
    assert [
        p for p in ("wal.rotate", "wal.trim", "wal.truncate", "snapshot.drop", "install.done") if not reached[p]
    ] == []


# --- Deliberate storage bugs


def skip_flush_marker(patch: pytest.MonkeyPatch) -> None:
    """Inject a bug that stops the peer from recording which WAL segments it has flushed."""
    patch.setattr(VoterEligibility, "record_flush", lambda _self, _mark: [])


def reuse_stale_identity_file(patch: pytest.MonkeyPatch) -> None:
    """Inject a bug that writes the peer's identity to a leftover temporary file, without removing or truncating it."""

    def remove_temporary_files_late(*args: Any, **kwargs: Any) -> recovery.DataDirContents:
        contents = recovery.read_data_dir(*args, **kwargs)
        contents.temporary, contents.cleanup = [], contents.temporary + contents.cleanup
        return contents

    patch.setattr(context, "read_data_dir", remove_temporary_files_late)
    for module in (context, flush_gate, voters):
        patch.setattr(module, "write_identity", lambda identity: original_write_identity(identity)[1:])


def write_wal_before_identity(patch: pytest.MonkeyPatch) -> None:
    """Inject a bug that makes a new peer write its WAL header before the file that stores its identity."""
    original_init = FlushGate.__init__

    def late(self: FlushGate, *args: Any) -> None:
        original_init(self, *args)
        identity, self.extra_ops = self.extra_ops, []
        self.write(identity)

    patch.setattr(FlushGate, "__init__", late)


def drop_the_tail(patch: pytest.MonkeyPatch) -> None:
    """Inject a bug that makes crash recovery lose the last log entry."""
    recover = wal_recovery.recover

    def shorter(*args: object) -> object:
        log = recover(*args)  # type: ignore[arg-type]
        del log.entries[-1:]
        return log

    patch.setattr(recovery, "recover", shorter)


def acknowledge_before_the_flush(patch: pytest.MonkeyPatch) -> None:
    """Inject a bug that marks a WAL segment as flushed before its data has reached the disk."""
    flush = FlushGate.flush

    def early(self: FlushGate) -> None:
        submit = self._disk.submit

        def reordered(ticket: int, ops: list[DiskOp]) -> None:
            wal_ops = [op for op in ops if isinstance(op, (Write, Sync)) and segment_number(op.name) is not None]
            submit(ticket, [op for op in ops if op not in wal_ops] + [op for op in wal_ops if isinstance(op, Write)])

        self._disk = _DiskWrapper(self._disk, reordered)  # type: ignore[assignment]
        try:
            flush(self)
        finally:
            self._disk = self._disk.disk  # type: ignore[attr-defined]

    patch.setattr(FlushGate, "flush", early)


class _DiskWrapper:
    def __init__(self, disk: object, submit: Callable[[int, list[DiskOp]], None]) -> None:
        self.disk = disk
        self.submit = submit


KNOWN: dict[Callable[[pytest.MonkeyPatch], None], tuple[int, int, int, int]] = {
    skip_flush_marker: (0, 0, 1, 3),
    reuse_stale_identity_file: (137, 0, 0, 4),
    write_wal_before_identity: (123, 0, 0, 4),
    drop_the_tail: (1, 0, 0, 3),
    acknowledge_before_the_flush: (22, 0, 0, 3),
}
"""Maps each injected bug to trial settings known to expose it: (crashes, bit flips, truncations, seed)."""


@pytest.mark.slow
@pytest.mark.parametrize("bug", KNOWN, ids=lambda bug: bug.__name__)
def test_crash_and_corruption_trials_detect_injected_storage_bug(
    bug: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Try the seed that is known to expose the bug, then other seeds in case the peer's disk writes have changed."""
    bug(monkeypatch)

    def run_campaigns() -> None:
        campaign(*KNOWN[bug])
        for seed in range(3, 9):
            campaign(600, 50, 100, seed)

    with pytest.raises(Violation, match="crash_states"):
        run_campaigns()


# --- Regression tests for bugs that the random trials found


def test_leftover_identity_temp_file_does_not_break_startup() -> None:
    """The identity file is written through a temporary file. Bytes left there by a crash must not end up in it."""
    directory = CrashDirectory()
    directory.execute(first_batch())
    directory.finish_batch()
    directory.execute([Write("identity.tmp", 0, b"x" * 5_000)])
    directory.reopen()
    before = recover_state(directory.visible(), SETTINGS)
    _, disk, recovered = open_peer(directory.visible(), SETTINGS)
    for position, op in enumerate(disk.submitted):
        directory.execute([op])
        again = recover_state(directory.visible(), SETTINGS)
        assert again.incarnation in (before.incarnation, recovered.incarnation), f"after {position + 1} operations"


def test_peer_recovers_from_power_loss_during_first_start() -> None:
    """A peer refuses to start if it finds a WAL but no identity file, so it must write the identity file first."""
    ops = first_batch()
    for done in range(len(ops) + 1):
        for keep in (0.0, 1.0):
            directory = CrashDirectory()
            directory.execute(ops[:done])
            files = directory.lose_power(SeededEntropy(f"{done}"), keep, keep)
            verify_startup(files, SETTINGS, recover_state(files, SETTINGS), {})


@pytest.mark.slow
@pytest.mark.parametrize("length", [0, 100, 512, 900, 4_000])
def test_truncated_newest_wal_segment_is_rejected(recording: DiskRecorder, length: int) -> None:
    """If recovery treated the shortened file as a write interrupted by a crash, it would drop acknowledged entries."""
    files = flushed_files(recording)
    name = newest_segment(files)
    with pytest.raises(CorruptWalError, match="If the other peers have a quorum, move the data directory aside"):
        recover_state({**files, name: files[name][:length]}, SETTINGS)


@pytest.mark.slow
def test_missing_newest_wal_segment_is_rejected(recording: DiskRecorder) -> None:
    files = flushed_files(recording)
    gone = newest_segment(files)
    with pytest.raises(CorruptWalError, match=gone):
        recover_state({name: data for name, data in files.items() if name != gone}, SETTINGS)


@pytest.mark.slow
def test_truncated_identity_file_is_rejected(recording: DiskRecorder) -> None:
    """Truncate the file to every possible length. A checksum alone would accept a file with an empty payload."""
    files = flushed_files(recording)
    for length in range(len(files["identity"])):
        with pytest.raises(ForeignDataDirError):
            recover_state({**files, "identity": files["identity"][:length]}, SETTINGS)


def test_peer_warns_about_corrupt_snapshot_and_recovers_from_complete_wal() -> None:
    instance = DiskRecorder(11)
    instance.wait_for_catch_up("a")
    instance.world.run_until(lambda: bool(instance.disks["a"].directory.names()) and _has_snapshot(instance), 20.0)
    files = instance.flushed_files("a")
    name = max(name for name in files if snapshot_index(name) is not None)
    _, _, intact = open_peer(files, SETTINGS)
    assert intact.warning == ""
    _, _, recovered = open_peer({**files, name: files[name][:-1] + b"!"}, SETTINGS)
    assert name in recovered.warning
    assert recovered.last_index == intact.last_index


def _has_snapshot(instance: DiskRecorder) -> bool:
    return any(snapshot_index(name) is not None for name in instance.disks["a"].directory.names())


# --- the real disk


@pytest.mark.slow
def test_disk_operations_produce_identical_files_on_real_and_simulated_disks(
    recording: DiskRecorder, tmp_path: Path
) -> None:
    disk = recording.disks["a"]
    writer = DirectoryWriter(tmp_path, set())
    for batch in disk.recorded_batches[:60]:
        writer.execute(batch.ops)
        assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == _after(batch.directory, batch.ops)
    writer.close()


def _after(directory: CrashDirectory, ops: object) -> dict[str, bytes]:
    assert isinstance(ops, (list, tuple))
    clone = directory.copy()
    clone.execute(ops)
    return clone.visible()


async def _recover_from_disk(directory: Path, settings: PeerSettings) -> tuple[list[str], object]:
    disk = DirectoryDisk(directory, asyncio.get_running_loop(), lambda _tickets: None, lambda _error: None)
    try:
        files = {name: disk.read(name) for name in disk.names()}
        return disk.names(), recover_state(files, settings)
    finally:
        disk.close()


@pytest.mark.slow
def test_recovery_after_crash_is_identical_on_real_and_simulated_files(recording: DiskRecorder, tmp_path: Path) -> None:
    rng = SeededEntropy("real files")
    batches = recording.recorded_batches()
    for number in range(40):
        peer, batch = batches[rng.below(len(batches))]
        directory = batch.directory.copy()
        crash(directory, batch.ops, rng)
        files = directory.lose_power(rng, *pick_survival_rates(rng))
        path = tmp_path / f"{number}"
        path.mkdir()
        for name, data in files.items():
            (path / name).write_bytes(data)
        settings = recording.world.settings_of(peer)
        assert asyncio.run(_recover_from_disk(path, settings)) == (sorted(files), recover_state(files, settings))


# --- the directory model


def test_power_loss_keeps_or_drops_each_unsynced_sector_independently() -> None:
    inode = Inode(b"a" * 2_048, b"a" * 2_048).with_write(0, b"b" * 2_048)
    seen = {inode.after_power_loss(SeededEntropy(f"{seed}"), 0.5) for seed in range(200)}
    assert len(seen) == 16, "each of four sectors is old or new, in every combination"
    assert inode.synced().after_power_loss(SeededEntropy("1"), 0.0) == b"b" * 2_048


def test_power_loss_can_leave_any_version_of_a_sector_that_was_rewritten_without_sync() -> None:
    inode = Inode(b"a" * 512, b"a" * 512).with_write(0, b"b" * 100).with_write(100, b"c" * 100)
    seen = {inode.after_power_loss(SeededEntropy(f"{seed}"), 0.3)[:200] for seed in range(100)}
    assert seen == {b"a" * 200, b"b" * 100 + b"a" * 100, b"b" * 100 + b"c" * 100}


def test_file_name_is_durable_only_after_directory_sync() -> None:
    directory = CrashDirectory()
    directory.execute([Write("f.tmp", 0, b"whole"), Sync("f.tmp")])
    directory.execute_partially(Rename("f.tmp", "f"), 1.0)
    assert {tuple(directory.lose_power(SeededEntropy(f"{s}"), 0.0, 0.5)) for s in range(50)} == {("f.tmp",), ("f",)}
    directory = CrashDirectory()
    directory.execute([Write("f.tmp", 0, b"whole")])
    assert {tuple(directory.lose_power(SeededEntropy(f"{s}"), 0.0, 0.5)) for s in range(50)} == {(), ("f.tmp",)}
    directory.execute([Sync("f.tmp"), Rename("f.tmp", "f")])
    assert directory.lose_power(SeededEntropy("1"), 0.0, 0.0) == {"f": b"whole"}


def test_unsynced_writes_of_killed_process_can_still_be_lost_after_restart() -> None:
    directory = CrashDirectory()
    directory.execute([Write("old", 0, b"old")])
    directory.reopen()
    assert directory.visible() == {"old": b"old"}, "a killed process loses nothing it had written"
    directory.execute([Write("new", 0, b"new")])
    directory.finish_batch()
    assert directory.lose_power(SeededEntropy("1"), 0.0, 0.0) == {"new": b"new", "old": b""}
