"""Tests that the write-ahead log recovers flushed data, discards torn writes and detects corruption."""

import random
from collections.abc import Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.consensus.protocol.ports import Create, Write
from quorate.consensus.storage.wal import EMPTY, WriteAheadLog, segment_name
from quorate.consensus.storage.wal_format import INDEX_TERM, SECTOR, read_header, record_bytes
from quorate.consensus.storage.wal_recovery import CorruptWalError, ForeignWalError, RecoveredLog, recover
from tests.consensus.raft.lab_disk import LabDisk

SEGMENT = 4_096


class WalFixture:
    """A write-ahead log on an in-memory disk."""

    def __init__(self, disk: LabDisk | None = None) -> None:
        self.disk = disk or LabDisk(random.Random(0))
        self.wal = WriteAheadLog("lab", "disk", SEGMENT, self.read().tail)
        self.flush()

    def read(self) -> RecoveredLog:
        return recover(self.disk, "lab", "disk", covered=1, flushed=0)

    def flush(self) -> None:
        self.begin_flush()
        while self.disk.batches:
            self.disk.finish_batch()
        self.wal.flushed()

    def begin_flush(self) -> None:
        self.disk.submit(1, self.wal.take())

    def append(self, first: int, last: int, size: int = 20) -> "WalFixture":
        for index in range(first, last + 1):
            self.wal.append(index, 1, b"%d " % index + b"x" * size)
        return self

    @property
    def indexes(self) -> list[int]:
        return [index for _, index, _ in self.read().entries]

    def copy(self) -> "WalFixture":
        copy = object.__new__(WalFixture)
        copy.disk = LabDisk(random.Random(0))
        copy.disk.files = {name: bytearray(data) for name, data in self.disk.files.items()}
        return copy


def test_records_round_trip() -> None:
    fixture = WalFixture()
    fixture.wal.save_hard_state(3, "b")
    fixture.append(2, 9)
    fixture.wal.truncate(6, 1)
    fixture.wal.append(6, 3, b"other")
    fixture.flush()
    log = fixture.read()
    assert (log.base_index, log.base_term) == (1, 0)
    assert [entry[1:] for entry in log.entries] == [(2, 1), (3, 1), (4, 1), (5, 1), (6, 3)]
    assert log.entries[-1][0] == b"other"
    assert (log.tail.term, log.tail.vote) == (3, "b")


def test_segments_rotate_and_old_ones_can_be_dropped() -> None:
    fixture = WalFixture().append(2, 400, size=50)
    fixture.wal.save_hard_state(7, None)
    fixture.flush()
    names = fixture.disk.names()
    assert len(names) > 5
    assert fixture.indexes == list(range(2, 401))
    fixture.disk.submit(1, fixture.wal.drop_to(200))
    fixture.disk.finish_batch()
    assert len(fixture.disk.names()) < len(names)
    log = recover(fixture.disk, "lab", "disk", covered=200, flushed=0)
    assert 100 < log.base_index <= 200
    assert [index for _, index, _ in log.entries] == list(range(log.base_index + 1, 401))
    assert log.tail.term == 7


def test_interrupted_compaction_leaves_usable_log() -> None:
    original = WalFixture().append(2, 400, size=50)
    original.flush()
    removals = original.wal.drop_to(300)
    assert len(removals) > 3
    for done in range(len(removals) + 1):
        copy = original.copy()
        copy.disk.submit(1, removals[:done])
        copy.disk.finish_batch()
        log = recover(copy.disk, "lab", "disk", covered=300, flushed=0)
        assert log.base_index <= 300
        assert log.entries[-1][1] == 400


def test_restart_begins_new_segment_and_leaves_old_ones_unchanged() -> None:
    first = WalFixture().append(2, 5)
    first.flush()
    before = first.disk.read(segment_name(1))
    reopened = WalFixture(first.disk).append(6, 9)
    reopened.flush()
    assert first.disk.read(segment_name(1)) == before
    assert reopened.indexes == list(range(2, 10))


def test_oversized_entry_gets_larger_segment() -> None:
    fixture = WalFixture().append(2, 3).append(4, 4, size=5 * SEGMENT).append(5, 6)
    fixture.flush()
    assert fixture.indexes == [2, 3, 4, 5, 6]
    assert len(fixture.read().entries[2][0]) > 5 * SEGMENT


