"""Check a history for linearizability, one key at a time.

A history is linearizable if and only if the subhistory of each key is (Herlihy and Wing 1990, theorem 1; Horn and
Kroening 2015). Short subhistories are checked first. One failing key makes the verdict `not linearizable`. Otherwise, a
key that exhausts the budget makes it `unknown`.

A history that fails is shrunk to a minimal counterexample.

Invariant: no reduction can make a linearizable history non-linearizable. If the reduced history fails the check, the
full history therefore fails too. There are three reductions:
- Drop everything after the first response that cannot be linearized.
- Drop the beginning of the history and allow any starting state, if the model supports that.
- Remove the sets of operations that `SequentialModel.removal_set` allows, in ever smaller chunks (Zeller's ddmin).

Operations that are in flight where the history is cut become open, which means that their outcome counts as unknown.
The result is minimal: removing any further set of operations makes it linearizable.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from typing import Literal, NamedTuple

import msgspec

from quorate.netsim.linearizability.model import IMPOSSIBLE, NEVER, HistoryOperation, ModelState, SequentialModel, Value
from quorate.netsim.linearizability.search import BudgetExhaustedError, SearchBudget, SearchResult, search

TRIAL_STEPS = 200_000
FIRST_WINDOW = 16
MAX_CHEAP_SEARCH_OPERATIONS = 200
"""Histories up to this length are cheap enough to search repeatedly."""


class Counterexample(msgspec.Struct, frozen=True):
    """A subhistory that is not linearizable.

    Attributes:
        operations: The operations in call order. An operation that lies only partly within the selected time range
            is treated as having an unknown outcome.
        order: The longest valid order before `stuck`.
        state: Description of the object's state after `order`.
        stuck: The first operation that cannot be linearized, or None if the search for that operation exhausted its
            `SearchBudget`.
    """

    operations: tuple[HistoryOperation, ...]
    from_any_state: bool
    """Whether these operations are non-linearizable regardless of the object's state before the first of them."""
    is_minimal: bool
    """False if the `SearchBudget` was exhausted before the subhistory was fully minimized."""
    order: tuple[HistoryOperation, ...] = ()
    state: str = ""
    stuck: HistoryOperation | None = None


class KeyVerdict(NamedTuple):
    """The verdict for one key. If a search failed, `stuck` is the operation that it could not linearize."""

    has_order: bool
    stuck: HistoryOperation | None = None


def check_key(
    operations: Sequence[HistoryOperation], model: SequentialModel, start: ModelState, budget: SearchBudget
) -> KeyVerdict:
    """Check the operations of one key from the state `start`. May raise `BudgetExhaustedError`."""
    pruned = sort_by_call(model.prune(operations))
    decided = model.decide(pruned, start)
    if decided is not None:
        return KeyVerdict(decided)
    if _is_valid_in_call_order(pruned, model, start):
        return KeyVerdict(has_order=True)
    order, stuck_at = search(pruned, model, start, budget)
    return KeyVerdict(order is not None, None if stuck_at is None else pruned[stuck_at])


def _is_valid_in_call_order(operations: Sequence[HistoryOperation], model: SequentialModel, state: ModelState) -> bool:
    """Return whether the completed operations give their recorded results when run in the order of their calls.

    Most histories pass this cheap test, and then no search for another order is needed.
    """
    for operation in operations:
        if not operation.is_open:
            state = model.step(state, operation)
            if state is IMPOSSIBLE:
                return False
    return True


def sort_by_call(operations: Sequence[HistoryOperation]) -> list[HistoryOperation]:
    return sorted(operations, key=lambda operation: operation.call)


def until(operations: Sequence[HistoryOperation], end: int) -> list[HistoryOperation]:
    """Return the operations called before `end`. Those that return after it are given an unknown outcome."""
    return [_as_open(op) if op.ret > end else op for op in operations if op.call < end]


def since(operations: Sequence[HistoryOperation], begin: int) -> list[HistoryOperation]:
    """Return the operations that return at or after `begin`. Those called before it are given an unknown outcome."""
    return [_as_open(op) if op.call < begin else op for op in operations if op.ret >= begin]


def _as_open(operation: HistoryOperation) -> HistoryOperation:
    return msgspec.structs.replace(operation, ret=NEVER)


def minimize(
    operations: Sequence[HistoryOperation], stuck: HistoryOperation | None, model: SequentialModel, budget: SearchBudget
) -> Counterexample:
    """Shrink the non-linearizable history of one key to a minimal counterexample.

    `stuck` is the operation that `check_key` could not linearize.
    """
    minimizer = _Minimizer(operations if stuck is None else until(operations, stuck.ret), model, budget)
    try:
        minimizer.run()
    except BudgetExhaustedError:
        return minimizer.build(is_minimal=False)
    return minimizer.build(is_minimal=True)


def _first_failing(positions: Sequence[int], fails: Callable[[int], bool]) -> int:
    """Return the first position that fails, assuming that the last one fails and so do all after one that does."""
    return positions[bisect_left(positions, True, hi=len(positions) - 1, key=fails)]


