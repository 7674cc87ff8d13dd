"""Search for a linearization, using Wing and Gong's algorithm (1993) with Lowe's memoization (2017).

A linearization is an order of the operations that the model accepts and that respects real time. The search is
complete: if it ends within its budget without finding one, none exists.

The search builds the order by appending ("placing") one operation at a time, and backtracks when it is stuck. Every
completed operation must be placed. Among the operations not yet placed, the one that returned first is called the
deadline. Only an operation that was called before the deadline returned may be placed next.

To avoid repeated work, the search remembers each configuration that it has visited. A configuration consists of the
deadline, the model's state and the set of placed operations. That set is stored as a small bit set: operations that
returned before the deadline are always placed, so later operations can reuse their bits. An operation with an unknown
outcome never returns, so its bit is never reused.

Candidates are kept in linked lists and restored on backtracking with Knuth's dancing links. Operations with an unknown
outcome are tried after the completed state changes.

Two rules prune the search. Of several equivalent concurrent operations, only the one that returned first is tried. A
read that matches the current state is placed immediately, because it cannot affect any other operation.

Invariant: a check that exceeds its budget reports `unknown` and never guesses.
"""

import heapq
import time
from collections.abc import Hashable, Sequence
from typing import NamedTuple

from quorate.netsim.linearizability.model import IMPOSSIBLE, NEVER, HistoryOperation, ModelState, SequentialModel

MAX_STEPS = 4_000_000
"""Maximum number of states that the search may visit. Remembering this many takes about 500 MB."""
STEPS_PER_CLOCK_CHECK = 256


class BudgetExhaustedError(Exception):
    """The search used up its steps or its time."""


class SearchBudget:
    """Limits the work of a check.

    Args:
        steps: Maximum number of search configurations to visit.
        seconds: Wall-clock limit, counted from now. The default, None, keeps the verdict independent of machine speed.
    """

    def __init__(self, steps: int = MAX_STEPS, seconds: float | None = None) -> None:
        self._steps = self._remaining = steps
        self._seconds = seconds
        self._deadline = None if seconds is None else time.monotonic() + seconds

    def grant(self) -> int:
        """Take a batch of search steps out of the budget, and return how many steps the caller may now run.

        Raises `BudgetExhaustedError` if the budget is used up.
        """
        if not self.has_remaining():
            raise BudgetExhaustedError
        granted = min(self._remaining, STEPS_PER_CLOCK_CHECK)
        self._remaining -= granted
        return granted

    def renewed(self) -> "SearchBudget":
        """Return a new, unused budget with the step and time limits that this budget started with."""
        return SearchBudget(self._steps, self._seconds)

    def sub_budget(self, steps: int) -> "SearchBudget":
        """Return a separate budget of at most `steps` search steps that expires when this budget does.

        Using the new budget does not reduce the steps that remain in this one.
        """
        child = SearchBudget(min(steps, self._remaining))
        child._deadline = self._deadline
        return child

    def has_remaining(self) -> bool:
        return self._remaining > 0 and (self._deadline is None or time.monotonic() < self._deadline)


CHANGES, OPEN, OBSERVATIONS = range(3)
"""Indexes of the lists of candidate operations: state changes, unknown outcomes and reads, tried in that order."""


class SearchResult(NamedTuple):
    """The result of a search.

    Attributes:
        order: Operation indexes in linearization order, or None if no linearization exists.
        stuck_at: Index of the first operation whose return the search could not get past.
    """

    order: list[int] | None
    stuck_at: int | None


class _BacktrackFrame(NamedTuple):
    """The data needed to take the last operation off the candidate order when the search backtracks."""

    operation: int
    call_list: int
    state: ModelState
    bits: int
    deadline: int
    observed: list[int]


def assign_slots(operations: Sequence[HistoryOperation]) -> list[int]:
    """Assign each operation a position in the search's bit set, so that concurrent operations never share one.

    The operations must be sorted by call position.
    """
    bits = [0] * len(operations)
    free: list[int] = []
    busy: list[tuple[int, int]] = []
    for n, operation in enumerate(operations):
        while busy and busy[0][0] < operation.call:
            heapq.heappush(free, heapq.heappop(busy)[1])
        slot = heapq.heappop(free) if free else len(busy)  # Without a free slot, every slot so far is busy.
        bits[n] = 1 << slot
        heapq.heappush(busy, (operation.ret, slot))
    return bits


