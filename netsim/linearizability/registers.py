"""Sequential models of a read/write register and a compare-and-set register.

`read` returns the value, which is initially null. `write` takes the new value. `cas` takes `[old, new]`; a CAS whose
comparison did not match is recorded as `fail`.

A read with an unknown outcome can be ignored. So can a write or CAS with an unknown outcome whose value was never
observed: if it did take effect, it was overwritten before any operation depended on it.
"""

from collections.abc import Collection, Sequence
from typing import Any, cast

from quorate.netsim.linearizability.model import (
    IMPOSSIBLE,
    UNKNOWN,
    HistoryOperation,
    ModelState,
    OperationSignature,
    SequentialModel,
    Value,
    format_value,
)

READ, CAS = "read", "cas"
ANY_VALUE: bytes = b"any value"
"""A state that matches any register value. It is not valid JSON, so it cannot collide with a real value."""


def _pair(operation: HistoryOperation) -> tuple[Value, Value]:
    return cast("tuple[Value, Value]", operation.argument)  # Validated when the event was recorded.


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


class Register(SequentialModel):
    read_only = READ
    wildcard_state = ANY_VALUE

    def step(self, state: Any, operation: HistoryOperation) -> ModelState:
        observed = value_observed(operation)
        if observed not in (UNKNOWN, state) and state is not ANY_VALUE:
            return IMPOSSIBLE
        if operation.f != READ:
            return value_written(operation)
        return cast(ModelState, state) if observed is UNKNOWN else observed

    def prune(self, operations: Sequence[HistoryOperation]) -> list[HistoryOperation]:
        """Drop each operation with an unknown outcome, unless a remaining one observed the value that it wrote."""
        kept = [operation for operation in operations if not operation.is_open]
        open_writes = [operation for operation in operations if operation.is_open and operation.f != READ]
        seen = {value_observed(operation) for operation in kept}
        while useful := [operation for operation in open_writes if value_written(operation) in seen]:
            kept += useful
            seen_before = frozenset(seen)
            seen.update(map(value_observed, useful))
            open_writes = [operation for operation in open_writes if value_written(operation) not in seen_before]
        return kept

    def removal_set(self, chosen: Collection[int], operations: Sequence[HistoryOperation]) -> set[int]:
        """Return the operations to remove together when shrinking a counterexample.

        A read can be removed alone. A write is removed with every operation that wrote or observed the same value.
        """
        writers: dict[Value, list[HistoryOperation]] = {}
        readers: dict[Value, list[HistoryOperation]] = {}
        for operation in operations:
            writers.setdefault(value_written(operation), []).append(operation)
            readers.setdefault(value_observed(operation), []).append(operation)
        removed = set(chosen)
        affected_values = {value_written(operation) for operation in operations if operation.call in removed} - {
            UNKNOWN
        }
        while affected_values:
            value = affected_values.pop()
            observers = [operation for operation in readers.get(value, []) if operation.call not in removed]
            if observers:
                removed.update(operation.call for operation in (*observers, *writers[value]))
                affected_values |= {value_written(operation) for operation in observers} - {UNKNOWN}
        return removed

    def describe(self, state: Any) -> str:
        return f"is {format_value(state)}"


REGISTER = Register(read=OperationSignature(None), write=OperationSignature(echoes_argument=True))
CAS_REGISTER = Register(**REGISTER.signatures, cas=OperationSignature(tuple[Any, Any], echoes_argument=True))
