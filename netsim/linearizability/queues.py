"""Sequential model of a FIFO queue.

`enqueue` takes a non-null value. `dequeue` returns the removed value, or null if the queue is empty.

An enqueue with an unknown outcome can be ignored if no dequeue returned its value. A dequeue with an unknown outcome
cannot, because it may have removed a value.
"""

from bisect import bisect
from collections.abc import Collection, Hashable, Sequence
from typing import Any, NamedTuple

from quorate.netsim.linearizability import unique_queues, validators
from quorate.netsim.linearizability.model import IMPOSSIBLE, ModelState, OperationSignature, SequentialModel
from quorate.netsim.linearizability.operation import NEVER, UNKNOWN, HistoryOperation, Value, format_value

ENQUEUE, DEQUEUE = "enqueue", "dequeue"


def step(state: tuple[Value, ...], operation: HistoryOperation) -> ModelState:
    if operation.f == ENQUEUE:
        return (*state, operation.argument)
    result = operation.result
    if result is None:
        return IMPOSSIBLE if state else state
    if not state:
        return state if result is UNKNOWN else IMPOSSIBLE
    return state[1:] if result is UNKNOWN or state[0] == result else IMPOSSIBLE


def is_read_only(operation: HistoryOperation) -> bool:
    return operation.f == DEQUEUE and operation.result is None


def equivalence_key(operation: HistoryOperation) -> Hashable:
    return (operation.f, _value(operation))


def prune(operations: Sequence[HistoryOperation]) -> list[HistoryOperation]:
    dequeued = {operation.result for operation in operations if operation.f == DEQUEUE}
    return [
        operation
        for operation in operations
        if not operation.is_open
        or (operation.argument in dequeued if operation.f == ENQUEUE else operation.result is not None)
    ]


def decide(operations: Sequence[HistoryOperation], start: ModelState) -> bool | None:
    """Try to decide linearizability without a search (`unique_queues.decide`). The queue must start empty."""
    if start != ():
        return None
    enqueues = [operation for operation in operations if operation.f == ENQUEUE]
    dequeues = [operation for operation in operations if operation.f == DEQUEUE]
    unknown = [operation for operation in dequeues if operation.is_open]
    if any(operation.result is not UNKNOWN for operation in unknown):
        return None
    return unique_queues.decide(enqueues, [operation for operation in dequeues if not operation.is_open], unknown)


def removal_set(chosen: Collection[int], operations: Sequence[HistoryOperation]) -> set[int]:
    """Return the operations to remove together when shrinking a counterexample: each enqueue with its dequeue.

    Values that were enqueued more than once, and dequeues with an unknown outcome, are kept.
    """
    by_value: dict[Value, list[HistoryOperation]] = {}
    for operation in operations:
        by_value.setdefault(_value(operation), []).append(operation)
    removed: set[int] = set()
    for value, same in by_value.items():
        if value is None:
            removed.update(empty_dequeue.call for empty_dequeue in same if empty_dequeue.call in chosen)
        elif value is not UNKNOWN and _is_unambiguous(same) and any(operation.call in chosen for operation in same):
            removed.update(operation.call for operation in same)
    return removed


def _value(operation: HistoryOperation) -> Value:
    return operation.argument if operation.f == ENQUEUE else operation.result


def _is_unambiguous(same: Sequence[HistoryOperation]) -> bool:
    return len(same) == 1 or (len(same) == 2 and same[0].f != same[1].f)


# --- an equivalent model that orders concurrent enqueues lazily


class EnqueuedValue(NamedTuple):
    """A value in the queue, with the positions in the history at which its enqueue was called and returned."""

    call: int
    ret: int
    value: Value


def step_lazily(state: tuple[EnqueuedValue, ...], operation: HistoryOperation) -> ModelState:
    """Apply a queue operation without yet deciding the order of values that were enqueued concurrently.

    The order is decided only when a value is dequeued, which saves the search from trying every order of concurrent
    enqueues. `state` lists the queued values in the order in which their enqueues were called.

    Deciding late is safe because no operation can have observed the order of two values that are both still queued. If
    a dequeue matches several equal values, it removes the one whose enqueue returned first, because that leaves the
    most possible orders for the remaining values.
    """
    if operation.f == ENQUEUE:
        item = EnqueuedValue(operation.call, operation.ret, operation.argument)
        at = bisect(state, item)
        return (*state[:at], item, *state[at:])
    result = operation.result
    if result is None:
        return IMPOSSIBLE if state else state
    first_return = min((item.ret for item in state), default=NEVER)
    equal = [item for item in state if item.call < first_return and item.value == result]
    if not equal:
        return IMPOSSIBLE
    dequeued = min(equal, key=lambda item: item.ret)
    return tuple(item for item in state if item is not dequeued)


def faster_model(operations: Sequence[HistoryOperation]) -> SequentialModel | None:
    """Return a faster queue model that uses `step_lazily`, or None if any dequeue has an unknown result."""
    if any(operation.f == DEQUEUE and operation.result is UNKNOWN for operation in operations):
        return None
    return _LAZY_QUEUE


_LAZY_QUEUE = SequentialModel(
    name="queue", initial=(), step=step_lazily, is_read_only=is_read_only, equivalence_key=equivalence_key
)


def describe(state: Any) -> str:
    return f"holds {format_value(state)}" if state else "is empty"


QUEUE = SequentialModel(
    name="queue",
    initial=(),
    step=step,
    signatures={
        ENQUEUE: OperationSignature(argument=validators.not_null, result=validators.anything, echoes_argument=True),
        DEQUEUE: OperationSignature(argument=validators.null, result=validators.anything),
    },
    is_read_only=is_read_only,
    equivalence_key=equivalence_key,
    prune=prune,
    decide=decide,
    removal_set=removal_set,
    faster_model=faster_model,
    describe=describe,
)