class _Minimizer:
    """Removes operations from a history for as long as it stays non-linearizable from the state `start`."""

    def __init__(self, operations: Sequence[HistoryOperation], model: SequentialModel, budget: SearchBudget) -> None:
        self._model = model
        self._budget = budget
        self.start: ModelState = model.initial
        self.operations = sort_by_call(model.prune(operations))

    def run(self) -> None:
        """Remove operations from the history until no more can be removed. May raise `BudgetExhaustedError`."""
        self._bisect_suffix()
        before = len(self.operations) + 1
        while len(self.operations) < before:
            before = len(self.operations)
            self._trim_prefix()
            self._trim_middle()
            self._trim_suffix()

    def build(self, *, is_minimal: bool) -> Counterexample:
        model = self._model
        operations = tuple(self.operations)
        from_any_state = self.start != model.initial
        try:
            stuck_at = self._search(operations).stuck_at
            assert stuck_at is not None
            stuck = operations[stuck_at]
            before = [op for op in until(operations, stuck.ret) if op.call != stuck.call]
            order = self._search(before).order or []
        except BudgetExhaustedError:
            return Counterexample(operations, from_any_state, is_minimal)
        state = self.start
        for n in order:
            state = model.step(state, before[n])
        description = "may be in any state" if from_any_state and not order else model.describe(state)
        placed = tuple(before[n] for n in order)
        return Counterexample(operations, from_any_state, is_minimal, placed, description, stuck)

    # --- reductions

    def _trim_suffix(self) -> None:
        """Cut off the history after the first operation that cannot be linearized."""
        if len(self.operations) > MAX_CHEAP_SEARCH_OPERATIONS:
            return
        try:
            stuck_at = self._search(self.operations).stuck_at
        except BudgetExhaustedError:
            return
        assert stuck_at is not None
        self._keep(until(self.operations, self.operations[stuck_at].ret))

    def _bisect_suffix(self) -> None:
        """Shorten the history to its shortest non-linearizable prefix, using binary search.

        This checks many prefixes, so it is done only for registers, which have a fast check.
        """
        if self._model.decide(self.operations, self.start) is None:
            return
        returns = sorted(op.ret for op in self.operations if not op.is_open)
        earliest = _first_failing(returns, lambda end: self._fails(until(self.operations, end), self.start))
        self._keep(until(self.operations, earliest))

    def _trim_prefix(self) -> None:
        """Drop as much as possible from the start of the history while the rest stays non-linearizable.

        A short suffix is tried first, and its length is doubled until it is not linearizable.
        """
        wildcard = self._model.wildcard_state
        if wildcard is None:
            return
        calls = [op.call for op in self.operations]
        width = FIRST_WINDOW
        while not self._fails(since(self.operations, calls[-min(width, len(calls))]), wildcard):
            if width >= len(calls):
                return
            width *= 2
        # Bisect backwards to find the latest start that still fails.
        latest = _first_failing(calls[::-1][:width], lambda begin: self._fails(since(self.operations, begin), wildcard))
        self.start = wildcard
        self._keep(since(self.operations, latest))

    def _trim_middle(self) -> None:
        size = len(self.operations) // 2
        while size >= 1:
            has_shrunk = self._remove_chunks(size)
            size = size if has_shrunk and size == 1 else size // 2

    def _remove_chunks(self, size: int) -> bool:
        """Try to remove each chunk of operations. Start at the end, because fewer operations depend on late ones."""
        has_shrunk = False
        end = len(self.operations)
        while end > 0:
            chosen = {op.call for op in self.operations[max(0, end - size) : end]}
            removed = self._model.removal_set(chosen, self.operations)
            rest = [op for op in self.operations if op.call not in removed]
            if removed and self._fails(rest, self.start):
                self._keep(rest)
                has_shrunk = True
            end = min(end - size, len(self.operations))
        return has_shrunk

    # --- trials

    def _keep(self, operations: Sequence[HistoryOperation]) -> None:
        self.operations = sort_by_call(self._model.prune(operations))

    def _fails(self, operations: Sequence[HistoryOperation], start: ModelState) -> bool:
        """Return whether the operations are provably not linearizable. Returns False if the search takes too long."""
        if not self._budget.has_remaining():
            raise BudgetExhaustedError
        try:
            return not check_key(operations, self._model, start, self._budget.sub_budget(TRIAL_STEPS)).has_order
        except BudgetExhaustedError:
            return False

    def _search(self, operations: Sequence[HistoryOperation]) -> SearchResult:
        return search(operations, self._model, self.start, self._budget.sub_budget(TRIAL_STEPS))


Result = Literal["linearizable", "not linearizable", "unknown"]


class LinearizabilityVerdict(msgspec.Struct, frozen=True):
    """The result of a linearizability check.

    Attributes:
        result: `linearizable`, `not linearizable` or `unknown`.
        operations: Number of operations checked.
        keys: Number of distinct keys.
        key: The key that failed or exhausted the budget.
        counterexample: Operations on that key that cannot be linearized.
    """

    result: Result
    operations: int
    keys: int
    key: Value = None
    counterexample: Counterexample | None = None


def check(history: Iterable[HistoryOperation], model: SequentialModel, budget: SearchBudget) -> LinearizabilityVerdict:
    """Check whether a history is linearizable.

    Args:
        history: The operations, usually from `OperationHistory.operations()`.
        model: The sequential specification of the object behind each key.
        budget: Limits on the search.

    Returns:
        The verdict, with a minimized counterexample if the history is not linearizable.
    """
    by_key: dict[Value, list[HistoryOperation]] = {}
    for operation in history:
        by_key.setdefault(operation.key, []).append(operation)
    count = sum(map(len, by_key.values()))
    unknown: list[Value] = []
    for key, operations in sorted(by_key.items(), key=lambda item: len(item[1])):
        try:
            key_verdict = check_key(operations, model, model.initial, budget)
        except BudgetExhaustedError:
            unknown.append(key)
            continue
        if key_verdict.has_order:
            continue
        counterexample = minimize(operations, key_verdict.stuck, model, budget.renewed())
        return LinearizabilityVerdict("not linearizable", count, len(by_key), key, counterexample)
    if unknown:
        return LinearizabilityVerdict("unknown", count, len(by_key), unknown[0])
    return LinearizabilityVerdict("linearizable", count, len(by_key))
