"""Write ordering, durability, locking and error handling of the data directory."""

import asyncio
import errno
import math
import os
import resource
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from quorate.consensus.protocol.ports import Create, DiskOp, Remove, Rename, Sync, Write
from quorate.node.disk import directory, writer
from quorate.node.disk.aio_fsync import AioFsync
from quorate.node.disk.directory import DirectoryDisk, DirectoryInUseError, DirectoryLock
from quorate.node.system.private_files import open_private
from tests.polling import wait_until


class RecordingFileSystem:
    """Wraps the real file system, so that a test can record its calls, make them fail or make them block.

    Blocked calls continue when the test sets the `gate` event.
    """

    def __init__(self) -> None:
        self.calls: list[str] = []
        self.faults: dict[str, int] = {}
        self.max_write_bytes = 1 << 30
        self.gate = threading.Event()
        self.gate.set()

    def _record(self, call: str) -> None:
        assert self.gate.wait(10)
        self.calls.append(call)
        if call in self.faults:
            raise OSError(self.faults[call], os.strerror(self.faults[call]))

    def __getattr__(self, name: str) -> Any:
        return getattr(os, name)

    def open_private(self, path: Path, flags: int) -> int:
        self._record("open")
        return open_private(path, flags)

    def pwrite(self, fd: int, data: bytes, offset: int, /) -> int:
        self._record("pwrite")
        return os.pwrite(fd, data[: self.max_write_bytes], offset)

    def flush_file(self, fd: int, *, data_only: bool = False) -> None:
        self._record("fdatasync" if data_only else "fsync")
        os.fsync(fd)

    def rename(self, old: Path, new: Path, /) -> None:
        self._record("rename")
        os.rename(old, new)


@pytest.fixture
def files(monkeypatch: pytest.MonkeyPatch) -> RecordingFileSystem:
    recording = RecordingFileSystem()
    monkeypatch.setattr(writer, "os", recording)
    monkeypatch.setattr(writer, "open_private", recording.open_private)
    monkeypatch.setattr(writer, "flush_file", recording.flush_file)
    return recording


class ManualFlush:
    """A replacement for `AioFsync` that the test completes manually."""

    def __init__(self) -> None:
        self.eventfd, self._write_fd = os.pipe()
        self.started: list[int] = []
        self.refuses = False
        self._result = 0

    def start(self, descriptor: int, /) -> bool:
        if not self.refuses:
            self.started.append(descriptor)
        return not self.refuses

    def complete(self, result: int) -> None:
        self._result = result
        os.write(self._write_fd, b"!")

    def result(self) -> int:
        os.read(self.eventfd, 1)
        return self._result

    def wait(self) -> int:
        return 0

    def close(self) -> None:
        os.close(self.eventfd)
        os.close(self._write_fd)


class DiskHarness:
    """Wraps a `DirectoryDisk` and records its completed writes and errors.

    `kernel` provides asynchronous kernel flushes (AIO). If it is None, the disk flushes in a background thread.
    """

    def __init__(self, directory: Path, files: RecordingFileSystem, kernel: AioFsync | ManualFlush | None) -> None:
        self.files = files
        self.tickets: list[int] = []
        self.failures: list[OSError] = []
        loop = asyncio.get_running_loop()
        with patch.object(AioFsync, "open", lambda: kernel):
            self.disk = DirectoryDisk(directory, loop, self.tickets.append, self.failures.append)

    async def run(self, *ops: DiskOp) -> None:
        """Submit a batch and wait until it is flushed or the disk fails."""
        ticket = max(self.tickets, default=0) + 1
        self.disk.submit(ticket, ops)
        await wait_until(lambda: ticket in self.tickets or self.failures)


@pytest.fixture(params=["thread", "kernel"])
async def harness(
    request: pytest.FixtureRequest, tmp_path: Path, files: RecordingFileSystem
) -> AsyncIterator[DiskHarness]:
    """Provide a `DiskHarness`, so that each test runs once with thread-based and once with kernel AIO flushes."""
    kernel = AioFsync.open() if request.param == "kernel" else None
    if request.param == "kernel" and kernel is None:
        pytest.skip("this kernel or sandbox has no asynchronous flush")
    instance = DiskHarness(tmp_path, files, kernel)
    yield instance
    instance.files.gate.set()
    instance.disk.close()


