"""Tests for incremental snapshots and restore."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.consensus.fsm import CorruptStateError, SnapshotRestore, StateMachine
from quorate.consensus.protocol.commands import RaiseLevel
from quorate.consensus.protocol.levels import NEWEST
from tests.consensus.fsm.fuzzer import Fuzzer, generate_log
from tests.consensus.fsm.harness import LogHarness, check_invariants, new


def chunks_of(machine: StateMachine, limit_bytes: int = 400) -> list[bytes]:
    writer = machine.begin_snapshot()
    return list(iter(lambda: writer.chunk(limit_bytes), None))


def restored(chunks: list[bytes]) -> StateMachine:
    restore = SnapshotRestore()
    for chunk in chunks:
        restore.feed(chunk)
    return restore.finish()


@pytest.mark.exhaustive
@pytest.mark.parametrize("seed", range(8))
@pytest.mark.parametrize("limit_bytes", [1, 700])
def test_snapshot_is_consistent_while_entries_are_applied(seed: int, limit_bytes: int) -> None:
    fuzzer = Fuzzer(seed, LogHarness())
    for _ in range(150):
        fuzzer.step()
    for _ in range(3):
        machine = fuzzer.machine
        expected, state_hash, index = machine.dump(), machine.state_hash, machine.index
        writer = machine.begin_snapshot()
        chunks = []
        while (chunk := writer.chunk(limit_bytes)) is not None:
            chunks.append(chunk)
            fuzzer.step()
        copy = restored(chunks)
        assert copy.dump() == expected
        assert (copy.state_hash, copy.index) == (state_hash, index)
        check_invariants(copy)
        check_invariants(machine)


def test_chunks_respect_size_limit() -> None:
    log = LogHarness()
    for number in range(1, 500):
        log.submit(new(number))
    chunks = chunks_of(log.machine, 2_000)
    assert max(map(len, chunks)) < 2_600
    assert len(chunks) > 20


def test_empty_state_can_be_snapshotted() -> None:
    assert restored(chunks_of(StateMachine())).dump() == StateMachine().dump()


def test_only_one_snapshot_runs_at_a_time_and_closing_it_frees_copied_records() -> None:
    log = LogHarness()
    log.submit(new(1))
    writer = log.machine.begin_snapshot()
    with pytest.raises(RuntimeError, match="in progress"):
        log.machine.begin_snapshot()
    writer.close()
    assert all(table._saved is None for table in log.machine._store.tables.values())
    assert writer.chunk(100) is None
    check_invariants(log.machine)


SNAPSHOT = chunks_of(generate_log(3, 120).machine)


@given(st.integers(0, len(SNAPSHOT) - 1))
def test_restore_detects_missing_or_repeated_chunk(position: int) -> None:
    for chunks in (SNAPSHOT[:position] + SNAPSHOT[position + 1 :], [*SNAPSHOT, SNAPSHOT[position]]):
        with pytest.raises(CorruptStateError):
            restored(chunks)


@given(st.data())
def test_restore_detects_corrupted_byte(data: st.DataObject) -> None:
    position = data.draw(st.integers(0, len(SNAPSHOT) - 1))
    chunk = bytearray(SNAPSHOT[position])
    offset = data.draw(st.integers(0, len(chunk) - 1))
    chunk[offset] ^= data.draw(st.integers(1, 255))
    damaged = [*SNAPSHOT[:position], bytes(chunk), *SNAPSHOT[position + 1 :]]
    try:
        copy = restored(damaged)
    except CorruptStateError:
        return
    # An equivalent encoding may be accepted, but the restored state must be the same.
    assert copy.dump() == restored(SNAPSHOT).dump()


@given(st.binary(max_size=100))
def test_restore_rejects_arbitrary_bytes(data: bytes) -> None:
    restore = SnapshotRestore()
    try:
        restore.feed(data)
    except CorruptStateError:
        return
    with pytest.raises(CorruptStateError):
        restore.finish()


def test_restore_rejects_newer_format() -> None:
    header, slices = msgspec.msgpack.decode(SNAPSHOT[0])
    header[0] = 99
    with pytest.raises(CorruptStateError, match=r"version 99, .* newer version of Quorate wrote it, so upgrade"):
        SnapshotRestore().feed(msgspec.msgpack.encode([header, slices]))
    with pytest.raises(CorruptStateError, match="unknown table 'future'"):
        SnapshotRestore().feed(msgspec.msgpack.encode([None, [["future", [["a"]]]]]))


def test_restore_rejects_unsupported_feature_level() -> None:
    log = LogHarness()
    log.done(RaiseLevel(NEWEST + 1))
    with pytest.raises(CorruptStateError, match=f"feature level {NEWEST + 1}, .* newer version of Quorate wrote it"):
        restored(chunks_of(log.machine))


def test_restore_rejects_empty_input() -> None:
    with pytest.raises(CorruptStateError, match="no header"):
        SnapshotRestore().finish()
