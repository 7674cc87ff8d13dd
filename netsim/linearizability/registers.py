"""Sequential models of a read/write register and a compare-and-set register.

`read` returns the value, which is initially null. `write` takes the new value. `cas` takes `[old, new]`; a CAS whose
comparison did not match is recorded as `fail`.

A read with an unknown outcome can be ignored. So can a write or CAS with an unknown outcome whose value was never
observed: if it did take effect, it was overwritten before any operation depended on it.
"""

from collections.abc import Collection, Hashable, Sequence
from typing import Any, cast

from msgspec.structs import replace

from quorate.netsim.linearizability import unique_registers
from quorate.netsim.linearizability.model import (
    IMPOSSIBLE,
    UNKNOWN,
    HistoryOperation,
    ModelState,
    OperationSignature,
    SequentialModel,
    Value,
    any_value,
    format_value,
    null_value,
    old_and_new,
)

READ, WRITE, CAS = "read", "write", "cas"
ANY_VALUE: bytes = b"any value"
"""A state that matches any register value. It is not valid JSON, so it cannot collide with a real value."""


def step(state: Any, operation: HistoryOperation) -> ModelState:
    f = operation.f
    if f == READ:
        result = operation.result
        if result is UNKNOWN or result == state:
            return state  # type: ignore[no-any-return]
        return result if state is ANY_VALUE else IMPOSSIBLE
    if f == WRITE:
        return operation.argument
    old, new = _pair(operation)
    return new if old == state or state is ANY_VALUE else IMPOSSIBLE


def _pair(operation: HistoryOperation) -> tuple[Value, Value]:
    return cast("tuple[Value, Value]", operation.argument)  # Validated when the event was recorded.


def is_read_only(operation: HistoryOperation) -> bool:
    return operation.f == READ


def equivalence_key(operation: HistoryOperation) -> Hashable:
    return None if operation.f == READ else (operation.f, operation.argument)


def value_written(operation: HistoryOperation) -> Value:
    """Return the value that a write or CAS stores, or UNKNOWN for a read."""
    if operation.f == READ:
        return UNKNOWN
    return _pair(operation)[1] if operation.f == CAS else operation.argument


def value_observed(operation: HistoryOperation) -> Value:
    """Return the value that a read or CAS observed, or UNKNOWN for a write."""
    if operation.f == READ:
        return operation.result
    return _pair(operation)[0] if operation.f == CAS else UNKNOWN


def prune(operations: Sequence[HistoryOperation]) -> list[HistoryOperation]:
    """Drop each operation with an unknown outcome, unless a remaining operation observed the value that it wrote."""
    kept = [operation for operation in operations if not operation.is_open]
    open_writes = [operation for operation in operations if operation.is_open and operation.f != READ]
    seen = {value_observed(operation) for operation in kept}
    while useful := [operation for operation in open_writes if value_written(operation) in seen]:
        kept += useful
        seen_before = frozenset(seen)
        seen.update(map(value_observed, useful))
        open_writes = [operation for operation in open_writes if value_written(operation) not in seen_before]
    return kept


def decide(operations: Sequence[HistoryOperation], start: ModelState) -> bool | None:
    """Try to decide linearizability without a search (`unique_registers.decide`).

    That algorithm needs all values to be distinct. It is not used if the start value is unknown, because that value
    could equal one that is written later.
    """
    if start is ANY_VALUE:
        return None
    steps = [(operation, value_written(operation), value_observed(operation)) for operation in operations]
    return unique_registers.decide(steps, cast(Value, start))


def removal_set(chosen: Collection[int], operations: Sequence[HistoryOperation]) -> set[int]:
    """Return the operations to remove together when shrinking a counterexample.

    A read can be removed alone. A write is removed with every operation that wrote or observed the same value.
    """
    writers: dict[Value, list[HistoryOperation]] = {}
    readers: dict[Value, list[HistoryOperation]] = {}
    for operation in operations:
        writers.setdefault(value_written(operation), []).append(operation)
        readers.setdefault(value_observed(operation), []).append(operation)
    removed = set(chosen)
    affected_values = {value_written(operation) for operation in operations if operation.call in removed} - {UNKNOWN}
    while affected_values:
        value = affected_values.pop()
        observers = [operation for operation in readers.get(value, []) if operation.call not in removed]
        if observers:
            removed.update(operation.call for operation in (*observers, *writers[value]))
            affected_values |= {value_written(operation) for operation in observers} - {UNKNOWN}
    return removed


def describe(state: Any) -> str:
    return f"is {format_value(state)}"


REGISTER = SequentialModel(
    name="register",
    initial=None,
    step=step,
    signatures={
        READ: OperationSignature(argument=null_value, result=any_value),
        WRITE: OperationSignature(argument=any_value, result=any_value, echoes_argument=True),
    },
    is_read_only=is_read_only,
    equivalence_key=equivalence_key,
    prune=prune,
    decide=decide,
    wildcard_state=ANY_VALUE,
    removal_set=removal_set,
    describe=describe,
)
_CAS_SIGNATURE = OperationSignature(argument=old_and_new, result=any_value, echoes_argument=True)
CAS_REGISTER = replace(REGISTER, name="cas-register", signatures={**REGISTER.signatures, CAS: _CAS_SIGNATURE})
