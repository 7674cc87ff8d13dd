"""The linearizability search agrees with brute force and accepts every valid history."""

import random

import pytest
from hypothesis import given

from quorate.netsim.linearizability import MODELS, SearchBudget, check
from quorate.netsim.linearizability.check import sort_by_call
from quorate.netsim.linearizability.search import search
from tests.netsim.linearizability import brute_force, generators
from tests.netsim.linearizability.agreement import disagreement, small_history

kinds = pytest.mark.parametrize("kind", generators.KINDS)


@kinds
@given(rng=generators.rngs())
def test_verdict_matches_brute_force(kind: str, rng: random.Random) -> None:
    assert disagreement(kind, small_history(kind, rng)) is None


@kinds
def test_generated_histories_include_linearizable_and_non_linearizable_ones(kind: str) -> None:
    model = MODELS[generators.KINDS[kind][0]]
    histories = [small_history(kind, random.Random(seed)) for seed in range(150)]
    verdicts = [brute_force.has_order(operations, model, [model.initial]) for operations in histories]
    assert 30 < sum(verdicts) < 145


@kinds
@given(rng=generators.rngs())
def test_history_recorded_from_correct_implementation_is_linearizable(kind: str, rng: random.Random) -> None:
    model = MODELS[generators.KINDS[kind][0]]
    operations = generators.valid_history(kind, rng, rng.randrange(1, 60), 5, rng.choice([0.0, 0.03]))
    assert check(operations, model, SearchBudget()).result == "linearizable"


@kinds
@given(rng=generators.rngs())
def test_search_returns_valid_linearization_that_respects_real_time_order(kind: str, rng: random.Random) -> None:
    model = MODELS[generators.KINDS[kind][0]]
    operations = generators.valid_history(kind, rng, rng.randrange(1, 12), 4, rng.choice([0.0, 0.05]))
    order = search(operations, model, model.initial, SearchBudget()).order
    assert order is not None
    placed = [operations[n] for n in order]
    assert brute_force.respects_real_time(placed)
    assert brute_force.is_valid_order(placed, model, model.initial)
    assert {op.call for op in operations if not op.is_open} <= {op.call for op in placed}


@pytest.mark.parametrize("kind", ["register, unique values", "cas-register, unique values"])
@given(rng=generators.rngs())
def test_fast_check_of_histories_with_unique_values_agrees_with_full_search(kind: str, rng: random.Random) -> None:
    model = MODELS[generators.KINDS[kind][0]]
    operations = generators.valid_history(kind, rng, rng.randrange(5, 40), 4, rng.choice([0.0, 0.03]))
    operations = generators.mutate_result(operations, rng)
    pruned = sort_by_call(model.prune(operations))
    decided = model.decide(pruned, model.initial)
    if decided is None:
        return
    assert (search(pruned, model, model.initial, SearchBudget()).order is not None) == decided


def test_keys_are_checked_independently() -> None:
    import msgspec

    several = [
        msgspec.structs.replace(operation, key=key)
        for key in range(20)
        for operation in generators.valid_history("register", random.Random(key), 30, 3, 0.0)
    ]
    model = MODELS["register"]
    verdict = check(several, model, SearchBudget())
    assert (verdict.result, verdict.keys, verdict.operations) == ("linearizable", 20, 600)
    reads = [n for n, op in enumerate(several) if op.key == 7 and op.f == "read"]
    several[reads[-1]] = msgspec.structs.replace(several[reads[-1]], result="never written")
    verdict = check(several, model, SearchBudget())
    assert (verdict.result, verdict.key) == ("not linearizable", 7)


def test_verdict_is_unknown_when_search_budget_runs_out() -> None:
    operations = generators.valid_history("cas-register", random.Random(1), 400, 8, 0.0)
    model = MODELS["cas-register"]
    assert check(operations, model, SearchBudget(steps=20)).result == "unknown"
    assert check(operations, model, SearchBudget(seconds=0.0)).result == "unknown"
    assert check(operations, model, SearchBudget()).result == "linearizable"


def test_history_fails_if_one_key_is_not_linearizable_and_another_is_undecided() -> None:
    import msgspec

    hard = generators.valid_history("cas-register", random.Random(1), 400, 8, 0.0)
    wrong = [msgspec.structs.replace(hard[0], f="read", argument=None, result=99, key="wrong")]
    verdict = check([*hard, *wrong], MODELS["cas-register"], SearchBudget(steps=300))
    assert (verdict.result, verdict.key) == ("not linearizable", "wrong")
