"""A history: who asked what and was told what, in the order in which it was seen.

Law: `invoke` begins an operation of a process, and the next `ok`, `fail` or `info` of that process ends it: `ok` it was
done, `fail` it was surely not done, `info` nobody knows. What never ends counts as `info`. A process has one operation
under way at a time. Each event has a position that rises; nothing is known of time but that order.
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
    """Not a history of this model. `field`: of the event at `position`; the text says what was got and expected."""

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
    """Of one model. Events are told with `note`; `operations()` may be asked at any time."""

    def __init__(self, model: SequentialModel) -> None:
        self._model = model
        self._in_flight: dict[int | str, _HistoryEvent] = {}
        self._completed: list[HistoryOperation] = []
        self._calls = 0
        self._position = 0

    def record(  # an event has so many parts
        self,
        process: int | str,
        type: EventType,  # noqa: A002  # as it is called in every such history
        f: str,
        value: Json = None,
        key: Json = None,
        position: int = 0,
    ) -> None:
        """`position`: of the event, above all before; 0: the next. Raises Malformed, and then nothing was noted."""
        position = position or self._position + 1
        if type == "invoke":
            self._invoke(process, _HistoryEvent(f, normalize_value(key), normalize_value(value), position))
        else:
            self._complete(process, type, _HistoryEvent(f, normalize_value(key), normalize_value(value), position))
        self._position = position

    def operations(self) -> list[HistoryOperation]:
        """In order of call, without those that surely did not happen."""
        still = [
            HistoryOperation(process, begun.f, begun.key, begun.value, UNKNOWN, begun.position, NEVER)
            for process, begun in self._in_flight.items()
        ]
        return sorted(self._completed + still, key=lambda operation: operation.call)

    def _invoke(self, process: int | str, event: _HistoryEvent) -> None:
        forms = self._model.signatures
        if forms and event.f not in forms:
            raise MalformedHistoryError(event.position, "f", f"got {event.f!r}, expected one of {', '.join(forms)}")
        wrong = forms[event.f].argument(event.value) if forms else None
        if wrong is not None:
            raise MalformedHistoryError(event.position, "value", f"of an invoked {event.f}: {wrong}")
        other = self._in_flight.get(process)
        if other is not None:
            what = f"{process!r} began a {other.f} at {other.position} and has not been answered"
            raise MalformedHistoryError(
                event.position, "process", f"{what}; one that does two things at once is two processes"
            )
        if self._calls == MAX_OPERATIONS:
            raise MalformedHistoryError(
                event.position, "type", f"more than {MAX_OPERATIONS:,} operations; check fewer at once"
            )
        self._calls += 1
        self._in_flight[process] = event

    def _complete(self, process: int | str, type: EventType, event: _HistoryEvent) -> None:  # noqa: A002  # as above
        begun = self._in_flight.get(process)
        if begun is None:
            what = f"got {type!r} of process {process!r}, which has nothing under way; expected its invoke before"
            raise MalformedHistoryError(event.position, "type", what)
        if event.f != begun.f:
            what = f"got {event.f!r}, expected {begun.f!r}, as invoked at {begun.position}"
            raise MalformedHistoryError(event.position, "f", what)
        if event.key not in (None, begun.key):
            raise MalformedHistoryError(
                event.position, "key", f"is not the one invoked at {begun.position}; expected the same or null"
            )
        if type == "ok":
            operation = self._build_ok_operation(process, begun, event)
        elif type == "info":
            operation = HistoryOperation(process, begun.f, begun.key, begun.value, UNKNOWN, begun.position, NEVER)
        else:
            operation = None
        del self._in_flight[process]
        if operation is not None:
            self._completed.append(operation)

    def _build_ok_operation(self, process: int | str, begun: _HistoryEvent, event: _HistoryEvent) -> HistoryOperation:
        forms = self._model.signatures
        wrong = forms[begun.f].result(event.value) if forms else None
        if wrong is None and forms and forms[begun.f].echoes_argument and event.value not in (None, begun.value):
            wrong = f"got {format_value(event.value)}, expected {format_value(begun.value)}, as invoked at {begun.position}, or null"
        if wrong is not None:
            raise MalformedHistoryError(event.position, "value", f"of a {begun.f} told ok: {wrong}")
        return HistoryOperation(process, begun.f, begun.key, begun.value, event.value, begun.position, event.position)
