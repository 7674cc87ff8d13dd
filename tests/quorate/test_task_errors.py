"""Tests for the exception that a caller receives for a failed task."""

import asyncio
import copy
import dataclasses
import decimal
import enum
import errno
import http
import json
import pickle  # noqa: TID251
import subprocess
import sys
import traceback
import types
import urllib.error
import uuid
from collections.abc import Callable
from datetime import UTC, datetime
from email.message import Message
from pathlib import Path
from typing import Any

import attrs
import msgspec
import pydantic
import pydantic_core
import pytest

import quorate
from quorate.api.tasks import ErrorInfo
from quorate.conversion.exceptions import task_errors
from quorate.conversion.exceptions.task_errors import make_task_error
from quorate.errors import find_origin
from quorate.node.http.task_info import render_error
from quorate.node.invocation.errors import ATTRIBUTES_MAX_BYTES, pass_on_error, to_task_error
from quorate.scheduling.model.types import TaskError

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


def send(error: TaskError) -> Any:
    info = msgspec.json.decode(msgspec.json.encode(render_error(error)), type=ErrorInfo)
    return make_task_error("T1", msgspec.to_builtins(info))


def receive(exception: BaseException) -> Any:
    return send(to_task_error(exception))


def receive_through_workflow(exception: BaseException) -> Any:
    return send(pass_on_error(receive(exception)))


def receive_in_group(exception: Exception) -> Any:
    return receive_through_workflow(ExceptionGroup("several", [exception])).exceptions[0]


def receive_pickled(exception: BaseException) -> Any:
    return pickle.loads(pickle.dumps(receive(exception)))  # noqa: S301


routes = pytest.mark.parametrize("route", [receive, receive_through_workflow, receive_in_group, receive_pickled])


@pytest.mark.exhaustive(fast=6)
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
    assert (error.task, error.type) == ("T1", type(original).__name__)
    assert error.message == getattr(original, "message", str(original))
    assert str(error) == f"task T1 failed: {error.type}: {original}"
    assert "task or step T1" in "".join(traceback.format_exception(error))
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


def test_class_that_cannot_be_combined_falls_back_to_its_base() -> None:
    class Sealed(type):
        def __init__(cls, name: str, *args: Any) -> None:
            if name != "SealedError":
                raise TypeError("sealed")

    class SealedError(ValueError, metaclass=Sealed):
        pass

    error = receive(SealedError())
    assert isinstance(error, ValueError)
    assert isinstance(error, quorate.TaskFailedError)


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


# --- Attributes ---


class Reason(enum.Enum):
    FUNDS = "funds"


class GatewayError(Exception):
    is_temporary = False
    response: object = None

    def __init__(self, **attributes: Any) -> None:
        super().__init__("gateway")
        vars(self).update(attributes)

    @property
    def has_response(self) -> bool:
        return self.response is not None


class LenientError(Exception):
    def __init__(self, response: object) -> None:
        self._response = response

    @property
    def status(self) -> object:
        return getattr(getattr(self, "_response", None), "status", 500)


class SlottedError(Exception):
    __slots__ = ("_cents", "unset")

    def __init__(self, cents: object) -> None:
        self._cents = cents

    @property
    def cents(self) -> object:
        return self._cents


@attrs.frozen
class AttrsError(Exception):
    code: int
    due: decimal.Decimal = decimal.Decimal(0)


VALUES = {
    "count": 2**70,
    "nothing": None,
    "amount": decimal.Decimal("1.10"),
    "order": uuid.UUID(int=1),
    "at": datetime(2030, 1, 1, tzinfo=UTC),
    "nested": {"pair": (1, b"\xff"), 2: {3.0}, "$quorate": "enum"},
    "reason": Reason.FUNDS,
    "status": http.HTTPStatus.NOT_FOUND,
    "is_temporary": True,
    **dict.fromkeys(("task", "type", "message", "code", "traceback"), 7),
}


@pytest.mark.exhaustive(fast=6)
@routes
@pytest.mark.parametrize(
    ("original", "names"),
    [
        (GatewayError(**VALUES), list(VALUES)),
        (GatewayError(response="busy"), ["has_response", "is_temporary"]),
        (GatewayError(response=object()), ["has_response"]),
        (LenientError(types.SimpleNamespace(status=503)), ["status"]),
        (KeyError(("sku", 1)), ["args"]),
        (SlottedError(5), ["cents"]),
        (FrozenError(3), ["code"]),
        (AttrsError(3, decimal.Decimal(2)), ["code", "due"]),
        (OSError(errno.ENOENT, "missing", "a", None, "b"), ["errno", "strerror", "filename", "filename2", "args"]),
        (UnicodeDecodeError("utf-8", b"\xff", 0, 1, "invalid"), ["object", "start", "end", "reason"]),
        (SyntaxError("invalid", ("a.py", 1, 2, "x y")), ["msg", "lineno", "offset"]),
        (ImportError("no module", name="x"), ["name", "path"]),
        (json.JSONDecodeError("bad", "[", 1), ["msg", "pos", "colno"]),
        (subprocess.CalledProcessError(1, ["ls"], b"out"), ["returncode", "cmd", "stdout"]),
        (urllib.error.HTTPError("http://localhost", 404, "gone", Message(), None), ["code", "status", "reason"]),
        (pydantic_core.PydanticCustomError("odd", "{n} is odd", {"n": 1}), ["type", "context"]),
    ],
    ids=lambda value: type(value).__name__,
)
def test_error_keeps_its_plain_attributes(route: Any, original: Exception, names: list[str]) -> None:
    error = route(original)
    assert isinstance(error, type(original))
    assert [repr(getattr(error, name)) for name in names] == [repr(getattr(original, name)) for name in names]
    assert str(error).startswith(f"task T1 failed: {type(original).__name__}: ")


