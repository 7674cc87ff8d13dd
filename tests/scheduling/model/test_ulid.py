"""Tests for ULID task IDs."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.scheduling.model import ulid

WALL = st.integers(0, (1 << 48) - 1)
RANDOMNESS = st.integers(0, (1 << 80) - 1)


@given(WALL, RANDOMNESS)
def test_id_is_valid_and_preserves_its_timestamp(wall_ms: int, randomness: int) -> None:
    task = ulid.make(wall_ms, randomness)
    assert ulid.is_task_id(task)
    assert sum(ulid.ALPHABET.index(each) << 5 * n for n, each in enumerate(reversed(task[:10]))) == wall_ms


@given(st.tuples(WALL, RANDOMNESS), st.tuples(WALL, RANDOMNESS))
def test_ids_sort_by_time_then_randomness(one: tuple[int, int], other: tuple[int, int]) -> None:
    assert (ulid.make(*one) < ulid.make(*other)) == (one < other)


def test_encoding_matches_ulid_specification() -> None:
    assert ulid.make(1469918176385, 0).startswith("01ARYZ6S41")


def test_derived_ids_are_deterministic_and_distinct() -> None:
    parent = ulid.make(5, 7)
    assert ulid.derive(parent, 0) == ulid.derive(parent, 0)
    assert len({ulid.derive(parent, nth) for nth in range(1000)}) == 1000


@pytest.mark.parametrize(
    "text", ["", "0" * 25, "0" * 27, "8" + "0" * 25, "0" * 25 + "u", "0" * 25 + "I", "0" * 25 + "٣"]
)
def test_malformed_id_is_rejected(text: str) -> None:
    assert not ulid.is_task_id(text)


@pytest.mark.parametrize(("wall_ms", "randomness"), [(-1, 0), (1 << 48, 0), (0, -1), (0, 1 << 80)])
def test_out_of_range_components_are_rejected(wall_ms: int, randomness: int) -> None:
    with pytest.raises(ValueError, match="48 and 80 bits"):
        ulid.make(wall_ms, randomness)
