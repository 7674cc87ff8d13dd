"""Tests that the list of failpoints matches the code."""

import ast
from collections.abc import Iterator
from pathlib import Path

import quorate.consensus
from quorate.consensus.protocol.failpoints import FAILPOINTS, NO_FAILPOINTS

ROOT = Path(next(iter(quorate.consensus.__path__)))
CALLS = {"hit", "_hit"}


def _failpoint_calls() -> Iterator[tuple[str, str]]:
    """Yield the source location and the argument of every failpoint call."""
    for path in sorted(ROOT.rglob("*.py")):
        if path.name == "failpoints.py":
            continue
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            if isinstance(node, ast.Call) and _name(node.func) in CALLS:
                (argument,) = node.args
                point = argument.value if isinstance(argument, ast.Constant) else ast.unparse(argument)
                yield f"{path.name}:{node.lineno}", str(point)


def _name(called: ast.expr) -> str:
    if isinstance(called, ast.Attribute):
        return called.attr
    return called.id if isinstance(called, ast.Name) else ""


def test_every_listed_failpoint_is_used() -> None:
    assert set(FAILPOINTS) - {point for _, point in _failpoint_calls()} == set()


def test_every_used_failpoint_is_listed() -> None:
    assert [(where, point) for where, point in _failpoint_calls() if point not in FAILPOINTS] == []


def test_failpoints_have_descriptions() -> None:
    assert len(FAILPOINTS) >= 35
    assert [point for point, description in FAILPOINTS.items() if len(description.split()) < 5] == []


def test_failpoints_do_nothing_in_production() -> None:
    before = dict(vars(type(NO_FAILPOINTS)))
    for point in FAILPOINTS:
        NO_FAILPOINTS.hit(point)
    assert dict(vars(type(NO_FAILPOINTS))) == before
    assert vars(NO_FAILPOINTS) == {}
