"""Tests that results produced during a network partition survive crashes and stay on disk until they are uploaded."""

from collections.abc import Callable, Sequence

import pytest

from quorate.consensus.islands import offline_log
from quorate.consensus.islands.offline_log import OfflineLog
from quorate.consensus.protocol.commands import OfflineResult, SetResult
from quorate.consensus.protocol.ports import Create, DiskOp, Remove, Rename, Write
from quorate.consensus.storage.wal_format import SECTOR
from quorate.scheduling.model.task import TaskId


class InstantDisk:
    """An in-memory disk whose writes complete immediately."""

    def __init__(self) -> None:
        self.files: dict[str, bytearray] = {}

    def names(self) -> list[str]:
        return sorted(self.files)

    def read(self, name: str) -> bytes:
        return bytes(self.files[name])

    def read_at(self, name: str, offset: int, size: int) -> bytes:
        return bytes(self.files[name][offset : offset + size])

    def submit(self, _ticket: int, _ops: Sequence[DiskOp]) -> None:
        raise AssertionError("the offline log must write through Raft's flush gate")

    def free_bytes(self) -> int:
        return 1 << 40

    def write_durably(self, ops: Sequence[DiskOp], done: Callable[[], None]) -> None:
        for op in ops:
            if isinstance(op, Create):
                self.files[op.name] = bytearray(op.size)
            elif isinstance(op, Write):
                self.files[op.name][op.offset : op.offset + len(op.data)] = op.data
            elif isinstance(op, Remove):
                self.files.pop(op.name, None)
            elif isinstance(op, Rename):
                self.files[op.new] = self.files.pop(op.old)
        done()


def open_log(disk: InstantDisk, heard_ms: int = 0) -> OfflineLog:
    return OfflineLog(disk, disk, lambda: heard_ms)


def make_result(n: int) -> OfflineResult:
    return OfflineResult(TaskId(f"{n:026}"), None, 7, "c", 1, 1_000 << 16, (1_001 << 16) + n, (SetResult(b"%d" % n),))


def append_results(log: OfflineLog, *numbers: int) -> None:
    for n in numbers:
        log.append(make_result(n), lambda: None)


def test_offline_log_drops_partially_written_record_when_reopened_after_restart() -> None:
    disk = InstantDisk()
    log = open_log(disk)
    log.begin(5_000)
    log.record_members(("a", "c"))
    append_results(log, 1, 2)
    (name,) = disk.files
    del disk.files[name][-3:]
    reopened = open_log(disk)
    reopened.begin(9_000)
    append_results(reopened, 3)
    (episode,) = open_log(disk).episodes.values()
    assert (episode.started_ms, episode.seen) == (5_000, {"a", "c"})
    assert [item.ops for item in episode.results] == [make_result(1).ops, make_result(3).ops]


def test_each_network_partition_gets_its_own_log_even_if_clock_went_back() -> None:
    disk = InstantDisk()
    log = open_log(disk)
    log.begin(5_000)
    append_results(log, 1)
    log.mark_healed(6_000)
    log.begin(4_000)
    append_results(log, 2)
    found = open_log(disk).episodes
    assert {started: (item.healed_ms, len(item.results)) for started, item in found.items()} == {
        5_000: (6_000, 1),
        5_001: (0, 1),
    }


def test_offline_log_keeps_a_result_until_its_episode_is_deleted() -> None:
    disk = InstantDisk()
    log = open_log(disk)
    log.begin(5_000)
    append_results(log, 1)
    (episode,) = log.episodes.values()
    assert (len(episode.results), log.pending_upload) == (1, 1)
    log.delete(episode)
    assert (log.results, log.episodes, disk.files) == ({}, {}, {})


def test_network_partition_without_task_results_creates_no_log_file() -> None:
    disk = InstantDisk()
    log = open_log(disk)
    log.begin(5_000)
    log.record_members(("a", "c"))
    log.mark_healed(6_000)
    assert disk.files == {}


def test_id_of_network_partition_is_never_reused_after_clock_goes_back() -> None:
    log = open_log(InstantDisk(), heard_ms=5_000)
    assert log.begin(4_000).started_ms == 5_001
    assert open_log(InstantDisk(), heard_ms=5_000).begin(6_000).started_ms == 6_000


def test_file_with_unreadable_results_is_kept_and_counts_against_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    disk = InstantDisk()
    append_results(open_log(disk), 1, 2, 3)
    ((name, data),) = disk.files.items()
    data[len(data) // 2] ^= 1
    log = open_log(disk)
    (episode,) = log.episodes.values()
    assert episode.results == [make_result(1)]
    log.delete(episode)
    assert disk.files == {f"damaged-{name}": data}
    assert not open_log(disk).episodes
    monkeypatch.setattr(offline_log, "MAX_BYTES", len(data))
    assert log.capacity == open_log(disk).capacity == 0


def test_damaged_file_counts_once_and_only_until_it_is_removed(monkeypatch: pytest.MonkeyPatch) -> None:
    disk = InstantDisk()
    append_results(open_log(disk), 1, 2, 3)
    (data,) = disk.files.values()
    data[-1] ^= 1
    log = open_log(disk)
    monkeypatch.setattr(offline_log, "MAX_BYTES", len(data) + 1)
    assert log.capacity
    monkeypatch.setattr(offline_log, "MAX_BYTES", len(data))
    log.delete(*log.episodes.values())
    log.begin(9_000)
    assert not log.capacity
    disk.files.clear()
    log.begin(9_000)
    assert log.capacity


def reopen_and_upload(name: str, data: bytes | bytearray) -> list[str]:
    """Return the files that remain after a peer has started with this one, and has uploaded its results."""
    disk = InstantDisk()
    disk.files[name] = bytearray(data)
    log = open_log(disk)
    log.delete(*log.episodes.values())
    return disk.names()


def test_file_that_ends_with_an_unfinished_write_is_deleted_like_an_intact_one() -> None:
    disk = InstantDisk()
    log = open_log(disk)
    append_results(log, *range(20))
    ((name, data),) = disk.files.items()
    assert len(data) > 2 * SECTOR
    for end in range(len(data)):
        assert reopen_and_upload(name, data[:end]) == [], end
    # A file system can store the new size of a file before its sectors.
    for end in range(0, len(data), SECTOR):
        assert reopen_and_upload(name, data[:end].ljust(len(data), b"\0")) == [], end
    assert reopen_and_upload(name, data + bytes(100)) == []


def test_no_flipped_bit_is_mistaken_for_an_unfinished_write() -> None:
    disk = InstantDisk()
    append_results(open_log(disk), 1, 2)
    ((name, data),) = disk.files.items()
    for position in range(8 * len(data)):
        damaged = data.copy()
        damaged[position // 8] ^= 1 << position % 8
        assert reopen_and_upload(name, damaged) == [f"damaged-{name}"], position
