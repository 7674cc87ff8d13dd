"""Check register histories with unique written values, without a search.

Based on Gibbons and Korach, "Testing Shared Memories", SIAM J. Comput. 26(4), 1997.

If each value is written at most once, every read identifies its write. A write and its reads form a block, and a CAS
links the block of its old value to the block of its new value. A chain of linked blocks cannot be interrupted, because
an overwritten value never returns. The history is therefore linearizable if and only if:
- each chain can be ordered block by block;
- no two chains each contain an operation that returned before an operation of the other was called;
- no operation of another chain returned before an operation of the initial value's chain was called.

Let f be a chain's first return and g its last call. Chain A must precede B if f(A) < g(B). Any cycle in this relation
contains a cycle of two (the chain with the smallest f and its predecessor), so checking pairs is enough. A pair
conflicts if both have f < g and their spans [f, g] overlap, or if one has g < f and its span lies inside the other's.
"""

from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from itertools import pairwise
from typing import NamedTuple

from quorate.netsim.linearizability.model import NEVER, UNKNOWN, HistoryOperation, Value

BEFORE_ALL = -1

RegisterAccess = tuple[HistoryOperation, Value, Value]
"""A tuple of (operation, value written, value read). A value is `UNKNOWN` if the operation wrote or read none."""


class _Span(NamedTuple):
    first_return: int
    last_call: int


def decide(steps: Sequence[RegisterAccess], start: Value) -> bool | None:
    """Return whether the history is linearizable from the value `start`, or None if a value is written twice.

    The operations must already have been filtered by `registers.prune`.
    """
    writers: dict[Value, HistoryOperation] = {
        written: operation for operation, written, _ in steps if written is not UNKNOWN
    }
    orphans = [
        operation for operation, _, observed in steps if observed not in writers and observed not in (UNKNOWN, start)
    ]
    if any(not operation.is_open for operation in orphans):
        return False
    if len(writers) < sum(written is not UNKNOWN for _, written, _ in steps) or start in writers:
        return None
    if orphans:
        return False
    return _has_order(steps, writers, start)


def _has_order(steps: Sequence[RegisterAccess], writers: Mapping[Value, HistoryOperation], start: Value) -> bool:
    successors: dict[Value, Value] = {}
    readers: dict[Value, list[HistoryOperation]] = {}
    roots = [start]
    for operation, written, observed in steps:
        if written is UNKNOWN:
            readers.setdefault(observed, []).append(operation)
        elif observed is UNKNOWN:
            roots.append(written)
        elif successors.setdefault(observed, written) != written:
            return False
    spans: list[_Span] = []
    values_reached = 0
    for root in roots:
        chain = list(_chain(root, successors))
        values_reached += len(chain)
        span = _span([group for value in chain for group in ([writers.get(value)], readers.get(value, []))])
        if span is None:
            return False
        spans.append(span)
    # Values that are unreachable from any root form a cycle of CAS operations.
    is_complete = values_reached == len(writers) + 1
    return is_complete and _initial_chain_is_first(spans) and _spans_are_orderable(spans[1:])


def _chain(root: Value, successors: Mapping[Value, Value]) -> Iterable[Value]:
    yield root
    while root in successors:
        root = successors[root]
        yield root


def _span(groups: Iterable[Sequence[HistoryOperation | None]]) -> _Span | None:
    """Return the positions of the earliest response and the latest call in a chain of register operations.

    A chain consists of a write, the compare-and-set operations that successively replaced its value, and the reads of
    all those values. The values dictate the order of these operations. Returns None if that order contradicts real
    time.
    """
    first_return = NEVER
    last_call = BEFORE_ALL
    for group in groups:
        calls_before = last_call
        for operation in group:
            if operation is None:
                continue
            if operation.ret < calls_before:
                return None
            first_return = min(first_return, operation.ret)
            last_call = max(last_call, operation.call)
    return _Span(first_return, last_call)


def _initial_chain_is_first(spans: Sequence[_Span]) -> bool:
    """Return whether the operations that depend on the initial value can be ordered before all other operations."""
    return all(span.first_return > spans[0].last_call for span in spans[1:])


def _spans_are_orderable(spans: Iterable[_Span]) -> bool:
    forward: list[_Span] = []
    backward: list[_Span] = []
    for span in spans:
        (forward if span.first_return < span.last_call else backward).append(span)
    forward.sort()
    if any(earlier.last_call > later.first_return for earlier, later in pairwise(forward)):
        return False
    begins = [span.first_return for span in forward]
    for span in backward:
        n = bisect_right(begins, span.last_call) - 1
        if n >= 0 and forward[n].last_call > span.first_return:
            return False
    return True
