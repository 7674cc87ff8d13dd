"""Format a linearizability verdict as text or JSON, with the line numbers of each operation."""

from collections.abc import Iterator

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
    key = "without a key" if verdict.key is None else f"on key {format_value(verdict.key)}"
    if verdict.counterexample is not None:
        yield f"Not linearizable: no order of the operations {key} explains their results ({checked})."
        yield from _format_counterexample(verdict.counterexample, returns)
    elif verdict.result == "unknown":
        yield f"Unknown: the budget ran out while checking the operations {key}."
        yield f"The history has {checked}. Increase --seconds or check a shorter history."
    else:
        yield f"Linearizable: {checked}."


def _format_counterexample(counterexample: Counterexample, returns: dict[int, int]) -> Iterator[str]:
    operations, (order, _, stuck) = counterexample.operations, counterexample.failure
    assert stuck is not None
    heading = "Minimal counterexample" if counterexample.is_minimal else "Counterexample (not minimized in time)"
    yield f"{heading}, from {'the initial' if counterexample.start is None else 'any starting'} state:"
    yield ""
    rows = [_row(n, operation, returns[operation.call]) for n, operation in enumerate(operations[:SHOWN_OPERATIONS], 1)]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    yield from ("  " + "  ".join(map(str.ljust, row, widths)).rstrip() for row in rows)
    if len(operations) > SHOWN_OPERATIONS:
        yield f"  ... and {len(operations) - SHOWN_OPERATIONS:,} more (use -o json to list all)"
    yield ""
    numbers = {operation.call: str(n) for n, operation in enumerate(operations, 1)}
    placed = [numbers[operation.call] for operation in order]
    shown = ", ".join(placed if len(placed) <= SHOWN_OPERATIONS else [*placed[:SHOWN_OPERATIONS], "..."])
    moment = f"Longest valid order: {shown}. After it" if order else "Initially"
    yield f"{moment} the object {_describe_state(counterexample)}."
    operation = f"Operation {numbers[stuck.call]} ({_abbreviate(stuck)})"
    yield f"{operation} must come next, because it returned at line {stuck.ret}."
    yield "No order of the operations invoked before that line can produce its result."


def _describe_state(counterexample: Counterexample) -> str:
    is_any = counterexample.start is not None and not counterexample.failure.order
    return "may be in any state" if is_any else counterexample.model.describe(counterexample.failure.state)


def _row(number: int, operation: HistoryOperation, returned_at: int) -> tuple[str, ...]:
    if returned_at == NEVER:
        lines, note = f"line {operation.call}", "(outcome unknown)"
    else:
        lines = f"lines {operation.call}-{returned_at}"
        note = "(may have taken effect outside this counterexample)" if operation.is_open else ""
    return str(number), lines, f"process {operation.process}", _abbreviate(operation), note


def _abbreviate(operation: HistoryOperation) -> str:
    text = str(operation)
    return text if len(text) <= SHOWN_CHARS else text[:SHOWN_CHARS] + "..."


def _count(number: int, noun: str) -> str:
    return f"{number:,} {noun}" if number == 1 else f"{number:,} {noun}s"


def verdict_to_json(verdict: LinearizabilityVerdict, returns: dict[int, int]) -> dict[str, object]:
    """Return the verdict and its counterexample as a JSON-compatible dictionary."""
    key, counterexample = _json(verdict.key), verdict.counterexample
    document = {"result": verdict.result, "operations": verdict.operations, "keys": verdict.keys, "key": key}
    if counterexample is not None:
        order, _, stuck = counterexample.failure
        document["counterexample"] = {
            "operations": [_operation_to_json(operation, returns) for operation in counterexample.operations],
            "from_any_state": counterexample.start is not None,
            "is_minimal": counterexample.is_minimal,
            "order": [operation.call for operation in order],
            "state": _describe_state(counterexample),
            "stuck": stuck and stuck.call,
        }
    return document


def _operation_to_json(operation: HistoryOperation, returns: dict[int, int]) -> dict[str, object]:
    return {
        "process": operation.process,
        "f": operation.f,
        "argument": _json(operation.argument),
        "result": None if operation.result is UNKNOWN else _json(operation.result),
        "invoked": operation.call,
        "returned": None if returns[operation.call] == NEVER else returns[operation.call],
        "may_not_have_happened": operation.is_open,
    }


def _json(value: Value) -> object:
    return msgspec.json.decode(format_value(value))
