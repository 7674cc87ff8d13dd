"""Tests for the exception that a caller receives for a failed task."""

import asyncio
import copy
import dataclasses
import decimal
import errno
import json
import pickle  # noqa: TID251
import subprocess
import sys
import traceback
import types
import urllib.error
from collections.abc import Callable
from email.message import Message
from pathlib import Path
from typing import Any

import msgspec
import pydantic
import pytest

import quorate
from quorate.conversion import task_errors
from quorate.conversion.task_errors import make_task_error
from quorate.node.http.task_info import render_error
from quorate.node.workers.errors import to_task_error

CALLS: list[str] = []


class RegisteredError(Exception):
    def __init_subclass__(cls) -> None:
        CALLS.append("subclass")

    def __new__(cls, _order: int) -> "RegisteredError":
        CALLS.append("new")
        return super().__new__(cls)

    def __init__(self, order: int) -> None:
        CALLS.append("init")
        self.order = order

    def __str__(self) -> str:
        return f"order {self.order}"

    def __len__(self) -> int:
        return 0

    @property
    def message(self) -> str:
        return str(self)


@dataclasses.dataclass(frozen=True)
class FrozenError(Exception):
    code: int


class MixedError(KeyError, AttributeError):
    pass


class DeclinedError(quorate.Fail):
    pass


class InterruptingError(ValueError, KeyboardInterrupt):
    pass


def receive(exception: BaseException) -> quorate.TaskFailedError:
    return make_task_error("T1", msgspec.to_builtins(render_error(to_task_error(exception))))


@pytest.mark.parametrize(
    "original",
    [
        ZeroDivisionError("division by zero"),
        KeyError("sku"),
        FileNotFoundError(errno.ENOENT, "missing"),
        UnicodeDecodeError("utf-8", b"\xff", 0, 1, "invalid"),
        SyntaxError("invalid", ("a.py", 1, 1, "x y")),
        ImportError("no module", name="x"),
        MemoryError(),
        json.JSONDecodeError("bad", "", 0),
        decimal.DivisionByZero(),
        subprocess.CalledProcessError(1, "ls"),
        urllib.error.HTTPError("http://localhost", 503, "busy", Message(), None),
        RegisteredError(7),
        FrozenError(3),
        MixedError("x"),
        DeclinedError("no funds", code="FUNDS"),
        ExceptionGroup("several", [ValueError("a")]),
    ],
    ids=lambda original: type(original).__name__,
)
@pytest.mark.parametrize("clone", [lambda e: e, copy.copy, copy.deepcopy, lambda e: pickle.loads(pickle.dumps(e))])  # noqa: S301
def test_error_matches_the_original_class_and_stays_usable(original: Exception, clone: Callable[[Any], Any]) -> None:
    CALLS.clear()
    error = clone(receive(original))
    assert isinstance(error, type(original))
    assert isinstance(error, quorate.TaskFailedError)
    assert (error.task, error.type, error.message) == ("T1", type(original).__name__, str(original))
    assert str(error) == f"task T1 failed: {error.type}: {original}"
    assert str(error) in "".join(traceback.format_exception(error))
    assert bool(error)
    assert {error: repr(error)}
    assert CALLS == []


def test_os_error_has_its_errno() -> None:
    error = receive(ConnectionRefusedError(errno.ECONNREFUSED, "refused"))
    assert isinstance(error, OSError)
    assert error.errno == errno.ECONNREFUSED


@pytest.mark.parametrize(
    "original",
    [
        quorate.NotFoundError(404, {}),
        quorate.OutcomeUnknownError("lost"),
        quorate.TaskCancelledError("T0", ""),
        StopIteration(),
        StopAsyncIteration(),
        SystemExit(1),
        KeyboardInterrupt(),
        InterruptingError(),
        asyncio.CancelledError(),
        BaseExceptionGroup("several", [SystemExit()]),
    ],
    ids=repr,
)
def test_error_never_matches_client_errors_or_control_flow(original: BaseException) -> None:
    error = receive(original)
    assert error.type == type(original).__name__
    assert not isinstance(error, type(original) | KeyboardInterrupt)


def test_class_that_cannot_be_created_falls_back_to_its_base() -> None:
    with pytest.raises(pydantic.ValidationError) as raised:
        pydantic.TypeAdapter(int).validate_python("x")
    error = receive(raised.value)
    assert isinstance(error, ValueError)
    assert "validation error" in str(error)


def test_unknown_class_matches_its_bases_and_is_not_imported(monkeypatch: pytest.MonkeyPatch) -> None:
    lazy = types.ModuleType("lazy")
    vars(lazy)["__getattr__"] = pytest.fail
    monkeypatch.setitem(sys.modules, "lazy", lazy)
    error = make_task_error("T1", {"classes": ["this:Error", "lazy:Error", "os:system", "builtins:LookupError"]})
    assert isinstance(error, LookupError)
    assert "this" not in sys.modules


def test_class_of_the_same_name_in_another_module_does_not_match() -> None:
    assert not isinstance(make_task_error("T1", {"classes": ["redis:ConnectionError"]}), OSError)


def test_local_class_matches() -> None:
    class LocalError(Exception):
        pass

    assert isinstance(receive(LocalError()), LocalError)


def test_class_of_the_main_script_matches_under_its_module_name(tmp_path: Path) -> None:
    (script := tmp_path / "shop.py").write_text(
        f"from {task_errors.__name__} import make_task_error\n"
        "class SoldOut(Exception): pass\n"
        "assert isinstance(make_task_error('T1', {'classes': ['shop:SoldOut']}), SoldOut)\n"
        "assert not isinstance(make_task_error('T1', {'classes': ['other:SoldOut']}), SoldOut)\n"
    )
    subprocess.run([sys.executable, script], check=True)


def test_except_star_sees_the_members_of_a_group() -> None:
    error = receive(ExceptionGroup("outer", [*map(ValueError, range(40)), ExceptionGroup("inner", [KeyError("k")])]))
    caught = []
    try:
        raise error
    except* KeyError as group:
        caught.append(len(group.exceptions))
    except* ValueError as group:
        caught.append(len(group.exceptions))
    assert caught == [1, 15]
