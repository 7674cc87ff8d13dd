"""Parsing and validation of history files."""

import io

import pytest

from quorate.netsim.linearizability import MODELS, OperationHistory, history
from quorate.netsim.linearizability.history import MalformedHistoryError, read_history
from quorate.netsim.linearizability.model import NEVER, UNKNOWN, Json

WRITE = b'{"process": 1, "type": "invoke", "f": "write", "value": 1, "key": "x", "time": 10}\n'
DONE = b'{"process": 1, "type": "ok", "f": "write", "value": 1, "key": "x", "time": 11}\n'

MALFORMED = {
    "not JSON": (b"{\n", 1, "line", "not JSON"),
    "not text": (b'{"process": 1, "type": "ok", "f": "\xff"}\n', 1, "line", "not JSON"),
    "no object": (b"[1]\n", 1, "line", "not an object"),
    "nested too deep": (b"[" * 20_000 + b"\n", 1, "line", "not JSON"),
    "unknown field": (WRITE + b'{"process": 1, "type": "ok", "f": "write", "node": 3}\n', 2, "node", "not a field"),
    "missing field": (b'{"type": "invoke", "f": "read"}\n', 1, "process", "missing"),
    "process is a list": (b'{"process": [1], "type": "invoke", "f": "read"}\n', 1, "process", "integer or a string"),
    "process is true": (b'{"process": true, "type": "invoke", "f": "read"}\n', 1, "process", "integer or a string"),
    "unknown type": (b'{"process": 1, "type": "done", "f": "read"}\n', 1, "type", "invoke, ok, fail, info"),
    "type is a list": (b'{"process": 1, "type": ["ok"], "f": "read"}\n', 1, "type", "invoke, ok, fail, info"),
    "f is null": (b'{"process": 1, "type": "invoke", "f": null}\n', 1, "f", "name of an operation"),
    "unknown f": (b'{"process": 1, "type": "invoke", "f": "cas", "value": [1, 2]}\n', 1, "f", "read, write"),
    "completion without invoke": (DONE, 1, "type", "no operation in flight"),
    "concurrent operations of one process": (WRITE + WRITE, 2, "process", "already has a write in flight"),
    "completion of another operation": (
        WRITE + b'{"process": 1, "type": "ok", "f": "read"}\n',
        2,
        "f",
        "expected 'write'",
    ),
    "completion on another key": (
        WRITE + b'{"process": 1, "type": "ok", "f": "write", "key": "y"}\n',
        2,
        "key",
        "invocation at event 1",
    ),
    "completion with another value": (
        WRITE + b'{"process": 1, "type": "ok", "f": "write", "value": 2}\n',
        2,
        "value",
        "got 2, expected 1",
    ),
    "read of a given value": (
        b'{"process": 1, "type": "invoke", "f": "read", "value": 3}\n',
        1,
        "value",
        "got 3, expected null",
    ),
    "time is a string": (b'{"process": 1, "type": "invoke", "f": "read", "time": "now"}\n', 1, "time", "number"),
    "time goes back": (
        DONE.replace(b'"ok"', b'"invoke"') + WRITE.replace(b": 1,", b": 2,"),
        2,
        "time",
        "sort the lines",
    ),
    "endless line": (b" " * (history.MAX_LINE_BYTES + 1), 1, "line", "longer than"),
}


@pytest.mark.parametrize("name", MALFORMED)
def test_malformed_history_error_names_line_and_field(name: str) -> None:
    text, line, field, message = MALFORMED[name]
    with pytest.raises(MalformedHistoryError) as raised:
        read_history(io.BytesIO(text), MODELS["register"])
    assert (raised.value.position, raised.value.field) == (line, field)
    assert message in raised.value.text


@pytest.mark.parametrize(
    ("model", "f", "value", "result"),
    [
        ("cas-register", "cas", [1], None),
        ("submissions", "submit", None, None),
        ("submissions", "get", None, ["t1"]),
        ("submissions", "get", None, ["t1", "sleeping"]),
        ("submissions", "cancel", 3, None),
    ],
)
def test_history_is_rejected_when_an_operation_value_does_not_fit_the_data_type(
    model: str, f: str, value: Json, result: Json
) -> None:
    recorded = OperationHistory(MODELS[model])

    def record_call() -> None:
        recorded.record(1, "invoke", f, value)
        recorded.record(1, "ok", f, result)

    with pytest.raises(MalformedHistoryError, match=r"value: .*(got|expected)"):
        record_call()
    assert all(op.is_open for op in recorded.operations())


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
    first, second, third = read_history(io.BytesIO(b"".join(lines)), MODELS["register"])
    assert (first.call, first.ret, first.key, first.argument, first.result) == (1, 5, "x", 1, 1)
    assert (second.call, second.ret, second.argument, second.result) == (4, NEVER, b'{"a":[2],"b":1}', UNKNOWN)
    assert (third.call, third.ret, third.f) == (8, NEVER, "read")


def test_history_above_operation_limit_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history, "MAX_OPERATIONS", 2)
    with pytest.raises(MalformedHistoryError, match="more than 2 operations"):
        read_history(io.BytesIO(b"".join(_reads(3))), MODELS["register"])
    assert len(read_history(io.BytesIO(b"".join(_reads(2))), MODELS["register"])) == 2


def _reads(count: int) -> list[bytes]:
    return [b'{"process": %d, "type": "invoke", "f": "read"}\n' % process for process in range(count)]
