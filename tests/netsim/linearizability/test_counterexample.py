"""The shortest part proves that the whole history has no order, and nothing of it can be left out."""

import random
from collections.abc import Iterator

import msgspec
import pytest
from hypothesis import given

from quorate.netsim.linearizability import MODELS, NEVER, Counterexample, SearchBudget, SequentialModel, check
from quorate.netsim.linearizability.counterexample import check_key, since, until
from quorate.netsim.linearizability.operation import HistoryOperation
from quorate.netsim.linearizability.search import search
from tests.netsim.linearizability import brute_force, generators

kinds = pytest.mark.parametrize("kind", generators.KINDS)
LONGEST_FOR_BRUTE_FORCE = 5
"""Operations; the orders of more are too many to try often."""


def relevant_states(model: SequentialModel, operations: tuple[HistoryOperation, ...]) -> Iterator[object]:
    """All that could matter to such operations: what they put in or show, one value more, and who may hold a lock."""
    yield model.initial
    if model.name == "lock":
        yield from (model.step(model.initial, each) for each in operations if each.f == "acquire")
        yield from (
            model.step(model.initial, msgspec.structs.replace(each, f="acquire", result=None)) for each in operations
        )
        return
    yield "some other value"
    for each in operations:
        yield from (
            each.argument if each.f == "cas" and isinstance(each.argument, tuple) else (each.argument, each.result)
        )


def generate_counterexample(kind: str, chance: random.Random) -> Counterexample:
    """Of a history with changed answers, of which some at last have no order."""
    model = MODELS[generators.KINDS[kind][0]]
    while True:
        operations = generators.valid_history(kind, chance, chance.randrange(4, 30), 3, chance.choice([0.0, 0.05]))
        for _ in range(4):
            operations = generators.mutate_result(operations, chance)
        verdict = check(operations, model, SearchBudget())
        if verdict.result == "not linearizable":
            assert verdict.counterexample is not None
            return verdict.counterexample


@kinds
@given(chance=generators.rngs())
def test_the_shortest_part_has_no_order_by_itself(kind: str, chance: random.Random) -> None:
    """Not from the beginning, or (where it says so) not from any state."""
    part = generate_counterexample(kind, chance)
    model = MODELS[generators.KINDS[kind][0]]
    starts = list(relevant_states(model, part.operations)) if part.from_any_state else [model.initial]
    assert all(search(part.operations, model, start, SearchBudget()).order is None for start in starts)
    if len(part.operations) <= LONGEST_FOR_BRUTE_FORCE:
        assert not brute_force.has_order(part.operations, model, starts)


@kinds
@given(chance=generators.rngs())
def test_nothing_of_the_shortest_part_can_be_left_out(kind: str, chance: random.Random) -> None:
    """... with what rests on it; what nobody can prove to be needless stays."""
    part = generate_counterexample(kind, chance)
    assert part.is_minimal
    model = MODELS[generators.KINDS[kind][0]]
    start = model.wildcard_state if part.from_any_state else model.initial
    for each in part.operations:
        gone = model.removal_set({each.call}, part.operations)
        rest = [other for other in part.operations if other.call not in gone]
        assert not gone or check_key(rest, model, start, SearchBudget()).has_order


@kinds
@given(chance=generators.rngs())
def test_what_is_taken_away_never_takes_an_order_away(kind: str, chance: random.Random) -> None:
    """The ways of shortening leave a linearizable history linearizable: else a part would prove nothing."""
    model = MODELS[generators.KINDS[kind][0]]
    operations = generators.valid_history(kind, chance, chance.randrange(2, 12), 3, chance.choice([0.0, 0.1]))
    chosen = {each.call for each in operations if chance.random() < 0.4}
    gone = model.removal_set(chosen, operations)
    rest = [each for each in operations if each.call not in gone]
    assert check_key(rest, model, model.initial, SearchBudget()).has_order
    at = chance.randrange(1, 40)
    assert check_key(until(operations, at), model, model.initial, SearchBudget()).has_order
    if model.wildcard_state is not None:
        assert check_key(operations, model, model.wildcard_state, SearchBudget()).has_order
        assert check_key(since(operations, at), model, model.wildcard_state, SearchBudget()).has_order


@kinds
@given(chance=generators.rngs())
def test_the_longest_order_works_and_the_next_operation_does_not_fit(kind: str, chance: random.Random) -> None:
    part = generate_counterexample(kind, chance)
    model = MODELS[generators.KINDS[kind][0]]
    start = model.wildcard_state if part.from_any_state else model.initial
    assert part.stuck is not None
    assert part.stuck.ret < NEVER
    assert brute_force.respects_real_time(part.order)
    assert brute_force.is_valid_order(part.order, model, start)
    assert not brute_force.is_valid_order((*part.order, part.stuck), model, start) or part.stuck.ret < max(
        each.call for each in part.order
    )
    earlier = {each.call for each in part.operations if each.ret < part.stuck.ret}
    assert earlier <= {each.call for each in part.order}


def test_a_stale_read_in_a_long_history_is_told_in_two_operations() -> None:
    operations = generators.valid_history("register, unique values", random.Random(5), 3_000, 1, 0.0)
    writes = [each for each in operations if each.f == "write"]
    last = operations[-1]
    stale = HistoryOperation(99, "read", None, None, writes[100].argument, last.ret + 1, last.ret + 2)
    verdict = check([*operations, stale], MODELS["register"], SearchBudget())
    assert verdict.counterexample is not None
    assert verdict.counterexample.from_any_state
    assert len(verdict.counterexample.operations) == 2
    assert verdict.counterexample.stuck == stale


def test_with_no_budget_left_the_part_says_that_it_may_not_be_the_shortest() -> None:
    operations = generators.valid_history("cas-register", random.Random(2), 300, 4, 0.0)
    operations.append(HistoryOperation(99, "read", None, None, "never", 10_000, 10_001))
    model = MODELS["cas-register"]
    verdict = check(operations, model, SearchBudget(steps=3_000))
    assert verdict.counterexample is not None
    from quorate.netsim.linearizability.counterexample import minimize

    hasty = minimize(operations, operations[-1], model, SearchBudget(seconds=0.0))
    assert not hasty.is_minimal
    assert len(hasty.operations) > len(verdict.counterexample.operations)
