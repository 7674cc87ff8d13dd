"""Build a history of operations from Jepsen-style events.

`invoke` starts an operation. The next event of the same process completes it: `ok` (it took effect), `fail` (it did
not) or `info` (unknown). An operation that never completes counts as `info`. A process has at most one operation in
flight. Only the order of events matters, not their times.

A history file has one JSON event per line: `{process, type, f, value, key, time}`.
`process`, `type` and `f` are required. `value` and `key` default to null. Line order defines event order; `time` is
optional and must not decrease. Blank lines are skipped. Anything else is rejected with its line and field, and an
oversized line is not read to its end.
"""

import math
from collections.abc import Callable
from functools import partial
from typing import Any, BinaryIO, Literal, NamedTuple, get_args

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

    def error(self, field: str, text: str) -> MalformedHistoryError:
        return MalformedHistoryError(self.position, field, text)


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
        event = _HistoryEvent(f, normalize_value(key), normalize_value(value), position or self._position + 1)
        if type == "invoke":
            self._invoke(process, event)
        else:
            self._complete(process, type, event)
        self._position = event.position

    def operations(self) -> list[HistoryOperation]:
        """Return the operations in call order, excluding those that definitely failed."""
        in_flight = [invocation.without_result(process) for process, invocation in self._in_flight.items()]
        return sorted(self._completed + in_flight, key=lambda operation: operation.call)

    def _invoke(self, process: int | str, event: _HistoryEvent) -> None:
        signatures = self._model.signatures
        if event.f not in signatures:
            raise event.error("f", f"got {event.f!r}, expected one of {', '.join(signatures)}")
        error = signatures[event.f].argument(event.value)
        if error is not None:
            raise event.error("value", f"invalid argument of {event.f}: {error}")
        other = self._in_flight.get(process)
        if other is not None:
            message = f"process {process!r} already has a {other.f} in flight since event {other.position}"
            raise event.error("process", f"{message}; use a separate process ID for each concurrent operation")
        if self._calls == MAX_OPERATIONS:
            message = f"the history has more than {MAX_OPERATIONS:,} operations"
            raise event.error("type", f"{message}; split it into smaller histories and check each one")
        self._calls += 1
        self._in_flight[process] = event

    def _complete(self, process: int | str, type: EventType, event: _HistoryEvent) -> None:  # noqa: A002
        invocation = self._in_flight.get(process)
        if invocation is None:
            message = f"got {type!r}, but process {process!r} has no operation in flight; expected an invoke first"
            raise event.error("type", message)
        invoked_at = f"at event {invocation.position}"
        if event.f != invocation.f:
            expected = f"{invocation.f!r}, which is the operation that this process invoked {invoked_at}"
            raise event.error("f", f"got {event.f!r}, expected {expected}")
        if event.key not in (None, invocation.key):
            message = f"the key of this response differs from the key of its invocation {invoked_at}"
            raise event.error("key", f"{message}; use the same key or null")
        operation = invocation.without_result(process)
        if type == "ok":
            self._check_result(invocation, event)
            self._completed.append(msgspec.structs.replace(operation, result=event.value, ret=event.position))
        elif type == "info":
            self._completed.append(operation)
        del self._in_flight[process]

    def _check_result(self, invocation: _HistoryEvent, event: _HistoryEvent) -> None:
        signature = self._model.signatures[invocation.f]
        error = signature.result(event.value)
        if error is None and signature.echoes_argument and event.value not in (None, invocation.value):
            expected = f"{format_value(invocation.value)} (the argument at event {invocation.position}) or null"
            error = f"got {format_value(event.value)}, expected {expected}"
        if error is not None:
            raise event.error("value", f"invalid result of {invocation.f}: {error}")


MAX_LINE_BYTES = 65_536
FIELDS = ("process", "type", "f", "value", "key", "time")
TYPES = get_args(EventType)


def read_history(file: BinaryIO, model: SequentialModel) -> list[HistoryOperation]:
    """Read a history, using 1-based line numbers as positions. Raises `MalformedHistoryError` on invalid input."""
    history = OperationHistory(model)
    time = -math.inf
    for number, line in enumerate(iter(lambda: file.readline(MAX_LINE_BYTES + 1), b""), 1):
        error = partial(MalformedHistoryError, number)
        if len(line) > MAX_LINE_BYTES:
            raise error("line", f"the line is longer than {MAX_LINE_BYTES:,} bytes; write one event per line")
        if line.strip():
            event = _parse_event(line, error)
            time = _check_time(event.get("time"), time, error)
            _check_types(event, error)
            history.record(event["process"], event["type"], event["f"], event.get("value"), event.get("key"), number)
    return history.operations()


_LineError = Callable[[str, str], MalformedHistoryError]
"""Creates the error for one line from a field and a description."""


def _parse_event(line: bytes, error: _LineError) -> dict[str, Any]:
    try:
        event = msgspec.json.decode(line)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as cause:
        raise error("line", f"the line is not JSON ({cause}); write one JSON object per line") from None
    if not isinstance(event, dict):
        expected = "an object with the fields process, type, f, value, key and time"
        raise error("line", f"the JSON value is not an object; expected {expected}")
    for name in event:
        if name not in FIELDS:
            valid = ", ".join(FIELDS)
            raise error(name[:80], f"this name is not a field of a history event; the valid fields are {valid}")
    for name in FIELDS[:3]:
        if name not in event:
            raise error(name, "this required field is missing from the event")
    return event


def _check_types(event: dict[str, Any], error: _LineError) -> None:
    if isinstance(event["process"], bool) or not isinstance(event["process"], int | str):
        raise error("process", "the process ID must be an integer or a string")
    if event["type"] not in TYPES:
        raise error("type", f"the event type must be one of {', '.join(TYPES)}")
    if not isinstance(event["f"], str):
        raise error("f", "the field `f` must be a string with the name of an operation")


def _check_time(time: object, before: float, error: _LineError) -> float:
    if time is None:
        return before
    if isinstance(time, bool) or not isinstance(time, int | float):
        raise error("time", "the time of an event must be a number")
    if time < before:
        message = f"the event's time {time} is earlier than the preceding event's time {before}"
        raise error("time", f"{message}; sort the lines by time")
    return time
