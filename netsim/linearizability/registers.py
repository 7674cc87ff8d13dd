"""One value that is read, written, and (`cas-register`) compared and set.

Law: `read` is told the value; `write` is given the new one; `cas` is given `[old, new]` and, answered `ok`, has found
the old and put in the new (one that did not is a `fail`). The value before everything is null.

An open read tells nothing. An open write or cas whose value nobody was told of can be left out: taking it out of an
order disturbs nobody, for whoever came between it and the next write would have seen it.
"""

from collections.abc import Collection, Hashable, Sequence
from typing import Any, cast

from quorate.netsim.linearizability import unique_registers, validators
from quorate.netsim.linearizability.model import IMPOSSIBLE, ModelState, OperationSignature, SequentialModel
from quorate.netsim.linearizability.operation import UNKNOWN, HistoryOperation, Value, format_value

READ, WRITE, CAS = "read", "write", "cas"
ANY_VALUE: bytes = b"any value"
"""No JSON is encoded so."""


def step(state: Any, operation: HistoryOperation) -> ModelState:
    f = operation.f
    if f == READ:
        told = operation.result
        if told is UNKNOWN or told == state:
            return state  # type: ignore[no-any-return]  # whatever the model's own states are
        return told if state is ANY_VALUE else IMPOSSIBLE
    if f == WRITE:
        return operation.argument
    old, new = _pair(operation)
    return new if old == state or state is ANY_VALUE else IMPOSSIBLE


def _pair(operation: HistoryOperation) -> tuple[Value, Value]:
    return cast("tuple[Value, Value]", operation.argument)  # its form has been looked at


def is_read_only(operation: HistoryOperation) -> bool:
    return operation.f == READ


def equivalence_key(operation: HistoryOperation) -> Hashable:
    return None if operation.f == READ else (operation.f, operation.argument)


def value_written(operation: HistoryOperation) -> Value:
    """The value that a write or cas leaves there; UNKNOWN: it leaves what there was."""
    if operation.f == READ:
        return UNKNOWN
    return _pair(operation)[1] if operation.f == CAS else operation.argument


def value_observed(operation: HistoryOperation) -> Value:
    """The value that a read or cas shows to have stood there; UNKNOWN: it shows none."""
    if operation.f == READ:
        return operation.result
    return _pair(operation)[0] if operation.f == CAS else UNKNOWN


def prune(operations: Sequence[HistoryOperation]) -> list[HistoryOperation]:
    """Without open operations whose value was told to nobody, and found by none that is needed itself."""
    kept = [operation for operation in operations if not operation.is_open]
    open_ones = [operation for operation in operations if operation.is_open and operation.f != READ]
    seen = {value_observed(operation) for operation in kept}
    while useful := [operation for operation in open_ones if value_written(operation) in seen]:
        kept += useful
        seen_before = frozenset(seen)
        seen.update(map(value_observed, useful))
        open_ones = [operation for operation in open_ones if value_written(operation) not in seen_before]
    return kept


def decide(operations: Sequence[HistoryOperation], start: ModelState) -> bool | None:
    """`chains.decide`, where it is known what was there first: any value might be that of a later write again."""
    if start is ANY_VALUE:
        return None
    steps = [(operation, value_written(operation), value_observed(operation)) for operation in operations]
    return unique_registers.decide(steps, cast(Value, start))


def removal_set(chosen: Collection[int], among: Sequence[HistoryOperation]) -> set[int]:
    """A read leaves alone; a value that was seen leaves with all who put it in or saw it."""
    by_put: dict[Value, list[HistoryOperation]] = {}
    by_seen: dict[Value, list[HistoryOperation]] = {}
    for operation in among:
        by_put.setdefault(value_written(operation), []).append(operation)
        by_seen.setdefault(value_observed(operation), []).append(operation)
    gone = set(chosen)
    doubtful = {value_written(operation) for operation in among if operation.call in gone} - {UNKNOWN}
    while doubtful:
        value = doubtful.pop()
        seers = [operation for operation in by_seen.get(value, []) if operation.call not in gone]
        if seers:
            gone.update(operation.call for operation in (*seers, *by_put[value]))
            doubtful |= {value_written(operation) for operation in seers} - {UNKNOWN}
    return gone


def describe(state: Any) -> str:
    return f"is {format_value(state)}"


_READ_SIGNATURE = OperationSignature(argument=validators.null, result=validators.anything)
_WRITE_SIGNATURE = OperationSignature(argument=validators.anything, result=validators.anything, echoes_argument=True)
_CAS_SIGNATURE = OperationSignature(argument=validators.old_and_new, result=validators.anything, echoes_argument=True)


def _model(name: str, forms_of: dict[str, OperationSignature]) -> SequentialModel:
    return SequentialModel(
        name=name,
        initial=None,
        step=step,
        signatures=forms_of,
        is_read_only=is_read_only,
        equivalence_key=equivalence_key,
        prune=prune,
        decide=decide,
        wildcard_state=ANY_VALUE,
        removal_set=removal_set,
        describe=describe,
    )


REGISTER = _model("register", {READ: _READ_SIGNATURE, WRITE: _WRITE_SIGNATURE})
CAS_REGISTER = _model("cas-register", {READ: _READ_SIGNATURE, WRITE: _WRITE_SIGNATURE, CAS: _CAS_SIGNATURE})
