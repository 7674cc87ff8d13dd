"""Tests for the snapshot file format."""

import random

import pytest

from quorate.consensus.protocol.members import RaftConfig, RaftMember
from quorate.consensus.storage.snapshot import (
    InvalidSnapshotError,
    SnapshotHeader,
    SnapshotParser,
    SnapshotWriter,
    check_snapshot,
    read_snapshot,
    snapshot_index,
    snapshot_name,
)
from tests.consensus.raft.lab_disk import LabDisk

HEADER = SnapshotHeader("lab", 700, 3, RaftConfig(650, {"a": RaftMember("disk of a")}))
CHUNKS = [b"first", b"", b"x" * 5_000, b"last"]


def file_of(chunks: list[bytes]) -> bytes:
    writer = SnapshotWriter()
    data = writer.begin(HEADER) + b"".join(writer.chunk(chunk) for chunk in chunks) + writer.end()
    assert writer.size == len(data)
    return data


def disk_with(data: bytes) -> LabDisk:
    disk = LabDisk(random.Random(0))
    disk.files[snapshot_name(700)] = bytearray(data)
    return disk


def test_snapshot_round_trips() -> None:
    data = file_of(CHUNKS)
    disk = disk_with(data)
    assert check_snapshot(disk, snapshot_name(700)) == (HEADER, len(data))
    assert list(read_snapshot(disk, snapshot_name(700))) == CHUNKS


@pytest.mark.parametrize("slice_bytes", [1, 7, 100, 10_000])
def test_parser_accepts_any_input_chunk_size(slice_bytes: int) -> None:
    data = file_of(CHUNKS)
    parser = SnapshotParser()
    chunks = [chunk for at in range(0, len(data), slice_bytes) for chunk in parser.feed(data[at : at + slice_bytes])]
    assert chunks == CHUNKS
    assert parser.finish() == HEADER


def test_flipped_bit_is_detected() -> None:
    data = file_of(CHUNKS)
    for offset in [*range(100), *range(100, len(data), 37), len(data) - 1]:
        bad = bytearray(data)
        bad[offset] ^= 0x04
        with pytest.raises(InvalidSnapshotError):
            check_snapshot(disk_with(bytes(bad)), snapshot_name(700))


def test_truncation_and_trailing_data_are_detected() -> None:
    data = file_of(CHUNKS)
    for length in [*range(0, len(data), 101), len(data) - 1]:
        with pytest.raises(InvalidSnapshotError):
            check_snapshot(disk_with(data[:length]), snapshot_name(700))
    with pytest.raises(InvalidSnapshotError):
        check_snapshot(disk_with(data + b"\0"), snapshot_name(700))


def test_missing_or_reordered_chunks_are_detected() -> None:
    original, swapped = file_of([b"first", b"later"]), file_of([b"later", b"first"])
    end = original[-41:]
    with pytest.raises(InvalidSnapshotError):
        check_snapshot(disk_with(swapped[:-41] + end), snapshot_name(700))
    with pytest.raises(InvalidSnapshotError):
        check_snapshot(disk_with(file_of([b"first"])[:-41] + end), snapshot_name(700))


def test_oversized_frame_is_rejected_before_buffering() -> None:
    parser = SnapshotParser()
    data = bytearray(file_of(CHUNKS)[:60])
    data[8:12] = (1 << 31).to_bytes(4, "little")
    with pytest.raises(InvalidSnapshotError, match="invalid frame"):
        parser.feed(bytes(data))


def test_log_index_is_parsed_only_from_snapshot_file_names() -> None:
    assert snapshot_index(snapshot_name(700)) == 700
    for name in (snapshot_name(700) + ".tmp", "snapshot-12", "wal-00000000000002bc", "snapshot-zzzzzzzzzzzzzzzz"):
        assert snapshot_index(name) is None
