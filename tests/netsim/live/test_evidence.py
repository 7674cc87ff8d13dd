"""Tests of the chaos test utilities that read task execution logs, corrupt WAL files and find peer processes."""

import os
from pathlib import Path

import msgspec
import pytest

from quorate.consensus.storage.wal_format import SECTOR
from quorate.netsim.live import drill, wal_files
from quorate.netsim.live.evidence import read_effects
from quorate.node.disk.directory import DirectoryLock
from tests.netsim.live.sample_evidence import effect


def test_handler_records_are_sorted_by_time_and_partly_written_line_is_ignored(tmp_path: Path) -> None:
    first, second, third = effect(1), effect(2), effect(3)
    encode = msgspec.json.encode
    (tmp_path / "a-1.jsonl").write_bytes(encode(third) + b"\n" + encode(first) + b"\n" + encode(second)[:20])
    (tmp_path / "b-2.jsonl").write_bytes(encode(second) + b"\n")
    assert read_effects(tmp_path) == [first, second, third]


def test_handler_exit_record_is_matched_to_its_start_record(tmp_path: Path) -> None:
    handler_exit = msgspec.structs.replace(effect(1), outcome="failed", ended_ns=1_500)
    encode = msgspec.json.encode
    (tmp_path / "a-1.jsonl").write_bytes(
        b"".join(encode(line) + b"\n" for line in (effect(1), effect(2), handler_exit))
    )
    first, second = read_effects(tmp_path)
    assert (first.ended_ns, first.outcome) == (1_500, "failed")
    assert second == effect(2), "the second run has no exit record"


def test_error_for_malformed_handler_record_names_file_and_line(tmp_path: Path) -> None:
    (tmp_path / "a-1.jsonl").write_bytes(msgspec.json.encode(effect(1)) + b'\n{"task": 7}\n')
    with pytest.raises(ValueError, match=r"a-1\.jsonl, line 2"):
        read_effects(tmp_path)


def test_wal_corruption_changes_one_byte_and_can_be_reverted(tmp_path: Path) -> None:
    log = tmp_path / "wal-0000000000000001"
    written = bytes(range(1, 256)) * 5
    log.write_bytes(written + bytes(4096))
    seen = set()
    for choice in range(9):
        with wal_files.corrupted(tmp_path, choice) as (_, offset):
            now = log.read_bytes()
        assert [at for at in range(len(now)) if now[at] != (written + bytes(4096))[at]] == [offset]
        seen.add(offset)
        assert log.read_bytes() == written + bytes(4096)
    assert {offset // SECTOR for offset in seen} == {0, 1}
    assert wal_files.written_bytes(tmp_path) == len(written)


def test_peer_pid_is_found_from_the_process_that_locks_its_data_directory(tmp_path: Path) -> None:
    """The PID written in the lock file can be stale, so it must not be used."""
    with pytest.raises(drill.PeerNotLocalError):
        drill.find_peer_pid(tmp_path)
    lock = DirectoryLock(tmp_path)
    assert drill.find_peer_pid(tmp_path) == os.getpid()
    lock.release()
    with pytest.raises(drill.PeerNotLocalError, match="no process of this user on this host"):
        drill.find_peer_pid(tmp_path)
