"""Check queue histories with unique values, without a search.

Based on Henzinger, Sezgin and Vafeiadis, "Aspect-Oriented Linearizability Proofs", CONCUR 2013, theorem 1. A history is
linearizable if and only if it has none of these violations:
- A value is dequeued without or before being enqueued (VFresh), or is dequeued twice (VRepeat).
- a is enqueued before b and b is dequeued, but a is dequeued after b or never (VOrd).
- A dequeue returns empty although the queue certainly held some value throughout the call (VWit).
"""

from bisect import bisect_left
from collections.abc import Sequence

from quorate.netsim.linearizability.operation import NEVER, HistoryOperation, Value

NEVER_DEQUEUED = NEVER + 1
"""A position after every call and return."""


def decide(
    enqueues: Sequence[HistoryOperation], dequeues: Sequence[HistoryOperation], unknown: Sequence[HistoryOperation]
) -> bool | None:
    """Return whether a queue history is linearizable, starting from an empty queue.

    `unknown` holds the dequeues with an unknown outcome, each of which may or may not have removed a value.

    Returns None if only a full search can decide. That happens if a value was enqueued twice, or if a dequeue found the
    queue empty and the validity of that result depends on what the dequeues in `unknown` removed.
    """
    enqueued = {operation.argument: operation for operation in enqueues}
    nonempty_dequeues = [operation for operation in dequeues if operation.result is not None]
    dequeued = {operation.result: operation for operation in nonempty_dequeues}
    if not dequeued.keys() <= enqueued.keys():
        return False
    if len(enqueued) < len(enqueues):
        return None
    if len(dequeued) < len(nonempty_dequeues):
        return False
    if any(operation.ret < enqueued[value].call for value, operation in dequeued.items()):
        return False
    empty_dequeues = [operation for operation in dequeues if operation.result is None]
    if not unknown:
        return _is_consistent(enqueues, dequeued, empty_dequeues)
    remaining = [enqueue for enqueue in enqueues if enqueue.argument not in dequeued]
    return _decide_with_open_dequeues(
        enqueues, dequeued, empty_dequeues, remaining, sorted(unknown, key=lambda operation: operation.call)
    )


def _decide_with_open_dequeues(
    enqueues: Sequence[HistoryOperation],
    dequeued: dict[Value, HistoryOperation],
    empty_dequeues: Sequence[HistoryOperation],
    remaining: Sequence[HistoryOperation],
    unknown: Sequence[HistoryOperation],
) -> bool | None:
    """Decide whether a queue history is linearizable when some of its dequeues have an unknown outcome.

    If a value was never seen leaving the queue but a later value was, one of those dequeues must have removed it. This
    function assigns a dequeue to each such value. If a completed dequeue found the queue empty, further values may have
    been removed unseen. The function then tries only the assignment that removes the oldest values first.
    """
    due = _dequeue_deadlines(enqueues, dequeued)
    missing = sorted((enqueue for enqueue in remaining if enqueue.argument in due), key=lambda op: due[op.argument])
    if len(missing) > len(unknown):
        return False
    if any(dequeue.call > due[enqueue.argument] for enqueue, dequeue in zip(missing, unknown, strict=False)):
        return False
    oldest_first = sorted(remaining, key=lambda enqueue: enqueue.ret)
    for guess in (missing, oldest_first):
        assumed = {enqueue.argument: dequeue for enqueue, dequeue in zip(guess, unknown, strict=False)}
        if _is_consistent(enqueues, dequeued | assumed, empty_dequeues):
            return True
    return None if empty_dequeues else False


def _dequeue_deadlines(
    enqueues: Sequence[HistoryOperation], dequeued: dict[Value, HistoryOperation]
) -> dict[Value, int]:
    """Map each value to the latest point in the history at which it can have left the queue.

    In a FIFO queue, a value must leave before any value that was enqueued after it. The limit is therefore the first
    response of a dequeue that returned one of those later values.
    """
    due: dict[Value, int] = {}
    later = sorted((op for op in enqueues if op.argument in dequeued), key=lambda op: op.call)
    first = NEVER
    for enqueue in sorted(enqueues, key=lambda operation: operation.ret, reverse=True):
        while later and later[-1].call > enqueue.ret:
            first = min(first, dequeued[later.pop().argument].ret)
        if first < NEVER:
            due[enqueue.argument] = first
    return due


def _is_consistent(
    enqueues: Sequence[HistoryOperation],
    dequeued: dict[Value, HistoryOperation],
    empty_dequeues: Sequence[HistoryOperation],
) -> bool:
    return _is_fifo(enqueues, dequeued) and _may_be_empty(empty_dequeues, _nonempty_intervals(enqueues, dequeued))


def _is_fifo(enqueues: Sequence[HistoryOperation], dequeued: dict[Value, HistoryOperation]) -> bool:
    by_return = sorted(enqueues, key=lambda operation: operation.ret)
    n, last_dequeue_call = 0, -1
    for enqueue in sorted(enqueues, key=lambda operation: operation.call):
        while n < len(by_return) and by_return[n].ret < enqueue.call:
            last_dequeue_call = max(last_dequeue_call, _dequeue_call(by_return[n], dequeued))
            n += 1
        dequeue = dequeued.get(enqueue.argument)
        if dequeue is not None and last_dequeue_call > dequeue.ret:
            return False
    return True


def _nonempty_intervals(
    enqueues: Sequence[HistoryOperation], dequeued: dict[Value, HistoryOperation]
) -> list[tuple[int, int]]:
    """Return the sorted, disjoint intervals during which the queue was certainly not empty."""
    spans = sorted((enqueue.ret, _dequeue_call(enqueue, dequeued)) for enqueue in enqueues)
    joined: list[tuple[int, int]] = []
    for begin, end in spans:
        if begin >= end:
            continue
        if joined and begin < joined[-1][1]:
            joined[-1] = (joined[-1][0], max(joined[-1][1], end))
        else:
            joined.append((begin, end))
    return joined


def _may_be_empty(empty_dequeues: Sequence[HistoryOperation], occupied: Sequence[tuple[int, int]]) -> bool:
    begins = [begin for begin, _ in occupied]
    for empty_dequeue in empty_dequeues:
        n = bisect_left(begins, empty_dequeue.call) - 1
        if n >= 0 and occupied[n][1] > empty_dequeue.ret:
            return False
    return True


def _dequeue_call(enqueue: HistoryOperation, dequeued: dict[Value, HistoryOperation]) -> int:
    dequeue = dequeued.get(enqueue.argument)
    return NEVER_DEQUEUED if dequeue is None else dequeue.call
