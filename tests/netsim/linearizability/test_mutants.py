"""The comparison with brute force detects deliberate bugs in the linearizability checker."""

import random
from collections.abc import Callable, Sequence
from typing import Any

import msgspec
import pytest

from quorate.netsim.linearizability import MODELS, search, submissions, unique_registers
from quorate.netsim.linearizability.check import check_key
from quorate.netsim.linearizability.model import IMPOSSIBLE, NEVER, HistoryOperation, ModelState, SequentialModel
from quorate.netsim.linearizability.search import SearchBudget
from tests.netsim.linearizability import agreement, generators

HISTORIES = 600
"""Maximum number of random operation histories to generate for each data type, such as a register."""
_search = search.search
Patch = Callable[[pytest.MonkeyPatch], None]


def patch_model(patch: pytest.MonkeyPatch, name: str, **parts: object) -> None:
    patch.setitem(MODELS, name, msgspec.structs.replace(MODELS[name], **parts))


def with_altered_operations(change: Callable[[HistoryOperation], HistoryOperation | None]) -> Patch:
    """Return a deliberate bug that alters or drops operations before the linearizability search sees them."""

    def changed(
        operations: Sequence[HistoryOperation], model: SequentialModel, start: ModelState, budget: SearchBudget
    ) -> search.SearchResult:
        seen = [new for op in operations if (new := change(op)) is not None]
        return _search(seen, model, start, budget)

    def apply(patch: pytest.MonkeyPatch) -> None:
        patch.setitem(check_key.__globals__, "search", changed)
        patch.setattr(agreement, "search", changed)

    return apply


class AlwaysEqualState:
    """A deliberately broken model state that compares equal to every other state."""

    def __init__(self, state: ModelState) -> None:
        self.state = state

    def __eq__(self, other: object) -> bool:
        return isinstance(other, AlwaysEqualState)

    def __hash__(self) -> int:
        return 0


def omit_state_from_cache_key(patch: pytest.MonkeyPatch) -> None:
    def mutated(
        operations: Sequence[HistoryOperation], model: SequentialModel, start: ModelState, budget: SearchBudget
    ) -> search.SearchResult:
        def step(state: Any, operation: HistoryOperation) -> ModelState:
            result = model.step(state.state, operation)
            if result is state.state:
                return state  # type: ignore[no-any-return]
            return result if result is IMPOSSIBLE else AlwaysEqualState(result)

        return _search(operations, msgspec.structs.replace(model, step=step), AlwaysEqualState(start), budget)

    patch.setitem(check_key.__globals__, "search", mutated)
    patch.setattr(agreement, "search", mutated)


def share_one_slot(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(search, "assign_slots", lambda operations: [1] * len(operations))


def reverse_equivalent_operation_order(patch: pytest.MonkeyPatch) -> None:
    original = search._earlier_equivalents

    def mutated(operations: Sequence[HistoryOperation], model: SequentialModel) -> list[list[int]]:
        reversed_lists: list[list[int]] = [[] for _ in operations]
        for late, earlier in enumerate(original(operations, model)):
            for early in earlier:
                reversed_lists[early].append(late)
        return reversed_lists

    patch.setattr(search, "_earlier_equivalents", mutated)


def drop_every_open_write(patch: pytest.MonkeyPatch) -> None:
    for name in ("register", "cas-register"):
        patch_model(patch, name, prune=lambda operations: [op for op in operations if not op.is_open])


def treat_writes_as_read_only(patch: pytest.MonkeyPatch) -> None:
    patch_model(patch, "register", is_read_only=lambda _: True, decide=lambda _operations, _start: None)


def treat_task_reads_as_read_only(patch: pytest.MonkeyPatch) -> None:
    patch_model(patch, "submissions", is_read_only=lambda operation: operation.f == submissions.GET)


def ignore_that_chains_overlap(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(unique_registers, "_spans_are_orderable", lambda _: True)


def ignore_that_the_first_value_comes_first(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(unique_registers, "_initial_chain_is_first", lambda _: True)


MUTANTS: dict[str, Patch] = {
    "ignore real-time order": with_altered_operations(lambda op: msgspec.structs.replace(op, call=0)),
    "return at call time": with_altered_operations(
        lambda op: op if op.is_open else msgspec.structs.replace(op, ret=op.call)
    ),
    "drop open operations": with_altered_operations(lambda op: None if op.is_open else op),
    "treat open operations as completed": with_altered_operations(
        lambda op: msgspec.structs.replace(op, ret=NEVER - 1 - op.call) if op.is_open else op
    ),
    "forget the state in the cache": omit_state_from_cache_key,
    "share one slot": share_one_slot,
    "reverse equivalent operations": reverse_equivalent_operation_order,
    "drop every open write": drop_every_open_write,
    "treat writes as read-only": treat_writes_as_read_only,
    "treat task reads as read-only": treat_task_reads_as_read_only,
    "ignore that chains overlap": ignore_that_chains_overlap,
    "ignore that the first value comes first": ignore_that_the_first_value_comes_first,
}


def first_disagreement() -> str | None:
    for seed in range(HISTORIES):
        for kind in generators.KINDS:
            try:
                found = agreement.disagreement(kind, agreement.small_history(kind, random.Random(seed)))
            except (AssertionError, AttributeError, IndexError) as error:
                return f"{kind}: {error!r}"
            if found is not None:
                return found
    return None


@pytest.mark.exhaustive
@pytest.mark.parametrize("name", MUTANTS)
def test_deliberately_broken_checker_disagrees_with_brute_force(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    MUTANTS[name](monkeypatch)
    assert first_disagreement() is not None


@pytest.mark.slow
def test_unmodified_checker_agrees_with_brute_force() -> None:
    assert first_disagreement() is None
