"""Checks that `apply` handles every entry that it can decode, and applies no part of any other."""

from contextlib import suppress
from typing import get_args

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.codec import UndecodableError
from quorate.consensus.protocol.commands import (
    Claim,
    Command,
    Done,
    Finish,
    IdempotentCommand,
    LogEntry,
    Op,
    RetryTask,
    SetNamespace,
    SetResult,
    Submit,
)
from quorate.scheduling.model.task import Retry
from tests.consensus.fsm.harness import START_MS, LogHarness, check_invariants, encode, id_of, new


def busy() -> LogHarness:
    log = LogHarness()
    log.open()
    log.submit(new(1), new(2, after=(1,)), new(3, held=True))
    log.claim(1)
    return log


def assert_not_applied(log: LogHarness, entry: bytes) -> None:
    before = log.machine.dump()
    with pytest.raises(UndecodableError):
        log.raw(entry)
    assert log.machine.dump() == before


def after_valid_operation(log: LogHarness, op: object) -> bytes:
    return encode(LogEntry(log.elapsed + 1, 0, False, [log.op(Submit((new(9),))), msgspec.Raw(encode(op))]))


def with_extra_field(value: object) -> bytes:
    fields = msgspec.msgpack.decode(encode(value))
    return encode({**fields, "extra": 1} if isinstance(fields, dict) else [*fields, 1])


@given(st.binary(max_size=200))
def test_invalid_log_entry_is_not_applied(data: bytes) -> None:
    assert_not_applied(busy(), data)


@given(st.binary(max_size=200))
def test_entry_with_invalid_command_is_not_applied(data: bytes) -> None:
    log = busy()
    assert_not_applied(log, after_valid_operation(log, Op("x", 1, 1, 0, data)))


def test_entry_with_unknown_field_in_nested_bytes_is_not_applied() -> None:
    log = busy()
    retry = RetryTask(id_of(7), with_extra_field(log.task(1)))
    for command in (
        retry,
        IdempotentCommand("k", encode(retry)),
        IdempotentCommand("k", with_extra_field(Claim("a", 1, ()))),
        SetNamespace("shop", retry=with_extra_field(Retry())),
    ):
        assert_not_applied(log, after_valid_operation(log, Op("x", 1, 1, 0, encode(command))))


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


@given(JUNK)
def test_entry_with_invalid_operation_is_not_applied(junk: object) -> None:
    log = busy()
    assert_not_applied(log, after_valid_operation(log, junk))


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
    for op in ops:
        with suppress(UndecodableError):
            log.entry([msgspec.Raw(encode(op))])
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
    with suppress(UndecodableError):
        log.raw(bytes(entry))
    check_invariants(log.machine)
    log.wait(20_000)
    check_invariants(log.machine)


@pytest.mark.parametrize("depth", [17, 900, 1_000, 100_000])
def test_deeply_nested_entry_is_not_applied(depth: int) -> None:
    log = busy()
    deep = b"\x91" * depth + b"\x01"
    good = log.op(Submit((new(9),)))
    assert_not_applied(log, b"\x94\x01\x01\xc2\x92" + deep + bytes(good))
    assert_not_applied(log, b"\x95\x01\x01\xc2\x91" + bytes(good) + deep)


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
    machine.apply(3, 1, encode(LogEntry(0, 0, False, [])))
    with pytest.raises(ValueError, match="in order"):
        machine.apply(3, 1, b"")
