"""The checker beside its dumb model, on the same histories."""

import random

from quorate.netsim.linearizability import MODELS, SearchBudget, check, counterexample
from quorate.netsim.linearizability.operation import HistoryOperation
from quorate.netsim.linearizability.search import search
from tests.netsim.linearizability import brute_force, generators


def disagreement(kind: str, operations: list[HistoryOperation]) -> str | None:
    """Of every way to a verdict: what the checker says of all, and what its search says by itself. None: they agree."""
    model = MODELS[generators.KINDS[kind][0]]
    expected = brute_force.has_order(operations, model, [model.initial])
    whole = check(operations, model, SearchBudget()).result == "linearizable"
    needed = counterexample.sort_by_call(model.prune(operations))
    plain = search(operations, model, model.initial, SearchBudget()).order is not None
    easier = search(needed, model.faster_model(needed) or model, model.initial, SearchBudget()).order is not None
    if whole == plain == easier == expected:
        return None
    return f"{kind}: {whole=} {plain=} {easier=} {expected=} {[*map(str, operations)]}"


def small_history(kind: str, chance: random.Random) -> list[HistoryOperation]:
    """A few operations: imagined, real, or real with one answer changed."""
    unknown = chance.choice([0.0, 0.25])
    draw = chance.randrange(3)
    if draw == 0:
        return generators.arbitrary_history(kind, chance, chance.randrange(1, 6), 3, unknown)
    operations = generators.valid_history(kind, chance, chance.randrange(1, 7), 3, unknown)
    return operations if draw == 1 else generators.mutate_result(operations, chance)
