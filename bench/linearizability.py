"""Time the linearizability checker on valid histories and on histories with one altered result.

The benchmark is single-threaded. The "search" rows force the general search where a fast path would normally apply.

Usage: python -m bench.linearizability [--quick]
"""

import random
import sys
import time
from collections.abc import Callable, Sequence
from functools import partial

import msgspec

from quorate.netsim.linearizability import MODELS, HistoryOperation, SearchBudget, SequentialModel, check
from quorate.netsim.linearizability.budget import BudgetExhaustedError
from quorate.netsim.linearizability.counterexample import sort_by_call
from quorate.netsim.linearizability.search import search
from tests.netsim.linearizability import generators

BUDGET_S = 60.0
CASES = (
    ("register", 100_000, 10, 100),
    ("cas-register", 100_000, 10, 100),
    ("cas-register, unique values", 100_000, 10, 1),
    ("cas-register", 100_000, 10, 1),
    ("register", 100_000, 10, 1),
    ("lock", 100_000, 10, 1),
    ("queue", 5_000, 5, 1),
    ("queue, unique values", 100_000, 5, 1),
)
"""The operation histories to check, as (data type, number of operations, number of processes, number of keys).

A generated history can be shorter, because operations that the data type rejects are left out.
"""


def generate_history(kind: str, count: int, processes: int, keys: int) -> list[HistoryOperation]:
    """Generate an independent history for each key and concatenate them."""
    return [
        msgspec.structs.replace(operation, key=key)
        for key in range(keys)
        for operation in generators.valid_history(kind, random.Random(key), count // keys, processes, 0.0)
    ]


def with_stale_result(operations: Sequence[HistoryOperation]) -> list[HistoryOperation]:
    """Imitate a stale read by giving an operation near the end of the history the result of an early operation.

    The altered history may still be linearizable by chance.
    """
    stale = next(
        operation
        for operation in operations[20:]
        if operation.f in OPERATIONS_WITH_RESULT and operation.result is not None
    )
    last = len(operations) * 9 // 10
    index = next(n for n in range(last, len(operations)) if operations[n].f == stale.f)
    return [
        *operations[:index],
        msgspec.structs.replace(operations[index], result=stale.result),
        *operations[index + 1 :],
    ]


OPERATIONS_WITH_RESULT = ("read", "dequeue", "acquire")


def print_timed(label: str, function: Callable[[], str]) -> None:
    started = time.perf_counter()
    result = function()
    print(f"  {label:14} {time.perf_counter() - started:7.2f} s  {result}", flush=True)


def run_checker(operations: Sequence[HistoryOperation], model: SequentialModel) -> str:
    result = check(operations, model, SearchBudget(seconds=BUDGET_S))
    part = (
        ""
        if result.counterexample is None
        else f", counterexample of {len(result.counterexample.operations)} operations"
    )
    return result.result + part


def run_search(operations: Sequence[HistoryOperation], model: SequentialModel) -> str:
    needed = sort_by_call(model.prune(operations))
    try:
        order = search(needed, model.faster_model(needed) or model, model.initial, SearchBudget(seconds=BUDGET_S)).order
    except BudgetExhaustedError:
        return "unknown"
    return "not linearizable" if order is None else "linearizable"


def main() -> None:
    scale = 10 if "--quick" in sys.argv[1:] else 1
    for kind, count, processes, keys in CASES:
        model = MODELS[generators.KINDS[kind][0]]
        operations = generate_history(kind, count // scale, processes, keys)
        print(f"{kind}: {len(operations):,} operations, {processes} processes on {keys} keys")
        print_timed("valid", partial(run_checker, operations, model))
        if keys == 1:
            print_timed("valid, search", partial(run_search, operations, model))
        changed = with_stale_result(operations)
        print_timed("altered", partial(run_checker, changed, model))


if __name__ == "__main__":
    main()
