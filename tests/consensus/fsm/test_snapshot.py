"""Snapshots in slices."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.consensus.fsm import CorruptStateError, SnapshotRestore, StateMachine
from quorate.consensus.protocol.commands import OpenSession, PeerDescriptor, RaiseLevel
from quorate.consensus.protocol.levels import NEWEST
from tests.consensus.fsm.harness import LogHarness, check_invariants, new
from tests.consensus.fsm.traffic.generator import Traffic
from tests.formats.commands import command_schema


def chunks_of(machine: StateMachine, limit_bytes: int = 400) -> list[bytes]:
    walk = machine.begin_snapshot()
    return list(iter(lambda: walk.chunk(limit_bytes), None))


def restored(chunks: list[bytes]) -> StateMachine:
    restore = SnapshotRestore()
    for chunk in chunks:
        restore.feed(chunk)
    return restore.finish()


@pytest.mark.parametrize("seed", range(8))
@pytest.mark.parametrize("limit_bytes", [1, 700])
def test_a_walk_shows_the_state_at_its_cut_whatever_is_applied_meanwhile(seed: int, limit_bytes: int) -> None:
    made = Traffic(seed)
    for _ in range(150):
        made.step()
    for _ in range(3):
        machine = made.log.machine
        cut, state_hash, index = machine.dump(), machine.state_hash, machine.index
        walk = machine.begin_snapshot()
        chunks = []
        while (chunk := walk.chunk(limit_bytes)) is not None:
            chunks.append(chunk)
            made.step()
        copy = restored(chunks)
        assert copy.dump() == cut
        assert (copy.state_hash, copy.index) == (state_hash, index)
        check_invariants(copy)
        check_invariants(machine)


def test_a_snapshot_says_nothing_that_an_older_member_would_not_understand() -> None:
    """Until the level has risen a peer of the version before may have to install it."""
    told = {}
    for level in (1, 2):
        log = LogHarness(level)
        log.done(OpenSession("a", 1, 5_000, PeerDescriptor("", 4, ("h",))))
        (chunk,) = chunks_of(log.machine, 1 << 20)
        told[level] = dict(msgspec.msgpack.decode(chunk)[1])["sessions"][0][4]
        assert restored([chunk]).dump() == log.machine.dump()
    assert told[1] == told[2][: len(told[1])]
    assert len(told[1]) == len(command_schema(1).fields["SessionInfo"]) < len(told[2])


def test_chunks_are_about_as_long_as_asked() -> None:
    log = LogHarness()
    for number in range(1, 500):
        log.submit(new(number))
    chunks = chunks_of(log.machine, 2_000)
    assert max(map(len, chunks)) < 2_600
    assert len(chunks) > 20


def test_an_empty_machine_can_be_walked() -> None:
    assert restored(chunks_of(StateMachine())).dump() == StateMachine().dump()


def test_one_walk_at_a_time_and_a_closed_one_keeps_nothing() -> None:
    log = LogHarness()
    log.submit(new(1))
    walk = log.machine.begin_snapshot()
    with pytest.raises(RuntimeError, match="under way"):
        log.machine.begin_snapshot()
    walk.close()
    assert all(table._saved is None for table in log.machine._store.all())
    assert walk.chunk(100) is None
    check_invariants(log.machine)


def snapshot() -> list[bytes]:
    made = Traffic(3)
    for _ in range(120):
        made.step()
    return chunks_of(made.log.machine)


SNAPSHOT = snapshot()


@given(st.integers(0, len(SNAPSHOT) - 1))
def test_a_missing_or_repeated_chunk_is_noticed(position: int) -> None:
    for chunks in (SNAPSHOT[:position] + SNAPSHOT[position + 1 :], [*SNAPSHOT, SNAPSHOT[position]]):
        with pytest.raises(CorruptStateError):
            restored(chunks)


@given(st.data())
def test_a_changed_byte_is_noticed(data: st.DataObject) -> None:
    position = data.draw(st.integers(0, len(SNAPSHOT) - 1))
    chunk = bytearray(SNAPSHOT[position])
    at = data.draw(st.integers(0, len(chunk) - 1))
    chunk[at] ^= data.draw(st.integers(1, 255))
    damaged = [*SNAPSHOT[:position], bytes(chunk), *SNAPSHOT[position + 1 :]]
    try:
        copy = restored(damaged)
    except CorruptStateError:
        return
    # A byte that says the same in another way (a longer form of a number, say) may pass; another state may not.
    assert copy.dump() == restored(SNAPSHOT).dump()


@given(st.binary(max_size=100))
def test_bytes_that_are_no_chunk_are_noticed(data: bytes) -> None:
    restore = SnapshotRestore()
    try:
        restore.feed(data)
    except CorruptStateError:
        return
    with pytest.raises(CorruptStateError):
        restore.finish()


def test_a_snapshot_of_a_newer_version_is_refused_and_says_what_to_do() -> None:
    header, slices = msgspec.msgpack.decode(SNAPSHOT[0])
    header[0] = 99
    with pytest.raises(CorruptStateError, match=r"version 99, .* newer version of Quorate wrote it, start that"):
        SnapshotRestore().feed(msgspec.msgpack.encode([header, slices]))
    with pytest.raises(CorruptStateError, match="a table 'wishes', which this version does not know"):
        SnapshotRestore().feed(msgspec.msgpack.encode([None, [["wishes", [["a"]]]]]))


def test_a_version_that_is_too_old_for_a_state_does_not_begin_with_it() -> None:
    log = LogHarness()
    log.done(RaiseLevel(NEWEST + 1))
    with pytest.raises(CorruptStateError, match=f"feature level {NEWEST + 1}, .* newer version of Quorate wrote it"):
        restored(chunks_of(log.machine))


def test_nothing_at_all_is_no_snapshot() -> None:
    with pytest.raises(CorruptStateError, match="no header"):
        SnapshotRestore().finish()
