"""Format a linearizability verdict as text or JSON, with the line numbers of each operation."""

from collections.abc import Iterator, Sequence

import msgspec

from quorate.netsim.linearizability.check import Counterexample, LinearizabilityVerdict
from quorate.netsim.linearizability.model import NEVER, UNKNOWN, HistoryOperation, Value, format_value

SHOWN_OPERATIONS = 60
SHOWN_CHARS = 120


def format_verdict(verdict: LinearizabilityVerdict, returns: dict[int, int]) -> Iterator[str]:
    """Yield the lines of a text report on a linearizability verdict.

    `returns` maps the line number of each invocation in the history file to the line number of its response.
    """
    checked = f"{_count(verdict.operations, 'operation')} on {_count(verdict.keys, 'key')}"
    if verdict.result == "linearizable":
        yield f"Linearizable: {checked}."
        return
    if verdict.result == "unknown":
        yield f"Unknown: the budget ran out while checking the operations {_key(verdict)}."
        yield f"The history has {checked}. Increase --seconds or check a shorter history."
        return
    yield f"Not linearizable: no order of the operations {_key(verdict)} explains their results ({checked})."
    if verdict.counterexample is not None:
        yield from _format_counterexample(verdict.counterexample, returns)


def _key(verdict: LinearizabilityVerdict) -> str:
    return "without a key" if verdict.key is None else f"on key {format_value(verdict.key)}"


def _format_counterexample(counterexample: Counterexample, returns: dict[int, int]) -> Iterator[str]:
    before = "from any starting state" if counterexample.from_any_state else "from the initial state"
    heading = (
        "Minimal counterexample"
        if counterexample.is_minimal
        else "Counterexample (the budget ran out before it was minimized)"
    )
    yield f"{heading}, {before}:"
    yield ""
    yield from _table(counterexample.operations, returns)
    yield ""
    if counterexample.stuck is None:
        yield "The budget ran out before the failing operation was identified."
    else:
        yield from _format_failure_point(counterexample, counterexample.stuck)
    if counterexample.is_minimal:
        yield "No further operation can be removed from this counterexample."


def _format_failure_point(counterexample: Counterexample, stuck: HistoryOperation) -> Iterator[str]:
    numbers = {operation.call: n for n, operation in enumerate(counterexample.operations, 1)}
    if counterexample.order:
        placed = ", ".join(str(numbers[operation.call]) for operation in counterexample.order[:SHOWN_OPERATIONS])
        more = ", ..." if len(counterexample.order) > SHOWN_OPERATIONS else ""
        yield f"Longest valid order: {placed}{more}. After it the object {counterexample.state}."
    else:
        yield f"Initially the object {counterexample.state}."
    yield (
        f"Operation {numbers[stuck.call]} ({_abbreviate(stuck)}) must come next, because it returned at line "
        f"{stuck.ret}."
    )
    yield "No order of the operations invoked before that line can produce its result."


def _table(operations: Sequence[HistoryOperation], returns: dict[int, int]) -> Iterator[str]:
    rows = [
        (
            str(n),
            _span(operation, returns),
            f"process {operation.process}",
            _abbreviate(operation),
            _note(operation, returns),
        )
        for n, operation in enumerate(operations[:SHOWN_OPERATIONS], 1)
    ]
    widths = [max(len(row[column]) for row in rows) for column in range(4)]
    for row in rows:
        cells = [f"{row[0]:>{widths[0]}}", *(f"{row[n]:<{widths[n]}}" for n in (1, 2, 3)), row[4]]
        yield ("  " + "  ".join(cells)).rstrip()
    if len(operations) > SHOWN_OPERATIONS:
        yield f"  ... and {len(operations) - SHOWN_OPERATIONS:,} more (use -o json to list all)"


def _span(operation: HistoryOperation, returns: dict[int, int]) -> str:
    returned_at = returns.get(operation.call, NEVER)
    return f"line {operation.call}" if returned_at == NEVER else f"lines {operation.call}-{returned_at}"


def _note(operation: HistoryOperation, returns: dict[int, int]) -> str:
    if not operation.is_open:
        return ""
    if returns.get(operation.call, NEVER) == NEVER:
        return "(outcome unknown)"
    return "(may have taken effect outside this counterexample)"


def _abbreviate(operation: HistoryOperation) -> str:
    text = str(operation)
    return text if len(text) <= SHOWN_CHARS else text[:SHOWN_CHARS] + "..."


def _count(number: int, noun: str) -> str:
    return f"{number:,} {noun}" if number == 1 else f"{number:,} {noun}s"


def verdict_to_json(verdict: LinearizabilityVerdict, returns: dict[int, int]) -> dict[str, object]:
    """Return the verdict and its counterexample as a JSON-compatible dictionary."""
    document: dict[str, object] = {
        "result": verdict.result,
        "operations": verdict.operations,
        "keys": verdict.keys,
        "key": None if verdict.result == "linearizable" else _json(verdict.key),
    }
    counterexample = verdict.counterexample
    if counterexample is not None:
        document["counterexample"] = {
            "operations": [_operation_to_json(operation, returns) for operation in counterexample.operations],
            "from_any_state": counterexample.from_any_state,
            "is_minimal": counterexample.is_minimal,
            "order": [operation.call for operation in counterexample.order],
            "state": counterexample.state,
            "stuck": None if counterexample.stuck is None else counterexample.stuck.call,
        }
    return document


def _operation_to_json(operation: HistoryOperation, returns: dict[int, int]) -> dict[str, object]:
    returned_at = returns.get(operation.call, NEVER)
    return {
        "process": operation.process,
        "f": operation.f,
        "argument": _json(operation.argument),
        "result": None if operation.result is UNKNOWN else _json(operation.result),
        "invoked": operation.call,
        "returned": None if returned_at == NEVER else returned_at,
        "may_not_have_happened": operation.is_open,
    }


def _json(value: Value) -> object:
    return msgspec.json.decode(format_value(value))
