"""Tests for ranking peers by rendezvous hashing."""

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from quorate.scheduling.model import ulid
from quorate.scheduling.model.task import TaskId
from quorate.scheduling.placement.affinity import rank

PEERS = st.dictionaries(st.sampled_from("abcdefg"), st.integers(-1, 3), min_size=1)
TASKS = [ulid.make(n, n * 977) for n in range(3_000)]


@given(st.builds(ulid.make, st.integers(0, 1 << 40), st.integers(0, 1 << 79)), PEERS)
def test_ranking_is_independent_of_input_order(task: TaskId, free: dict[str, int]) -> None:
    assert rank(task, free) == rank(task, dict(reversed(free.items())))
    assert sorted(rank(task, free)) == sorted(free)


@given(st.builds(ulid.make, st.integers(0, 1 << 40), st.integers(0, 1 << 79)), PEERS)
def test_peers_with_a_free_slot_come_first(task: TaskId, free: dict[str, int]) -> None:
    full = [free[peer] <= 0 for peer in rank(task, free)]
    assert full == sorted(full)


def test_tasks_spread_evenly_over_equal_peers() -> None:
    first_choices = Counter(rank(task, {"a": 1, "b": 1, "c": 1})[0] for task in TASKS)
    assert all(900 < count < 1_100 for count in first_choices.values())


def test_removing_a_peer_moves_only_its_tasks() -> None:
    for task in TASKS[:300]:
        before = rank(task, {"a": 1, "b": 1, "c": 1})
        assert rank(task, {"a": 1, "b": 1}) == [peer for peer in before if peer != "c"]
