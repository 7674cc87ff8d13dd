"""Tests that a reported counterexample really is not linearizable and contains no unnecessary operation."""

import random
from collections.abc import Iterator

import pytest
from hypothesis import given

from quorate.netsim.linearizability import MODELS, SearchBudget, SequentialModel, check
from quorate.netsim.linearizability.check import Counterexample, check_key, since, until
from quorate.netsim.linearizability.model import NEVER, HistoryOperation
from quorate.netsim.linearizability.search import search
from tests.netsim.linearizability import brute_force, generators

kinds = pytest.mark.parametrize("kind", generators.KINDS)
LONGEST_FOR_BRUTE_FORCE = 5
"""The longest history for which brute force is fast enough."""


def relevant_states(model: SequentialModel, operations: tuple[HistoryOperation, ...]) -> Iterator[object]:
    """Yield the start states worth trying: the model's initial state and states derived from the operations."""
    yield model.initial
    yield "some other value"
    for op in operations:
        yield from (op.argument if op.f == "cas" and isinstance(op.argument, tuple) else (op.argument, op.result))


def generate_counterexample(kind: str, rng: random.Random) -> Counterexample:
    """Corrupt random histories until one is not linearizable, and return its counterexample."""
    model = MODELS[generators.KINDS[kind][0]]
    while True:
        operations = generators.valid_history(kind, rng, rng.randrange(4, 30), 3, rng.choice([0.0, 0.05]))
        for _ in range(4):
            operations = generators.mutate_result(operations, rng)
        verdict = check(operations, model, SearchBudget())
        if verdict.result == "not linearizable":
            assert verdict.counterexample is not None
            return verdict.counterexample


@pytest.mark.exhaustive
@kinds
@given(rng=generators.rngs())
def test_counterexample_is_not_linearizable(kind: str, rng: random.Random) -> None:
    counterexample = generate_counterexample(kind, rng)
    model = MODELS[generators.KINDS[kind][0]]
    starts = (
        list(relevant_states(model, counterexample.operations)) if counterexample.from_any_state else [model.initial]
    )
    assert all(search(counterexample.operations, model, start, SearchBudget()).order is None for start in starts)
    if len(counterexample.operations) <= LONGEST_FOR_BRUTE_FORCE:
        assert not brute_force.has_order(counterexample.operations, model, starts)


@pytest.mark.exhaustive
@kinds
@given(rng=generators.rngs())
def test_counterexample_is_minimal(kind: str, rng: random.Random) -> None:
    counterexample = generate_counterexample(kind, rng)
    assert counterexample.is_minimal
    model = MODELS[generators.KINDS[kind][0]]
    start = model.wildcard_state if counterexample.from_any_state else model.initial
    for op in counterexample.operations:
        removed = model.removal_set({op.call}, counterexample.operations)
        rest = [other for other in counterexample.operations if other.call not in removed]
        assert not removed or check_key(rest, model, start, SearchBudget()).has_order


@kinds
@given(rng=generators.rngs())
def test_shrinking_steps_never_make_a_linearizable_history_non_linearizable(kind: str, rng: random.Random) -> None:
    model = MODELS[generators.KINDS[kind][0]]
    operations = generators.valid_history(kind, rng, rng.randrange(2, 12), 3, rng.choice([0.0, 0.1]))
    chosen = {op.call for op in operations if rng.random() < 0.4}
    removed = model.removal_set(chosen, operations)
    rest = [op for op in operations if op.call not in removed]
    assert check_key(rest, model, model.initial, SearchBudget()).has_order
    at = rng.randrange(1, 40)
    assert check_key(until(operations, at), model, model.initial, SearchBudget()).has_order
    if model.wildcard_state is not None:
        assert check_key(operations, model, model.wildcard_state, SearchBudget()).has_order
        assert check_key(since(operations, at), model, model.wildcard_state, SearchBudget()).has_order


@kinds
@given(rng=generators.rngs())
def test_counterexample_shows_the_operations_that_were_linearized_before_the_failing_one(
    kind: str, rng: random.Random
) -> None:
    counterexample = generate_counterexample(kind, rng)
    model = MODELS[generators.KINDS[kind][0]]
    start = model.wildcard_state if counterexample.from_any_state else model.initial
    assert counterexample.stuck is not None
    assert counterexample.stuck.ret < NEVER
    assert brute_force.respects_real_time(counterexample.order)
    assert brute_force.is_valid_order(counterexample.order, model, start)
    assert not brute_force.is_valid_order(
        (*counterexample.order, counterexample.stuck), model, start
    ) or counterexample.stuck.ret < max(op.call for op in counterexample.order)
    earlier = {op.call for op in counterexample.operations if op.ret < counterexample.stuck.ret}
    assert earlier <= {op.call for op in counterexample.order}


def test_stale_read_in_long_history_shrinks_to_two_operations() -> None:
    operations = generators.valid_history("register, unique values", random.Random(5), 3_000, 1, 0.0)
    writes = [op for op in operations if op.f == "write"]
    last = operations[-1]
    stale = HistoryOperation(99, "read", None, None, writes[100].argument, last.ret + 1, last.ret + 2)
    verdict = check([*operations, stale], MODELS["register"], SearchBudget())
    assert verdict.counterexample is not None
    assert verdict.counterexample.from_any_state
    assert len(verdict.counterexample.operations) == 2
    assert verdict.counterexample.stuck == stale


def test_counterexample_is_marked_non_minimal_when_search_budget_runs_out() -> None:
    operations = generators.valid_history("cas-register", random.Random(2), 300, 4, 0.0)
    operations.append(HistoryOperation(99, "read", None, None, "never", 10_000, 10_001))
    model = MODELS["cas-register"]
    verdict = check(operations, model, SearchBudget(steps=3_000))
    assert verdict.counterexample is not None
    from quorate.netsim.linearizability.check import minimize

    unminimized = minimize(operations, operations[-1], model, SearchBudget(seconds=0.0))
    assert not unminimized.is_minimal
    assert len(unminimized.operations) > len(verdict.counterexample.operations)
