"""The shortest part of a history that no order explains.

Law: whatever is taken away is taken away such that a linearizable history would stay linearizable; so what remains
without an order proves that the whole has none. Three ways:

- the end: nothing after the answer that could not be placed; what was under way then may have happened or not;
- the beginning, where the model has a state that stands for every state: nothing before some moment, whatever the
  object was then; what was under way then may have happened or not;
- from the midst: whatever `Model.leaving` lets go, in halves, quarters and so on (Zeller's ddmin), at last one by one.

In the end nothing of it can be left out (with what rests on it) without the rest having an order.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

import msgspec

from quorate.netsim.linearizability.budget import BudgetExhaustedError, SearchBudget
from quorate.netsim.linearizability.model import IMPOSSIBLE, ModelState, SequentialModel
from quorate.netsim.linearizability.operation import NEVER, HistoryOperation
from quorate.netsim.linearizability.search import SearchResult, search

TRIAL_STEPS = 200_000
FIRST_WINDOW = 16
MAX_CHEAP_SEARCH_OPERATIONS = 200
"""Operations of which a search costs little."""


class Counterexample(msgspec.Struct, frozen=True):
    """`operations`: in order of call; one that is open here but not in the history was under way at an edge of it.
    `order`: what can be placed before `stuck` cannot; `state`: of the object after that. `stuck` is None where it took
    too long to find.
    """

    operations: tuple[HistoryOperation, ...]
    from_any_state: bool
    """Whether it has no order whatever state the object was in before it; else, from the initial state."""
    is_minimal: bool
    """False: the budget ran out before."""
    order: tuple[HistoryOperation, ...] = ()
    state: str = ""
    stuck: HistoryOperation | None = None


class KeyVerdict(NamedTuple):
    """`stuck`: the operation that could not be placed, where it was a search that said so."""

    has_order: bool
    stuck: HistoryOperation | None = None


def check_key(
    operations: Sequence[HistoryOperation], model: SequentialModel, start: ModelState, budget: SearchBudget
) -> KeyVerdict:
    """Of one key, from a state on. Raises Exhausted."""
    needed = sort_by_call(model.prune(operations))
    decided = model.decide(needed, start)
    if decided is not None:
        return KeyVerdict(decided)
    if _is_valid_in_call_order(needed, model, start):
        return KeyVerdict(has_order=True)
    searched = search(needed, model.faster_model(needed) or model, start, budget)
    return KeyVerdict(searched.order is not None, None if searched.stuck_at is None else needed[searched.stuck_at])


def _is_valid_in_call_order(operations: Sequence[HistoryOperation], model: SequentialModel, state: ModelState) -> bool:
    """Whether the order of their calls does, if the open ones never happened. Mostly it does, and costs one step each;
    no operation stands in it before one that was over when it began.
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
    """What was called before a position; what was answered only after it may have happened or not."""
    return [_as_open(each) if each.ret > end else each for each in operations if each.call < end]


def since(operations: Sequence[HistoryOperation], begin: int) -> list[HistoryOperation]:
    """What was answered after a position; what was called before it may have happened or not."""
    return [_as_open(each) if each.call < begin else each for each in operations if each.ret >= begin]


def _as_open(operation: HistoryOperation) -> HistoryOperation:
    return msgspec.structs.replace(operation, ret=NEVER)


def minimize(
    operations: Sequence[HistoryOperation], stuck: HistoryOperation | None, model: SequentialModel, budget: SearchBudget
) -> Counterexample:
    """`operations`: of one key, without an order. `stuck`: as judged."""
    shortening = _Minimizer(operations if stuck is None else until(operations, stuck.ret), model, budget)
    try:
        shortening.run()
    except BudgetExhaustedError:
        return shortening.build(is_minimal=False)
    return shortening.build(is_minimal=True)