def test_next_segment_is_preallocated() -> None:
    fixture = WalFixture().append(2, 30, size=50)
    ahead = fixture.wal.take() + fixture.wal.preallocate()
    assert ahead[-1] == Create(segment_name(2), SEGMENT)
    assert fixture.wal.preallocate() == [], "once"
    fixture.append(31, 60, size=50)
    assert all(isinstance(op, Write) for op in fixture.wal.take())


# --- torn tails


def power_loss_states(fixture: WalFixture) -> Iterator[tuple[int, LabDisk]]:
    """Yield possible disk states after a power loss during the current flush."""
    for seed in range(200):
        disk = LabDisk(random.Random(seed))
        disk.files = {name: bytearray(data) for name, data in fixture.disk.files.items()}
        disk.batches.extend(fixture.disk.batches)
        disk.lose_power()
        yield seed, disk


@pytest.mark.slow
@pytest.mark.parametrize("size", [5, 100, 700, 3_000])
def test_recovery_drops_only_the_torn_write(size: int) -> None:
    fixture = WalFixture().append(2, 20)
    fixture.flush()
    fixture.append(21, 40, size)
    fixture.begin_flush()
    lengths = set()
    for seed, disk in power_loss_states(fixture):
        reopened = WalFixture(disk)
        indexes = reopened.indexes
        assert indexes[:19] == list(range(2, 21)), f"flushed entries were lost with seed {seed}"
        assert indexes == list(range(2, 2 + len(indexes))), f"the log has a gap with seed {seed}"
        lengths.add(len(indexes))
        last = indexes[-1]
        reopened.append(last + 1, last + 30, size=40)
        reopened.flush()
        assert WalFixture(disk).indexes == list(range(2, last + 31)), "discarded records must not reappear"
    assert len(lengths) > 1


def test_torn_write_can_span_segments_and_lose_a_header() -> None:
    fixture = WalFixture().append(2, 20)
    fixture.flush()
    fixture.append(21, 200, 100)
    fixture.begin_flush()
    dropped = 0
    for _, disk in power_loss_states(fixture):
        log = recover(disk, "lab", "disk", covered=1, flushed=0)
        assert [index for _, index, _ in log.entries][:19] == list(range(2, 21))
        dropped += log.tail.last_index < 200
    assert dropped > 50


@pytest.mark.parametrize("spare_bytes", [0, 8])
@pytest.mark.parametrize("is_flushed", [False, True])
def test_lost_end_of_a_full_segment_is_a_torn_write_unless_it_was_flushed(spare_bytes: int, is_flushed: bool) -> None:
    fixture = WalFixture().append(2, 2)
    fixture.flush()
    name, start = segment_name(1), fixture.read().tail.end
    fixture.wal.append(3, 1, b"x" * (SEGMENT - spare_bytes - start - record_bytes(INDEX_TERM.size)))
    fixture.append(4, 4).flush()
    assert read_header(fixture.disk.read(segment_name(2)), 2).previous_end == SEGMENT - spare_bytes  # type: ignore[union-attr]
    if is_flushed:
        fixture.append(5, 5).flush()
    fixture.disk.files[name][start:] = bytes(SEGMENT - start)
    if is_flushed:
        with pytest.raises(CorruptWalError, match="flushed records are missing"):
            fixture.read()
    else:
        assert fixture.indexes == [2]


def test_unflushed_data_is_rewritten_after_process_crash() -> None:
    """After `kill -9`, data can be readable from the page cache without being durable."""
    for seed in range(20):
        fixture = WalFixture(LabDisk(random.Random(seed))).append(2, 20)
        fixture.flush()
        fixture.append(21, 60)
        fixture.begin_flush()
        for op in fixture.disk.batches.popleft()[1]:
            fixture.disk._do(op)  # written; the process dies before the flush
        reopened = WalFixture(fixture.disk)
        assert reopened.indexes == list(range(2, 61))
        reopened.append(61, 61)
        reopened.flush()
        reopened.disk.lose_power()
        assert reopened.indexes == list(range(2, 62)), "the restarted process flushed these entries"


# --- corruption


def flushed_in_batches() -> WalFixture:
    fixture = WalFixture()
    for first in range(2, 120, 6):
        fixture.append(first, first + 5, size=60)
        fixture.flush()
    return fixture


