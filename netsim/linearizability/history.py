"""Build a history of operations from Jepsen-style events.

`invoke` starts an operation. The next event of the same process completes it: `ok` (it took effect), `fail` (it did
not) or `info` (unknown). An operation that never completes counts as `info`. A process has at most one operation in
flight. Only the order of events matters, not their times.

A history file has one JSON event per line: `{process, type, f, value, key, time}`.
`process`, `type` and `f` are required. `value` and `key` default to null. Line order defines event order; `time` is
optional and must not decrease. Blank lines are skipped. Anything else is rejected with its line and field, and an
oversized line is not read to its end.
"""

from collections.abc import Iterator
from typing import Any, BinaryIO, Literal, NamedTuple

import msgspec

from quorate.netsim.linearizability.model import (
    NEVER,
    UNKNOWN,
    HistoryOperation,
    Json,
    SequentialModel,
    Value,
    format_value,
    normalize_value,
)

MAX_OPERATIONS = 1_000_000

EventType = Literal["invoke", "ok", "fail", "info"]


class MalformedHistoryError(ValueError):
    """An event is invalid for the model. `position` and `field` locate the error, and `text` describes it."""

    def __init__(self, position: int, field: str, text: str) -> None:
        super().__init__(f"event {position}: {field}: {text}")
        self.position = position
        self.field = field
        self.text = text


class _HistoryEvent(NamedTuple):
    f: str
    key: Value
    value: Value
    position: int

    def without_result(self, process: int | str) -> HistoryOperation:
        return HistoryOperation(process, self.f, self.key, self.value, UNKNOWN, self.position, NEVER)


class OperationHistory:
    """Collects events for one model and pairs them into operations."""

    def __init__(self, model: SequentialModel) -> None:
        self._model = model
        self._in_flight: dict[int | str, _HistoryEvent] = {}
        self._completed: list[HistoryOperation] = []
        self._calls = 0
        self._position = 0

    def record(
        self,
        process: int | str,
        type: EventType,  # noqa: A002  # The field name used by Jepsen.
        f: str,
        value: Json = None,
        key: Json = None,
        position: int = 0,
    ) -> None:
        """Append an event to the history.

        Args:
            process: ID of the client process.
            type: `invoke`, `ok`, `fail` or `info`.
            f: Operation name.
            value: The argument for `invoke`, or the result for `ok`.
            key: The object that the operation acts on.
            position: A number greater than all earlier positions. Defaults to the next integer.

        Raises:
            MalformedHistoryError: The event is invalid. The history is unchanged.
        """
        position = position or self._position + 1
        if type == "invoke":
            self._invoke(process, _HistoryEvent(f, normalize_value(key), normalize_value(value), position))
        else:
            self._complete(process, type, _HistoryEvent(f, normalize_value(key), normalize_value(value), position))
        self._position = position

    def operations(self) -> list[HistoryOperation]:
        """Return the operations in call order, excluding those that definitely failed."""
        in_flight = [invocation.without_result(process) for process, invocation in self._in_flight.items()]
        return sorted(self._completed + in_flight, key=lambda operation: operation.call)

    def _invoke(self, process: int | str, event: _HistoryEvent) -> None:
        signatures = self._model.signatures
        if event.f not in signatures:
            raise MalformedHistoryError(
                event.position, "f", f"got {event.f!r}, expected one of {', '.join(signatures)}"
            )
        error = signatures[event.f].argument(event.value)
        if error is not None:
            raise MalformedHistoryError(event.position, "value", f"invalid argument of {event.f}: {error}")
        other = self._in_flight.get(process)
        if other is not None:
            message = f"process {process!r} already has a {other.f} in flight since event {other.position}"
            raise MalformedHistoryError(
                event.position, "process", f"{message}; use a separate process ID for each concurrent operation"
            )
        if self._calls == MAX_OPERATIONS:
            raise MalformedHistoryError(
                event.position,
                "type",
                f"the history has more than {MAX_OPERATIONS:,} operations; split it into smaller "
                "histories and check each one",
            )
        self._calls += 1
        self._in_flight[process] = event

    def _complete(self, process: int | str, type: EventType, event: _HistoryEvent) -> None:  # noqa: A002
        invocation = self._in_flight.get(process)
        if invocation is None:
            message = f"got {type!r}, but process {process!r} has no operation in flight; expected an invoke first"
            raise MalformedHistoryError(event.position, "type", message)
        if event.f != invocation.f:
            message = (
                f"got {event.f!r}, expected {invocation.f!r}, which is the operation that this process "
                f"invoked at event {invocation.position}"
            )
            raise MalformedHistoryError(event.position, "f", message)
        if event.key not in (None, invocation.key):
            raise MalformedHistoryError(
                event.position,
                "key",
                "the key of this response differs from the key of its invocation at event "
                f"{invocation.position}; use the same key or null",
            )
        if type == "ok":
            self._completed.append(self._build_ok_operation(process, invocation, event))
        elif type == "info":
            self._completed.append(invocation.without_result(process))
        del self._in_flight[process]

    def _build_ok_operation(
        self, process: int | str, invocation: _HistoryEvent, event: _HistoryEvent
    ) -> HistoryOperation:
        signatures = self._model.signatures
        error = signatures[invocation.f].result(event.value)
        if error is None and signatures[invocation.f].echoes_argument and event.value not in (None, invocation.value):
            error = (
                f"got {format_value(event.value)}, expected {format_value(invocation.value)} (the argument at "
                f"event {invocation.position}) or null"
            )
        if error is not None:
            raise MalformedHistoryError(event.position, "value", f"invalid result of {invocation.f}: {error}")
        return HistoryOperation(
            process, invocation.f, invocation.key, invocation.value, event.value, invocation.position, event.position
        )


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
            "the JSON value is not an object; expected an object with the fields process, type, f, value, key and time",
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
            f"the event's time {time} is earlier than the preceding event's time {before}; sort the lines by time",
        )
    return time
