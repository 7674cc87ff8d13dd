"""Parsing and validation of history files."""

import io

import pytest

from quorate.netsim.linearizability import MODELS, HistoryEvent, history, pair_events
from quorate.netsim.linearizability.history import MalformedHistoryError
from quorate.netsim.linearizability.model import NEVER, UNKNOWN, HistoryOperation, Json

WRITE = b'{"process": 1, "type": "invoke", "f": "write", "value": 1, "key": "x", "time": 10}\n'
DONE = b'{"process": 1, "type": "ok", "f": "write", "value": 1, "key": "x", "time": 11}\n'

MALFORMED = {
    "not JSON": (b"{\n", 1, "not a valid event"),
    "not text": (b'{"process": 1, "type": "ok", "f": "\xff"}\n', 1, "not a valid event"),
    "no object": (b"[1]\n", 1, "Expected `object`"),
    "nested too deep": (b'{"value": ' + b"[" * 20_000 + b"\n", 1, "not a valid event"),
    "unknown field": (WRITE + b'{"process": 1, "type": "ok", "f": "write", "node": 3}\n', 2, "unknown field `node`"),
    "missing field": (b'{"type": "invoke", "f": "read"}\n', 1, "missing required field `process`"),
    "process is true": (b'{"process": true, "type": "invoke", "f": "read"}\n', 1, "$.process"),
    "unknown type": (b'{"process": 1, "type": "done", "f": "read"}\n', 1, "$.type"),
    "unknown f": (b'{"process": 1, "type": "invoke", "f": "cas", "value": [1, 2]}\n', 1, "read, write"),
    "completion without invoke": (DONE, 1, "no operation in flight"),
    "concurrent operations of one process": (WRITE + WRITE, 2, "already has a write in flight"),
    "completion of another operation": (WRITE + DONE.replace(b"write", b"read"), 2, "expected 'write'"),
    "completion on another key": (WRITE + DONE.replace(b'"x"', b'"y"'), 2, "invocation at event 1"),
    "completion with another value": (WRITE + DONE.replace(b'"value": 1', b'"value": 2'), 2, "is 2, expected 1"),
    "read of a given value": (WRITE.replace(b"write", b"read"), 1, "`value` does not fit read: Expected `null`"),
    "time is a string": (WRITE.replace(b"10", b'"now"'), 1, "$.time"),
    "time goes back": (WRITE + DONE.replace(b"11", b"9"), 2, "sort the lines"),
    "endless line": (b" " * (history.MAX_LINE_BYTES + 1), 1, "longer than"),
}


def read_history(text: bytes) -> list[HistoryOperation]:
    return pair_events(history.read_events(io.BytesIO(text)), MODELS["register"])


@pytest.mark.parametrize("name", MALFORMED)
def test_malformed_history_error_names_line_and_field(name: str) -> None:
    text, line, message = MALFORMED[name]
    with pytest.raises(MalformedHistoryError) as raised:
        read_history(text)
    assert raised.value.position == line
    assert message in raised.value.text


@pytest.mark.parametrize(
    ("model", "f", "value", "result"),
    [
        ("cas-register", "cas", [1], None),
        ("submissions", "submit", None, None),
        ("submissions", "get", None, ["t1"]),
        ("submissions", "get", None, ["t1", "sleeping"]),
        ("submissions", "get", None, ["t1", "ready", 1, 2]),
        ("submissions", "cancel", 3, None),
    ],
)
def test_history_is_rejected_when_an_operation_value_does_not_fit_the_data_type(
    model: str, f: str, value: Json, result: Json
) -> None:
    events = [HistoryEvent(1, "invoke", f, value=value), HistoryEvent(1, "ok", f, value=result)]
    with pytest.raises(MalformedHistoryError, match="`value` does not fit"):
        pair_events(enumerate(events), MODELS[model])


def test_parser_orders_events_by_line_number_and_drops_failed_operations() -> None:
    lines = [
        WRITE,
        b"\n",
        b'{"process": "two", "type": "invoke", "f": "read"}\n',
        b'{"process": 3, "type": "invoke", "f": "write", "value": {"b": 1.0, "a": [2]}}\n',
        DONE,
        b'{"process": "two", "type": "fail", "f": "read", "value": "timed out"}\n',
        b'{"process": 3, "type": "info", "f": "write"}\n',
        b'{"process": 3, "type": "invoke", "f": "read"}',
    ]
    first, second, third = read_history(b"".join(lines))
    assert (first.call, first.ret, first.key, first.argument, first.result) == (1, 5, "x", 1, 1)
    assert (second.call, second.ret, second.argument, second.result) == (4, NEVER, b'{"a":[2],"b":1}', UNKNOWN)
    assert (third.call, third.ret, third.f) == (8, NEVER, "read")


def test_history_above_operation_limit_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history, "MAX_OPERATIONS", 2)
    with pytest.raises(MalformedHistoryError, match="more than 2 operations"):
        read_history(b"".join(_reads(3)))
    assert len(read_history(b"".join(_reads(2)))) == 2


def _reads(count: int) -> list[bytes]:
    return [b'{"process": %d, "type": "invoke", "f": "read"}\n' % process for process in range(count)]