def test_any_flipped_bit_is_detected() -> None:
    fixture = flushed_in_batches()
    rng = random.Random(5)
    for _ in range(400):
        copy = fixture.copy()
        name = rng.choice([name for name in copy.disk.names() if any(copy.disk.read(name))])
        offset = rng.randrange(len(copy.disk.read(name).rstrip(b"\0")))
        copy.disk.files[name][offset] ^= 1 << rng.randrange(8)
        with pytest.raises(CorruptWalError, match=f"{name} is corrupt at offset .* Never restore an image"):
            copy.read()


def test_zeroed_sector_in_flushed_data_is_reported_as_corruption() -> None:
    fixture = flushed_in_batches()
    for name in [name for name in fixture.disk.names() if any(fixture.disk.read(name))]:
        last = name == segment_name(len(fixture.wal.segments))
        used = len(fixture.disk.read(name).rstrip(b"\0"))
        for start in range(0, used - (2 * SECTOR if last else 0), SECTOR):
            copy = fixture.copy()
            copy.disk.files[name][start : start + SECTOR] = bytes(SECTOR)
            with pytest.raises(CorruptWalError) as refused:
                copy.read()
            assert str(refused.value).startswith(f"{name} is corrupt")


def test_missing_middle_segment_is_detected() -> None:
    fixture = flushed_in_batches()
    assert len(fixture.wal.segments) >= 3
    del fixture.disk.files[segment_name(2)]
    assert fixture.read().base_index > 1, "the caller detects the gap from the base index"


def test_entry_consisting_of_zero_bytes_is_not_mistaken_for_torn_write() -> None:
    fixture = WalFixture().append(2, 3)
    fixture.wal.append(4, 1, bytes(3_000))
    fixture.flush()
    assert fixture.read().entries[-1] == (bytes(3_000), 4, 1)
    name = segment_name(1)
    offset = record_bytes(0) + 2_000
    fixture.disk.files[name][offset] ^= 1
    with pytest.raises(CorruptWalError, match="checksum"):
        fixture.read()


def test_segment_header_length_is_covered_by_checksum() -> None:
    fixture = WalFixture().append(2, 3)
    fixture.flush()
    for bit in range(32):
        copy = fixture.copy()
        copy.disk.files[segment_name(1)][8 + bit // 8] ^= 1 << bit % 8
        with pytest.raises(CorruptWalError, match="header of the file fails its checksum"):
            copy.read()


def test_segments_of_another_disk_or_cluster_are_rejected() -> None:
    fixture = WalFixture().append(2, 3)
    fixture.flush()
    with pytest.raises(ForeignWalError, match="Move the file back"):
        recover(fixture.disk, "lab", "another disk", covered=1, flushed=0)
    with pytest.raises(ForeignWalError, match="cluster 'lab'"):
        recover(fixture.disk, "prod", "disk", covered=1, flushed=0)


def test_empty_directory_gives_empty_log() -> None:
    log = recover(LabDisk(random.Random(0)), "lab", "disk", covered=1, flushed=0)
    assert (log.base_index, log.entries, log.tail) == (1, [], EMPTY)


@given(
    st.lists(
        st.one_of(
            st.tuples(st.just("append"), st.binary(max_size=1_500)),
            st.tuples(st.just("truncate"), st.integers(0, 30)),
            st.tuples(st.just("promise"), st.integers(1, 9)),
            st.tuples(st.just("flush"), st.none()),
            st.tuples(st.just("restart"), st.none()),
        ),
        max_size=60,
    )
)
def test_random_operations_match_list_model(history: list[tuple[str, object]]) -> None:
    fixture, log, term = WalFixture(), [(b"", 1, 0)], 0
    for kind, value in history:
        if kind == "append" and isinstance(value, bytes):
            log.append((value, log[-1][1] + 1, term))
            fixture.wal.append(*log[-1][1:], value)
        elif kind == "truncate" and isinstance(value, int) and log[-1][1] - value > 1:
            del log[-value - 1 :]
            fixture.wal.truncate(log[-1][1] + 1, log[-1][2])
        elif kind == "promise" and isinstance(value, int):
            term = max(term, value)
            fixture.wal.save_hard_state(term, None)
        elif kind == "flush":
            fixture.flush()
        elif kind == "restart":
            fixture.flush()
            fixture = WalFixture(fixture.disk)
    fixture.flush()
    assert fixture.read().entries == log[1:]
    assert fixture.read().tail.term == term