@pytest.fixture
async def threaded(tmp_path: Path, files: RecordingFileSystem) -> AsyncIterator[DiskHarness]:
    instance = DiskHarness(tmp_path, files, None)
    yield instance
    instance.files.gate.set()
    instance.disk.close()


@pytest.fixture
def manual_flush() -> ManualFlush:
    return ManualFlush()


@pytest.fixture
async def manual(tmp_path: Path, manual_flush: ManualFlush, files: RecordingFileSystem) -> AsyncIterator[DiskHarness]:
    """Provide a disk with an open file named `wal` and manually completed flushes."""
    instance = DiskHarness(tmp_path, files, manual_flush)
    await instance.run(Create("wal", 1000))
    instance.files.calls.clear()
    yield instance
    instance.disk.close()


async def test_flushed_operations_are_visible_to_reads(harness: DiskHarness) -> None:
    await harness.run(Create("a", 10), Write("a", 2, b"xyz"))
    assert harness.disk.read("a") == b"\0\0xyz\0\0\0\0\0"
    assert harness.disk.read_at("a", 3, 2) == b"yz"
    await harness.run(Write("b.new", 0, b"1"), Sync("b.new"), Rename("b.new", "b"))
    assert harness.disk.names() == ["a", "b"]
    await harness.run(Remove("a"), Remove("never-there"))
    assert harness.disk.names() == ["b"]
    await harness.run(Create("b", 3))
    assert harness.disk.read("b") == b"\0\0\0"


async def test_writes_at_different_offsets_of_a_file_share_one_fdatasync(threaded: DiskHarness) -> None:
    await threaded.run(Create("wal", 1000))
    threaded.files.calls.clear()
    await threaded.run(Write("wal", 500, b"abc"), Write("wal", 0, b"def"))
    assert threaded.files.calls == ["pwrite", "pwrite", "fdatasync"]


async def test_file_is_synced_before_rename_and_its_directory_is_synced_afterwards(harness: DiskHarness) -> None:
    await harness.run(Write("meta.new", 0, b"1"), Rename("meta.new", "meta"))
    assert harness.files.calls[-4:] == ["pwrite", "fdatasync", "rename", "fsync"]


async def test_partial_write_is_continued_until_all_bytes_are_written(harness: DiskHarness) -> None:
    harness.files.max_write_bytes = 7
    await harness.run(Write("a", 0, b"0123456789" * 5), Sync("a"))
    assert harness.disk.read("a") == b"0123456789" * 5
    assert "fdatasync" in harness.files.calls


@pytest.mark.parametrize(
    ("call", "code", "word"),
    [
        ("pwrite", errno.ENOSPC, "free some space"),
        ("fdatasync", errno.EIO, "flushing failed"),
        ("rename", errno.EIO, "meta"),
    ],
)
async def test_first_error_is_reported_once_and_stops_all_writes(
    harness: DiskHarness, call: str, code: int, word: str
) -> None:
    harness.files.faults[call] = code
    await harness.run(Write("meta.new", 5, b"1"), Write("meta.new", 0, b"1"), Rename("meta.new", "meta"))
    assert harness.tickets == []
    assert [failure.errno for failure in harness.failures] == [code]
    assert word in str(harness.failures[0])
    assert "meta" in str(harness.failures[0])
    del harness.files.faults[call]
    done = list(harness.files.calls)
    harness.disk.submit(9, [Write("later", 0, b"1")])
    harness.disk.close()
    assert harness.files.calls == done
    assert harness.tickets == []
    assert len(harness.failures) == 1


async def test_failed_flush_is_not_retried(threaded: DiskHarness) -> None:
    await threaded.run(Create("wal", 100))
    threaded.files.calls.clear()
    threaded.files.faults["fdatasync"] = errno.EIO
    await threaded.run(Write("wal", 0, b"1"))
    assert threaded.files.calls == ["pwrite", "fdatasync"]
    assert threaded.tickets == [1]


