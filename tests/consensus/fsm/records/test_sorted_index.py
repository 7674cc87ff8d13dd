"""Values in ascending order are what `sorted` would give, whether they are few or many."""

from random import Random

import pytest

from quorate.consensus.fsm.records import sorted_index
from quorate.consensus.fsm.records.sorted_index import SortedIndex, UniqueSortedIndex

HIGHEST = 60
"""Few enough that a value often comes again after it has gone."""


@pytest.mark.parametrize("seed", range(20))
def test_it_is_a_sorted_list(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """With so little room at hand that values move to and fro all the time."""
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
        assert values.head is head, "who holds it would never hear of a first value again"
        assert head == model[: len(head)]
        assert bool(head) == bool(model)
        assert values.bisect_left(value) == sum(one < value for one in model)
        assert [values[at] for at in range(-len(model), len(model))] == model * 2
        low, high = sorted((value, random.randrange(HIGHEST)))
        assert list(values.irange(low, high)) == [one for one in model if low <= one <= high]
        assert list(values.irange(low, None)) == [one for one in model if low <= one]
        assert list(values.irange(None, high, reverse=True)) == [one for one in model[::-1] if one <= high]
        assert list(values.irange(low, high, (False, False))) == [one for one in model if low < one < high]


def test_a_set_has_each_value_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sorted_index, "MAX_HEAD_SIZE", 6)
    monkeypatch.setattr(sorted_index, "REFILL_SIZE", 3)
    random = Random(1)
    values: UniqueSortedIndex[int] = UniqueSortedIndex()
    model: set[int] = set()
    for _ in range(3_000):
        some = random.sample(range(HIGHEST), 2)
        if random.random() < 0.5:
            values.update(some)
            model.update(some)
        else:
            values.discard(some[0])
            model.discard(some[0])
        assert list(values) == sorted(model)
        assert (some[1] in values) == (some[1] in model)


def test_very_many_come_and_go_in_their_order() -> None:
    """As ready tasks do: the first goes while others come behind the last."""
    values: SortedIndex[int] = SortedIndex()
    for value in range(200_000):
        values.add(value)
    for value in range(20_000):
        assert values.head[0] == value
        values.remove(value)
        values.add(200_000 + value)
    assert (len(values), values[0], values[-1]) == (200_000, 20_000, 219_999)


def test_to_remove_what_is_not_there_takes_no_other_away() -> None:
    values = UniqueSortedIndex[int]()
    values.update([1, 3])
    with pytest.raises(ValueError, match="not in list"):
        values.remove(2)
    assert list(values) == [1, 3]
