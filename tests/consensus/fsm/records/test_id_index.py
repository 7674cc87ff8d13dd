"""Compares `IdIndex` with a plain dict."""

from random import Random

import pytest

from quorate.consensus.fsm.records import sorted_index
from quorate.consensus.fsm.records.sorted_index import IdIndex
from quorate.scheduling.model.task import TaskId


@pytest.mark.exhaustive
@pytest.mark.parametrize("seed", range(10))
def test_id_index_matches_dict(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sorted_index, "MAX_CHUNK_SIZE", 6)
    monkeypatch.setattr(sorted_index, "MIN_CHUNK_SIZE", 2)
    random = Random(seed)
    index = IdIndex()
    model: dict[int, TaskId] = {}
    for step in range(1_200):
        number, task = random.randrange(-30, 30), TaskId(str(step))
        is_growing = step // 300 % 2 == 0
        if random.random() < (0.9 if is_growing else 0.05):
            assert index.add(number, task) == (number not in model)
            model.setdefault(number, task)
        else:
            index.discard(number, task)
            assert index.size == len(model), "a number that belongs to another task must stay"
            index.discard(number, model.pop(number, task))
        probe = random.randrange(-32, 32)
        assert (index.size, index.get(probe)) == (len(model), model.get(probe))
        assert list(index.above(probe)) == [model[key] for key in sorted(model) if key > probe]
        assert list(index.below(probe)) == [model[key] for key in sorted(model, reverse=True) if key < probe]
