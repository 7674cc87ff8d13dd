"""Tests for `quorate netsim check`, the linearizability checker."""

import json
import random
from contextlib import redirect_stderr, redirect_stdout
from io import BytesIO, TextIOWrapper
from pathlib import Path
from typing import NamedTuple

import pytest

from quorate.cli import main
from quorate.cli.netsim.check import MODEL_NAMES
from quorate.netsim.linearizability import MODELS
from tests.netsim.linearizability import generators

STALE = """\
{"process": 1, "type": "invoke", "f": "write", "value": 1, "key": "x"}
{"process": 1, "type": "ok", "f": "write", "value": 1, "key": "x"}
{"process": 1, "type": "invoke", "f": "write", "value": 2, "key": "x"}
{"process": 1, "type": "ok", "f": "write", "value": 2, "key": "x"}
{"process": 2, "type": "invoke", "f": "read", "key": "x"}
{"process": 2, "type": "ok", "f": "read", "value": 1, "key": "x"}
"""


class CliResult(NamedTuple):
    code: int
    out: str


def run(*args: str, text: str = "") -> CliResult:
    with redirect_stdout(TextIOWrapper(BytesIO())) as out, redirect_stderr(out), pytest.MonkeyPatch.context() as patch:
        patch.setattr("sys.stdin", TextIOWrapper(BytesIO(text.encode())))
        code = main(["netsim", "check", *args])
        out.flush()
        return CliResult(code, out.buffer.getvalue().decode())


def test_linearizable_history_exits_0(tmp_path: Path) -> None:
    file = tmp_path / "history"
    file.write_text(STALE.replace('"read", "value": 1', '"read", "value": 2'))
    result = run(str(file), "--model", "register")
    assert result.code == 0
    assert result.out.startswith("Linearizable: 3 operations on 1 key")


def test_violation_exits_7_and_prints_minimal_counterexample() -> None:
    result = run("-", "--model", "register", text=STALE)
    assert result.code == 7
    assert 'on key "x"' in result.out
    assert "Minimal counterexample, from any starting state:" in result.out
    assert "  1  lines 3-4  process 1  write 2\n  2  lines 5-6  process 2  read -> 1\n" in result.out
    assert "Longest valid order: 1. After it the object is 2." in result.out
    assert "Operation 2 (read -> 1) must come next, because it returned at line 6." in result.out


def test_counterexample_is_printed_for_history_whose_operations_have_no_key_field() -> None:
    result = run("-", "--model", "register", text=STALE.replace(', "key": "x"', ""))
    assert result.code == 7
    assert "no order of the operations without a key explains" in result.out


def test_empty_history_is_rejected() -> None:
    result = run("-", "--model", "register", text="\n")
    assert result.code == 1
    assert "contains no operations" in result.out


def test_history_in_help_text_is_valid() -> None:
    example = "".join(f"{line.strip()}\n" for line in run("--help").out.splitlines() if line.strip().startswith("{"))
    result = run("-", "--model", "register", text=example)
    assert result.out.startswith("Linearizable: 2 operations on 1 key")


def test_json_output_contains_counterexample() -> None:
    result = run("-", "--model", "register", "-o", "json", text=STALE)
    assert result.code == 7
    report = json.loads(result.out)
    assert (report["result"], report["key"], report["operations"]) == ("not linearizable", "x", 3)
    assert [
        (operation["invoked"], operation["returned"], operation["f"])
        for operation in report["counterexample"]["operations"]
    ] == [
        (3, 4, "write"),
        (5, 6, "read"),
    ]
    assert report["counterexample"]["stuck"] == 5


def test_exhausted_time_budget_exits_6() -> None:
    operations = generators.valid_history("cas-register", random.Random(1), 2_000, 8, 0.0)
    events = sorted(
        [(operation.call, "invoke", operation, operation.argument) for operation in operations]
        + [(operation.ret, "ok", operation, operation.result) for operation in operations]
    )
    text = "\n".join(
        json.dumps({"process": operation.process, "type": kind, "f": operation.f, "value": value})
        for _, kind, operation, value in events
    )
    result = run("-", "--model", "cas-register", "--seconds", "0.000001", text=text)
    assert result.code == 6
    assert result.out.startswith("Unknown: the budget ran out")
    assert run("-", "--model", "cas-register", text=text).code == 0


@pytest.mark.parametrize(
    ("args", "text", "words"),
    [
        (["-", "--model", "register"], STALE + "{}\n", "line 7, process: this required field is missing"),
        (["-", "--model", "submissions"], STALE, "line 1, f: got 'write', expected one of submit, get"),
        (["-", "--model", "stack"], STALE, "'stack' is not one of"),
        (["-"], STALE, "--model"),
        (["no such file", "--model", "register"], "", "no such file"),
        (["-", "--model", "register", "--seconds", "0"], STALE, "--seconds"),
    ],
)
def test_invalid_history_exits_1_with_location(args: list[str], text: str, words: str) -> None:
    result = run(*args, text=text)
    assert result.code == 1
    assert words in result.out
    assert "inearizable" not in result.out


def test_output_strips_terminal_escapes() -> None:
    result = run("-", "--model", "register", text=STALE.replace('"key": "x"', '"key": "\\u001b[2J\\u009b"'))
    assert result.code == 7
    assert result.out.replace("\n", "").isprintable()


def test_model_option_lists_every_model() -> None:
    assert set(MODEL_NAMES) == MODELS.keys()
