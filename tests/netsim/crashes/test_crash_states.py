"""Whatever a crash leaves, what was flushed is there; whatever damage does, it is noticed. On the real file formats."""

import asyncio
from collections.abc import Callable
from pathlib import Path

import pytest

from quorate.consensus.protocol.ports import DiskOp, Rename, Sync, Write
from quorate.consensus.raft import components, recovery
from quorate.consensus.raft.core import voters
from quorate.consensus.raft.core.flush_gate import FlushGate
from quorate.consensus.raft.core.identity import ForeignDataDirError
from quorate.consensus.raft.core.identity import write_identity as write_identity_anew
from quorate.consensus.raft.core.voters import VoterEligibility
from quorate.consensus.replica.settings import PeerSettings
from quorate.consensus.storage import wal_recovery
from quorate.consensus.storage.snapshot import snapshot_index
from quorate.consensus.storage.wal import segment_number
from quorate.consensus.storage.wal_recovery import CorruptWalError
from quorate.netsim.crashes import campaign
from quorate.netsim.crashes.directory import CrashDirectory, Inode
from quorate.netsim.crashes.disk import crash, pick_survival_rates
from quorate.netsim.crashes.recorder import DiskRecorder
from quorate.netsim.crashes.recovery import open_peer, recover_state, verify_startup
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.clock import SeededEntropy
from quorate.node.disk.directory import DirectoryDisk
from quorate.node.disk.writer import DirectoryWriter, DiskBatch, OsFileSystem

pytestmark = pytest.mark.xdist_group("crash states")  # of one recording
SETTINGS = PeerSettings(me="a", voters=("a", "b", "c"), cluster="sim")


@pytest.fixture(scope="module")
def recording() -> DiskRecorder:
    made = DiskRecorder(6)
    made.run(6)
    return made


def first_batch() -> list[DiskOp]:
    """What a peer writes that starts on an empty folder."""
    _, disk, _ = open_peer({}, SETTINGS)
    return disk.submitted


def flushed_files(recording: DiskRecorder) -> dict[str, bytes]:
    """The files of peer a, everything flushed."""
    return recording.flushed_files("a")


def newest_segment(files: dict[str, bytes]) -> str:
    """The last one that holds records."""
    return max(name for name, data in files.items() if segment_number(name) is not None and any(data))


# --- the campaign


def test_crashes_lose_nothing_flushed_and_all_damage_is_noticed() -> None:
    """A tenth of what `make soak` draws."""
    table = campaign(1_000, 1_000, 200, seed=1)
    assert table.states == 1_000
    assert 0 < table.of_kills < table.states
    assert table.with_open_promises > 50, "crashes that leave a part of what was not flushed"
    for damage, drawn in ((table.flips, 1_000), (table.truncations, 200)):
        assert damage.refused + damage.without_effect + damage.made_good == drawn
        assert damage.refused > drawn // 2
        assert damage.repaired == drawn // 50


def test_a_recording_brings_everything_into_the_files(recording: DiskRecorder) -> None:
    """Rotation, snapshots of its own and of a leader, removals: crash states of a log that only grows prove little."""
    operations = [op for _, moment in recording.recorded_batches() for op in moment.ops]
    kinds = {type(op).__name__ for op in operations}
    assert kinds == {"Create", "Write", "Sync", "Rename", "Remove"}
    assert any(isinstance(op, Rename) and op.old.startswith("incoming-") for op in operations)
    assert any(isinstance(op, Rename) and snapshot_index(op.new) is not None for op in operations)
    reached = recording.world.reached
    assert [
        p for p in ("journal.rotate", "journal.trim", "journal.cut", "snapshot.drop", "install.done") if not reached[p]
    ] == []


# --- planted bugs are caught


def skip_flush_marker(patch: pytest.MonkeyPatch) -> None:
    """The folder does not remember which files of the journal were flushed."""
    patch.setattr(VoterEligibility, "record_flush", lambda _self, _mark: [])


def reuse_stale_identity_file(patch: pytest.MonkeyPatch) -> None:
    """The identity goes into whatever file of that name a killed process left."""
    for module in (components, voters):
        patch.setattr(module, "write_identity", lambda identity: write_identity_anew(identity)[1:])


def write_wal_before_identity(patch: pytest.MonkeyPatch) -> None:
    """The journal has a header before the folder can say whose it is."""
    made = FlushGate.__init__

    def late(self: FlushGate, *given: object) -> None:
        *others, first, remember = given
        made(self, *others, [], remember)  # type: ignore[arg-type, call-arg]  # passed on as they came
        self.write(first)  # type: ignore[arg-type]  # likewise

    patch.setattr(FlushGate, "__init__", late)


