"""Build a history of operations from Jepsen-style events.

`invoke` starts an operation. The next event of the same process completes it: `ok` (it took effect), `fail` (it did
not) or `info` (unknown). An operation that never completes counts as `info`. A process has at most one operation in
flight. Only the order of events matters, not their times.

A history file has one JSON event per line: `{process, type, f, value, key, time}`.
`process`, `type` and `f` are required. `value` and `key` default to null. Line order defines event order; `time` is
optional and must not decrease. Blank lines are skipped. Anything else is rejected with its line and field, and an
oversized line is not read to its end.
"""

from collections.abc import Iterable, Iterator
from functools import partial
from typing import Any, BinaryIO, Literal

import msgspec

from quorate.netsim.linearizability.model import (
    NEVER,
    UNKNOWN,
    HistoryOperation,
    OperationSignature,
    SequentialModel,
    format_value,
    normalize_value,
)

MAX_OPERATIONS = 1_000_000
MAX_LINE_BYTES = 65_536

EventType = Literal["invoke", "ok", "fail", "info"]


class HistoryEvent(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The invocation or the completion of the operation `f` on the object `key`.

    `value` is the argument for `invoke`, and the result for `ok`.
    """

    process: int | str
    type: EventType
    f: str
    key: Any = None
    value: Any = None
    time: int | float | None = None


class MalformedHistoryError(ValueError):
    """The event at `position` is invalid, and `text` says why."""

    def __init__(self, position: int, text: str) -> None:
        super().__init__(f"event {position}: {text}")
        self.position = position
        self.text = text


def read_events(file: BinaryIO) -> Iterator[tuple[int, HistoryEvent]]:
    """Yield the events of a history file with their line numbers. May raise `MalformedHistoryError`."""
    latest = float("-inf")
    for number, line in enumerate(iter(partial(file.readline, MAX_LINE_BYTES + 1), b""), 1):
        if len(line) > MAX_LINE_BYTES:
            raise MalformedHistoryError(number, f"it is longer than {MAX_LINE_BYTES:,} bytes; write one event per line")
        if not line.strip():
            continue
        try:
            event = msgspec.json.decode(line, type=HistoryEvent)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise MalformedHistoryError(number, f"it is not a valid event: {error}") from None
        if event.time is not None:
            if event.time < latest:
                raise MalformedHistoryError(number, f"`time` goes back from {latest} to {event.time}; sort the lines")
            latest = event.time
        yield number, event


def pair_events(events: Iterable[tuple[int, HistoryEvent]], model: SequentialModel) -> list[HistoryOperation]:
    """Return the operations in call order, except those that definitely failed. May raise `MalformedHistoryError`.

    Each event comes with its position, which must increase.
    """
    operations: dict[int, HistoryOperation] = {}
    in_flight: dict[int | str, HistoryOperation] = {}
    for position, event in events:
        try:
            if event.type == "invoke":
                if len(operations) == MAX_OPERATIONS:
                    raise ValueError(f"the history has more than {MAX_OPERATIONS:,} operations; check it in parts")
                operations[position] = _invoke(position, event, in_flight.get(event.process), model)
                in_flight[event.process] = operations[position]
                continue
            operation = _match(event, in_flight.pop(event.process, None))
            if event.type == "ok":
                operations[operation.call] = _complete(position, event, operation, model.signatures[event.f])
            elif event.type == "fail":
                del operations[operation.call]
        except msgspec.ValidationError as error:
            raise MalformedHistoryError(position, f"`value` does not fit {event.f}: {error}") from None
        except ValueError as error:
            raise MalformedHistoryError(position, str(error)) from None
    return list(operations.values())


def _invoke(call: int, event: HistoryEvent, other: HistoryOperation | None, model: SequentialModel) -> HistoryOperation:
    if event.f not in model.signatures:
        raise ValueError(f"`f` is {event.f!r}, expected one of {', '.join(model.signatures)}")
    if other is not None:
        raise ValueError(
            f"`process` {event.process!r} already has a {other.f} in flight since event {other.call}; use a separate "
            "process ID for each concurrent operation"
        )
    msgspec.convert(event.value, model.signatures[event.f].argument)
    key, argument = normalize_value(event.key), normalize_value(event.value)
    return HistoryOperation(event.process, event.f, key, argument, UNKNOWN, call, NEVER)


def _match(event: HistoryEvent, invoked: HistoryOperation | None) -> HistoryOperation:
    """Return the operation that the event's process has in flight, if the event belongs to it."""
    if invoked is None:
        raise ValueError(f"`type` is {event.type!r}, but process {event.process!r} has no operation in flight")
    if event.f != invoked.f:
        raise ValueError(f"`f` is {event.f!r}, expected {invoked.f!r} as in the invocation at event {invoked.call}")
    if normalize_value(event.key) not in (None, invoked.key):
        raise ValueError(f"`key` differs from the invocation at event {invoked.call}; use the same key or null")
    return invoked


def _complete(
    ret: int, event: HistoryEvent, invoked: HistoryOperation, signature: OperationSignature
) -> HistoryOperation:
    result = normalize_value(event.value)
    msgspec.convert(result, signature.result)
    if signature.echoes_argument and result not in (None, invoked.argument):
        raise ValueError(f"`value` is {format_value(result)}, expected {format_value(invoked.argument)} or null")
    return msgspec.structs.replace(invoked, result=result, ret=ret)