# This hot loop is one function on purpose: a Python call costs as much as a search step.
def search(  # noqa: C901, PLR0912, PLR0915
    operations: Sequence[HistoryOperation], model: SequentialModel, start: ModelState, budget: SearchBudget
) -> SearchResult:
    """Search for a linearization of the operations, which must be sorted by the time of their calls.

    Raises `BudgetExhaustedError` if the search exceeds its budget.
    """
    count = len(operations)
    due = sorted((n for n in range(count) if operations[n].ret != NEVER), key=lambda n: operations[n].ret)
    last = len(due)
    bits = assign_slots(operations)
    width = max(bits, default=1).bit_length()
    calls = [operation.call for operation in operations] + [NEVER] * 3
    ends = [operations[n].ret for n in due] + [NEVER]
    rank = _ranks(due, count)
    equivalents = _earlier_equivalents(operations, model)
    heads = (count + CHANGES, count + OPEN, count + OBSERVATIONS)
    after, before = _build_linked_lists(operations, model, heads)
    numbers: dict[ModelState, int] = {}
    seen: set[int] = set()
    stack: list[_BacktrackFrame] = []
    step = model.step
    any_state = model.wildcard_state

    state = start
    placed = 0
    deadline = 0
    deepest = 0
    operation, new = -1, start  # Nothing is placed yet.
    result: ModelState = start
    call_list = CHANGES
    candidate = after[heads[CHANGES]]
    granted = budget.grant()
    while True:
        # Compute the configuration after `operation`.
        now = placed
        next_deadline = deadline
        if operation >= 0:
            now |= bits[operation]
        observed: list[int] = []
        seen_call = after[heads[OBSERVATIONS]]
        while True:
            while next_deadline < last and now & bits[due[next_deadline]]:
                now &= ~bits[due[next_deadline]]
                next_deadline += 1
            while calls[seen_call] < ends[next_deadline] and (
                seen_call == operation or step(new, operations[seen_call]) is not new
            ):
                seen_call = after[seen_call]
            if calls[seen_call] >= ends[next_deadline] or seen_call >= count:
                break
            observed.append(seen_call)
            now |= bits[seen_call]
            seen_call = after[seen_call]
        configuration = (numbers.setdefault(new, len(numbers)) * (last + 1) + next_deadline) << width | now
        if configuration not in seen:
            seen.add(configuration)
            granted -= 1
            if not granted:
                granted = budget.grant()
            for node in (operation, *observed) if operation >= 0 else observed:
                after[before[node]] = after[node]
                before[after[node]] = before[node]
            stack.append(_BacktrackFrame(operation, call_list, state, placed, deadline, observed))
            state = new
            placed = now
            deadline = next_deadline
            deepest = max(deepest, deadline)
            if deadline == last:
                return SearchResult([n for row in stack for n in (row.operation, *row.observed) if n >= 0], None)
            call_list = CHANGES
            candidate = after[heads[CHANGES]]
        else:
            candidate = after[operation]

        # Find the next candidate, or backtrack.
        while True:
            end = ends[deadline]
            while calls[candidate] < end:
                result = step(state, operations[candidate])
                if result is not IMPOSSIBLE:
                    for equivalent in equivalents[candidate]:
                        if calls[equivalent] < end and rank[equivalent] >= deadline and not placed & bits[equivalent]:
                            break
                    else:
                        break
                candidate = after[candidate]
            else:
                if call_list == CHANGES or (call_list == OPEN and any_state is not None and state == any_state):
                    call_list += 1
                    candidate = after[heads[call_list]]
                    continue
                operation, call_list, state, placed, deadline, observed = stack.pop()
                for node in (*reversed(observed), operation) if operation >= 0 else reversed(observed):
                    after[before[node]] = node
                    before[after[node]] = node
                if operation < 0:
                    return SearchResult(None, due[deepest])
                candidate = after[operation]
                continue
            operation = candidate
            new = result
            break


def _build_linked_lists(
    operations: Sequence[HistoryOperation], model: SequentialModel, heads: tuple[int, int, int]
) -> tuple[list[int], list[int]]:
    """Build the search's three circular linked lists of candidate operations, and return their pointer arrays."""
    after = [0] * (len(operations) + 3)
    before = [0] * (len(operations) + 3)
    tails = list(heads)
    for n, operation in enumerate(operations):
        call_list = OBSERVATIONS if model.is_read_only(operation) else OPEN if operation.is_open else CHANGES
        after[tails[call_list]] = n
        before[n] = tails[call_list]
        tails[call_list] = n
    for head, tail in zip(heads, tails, strict=True):
        after[tail] = head
        before[head] = tail
    return after, before


def _ranks(due: Sequence[int], count: int) -> list[int]:
    """Rank operations by when they returned. Operations that never returned come last."""
    ranks = [len(due)] * count
    for rank, operation in enumerate(due):
        ranks[operation] = rank
    return ranks


def _earlier_equivalents(operations: Sequence[HistoryOperation], model: SequentialModel) -> list[list[int]]:
    """For each operation, list the equivalent concurrent operations that the search must linearize before it.

    Swapping two equivalent operations cannot change the verdict, so the search tries only one order: the order in which
    they returned. Equivalent operations that never returned are tried in the order in which they were called.
    """
    equivalents: list[list[int]] = [[] for _ in operations]
    recent: dict[Hashable, list[int]] = {}
    last_open: dict[Hashable, int] = {}
    for n, operation in enumerate(operations):
        kind = model.equivalence_key(operation)
        if kind is None:
            continue
        if operation.is_open:
            if kind in last_open:
                equivalents[n].append(last_open[kind])
            last_open[kind] = n
            continue
        others = [other for other in recent.get(kind, ()) if operations[other].ret > operation.call]
        for other in others:
            early, late = (other, n) if operations[other].ret < operation.ret else (n, other)
            equivalents[late].append(early)
        recent[kind] = [*others, n]
    return equivalents