class _Minimizer:
    """Each way leaves `operations` without an order, from `start` on."""

    def __init__(self, operations: Sequence[HistoryOperation], model: SequentialModel, budget: SearchBudget) -> None:
        self._model = model
        self._budget = budget
        self.start: ModelState = model.initial
        self.operations = sort_by_call(model.prune(operations))

    def run(self) -> None:
        """Raises Exhausted."""
        self._bisect_suffix()
        before = len(self.operations) + 1
        while len(self.operations) < before:
            before = len(self.operations)
            self._trim_prefix()
            self._trim_middle()
            self._trim_suffix()

    def build(self, *, is_minimal: bool) -> Counterexample:
        model, operations = self._model, tuple(self.operations)
        from_anywhere = self.start != model.initial
        try:
            stuck_at = self._search(operations).stuck_at
            assert stuck_at is not None
            stuck = operations[stuck_at]
            before = [each for each in until(operations, stuck.ret) if each.call != stuck.call]
            order = self._search(before).order or []
        except BudgetExhaustedError:
            return Counterexample(operations, from_anywhere, is_minimal)
        state = self.start
        for n in order:
            state = model.step(state, before[n])
        is_any = from_anywhere and not order
        words = "may be in any state" if is_any else model.describe(state)
        return Counterexample(operations, from_anywhere, is_minimal, tuple(before[n] for n in order), words, stuck)

    # --- three ways

    def _trim_suffix(self) -> None:
        """Where the search says how far it came."""
        if len(self.operations) > MAX_CHEAP_SEARCH_OPERATIONS:
            return
        try:
            stuck_at = self._search(self.operations).stuck_at
        except BudgetExhaustedError:
            return
        assert stuck_at is not None
        self._keep(until(self.operations, self.operations[stuck_at].ret))

    def _bisect_suffix(self) -> None:
        """Where there was no search to say how far it came. Only for registers: of a queue, what was being taken at the
        end would be a matter of search again."""
        if self._model.wildcard_state is None or self._model.decide(self.operations, self.start) is None:
            return
        answers = sorted(each.ret for each in self.operations if not each.is_open)
        self._keep(until(self.operations, answers[self._bisect(answers, self._prefix_fails)]))

    def _prefix_fails(self, end: int) -> bool:
        return self._fails(until(self.operations, end), self.start)

    def _trim_prefix(self) -> None:
        """By windows that grow from the end, so that the big ones are looked at only if they have to be."""
        anywhere = self._model.wildcard_state
        if anywhere is None:
            return
        calls = [each.call for each in self.operations]
        width = FIRST_WINDOW
        while not self._fails(since(self.operations, calls[-min(width, len(calls))]), anywhere):
            if width >= len(calls):
                return
            width *= 2
        calls = calls[-min(width, len(calls)) :]
        # The latest beginning is the first one from behind that is early enough.
        calls.reverse()
        latest = calls[self._bisect(calls, lambda begin: self._fails(since(self.operations, begin), anywhere))]
        self.start = anywhere
        self._keep(since(self.operations, latest))

    def _trim_middle(self) -> None:
        size = len(self.operations) // 2
        while size >= 1:
            has_shrunk = self._remove_chunks(size)
            size = size if has_shrunk and size == 1 else size // 2

    def _remove_chunks(self, size: int) -> bool:
        """Goes backwards: what came late is rested on by less."""
        has_shrunk = False
        end = len(self.operations)
        while end > 0:
            chosen = {each.call for each in self.operations[max(0, end - size) : end]}
            gone = self._model.removal_set(chosen, self.operations)
            rest = [each for each in self.operations if each.call not in gone]
            if gone and self._fails(rest, self.start):
                self._keep(rest)
                has_shrunk = True
            end = min(end - size, len(self.operations))
        return has_shrunk

    # --- trials

    def _keep(self, operations: Sequence[HistoryOperation]) -> None:
        self.operations = sort_by_call(self._model.prune(operations))

    def _bisect(self, positions: Sequence[int], has_none: Callable[[int], bool]) -> int:
        """Index of the first that has none; the last is known to, and so have all behind the first."""
        low, high = 0, len(positions) - 1
        while low < high:
            middle = (low + high) // 2
            low, high = (low, middle) if has_none(positions[middle]) else (middle + 1, high)
        return low

    def _fails(self, operations: Sequence[HistoryOperation], start: ModelState) -> bool:
        """What takes too long to tell does not count. Raises Exhausted when all of the time is gone."""
        if not self._budget.has_remaining():
            raise BudgetExhaustedError
        try:
            return not check_key(operations, self._model, start, self._budget.sub_budget(TRIAL_STEPS)).has_order
        except BudgetExhaustedError:
            return False

    def _search(self, operations: Sequence[HistoryOperation]) -> SearchResult:
        return search(operations, self._model, self.start, self._budget.sub_budget(TRIAL_STEPS))
