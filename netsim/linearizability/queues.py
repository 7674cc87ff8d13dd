"""A queue: first in, first out.

Law: `enqueue` is given a value, never null; `dequeue` is told the value it took, or null when it found nothing.

An open enqueue whose value nobody took can be left out (with the open dequeue that may have taken it); an open dequeue
cannot: what it took is gone.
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
    told = operation.result
    if told is None:
        return IMPOSSIBLE if state else state
    if not state:
        return state if told is UNKNOWN else IMPOSSIBLE
    return state[1:] if told is UNKNOWN or state[0] == told else IMPOSSIBLE


def is_read_only(operation: HistoryOperation) -> bool:
    return operation.f == DEQUEUE and operation.result is None


def equivalence_key(operation: HistoryOperation) -> Hashable:
    return (operation.f, _value(operation))


def prune(operations: Sequence[HistoryOperation]) -> list[HistoryOperation]:
    taken = {operation.result for operation in operations if operation.f == DEQUEUE}
    return [
        operation
        for operation in operations
        if not operation.is_open
        or (operation.argument in taken if operation.f == ENQUEUE else operation.result is not None)
    ]


def decide(operations: Sequence[HistoryOperation], start: ModelState) -> bool | None:
    """`fifo.decide`, from the empty queue."""
    if start != ():
        return None
    enqueues = [operation for operation in operations if operation.f == ENQUEUE]
    dequeues = [operation for operation in operations if operation.f == DEQUEUE]
    unknown = [operation for operation in dequeues if operation.is_open]
    if any(operation.result is not UNKNOWN for operation in unknown):
        return None
    return unique_queues.decide(enqueues, [operation for operation in dequeues if not operation.is_open], unknown)


def removal_set(chosen: Collection[int], among: Sequence[HistoryOperation]) -> set[int]:
    """A value leaves with who took it; where a value came twice nobody can say who took which, and it stays. What took
    an unknown value stays."""
    by_value: dict[Value, list[HistoryOperation]] = {}
    for operation in among:
        by_value.setdefault(_value(operation), []).append(operation)
    gone: set[int] = set()
    for value, same in by_value.items():
        if value is None:
            gone.update(look.call for look in same if look.call in chosen)
        elif value is not UNKNOWN and _is_unambiguous(same) and any(operation.call in chosen for operation in same):
            gone.update(operation.call for operation in same)
    return gone


def _value(operation: HistoryOperation) -> Value:
    return operation.argument if operation.f == ENQUEUE else operation.result


def _is_unambiguous(same: Sequence[HistoryOperation]) -> bool:
    return len(same) == 1 or (len(same) == 2 and same[0].f != same[1].f)


# --- the same queue, whose order is decided late


class EnqueuedValue(NamedTuple):
    """A value in the queue, and when it was put in."""

    call: int
    ret: int
    value: Value


def step_lazily(state: tuple[EnqueuedValue, ...], operation: HistoryOperation) -> ModelState:
    """Values put in at the same time have no order until one of them is taken; so the state does not tell apart the
    many orders of which none was ever seen. `state`: in order of call.

    Two values that are both still there may change places if they were being put in at the same time: nobody found the
    queue empty in between, and who took something took what was before both. Of equal values that may be taken, the one
    whose putting in was over first is: what it leaves behind holds up less.
    """
    if operation.f == ENQUEUE:
        put = EnqueuedValue(operation.call, operation.ret, operation.argument)
        at = bisect(state, put)
        return (*state[:at], put, *state[at:])
    told = operation.result
    if told is None:
        return IMPOSSIBLE if state else state
    first_over = min((put.ret for put in state), default=NEVER)
    equal = [put for put in state if put.call < first_over and put.value == told]
    if not equal:
        return IMPOSSIBLE
    taken = min(equal, key=lambda put: put.ret)
    return tuple(put for put in state if put is not taken)


def faster_model(operations: Sequence[HistoryOperation]) -> SequentialModel | None:
    """None where something unknown was taken, which may be any of several."""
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
