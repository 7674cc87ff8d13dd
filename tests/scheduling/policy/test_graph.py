"""Tests for dependency cycles and `$result` references."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.scheduling.policy.graph import (
    Json,
    MissingResult,
    NestingTooDeepError,
    fill_results,
    find_cycle,
    rewrite_results,
)

EDGES = st.dictionaries(st.integers(0, 8), st.lists(st.integers(0, 9), max_size=3), max_size=9)


def reaches(after: dict[int, list[int]], start: int, goal: int) -> bool:
    """Return whether `start` depends on `goal`, directly or indirectly."""
    seen: set[int] = set()
    rest = list(after.get(start, []))
    while rest:
        at = rest.pop()
        if at == goal:
            return True
        if at not in seen:
            seen.add(at)
            rest += after.get(at, [])
    return False


@given(EDGES)
def test_cycle_detection_matches_reference_model(after: dict[int, list[int]]) -> None:
    assert bool(find_cycle(after)) == any(reaches(after, start, start) for start in after)


@given(EDGES)
def test_reported_cycle_follows_dependency_edges(after: dict[int, list[int]]) -> None:
    cycle = find_cycle(after)
    for waiting, waited_for in zip(cycle, cycle[1:] + cycle[:1], strict=True):
        assert waited_for in after[waiting]


@pytest.mark.slow
def test_long_chain_does_not_overflow_the_stack() -> None:
    chain: dict[int, list[int]] = {n: [n + 1] for n in range(100_000)}
    assert find_cycle(chain) == []
    assert len(find_cycle(chain | {100_000: [0]})) == 100_001


ARGS: Json = {
    "a": {"$result": "pay", "path": "receipt.lines.1"},
    "b": [{"$result": "ship"}, {"$result": "pay"}],
    "c": 1,
}


def test_nested_references_are_rewritten() -> None:
    renamed = rewrite_results(ARGS, {"pay": "01J"})
    assert renamed["b"] == [{"$result": "ship"}, {"$result": "01J"}]  # type: ignore[call-overload,index]
    assert rewrite_results(renamed, {"01J": "pay"}) == ARGS


def test_result_reference_is_replaced_by_value_at_its_path() -> None:
    results: dict[str, Json] = {"pay": {"receipt": {"lines": [1, 2]}}, "ship": None}
    filled = fill_results(ARGS, results)
    assert filled == {"a": 2, "b": [None, {"receipt": {"lines": [1, 2]}}], "c": 1}


@pytest.mark.parametrize("path", ["missing", "receipt.lines.2", "receipt.lines.x", "receipt.lines.-1", "receipt..x"])
def test_missing_path_error_names_the_path(path: str) -> None:
    with pytest.raises(MissingResult, match=path.replace(".", r"\.")):
        fill_results({"$result": "pay", "path": path}, {"pay": {"receipt": {"lines": [1, 2]}}})


def test_missing_result_error_names_the_task() -> None:
    with pytest.raises(MissingResult, match="pay"):
        fill_results([{"$result": "pay"}], {})


@pytest.mark.parametrize(
    "value", [{"$result": 1}, {"$result": "a", "path": 1}, {"$result": "a", "more": 1}, {"path": "a"}]
)
def test_arguments_that_only_resemble_result_references_are_not_substituted(value: Json) -> None:
    assert fill_results(value, {}) == value


def test_deeply_nested_arguments_are_rejected() -> None:
    value: Json = 1
    for _ in range(65):
        value = [value]
    with pytest.raises(NestingTooDeepError, match="64"):
        fill_results(value, {})


def test_result_reference_uses_its_fallback_value_if_result_or_path_is_missing() -> None:
    results: dict[str, Json] = {"a": {"n": 1}}
    assert fill_results({"$result": "a", "path": "n", "or": 0}, results) == 1
    assert fill_results([{"$result": "a", "path": "m", "or": 0}, {"$result": "b", "or": None}], results) == [0, None]
