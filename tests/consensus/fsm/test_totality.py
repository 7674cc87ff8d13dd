"""Checks that no log data can make `apply` raise and that rejected commands change nothing."""

from typing import get_args

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.commands import (
    Claim,
    Command,
    Done,
    Finish,
    LogEntry,
    Op,
    SetResult,
    Submit,
    reject,
)
from tests.consensus.fsm.harness import START_MS, LogHarness, check_invariants, content, encode, id_of, new


def busy() -> LogHarness:
    log = LogHarness()
    log.open()
    log.submit(new(1), new(2, after=(1,)), new(3, held=True))
    log.claim(1)
    return log


@given(st.binary(max_size=200))
def test_invalid_log_entry_does_not_change_state(data: bytes) -> None:
    log = busy()
    before = content(log.machine)
    log.raw(data)
    assert content(log.machine) == before


@given(st.binary(max_size=200))
def test_invalid_command_is_rejected(data: bytes) -> None:
    log = busy()
    before = content(log.machine)
    change = log.entry([msgspec.Raw(encode(Op("x", 1, 1, 0, data)))])
    assert change.results == [("x", 1, 1, reject("malformed"))]
    assert content(log.machine) == before


JUNK = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(1 << 63), (1 << 64) - 1)
    | st.floats()
    | st.text()
    | st.binary(max_size=9),
    lambda inner: st.lists(inner, max_size=5) | st.dictionaries(st.text(max_size=3), inner, max_size=3),
    max_leaves=12,
)


@given(st.lists(JUNK, max_size=4))
def test_invalid_operations_are_skipped_and_valid_ones_applied(junk: list[object]) -> None:
    log = busy()
    ops = [msgspec.Raw(encode(item)) for item in junk]
    good = log.op(Submit((new(9),)))
    log.entry([*ops, good])
    assert id_of(9) in log.machine.tasks
    check_invariants(log.machine)


TAGS = st.sampled_from([item.__struct_config__.tag for item in get_args(Command)])
WORDS = st.sampled_from(["a", "h", "", id_of(1), id_of(2), id_of(3), id_of(4), "\x00", "é" * 300])
NUMBERS = st.sampled_from([0, 1, 2, 3, 999, 1000, 1 << 46, (1 << 46) + 1, 1 << 48, 1 << 62, (1 << 64) - 1, -1])
LEAVES = WORDS | NUMBERS | st.none() | st.booleans() | st.binary(max_size=4)
FIELDS = st.recursive(LEAVES, lambda inner: st.lists(inner, max_size=4), max_leaves=10)


@pytest.mark.slow
@given(st.lists(st.tuples(TAGS, st.lists(FIELDS, max_size=6)), max_size=6))
def test_arbitrary_command_fields_preserve_invariants(
    commands: list[tuple[str, list[object]]],
) -> None:
    log = busy()
    ops = [Op("x", 1, number, 0, encode([tag, *fields])) for number, (tag, fields) in enumerate(commands)]
    log.entry([msgspec.Raw(encode(op)) for op in ops])
    check_invariants(log.machine)
    log.wait(20_000)
    check_invariants(log.machine)


@given(st.data())
def test_corrupted_byte_in_entry_preserves_invariants(data: st.DataObject) -> None:
    log = busy()
    commands: list[Command] = [Submit((new(8, after=(1,)), new(9))), Claim("a", 1, ((id_of(2), 0),))]
    commands.append(Finish(id_of(1), 1, (SetResult(b"1"),)))
    log.elapsed += 1
    entry = bytearray(encode(LogEntry(log.elapsed, START_MS << 16, False, [log.op(command) for command in commands])))
    position = data.draw(st.integers(0, len(entry) - 1))
    entry[position] = data.draw(st.integers(0, 255))
    log.raw(bytes(entry))
    check_invariants(log.machine)
    log.wait(20_000)
    check_invariants(log.machine)


@pytest.mark.parametrize("depth", [17, 900, 1_000, 100_000])
def test_deeply_nested_entry_is_ignored(depth: int) -> None:
    log = busy()
    before = content(log.machine)
    deep = b"\x91" * depth + b"\x01"
    good = log.op(Submit((new(9),)))
    log.raw(b"\x94\x01\x01\xc2\x92" + deep + bytes(good))
    assert content(log.machine) == before
    log.raw(b"\x95\x01\x01\xc2\x91" + bytes(good) + deep)
    assert content(log.machine) == before


@pytest.mark.parametrize(("elapsed", "stamp"), [(1 << 46, 1 << 62), (0, 0)])
def test_clocks_accept_extreme_values_and_never_go_back(elapsed: int, stamp: int) -> None:
    log = busy()
    times = log.machine.elapsed, log.machine.stamp
    log.raw(encode(LogEntry(elapsed, stamp, False, [])))
    assert (log.machine.elapsed, log.machine.stamp) == (max(elapsed, times[0]), max(stamp, times[1]))
    log.entry([log.op(Submit((new(9, timeout_ms=1 << 46, not_before_ms=1 << 46),)))])
    check_invariants(log.machine)


def test_largest_accepted_numbers_can_be_stored() -> None:
    log = LogHarness()
    log.raw(encode(LogEntry(1 << 46, 1 << 62, False, [])))
    log.open(incarnation=1 << 48)
    log.submit(new(1, timeout_ms=1 << 46, deadline_ms=1 << 46))
    assert isinstance(log.do(Claim("a", 1 << 48, ((id_of(1), 0),))), Done)
    assert log.task(1).state == "running"
    check_invariants(log.machine)


def test_applying_same_log_index_twice_raises() -> None:
    machine = StateMachine()
    machine.apply(3, 1, b"")
    with pytest.raises(ValueError, match="in order"):
        machine.apply(3, 1, b"")
