"""Parse a history file with one JSON event per line: `{process, type, f, value, key, time}`.

`process`, `type` and `f` are required. `value` and `key` default to null. Line order defines event order; `time` is
optional and must not decrease. Blank lines are skipped. Anything else is rejected with its line and field, and an
oversized line is not read to its end.
"""

from collections.abc import Iterator
from typing import Any, BinaryIO

import msgspec

from quorate.netsim.linearizability.history import EventType, MalformedHistoryError, OperationHistory
from quorate.netsim.linearizability.model import SequentialModel
from quorate.netsim.linearizability.operation import HistoryOperation

MAX_LINE_BYTES = 65_536
FIELDS = ("process", "type", "f", "value", "key", "time")
TYPES = ("invoke", "ok", "fail", "info")


def read_history(file: BinaryIO, model: SequentialModel) -> list[HistoryOperation]:
    """Read a history, using 1-based line numbers as positions. Raises `MalformedHistoryError` on invalid input."""
    history = OperationHistory(model)
    time: float | None = None
    for number, line in _lines(file):
        event = _parse_event(number, line)
        time = _check_time(number, event.get("time"), time)
        _record(history, number, event)
    return history.operations()


def _lines(file: BinaryIO) -> Iterator[tuple[int, bytes]]:
    number = 0
    while line := file.readline(MAX_LINE_BYTES + 1):
        number += 1
        if len(line) > MAX_LINE_BYTES:
            raise MalformedHistoryError(
                number, "line", f"the line is longer than {MAX_LINE_BYTES:,} bytes; write one event per line"
            )
        if line.strip():
            yield number, line


def _parse_event(number: int, line: bytes) -> dict[str, Any]:
    try:
        event = msgspec.json.decode(line)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise MalformedHistoryError(
            number, "line", f"the line is not JSON ({error}); write one JSON object per line"
        ) from None
    if not isinstance(event, dict):
        raise MalformedHistoryError(
            number,
            "line",
            (
                "the JSON value is not an object; expected an object with the fields process, type, f, value, "
                "key and time"
            ),
        )
    for name in event:
        if name not in FIELDS:
            raise MalformedHistoryError(
                number,
                name[:80],
                f"this name is not a field of a history event; the valid fields are {', '.join(FIELDS)}",
            )
    for name in FIELDS[:3]:
        if name not in event:
            raise MalformedHistoryError(number, name, "this required field is missing from the event")
    return event


def _record(history: OperationHistory, number: int, event: dict[str, Any]) -> None:
    process, kind, f = event["process"], event["type"], event["f"]
    if isinstance(process, bool) or not isinstance(process, int | str):
        raise MalformedHistoryError(number, "process", "the process ID must be an integer or a string")
    if kind not in TYPES:
        raise MalformedHistoryError(number, "type", f"the event type must be one of {', '.join(TYPES)}")
    if not isinstance(f, str):
        raise MalformedHistoryError(number, "f", "the field `f` must be a string with the name of an operation")
    type_: EventType = kind
    history.record(process, type_, f, event.get("value"), event.get("key"), number)


def _check_time(number: int, time: object, before: float | None) -> float | None:
    if time is None:
        return before
    if isinstance(time, bool) or not isinstance(time, int | float):
        raise MalformedHistoryError(number, "time", "the time of an event must be a number")
    if before is not None and time < before:
        raise MalformedHistoryError(
            number,
            "time",
            (f"the event's time {time} is earlier than the preceding event's time {before}; sort the lines by time"),
        )
    return time