def drop_the_tail(patch: pytest.MonkeyPatch) -> None:
    """Recovery loses the last entry."""
    recover = wal_recovery.recover

    def shorter(*given: object) -> object:
        log = recover(*given)  # type: ignore[arg-type]  # passed on as they came
        del log.entries[-1:]
        return log

    patch.setattr(recovery, "recover", shorter)


def acknowledge_before_the_flush(patch: pytest.MonkeyPatch) -> None:
    """A file of the journal is said to be flushed before it is."""
    flush = FlushGate.flush

    def early(self: FlushGate) -> None:
        submit = self._disk.submit

        def reordered(ticket: int, ops: list[DiskOp]) -> None:
            journal = [op for op in ops if isinstance(op, (Write, Sync)) and segment_number(op.name) is not None]
            submit(ticket, [op for op in ops if op not in journal] + [op for op in journal if isinstance(op, Write)])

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
"""Crash states, flipped bits, truncations and the seed that show each bug, as long as recordings are what they are."""


@pytest.mark.parametrize("bug", KNOWN, ids=lambda bug: bug.__name__)
def test_a_planted_bug_is_caught(bug: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch) -> None:
    """By the known draws, or by some more: which of a few hundred states show it is a matter of luck."""
    bug(monkeypatch)

    def look() -> None:
        campaign(*KNOWN[bug])
        for seed in range(3, 9):
            campaign(600, 50, 100, seed)

    with pytest.raises(Violation, match="crash_states"):
        look()


# --- found by the campaign


def test_found_a_killed_process_leaves_a_longer_identity_behind() -> None:
    """The new one, written over it, would have kept its end, and the next start would have refused the folder."""
    folder = CrashDirectory()
    folder.execute(first_batch())
    folder.finish_batch()
    folder.execute([Write("identity.tmp", 0, b"x" * 5_000)])
    folder.reopen()
    _, disk, recovered = open_peer(folder.visible(), SETTINGS)
    for place, op in enumerate(disk.submitted):
        folder.execute([op])
        again = recover_state(folder.visible(), SETTINGS)
        assert again.incarnation in (recovered.incarnation - 1, recovered.incarnation), f"after {place + 1} operations"


def test_found_a_first_start_that_loses_power_anywhere_starts_again() -> None:
    """The journal's header used to come first: with it alone the folder was refused as somebody's without a name."""
    ops = first_batch()
    for done in range(len(ops) + 1):
        for keep in (0.0, 1.0):
            folder = CrashDirectory()
            folder.execute(ops[:done])
            files = folder.lose_power(SeededEntropy(f"{done}"), keep, keep)
            verify_startup(files, SETTINGS, recover_state(files, SETTINGS), {})


@pytest.mark.parametrize("length", [0, 100, 512, 900, 4_000])
def test_found_the_newest_file_of_the_journal_cut_short_is_refused(recording: DiskRecorder, length: int) -> None:
    """It looked like a tail that never reached the disk, and acknowledged entries were dropped."""
    files = flushed_files(recording)
    name = newest_segment(files)
    with pytest.raises(CorruptWalError, match="if the other peers are a healthy majority, empty this folder"):
        recover_state({**files, name: files[name][:length]}, SETTINGS)


def test_found_the_newest_file_of_the_journal_gone_is_refused(recording: DiskRecorder) -> None:
    files = flushed_files(recording)
    gone = newest_segment(files)
    with pytest.raises(CorruptWalError, match=gone):
        recover_state({name: data for name, data in files.items() if name != gone}, SETTINGS)


def test_found_an_identity_of_nothing_but_its_first_bytes_is_refused_by_name(recording: DiskRecorder) -> None:
    """Nothing has the checksum of nothing."""
    files = flushed_files(recording)
    for length in range(len(files["identity"])):
        with pytest.raises(ForeignDataDirError):
            recover_state({**files, "identity": files["identity"][:length]}, SETTINGS)


def test_found_a_damaged_snapshot_that_the_log_stands_for_is_told() -> None:
    """It was passed over without a word."""
    made = DiskRecorder(11)
    made.wait_for_catch_up("a")
    made.world.run_until(lambda: bool(made.disks["a"].directory.names()) and _has_snapshot(made), 20.0)
    files = made.flushed_files("a")
    name = max(name for name in files if snapshot_index(name) is not None)
    _, _, whole = open_peer(files, SETTINGS)
    assert whole.warning == ""
    _, _, recovered = open_peer({**files, name: files[name][:-1] + b"!"}, SETTINGS)
    assert name in recovered.warning
    assert recovered.last_index == whole.last_index


