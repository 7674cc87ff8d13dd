"""Checks that the state machine stores only what it can read again, however large the numbers that it computes with.

The fixture `_read_back_records` fails a test as soon as a record is encoded that cannot be decoded.
"""

from functools import cache
from random import Random
from typing import Any

import msgspec
import pytest
from msgspec.inspect import Field, IntType, StructType, UnionType, type_info

from quorate.consensus.protocol.commands import Command
from quorate.scheduling.model.types import MAX_MS
from tests.consensus.fsm.fuzzer import generate_log
from tests.consensus.fsm.harness import LogHarness, check_invariants

MAXIMIZED_SHARE = 0.06
KEPT_FIELDS = ("incarnation", "fence", "lookup_index", "to")
"""A command with a wrong value in one of these is only rejected, or needs a newer release."""


@cache
def list_fields(kind: type[msgspec.Struct]) -> tuple[Field, ...]:
    info = type_info(kind)
    assert isinstance(info, StructType)
    return info.fields


def maximize(value: Any, rng: Random) -> Any:
    """Return a copy of a value in which some integer fields, at any depth, have the highest value of their type."""
    if isinstance(value, tuple):
        return tuple([maximize(item, rng) for item in value])
    if not isinstance(value, msgspec.Struct):
        return value
    changes = {}
    for field in list_fields(type(value)):
        kind = field.type.types[0] if isinstance(field.type, UnionType) else field.type
        changes[field.name] = maximize(getattr(value, field.name), rng)
        if isinstance(kind, IntType) and field.name not in KEPT_FIELDS and rng.random() < MAXIMIZED_SHARE:
            changes[field.name] = kind.le
    return msgspec.structs.replace(value, **changes)


class MaximizingHarness(LogHarness):
    def __init__(self, seed: int) -> None:
        super().__init__()
        self._rng = Random(seed)

    def op(self, command: Command, peer: str = "client", incarnation: int = 1) -> msgspec.Raw:
        return super().op(maximize(command, self._rng), peer, incarnation)


@pytest.mark.exhaustive
@pytest.mark.parametrize("seed", range(16))
def test_commands_with_the_largest_valid_numbers_leave_a_readable_state(seed: int) -> None:
    log = MaximizingHarness(seed)
    if seed % 2:
        log.wall_ms = log.elapsed = MAX_MS // 2
    check_invariants(generate_log(seed, log=log).machine)
