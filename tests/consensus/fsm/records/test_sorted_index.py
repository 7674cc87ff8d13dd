"""Compares `SortedIndex` with a plain sorted list."""

from random import Random

import pytest

from quorate.consensus.fsm.records import sorted_index
from quorate.consensus.fsm.records.sorted_index import SortedIndex, SortedSet

HIGHEST = 60
"""A small value range, so that removed values are often added again."""


@pytest.mark.exhaustive(fast=2)
@pytest.mark.parametrize("seed", range(20))
def test_sorted_index_matches_sorted_list(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """`SortedIndex` keeps its smallest values in a separate list, the head.

    This test makes the head tiny, so that values often move into and out of it.
    """
    monkeypatch.setattr(sorted_index, "MAX_HEAD_SIZE", 6)
    monkeypatch.setattr(sorted_index, "REFILL_SIZE", 3)
    random = Random(seed)
    values: SortedIndex[int] = SortedIndex()
    model: list[int] = []
    head = values.head
    for _ in range(600):
        value = random.randrange(HIGHEST)
        if value in model:
            values.remove(value)
            model.remove(value)
        elif random.random() < 0.7:
            values.add(value)
            model = sorted([*model, value])
        assert (list(values), len(values)) == (model, len(model))
        assert values.head is head, "the head list must never be replaced"
        assert head == model[: len(head)]
        assert bool(head) == bool(model)
        assert values.bisect_left(value) == sum(item < value for item in model)
        assert [values[position] for position in range(-len(model), len(model))] == model * 2
        low, high = sorted((value, random.randrange(HIGHEST)))
        assert list(values.irange(low, high)) == [item for item in model if low <= item <= high]
        assert list(values.irange(low, None)) == [item for item in model if low <= item]
        assert list(values.irange(None, high, reverse=True)) == [item for item in model[::-1] if item <= high]


def test_unique_index_matches_set(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sorted_index, "MAX_HEAD_SIZE", 6)
    monkeypatch.setattr(sorted_index, "REFILL_SIZE", 3)
    random = Random(1)
    values: SortedSet[int] = SortedSet()
    model: set[int] = set()
    for _ in range(3_000):
        value = random.randrange(HIGHEST)
        if random.random() < 0.5:
            values.include(value, True)
            model.add(value)
        else:
            values.include(value, False)
            model.discard(value)
        assert list(values) == sorted(model)


def test_large_index_keeps_order_under_fifo_use() -> None:
    values: SortedIndex[int] = SortedIndex()
    for value in range(200_000):
        values.add(value)
    for value in range(20_000):
        assert values.head[0] == value
        values.remove(value)
        values.add(200_000 + value)
    assert (len(values), values[0], values[-1]) == (200_000, 20_000, 219_999)


def test_removing_absent_value_raises_and_changes_nothing() -> None:
    values = SortedSet[int]()
    values.add(1)
    values.add(3)
    with pytest.raises(ValueError, match="not in list"):
        values.remove(2)
    assert list(values) == [1, 3]
