"""Build a history of operations from Jepsen-style events.

`invoke` starts an operation. The next event of the same process completes it: `ok` (it took effect), `fail` (it did
not) or `info` (unknown). An operation that never completes counts as `info`. A process has at most one operation in
flight. Only the order of events matters, not their times.
"""

from typing import Literal, NamedTuple

from quorate.netsim.linearizability.model import SequentialModel
from quorate.netsim.linearizability.operation import (
    NEVER,
    UNKNOWN,
    HistoryOperation,
    Json,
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
        in_flight = [
            HistoryOperation(
                process, invocation.f, invocation.key, invocation.value, UNKNOWN, invocation.position, NEVER
            )
            for process, invocation in self._in_flight.items()
        ]
        return sorted(self._completed + in_flight, key=lambda operation: operation.call)

    def _invoke(self, process: int | str, event: _HistoryEvent) -> None:
        signatures = self._model.signatures
        if signatures and event.f not in signatures:
            raise MalformedHistoryError(
                event.position, "f", f"got {event.f!r}, expected one of {', '.join(signatures)}"
            )
        error = signatures[event.f].argument(event.value) if signatures else None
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
                (
                    f"the history has more than {MAX_OPERATIONS:,} operations; split it into smaller "
                    "histories and check each one"
                ),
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
                (
                    "the key of this response differs from the key of its invocation at event "
                    f"{invocation.position}; use the same key or null"
                ),
            )
        if type == "ok":
            operation = self._build_ok_operation(process, invocation, event)
        elif type == "info":
            operation = HistoryOperation(
                process, invocation.f, invocation.key, invocation.value, UNKNOWN, invocation.position, NEVER
            )
        else:
            operation = None
        del self._in_flight[process]
        if operation is not None:
            self._completed.append(operation)

    def _build_ok_operation(
        self, process: int | str, invocation: _HistoryEvent, event: _HistoryEvent
    ) -> HistoryOperation:
        signatures = self._model.signatures
        error = signatures[invocation.f].result(event.value) if signatures else None
        if (
            error is None
            and signatures
            and signatures[invocation.f].echoes_argument
            and event.value not in (None, invocation.value)
        ):
            error = (
                f"got {format_value(event.value)}, expected {format_value(invocation.value)} (the argument at "
                f"event {invocation.position}) or null"
            )
        if error is not None:
            raise MalformedHistoryError(event.position, "value", f"invalid result of {invocation.f}: {error}")
        return HistoryOperation(
            process, invocation.f, invocation.key, invocation.value, event.value, invocation.position, event.position
        )