def _has_snapshot(made: DiskRecorder) -> bool:
    return any(snapshot_index(name) is not None for name in made.disks["a"].directory.names())


# --- the real disk


def test_the_real_writer_makes_the_same_files(recording: DiskRecorder, tmp_path: Path) -> None:
    """What is proven of simulated folders is said of real ones: batch by batch the bytes are the same."""
    disk = recording.disks["a"]
    writer = DirectoryWriter(tmp_path, OsFileSystem(), set())
    for moment in disk.recorded_batches[:60]:
        writer.execute([_batch(moment.ops)])
        assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == _after(moment.directory, moment.ops)
    writer.close()


def _batch(ops: object) -> DiskBatch:
    assert isinstance(ops, (list, tuple))
    return DiskBatch(1, tuple(ops), 0, "")


def _after(folder: CrashDirectory, ops: object) -> dict[str, bytes]:
    assert isinstance(ops, (list, tuple))
    twin = folder.copy()
    twin.execute(ops)
    return twin.visible()


async def _recover_from_disk(folder: Path, settings: PeerSettings) -> tuple[list[str], object]:
    disk = DirectoryDisk(
        folder, asyncio.get_running_loop(), lambda _tickets: None, lambda _error: None, OsFileSystem(), None
    )
    try:
        files = {name: disk.read(name) for name in disk.names()}
        return disk.names(), recover_state(files, settings)
    finally:
        disk.close()


def test_a_crash_state_in_real_files_is_recovered_as_the_simulated_one(recording: DiskRecorder, tmp_path: Path) -> None:
    chance = SeededEntropy("real files")
    moments = recording.recorded_batches()
    for number in range(40):
        peer, moment = moments[chance.below(len(moments))]
        folder = moment.directory.copy()
        crash(folder, moment.ops, chance)
        files = folder.lose_power(chance, *pick_survival_rates(chance))
        there = tmp_path / f"{number}"
        there.mkdir()
        for name, data in files.items():
            (there / name).write_bytes(data)
        settings = recording.world.settings_of(peer)
        assert asyncio.run(_recover_from_disk(there, settings)) == (sorted(files), recover_state(files, settings))


# --- the folder a crash is drawn from


def test_what_is_not_synced_survives_sector_by_sector() -> None:
    inode = Inode(b"a" * 2_048, b"a" * 2_048).with_write(0, b"b" * 2_048)
    seen = {inode.after_power_loss(SeededEntropy(f"{seed}"), 0.5) for seed in range(200)}
    assert len(seen) == 16, "each of four sectors is old or new, in every combination"
    assert inode.synced().after_power_loss(SeededEntropy("1"), 0.0) == b"b" * 2_048


def test_of_a_sector_written_twice_every_version_may_stand() -> None:
    inode = Inode(b"a" * 512, b"a" * 512).with_write(0, b"b" * 100).with_write(100, b"c" * 100)
    seen = {inode.after_power_loss(SeededEntropy(f"{seed}"), 0.3)[:200] for seed in range(100)}
    assert seen == {b"a" * 200, b"b" * 100 + b"a" * 100, b"b" * 100 + b"c" * 100}


def test_a_name_is_durable_when_the_folder_is_synced() -> None:
    folder = CrashDirectory()
    folder.execute([Write("f.tmp", 0, b"whole"), Sync("f.tmp")])
    folder.execute_partially(Rename("f.tmp", "f"), 1.0)
    assert {tuple(folder.lose_power(SeededEntropy(f"{s}"), 0.0, 0.5)) for s in range(50)} == {("f.tmp",), ("f",)}
    folder = CrashDirectory()
    folder.execute([Write("f.tmp", 0, b"whole")])
    assert {tuple(folder.lose_power(SeededEntropy(f"{s}"), 0.0, 0.5)) for s in range(50)} == {(), ("f.tmp",)}
    folder.execute([Sync("f.tmp"), Rename("f.tmp", "f")])
    assert folder.lose_power(SeededEntropy("1"), 0.0, 0.0) == {"f": b"whole"}


def test_what_a_killed_process_left_unsynced_is_not_synced_by_the_next_one() -> None:
    folder = CrashDirectory()
    folder.execute([Write("old", 0, b"old")])
    folder.reopen()
    assert folder.visible() == {"old": b"old"}, "a killed process loses nothing it had written"
    folder.execute([Write("new", 0, b"new")])
    folder.finish_batch()
    assert folder.lose_power(SeededEntropy("1"), 0.0, 0.0) == {"new": b"new", "old": b""}