@pytest.mark.parametrize("name", ["", "../x", "a/b", "lock", "history.sqlite-wal", "."])
async def test_invalid_file_names_are_rejected(harness: DiskHarness, name: str) -> None:
    with pytest.raises(ValueError, match="plain file name"):
        harness.disk.submit(1, [Write(name, 0, b"1")])
    assert harness.files.calls == []


async def test_close_finishes_the_batch_in_flight(tmp_path: Path, files: RecordingFileSystem) -> None:
    harness = DiskHarness(tmp_path, files, AioFsync.open())
    await harness.run(Create("wal", 100))
    harness.disk.submit(2, [Write("wal", 0, b"x" * 20), *(Write(f"f{n}", 0, b"x") for n in range(20))])
    harness.disk.close()
    harness.disk.close()
    assert sum(name.startswith("f") for name in os.listdir(tmp_path)) == 20
    assert harness.disk.read_at("wal", 0, 21) == b"x" * 20 + b"\0"


async def test_free_bytes_matches_file_system(harness: DiskHarness, tmp_path: Path) -> None:
    state = os.statvfs(tmp_path)
    assert abs(harness.disk.free_bytes() - state.f_bavail * state.f_frsize) < 1 << 30


def test_free_bytes_keeps_its_last_reading_after_the_directory_was_moved(tmp_path: Path) -> None:
    with (
        closing(directory.LockedDirectory(tmp_path / "data")) as disk,
        patch.object(directory, "FREE_SPACE_CACHE_S", 0),
    ):
        before = disk.free_bytes()
        (tmp_path / "data").rename(tmp_path / "moved")
        assert disk.free_bytes() == before > 0


async def test_directory_lock_is_exclusive(harness: DiskHarness, tmp_path: Path) -> None:
    await harness.run(Create("a", 0))
    with pytest.raises(DirectoryInUseError, match=f"process {os.getpid()}.*different directory"):
        DiskHarness(tmp_path, harness.files, None)
    await harness.run(Write("a", 0, b"still works"))
    assert harness.disk.read("a") == b"still works"


def test_deleting_the_lock_file_admits_no_second_process(tmp_path: Path) -> None:
    lock = DirectoryLock(tmp_path)
    (tmp_path / "lock").unlink()
    with pytest.raises(DirectoryInUseError, match="another process"):
        DirectoryLock(tmp_path)
    lock.release()
    DirectoryLock(tmp_path).release()


@pytest.mark.parametrize("change", ["deleted", "replaced", "directory deleted"])
async def test_write_to_a_displaced_file_is_not_acknowledged(harness: DiskHarness, tmp_path: Path, change: str) -> None:
    await harness.run(Create("new", 100), Rename("new", "wal"))
    await harness.run(Write("wal", 0, b"kept"))
    if change == "replaced":
        os.replace(shutil.copy(tmp_path / "wal", tmp_path / "copy"), tmp_path / "wal")
    elif change == "deleted":
        os.unlink(tmp_path / "wal")
    else:
        shutil.rmtree(tmp_path)
    await harness.run(Write("wal", 4, b"lost"))
    assert harness.tickets == [1, 2]
    assert "deleted, moved or replaced" in str(harness.failures[0])


async def test_directory_that_replaces_the_locked_one_is_not_written(
    tmp_path: Path, files: RecordingFileSystem
) -> None:
    harness = DiskHarness(data := tmp_path / "data", files, None)
    data.rename(tmp_path / "old")
    data.mkdir()
    await harness.run(Create("snapshot", 10))
    harness.disk.close()
    assert (harness.tickets, os.listdir(data)) == ([], [])


async def test_deleted_file_is_not_recreated_by_a_write(tmp_path: Path, files: RecordingFileSystem) -> None:
    (wal := tmp_path / "wal").write_bytes(b"kept")
    harness = DiskHarness(tmp_path, files, None)
    wal.unlink()
    await harness.run(Write("wal", 4, b"lost"))
    harness.disk.close()
    assert (harness.tickets, wal.exists()) == ([], False)