@pytest.mark.exhaustive(fast=5)
@routes
@pytest.mark.parametrize(
    ("original", "name"),
    [
        (GatewayError(response=object()), "response"),
        (GatewayError(response="x" * 100_000), "response"),
        (GatewayError(response=float("nan")), "response"),
        (GatewayError(response="\ud800"), "response"),
        (GatewayError(code=object()), "code"),
        (GatewayError(**{f"n{n}": object() for n in range(100)}, response=object()), "response"),
        (LenientError(types.SimpleNamespace(status=object())), "status"),
        (SlottedError(object()), "cents"),
        (SlottedError(1), "unset"),
        (KeyError(object()), "args"),
        (OSError(errno.ENOENT, "missing", Path("a")), "filename"),
        (AttributeError("missing", name="x", obj={"password": "secret"}), "obj"),
        (SyntaxError("invalid", ("a.py", 1, 2, "x" * 100_000)), "text"),
    ],
    ids=lambda value: value if isinstance(value, str) else type(value).__name__,
)
def test_attribute_that_was_not_kept_raises(route: Any, original: Exception, name: str) -> None:
    error = route(original)
    with pytest.raises(AttributeError, match=name):
        getattr(error, name)
    assert traceback.format_exception(error)


def test_default_of_a_base_does_not_replace_the_value_of_an_unknown_subclass() -> None:
    class BusyError(GatewayError):
        is_temporary = True

    error = to_task_error(BusyError())
    assert send(msgspec.structs.replace(error, classes=("unknown:BusyError", *error.classes[1:]))).is_temporary


def test_attributes_are_bounded_and_small_ones_come_first() -> None:
    cycle: list[Any] = []
    cycle += [cycle, cycle]
    error = to_task_error(GatewayError(**{f"text{n}": "é" * 3_000 for n in range(50)}, cycle=cycle, cents=5))
    assert len(error.attributes.encode()) <= ATTRIBUTES_MAX_BYTES
    assert send(error).cents == 5


def test_attributes_are_not_printed() -> None:
    error = receive(GatewayError(token="hunter" + str(2)))
    assert "hunter2" not in f"{error!r} {error} {traceback.format_exception(error)}"


def test_passing_on_keeps_an_unknown_class_and_what_the_caller_has_added() -> None:
    original = to_task_error(GatewayError(cents=5, response=object(), code=404))
    original = msgspec.structs.replace(original, classes=("unknown:BusyError", *original.classes), traceback="")
    error = send(original)
    assert msgspec.structs.replace(pass_on_error(error), traceback="", attributes=original.attributes) == original
    error.order = "o-1"
    passed = send(pass_on_error(error))
    assert (passed.cents, passed.order, passed.code) == (5, "o-1", 404)


def test_attribute_from_the_network_cannot_replace_special_ones() -> None:
    attributes = {"__class__": 1, "__notes__": 2, "broken": {"$quorate": "uuid", "value": 1}}
    error = make_task_error("T1", {"classes": ["builtins:ValueError"], "attributes": attributes})
    assert isinstance(error, ValueError)
    assert not any(hasattr(error, name) for name in ("__notes__", "broken"))


class Payment(pydantic.BaseModel):
    cents: int = pydantic.Field(gt=0)
    payer: str


@routes
def test_validation_error_keeps_its_class_and_details(route: Any) -> None:
    with pytest.raises(pydantic.ValidationError) as raised:
        Payment.model_validate({"cents": 0})
    error = route(raised.value)
    assert isinstance(error, pydantic.ValidationError)
    assert isinstance(error, quorate.TaskFailedError)
    assert (error.title, error.error_count(), error.errors()) == ("Payment", 2, raised.value.errors())
    assert error.json(include_url=False) == raised.value.json(include_url=False)


def test_validation_error_does_not_store_hidden_inputs() -> None:
    with pytest.raises(pydantic.ValidationError) as raised:
        pydantic.TypeAdapter(int, config={"hide_input_in_errors": True}).validate_python("hunter2")
    assert "hunter2" not in to_task_error(raised.value).attributes
    assert receive(raised.value).errors() == raised.value.errors(include_input=False)


@pytest.mark.parametrize("route", [receive, receive_through_workflow, receive_in_group])
def test_error_of_a_final_class_matches_it_and_knows_its_task(route: Any) -> None:
    error = route(pydantic_core.PydanticSerializationError("unknown type"))
    origin = find_origin(error)
    assert isinstance(error, pydantic_core.PydanticSerializationError)
    assert origin is not None
    assert (origin.task, str(error)) == ("T1", "unknown type")
