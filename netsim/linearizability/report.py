"""Format a linearizability verdict as text or JSON, with the line numbers of each operation."""

from collections.abc import Iterator, Sequence

import msgspec

from quorate.netsim.linearizability.check import LinearizabilityVerdict
from quorate.netsim.linearizability.counterexample import Counterexample
from quorate.netsim.linearizability.operation import NEVER, UNKNOWN, HistoryOperation, Value, format_value

SHOWN_OPERATIONS = 60
SHOWN_CHARS = 120


def format_verdict(verdict: LinearizabilityVerdict, returns: dict[int, int]) -> Iterator[str]:
    """Yield the lines of a text report. `returns` maps call positions to return positions."""
    checked = f"{_count(verdict.operations, 'operation')} on {_count(verdict.keys, 'key')}"
    if verdict.result == "linearizable":
        yield f"Linearizable: {checked}, and for each key an order that explains every answer."
        return
    if verdict.result == "unknown":
        yield f"Unknown: the budget ran out before an order was found or ruled out {_key(verdict)}."
        yield f"({checked}.) Give it more with --budget-s, or check a shorter history."
        return
    yield f"Not linearizable: no order of the operations {_key(verdict)} explains what they were told ({checked})."
    if verdict.counterexample is not None:
        yield from _format_counterexample(verdict.counterexample, returns)


def _key(verdict: LinearizabilityVerdict) -> str:
    return "without a key" if verdict.key is None else f"on key {format_value(verdict.key)}"


def _format_counterexample(counterexample: Counterexample, returns: dict[int, int]) -> Iterator[str]:
    before = "whatever the state was before" if counterexample.from_any_state else "from the very beginning"
    heading = (
        "The shortest part" if counterexample.is_minimal else "A part (the budget ran out before it was the shortest)"
    )
    yield f"{heading} that cannot be ordered, {before}:"
    yield ""
    numbers = {operation.call: n for n, operation in enumerate(counterexample.operations, 1)}
    yield from _table(counterexample.operations, returns)
    yield ""
    if counterexample.stuck is None:
        yield "Where exactly it fails took too long to find."
    else:
        yield from _format_failure_point(counterexample, counterexample.stuck, numbers)
    if counterexample.is_minimal:
        yield "Without any of these (and what rests on it) the rest can be ordered, or proves nothing."


def _format_failure_point(
    counterexample: Counterexample, stuck: HistoryOperation, numbers: dict[int, int]
) -> Iterator[str]:
    if counterexample.order:
        placed = ", ".join(str(numbers[operation.call]) for operation in counterexample.order[:SHOWN_OPERATIONS])
        more = ", ..." if len(counterexample.order) > SHOWN_OPERATIONS else ""
        yield f"The longest order that works: {placed}{more}. After it the object {counterexample.state}."
    else:
        yield f"At first the object {counterexample.state}."
    yield f"Next would be {numbers[stuck.call]} ({_abbreviate(stuck)}), answered at line {stuck.ret}."
    yield "But neither this order nor any other of what was under way by then explains that answer."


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
        yield f"  ... and {len(operations) - SHOWN_OPERATIONS:,} more (all of them with -o json)"


def _span(operation: HistoryOperation, returns: dict[int, int]) -> str:
    returned_at = returns.get(operation.call, NEVER)
    return f"line {operation.call}" if returned_at == NEVER else f"lines {operation.call}-{returned_at}"


def _note(operation: HistoryOperation, returns: dict[int, int]) -> str:
    if not operation.is_open:
        return ""
    if returns.get(operation.call, NEVER) == NEVER:
        return "(nobody knows whether it happened)"
    return "(under way at the edge of this part: may have happened in it or not)"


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
        document["part"] = {
            "operations": [_operation_to_json(operation, returns) for operation in counterexample.operations],
            "from_anywhere": counterexample.from_any_state,
            "is_shortest": counterexample.is_minimal,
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
        "given": _json(operation.argument),
        "told": None if operation.result is UNKNOWN else _json(operation.result),
        "invoked": operation.call,
        "answered": None if returned_at == NEVER else returned_at,
        "may_not_have_happened": operation.is_open,
    }


def _json(value: Value) -> object:
    return msgspec.json.decode(format_value(value))