FORKS_AND_DIES = """
import os, pathlib, sys
from quorate.node.disk.directory import DirectoryLock
DirectoryLock(pathlib.Path(sys.argv[1]))
reader, writer = os.pipe()
if os.fork() == 0:
    os.write(writer, b"1")
    sys.stdin.read()
    os._exit(0)
os.read(reader, 1)
os._exit(0)
"""


def test_forked_child_does_not_retain_directory_lock(tmp_path: Path) -> None:
    command = [sys.executable, "-c", FORKS_AND_DIES, str(tmp_path)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, cwd=Path(__file__).parents[3]) as parent:
        assert parent.wait(20) == 0
        DirectoryLock(tmp_path).release()


async def test_small_append_completes_only_after_asynchronous_flush(
    manual: DiskHarness, manual_flush: ManualFlush
) -> None:
    manual.disk.submit(2, [Write("wal", 0, b"abc")])
    assert manual.files.calls == ["pwrite"]
    assert len(manual_flush.started) == 1
    assert manual.tickets == [1]
    manual_flush.complete(0)
    await wait_until(lambda: manual.tickets == [1, 2])


async def test_asynchronous_flush_error_is_reported_as_disk_failure(
    manual: DiskHarness, manual_flush: ManualFlush
) -> None:
    manual.disk.submit(2, [Write("wal", 0, b"abc")])
    manual_flush.complete(errno.EIO)
    await wait_until(lambda: manual.failures)
    manual.disk.submit(4, [Write("wal", 6, b"ghi")])
    assert (manual.tickets, len(manual.failures), manual.files.calls) == ([1], 1, ["pwrite"])
    assert "flushing failed" in str(manual.failures[0])
    assert "wal" in str(manual.failures[0])


async def test_flush_falls_back_to_thread_when_aio_submission_fails(
    manual: DiskHarness, manual_flush: ManualFlush
) -> None:
    manual_flush.refuses = True
    await manual.run(Write("wal", 0, b"abc"))
    assert manual.files.calls == ["pwrite", "pwrite", "fdatasync"]
    assert manual.disk.read_at("wal", 0, 3) == b"abc"


async def test_large_writes_and_new_files_use_flusher_thread(manual: DiskHarness, manual_flush: ManualFlush) -> None:
    await manual.run(Write("wal", 0, bytes(directory.MAX_LOOP_WRITE_BYTES + 1)))
    await manual.run(Write("new", 0, b"1"))
    assert manual_flush.started == []
    manual.disk.submit(4, [Write("new", 1, b"2")])
    assert len(manual_flush.started) == 1


async def test_busy_event_loop_does_not_delay_flushes(tmp_path: Path) -> None:
    """A busy event loop can starve a flusher thread of the GIL for seconds. The AIO flush must avoid that."""
    if (kernel := AioFsync.open()) is None:
        pytest.skip("this kernel or sandbox has no asynchronous flush")
    kernel.close()
    tickets: list[int] = []
    failures: list[OSError] = []
    disk = DirectoryDisk(tmp_path, asyncio.get_running_loop(), tickets.append, failures.append)
    disk.submit(1, [Create("wal", 100_000)])
    await wait_until(lambda: tickets == [1])
    started = time.monotonic()
    for ticket in range(2, 52):
        disk.submit(ticket, [Write("wal", ticket, b"x")])
        while tickets[-1] != ticket:
            spin_until = time.perf_counter() + 0.0002
            while time.perf_counter() < spin_until:
                math.sqrt(2)
            await asyncio.sleep(0)
    assert time.monotonic() - started < 2.5
    disk.close()
    assert not failures


async def test_writer_reuses_its_own_descriptors_when_the_process_has_none_left(manual: DiskHarness) -> None:
    lowest_free = os.dup(0)
    os.close(lowest_free)
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (lowest_free, limits[1]))
    try:
        await manual.run(Write("wal", 0, b"old"), Write("next", 0, b"new"))
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    assert not manual.failures
    assert (manual.disk.read("wal")[:3], manual.disk.read("next")) == (b"old", b"new")
    assert manual.files.calls.count("fdatasync") == 2
