"""Tests for ranking peers by rendezvous hashing."""

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from quorate.scheduling.model import ulid
from quorate.scheduling.model.task import TaskId
from quorate.scheduling.placement.strategies import affinity, by_affinity

PEERS = st.lists(st.sampled_from("abcdefg"), min_size=1, unique=True)
TASKS = [ulid.make(n, n * 977) for n in range(3_000)]


@given(st.builds(ulid.make, st.integers(0, 1 << 40), st.integers(0, 1 << 79)), PEERS)
def test_ranking_is_independent_of_input_order(task: TaskId, peers: list[str]) -> None:
    assert by_affinity(task, peers) == by_affinity(task, reversed(peers))
    assert sorted(by_affinity(task, peers)) == sorted(peers)


@given(st.builds(ulid.make, st.integers(0, 1 << 40), st.integers(0, 1 << 79)), PEERS)
def test_peers_are_ranked_by_descending_affinity(task: TaskId, peers: list[str]) -> None:
    weights = [affinity(task, peer) for peer in by_affinity(task, peers)]
    assert weights == sorted(weights, reverse=True)


def test_tasks_spread_evenly_over_equal_peers() -> None:
    first_choices = Counter(by_affinity(task, ["a", "b", "c"])[0] for task in TASKS)
    assert all(900 < count < 1_100 for count in first_choices.values())


def test_removing_a_peer_moves_only_its_tasks() -> None:
    for task in TASKS[:300]:
        before = by_affinity(task, ["a", "b", "c"])
        assert by_affinity(task, ["a", "b"]) == tuple(peer for peer in before if peer != "c")
