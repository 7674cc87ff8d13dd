"""Compare the linearizability checker with a brute-force reference."""

import random

from quorate.netsim.linearizability import MODELS, SearchBudget, check
from quorate.netsim.linearizability.check import sort_by_call
from quorate.netsim.linearizability.model import HistoryOperation
from quorate.netsim.linearizability.search import search
from tests.netsim.linearizability import brute_force, generators


def disagreement(kind: str, operations: list[HistoryOperation]) -> str | None:
    """Check a history with each linearizability algorithm, and describe any verdict that differs from brute force.

    Returns None if all verdicts agree.
    """
    model = MODELS[generators.KINDS[kind][0]]
    expected = brute_force.has_order(operations, model, [model.initial])
    whole = check(operations, model, SearchBudget()).result == "linearizable"
    pruned = sort_by_call(model.prune(operations))
    plain = search(operations, model, model.initial, SearchBudget()).order is not None
    faster = search(pruned, model, model.initial, SearchBudget()).order is not None
    if whole == plain == faster == expected:
        return None
    return f"{kind}: {whole=} {plain=} {faster=} {expected=} {[*map(str, operations)]}"


def small_history(kind: str, rng: random.Random) -> list[HistoryOperation]:
    """Generate a short operation history whose results are all random, all correct, or correct except for one."""
    unknown = rng.choice([0.0, 0.25])
    draw = rng.randrange(3)
    if draw == 0:
        return generators.arbitrary_history(kind, rng, rng.randrange(1, 6), 3, unknown)
    operations = generators.valid_history(kind, rng, rng.randrange(1, 7), 3, unknown)
    return operations if draw == 1 else generators.mutate_result(operations, rng)
