"""Loading and registration of handlers."""

import importlib
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from quorate.node.handlers.registry import DuplicateHandlerError, HandlerModuleError, HandlerRegistry, find_reference
from quorate.tasks import task

Write = Callable[[str, str], str]


@pytest.fixture
def write(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Write]:
    """Provide a function that writes a temporary module and returns its import name."""
    monkeypatch.syspath_prepend(str(tmp_path))
    before = set(sys.modules)

    def put(name: str, code: str) -> str:
        path = tmp_path / f"{name}.py"
        path.parent.mkdir(exist_ok=True)
        path.write_text(code, "utf-8")
        return name.removesuffix("/__init__").replace("/", ".")

    yield put
    for name in set(sys.modules) - before:
        del sys.modules[name]


ONE = "import quorate.tasks as q\n@q.task('{name}')\ndef work() -> None: ...\n"


def test_load_registers_handlers_of_imported_submodules(write: Write) -> None:
    write("shopx/payment", ONE.format(name="shopx.charge"))
    write("shopx/unused", ONE.format(name="shopx.unused"))
    package = write("shopx/__init__", "import shopx.payment\n" + ONE.format(name="shopx.ship"))
    registry = HandlerRegistry()
    registry.load(package)
    assert registry.names() == ("shopx.charge", "shopx.ship")
    assert registry.get("shopx.charge") is not None
    assert registry.get("shopx.unused") is None


NOT_ATTRIBUTES = """
import quorate, factoryx

class Invoices:
    @staticmethod
    @quorate.task("x.static")
    def send() -> None: ...

    @staticmethod
    @quorate.on_worker_start
    def connect() -> None: ...

for name in ("x.first", "x.second"):
    factoryx.declare(name)
"""


def test_handlers_that_are_not_module_attributes_are_registered(write: Write) -> None:
    write("factoryx", ONE.format(name="x.unlisted") + "def declare(name): q.task(name)(lambda: None)\n")
    importlib.reload(importlib.import_module(write("classx", NOT_ATTRIBUTES)))
    registry = HandlerRegistry()
    registry.load("classx")
    assert registry.names() == ("x.first", "x.second", "x.static", "x.unlisted")
    assert [hook.name for hook in registry.hooks.on_worker_start] == ["Invoices.connect"]


@pytest.mark.parametrize("is_imported", [False, True], ids=["worker", "embedded"])
@pytest.mark.parametrize(
    "statement",
    [
        "import appx.services",
        "from appx import services",
        "from .services import LIMIT",
        "try:\n    from . import services\nexcept KeyError:\n    pass",
        "import importlib\nimportlib.import_module('appx.services')",
    ],
)
def test_handler_in_an_indirectly_imported_module_is_registered(
    write: Write, statement: str, is_imported: bool
) -> None:
    write("appx/__init__", "")
    write("appx/jobs", "import quorate\nquorate.task('x.unbound', cron='0 9 * * *')(lambda: None)\n")
    write("appx/services", "import appx.jobs\nLIMIT = 5\n")
    write("appx/tasks", statement)
    importlib.import_module(write("appx/unrelated", ONE.format(name="x.unrelated")))
    if is_imported:
        importlib.import_module("appx.tasks")
    registry = HandlerRegistry()
    registry.load("appx.tasks")
    assert [(each.name, len(each.schedules)) for each in registry.declarations()] == [("x.unbound", 1)]


def test_module_that_needs_django_to_be_set_up_names_the_integration(write: Write) -> None:
    pytest.importorskip("django")
    write("modelsx", "from django.apps.registry import AppRegistryNotReady\nraise AppRegistryNotReady\n")
    with pytest.raises(HandlerModuleError, match=r"'modelsx': Django has not .* 'quorate\.contrib\.django' first"):
        HandlerRegistry().load("modelsx")


def test_module_that_another_has_imported_first_is_found_through_the_source(write: Write) -> None:
    importlib.import_module(write("earlyx", ONE.format(name="x.early")))
    importlib.import_module(write("lazyx", ONE.format(name="x.lazy")))
    write("middlex", "import earlyx\ndef later():\n    import lazyx\n")
    registry = HandlerRegistry()
    registry.load(write("entryx", "import middlex\n"))
    assert registry.names() == ("x.early",)


def test_hooks_of_imported_modules_are_in_the_order_of_their_definition(write: Write) -> None:
    hook = "import quorate\n@quorate.on_worker_start\ndef {}() -> None: ...\n"
    write("zx", hook.format("first"))
    registry = HandlerRegistry()
    registry.load(write("ax", "import zx\n" + hook.format("second")))
    assert [each.name for each in registry.hooks.on_worker_start] == ["first", "second"]


def test_duplicate_name_in_an_imported_module_is_rejected(write: Write) -> None:
    write("hiddenx", ONE.format(name="x.same"))
    with pytest.raises(DuplicateHandlerError, match=r"hiddenx\.py:2 and at .*listedx\.py:3"):
        HandlerRegistry().load(write("listedx", "import hiddenx\n" + ONE.format(name="x.same")))


def test_reexported_handler_is_registered_once(write: Write) -> None:
    write("onex", ONE.format(name="x.one"))
    write("twox", "from onex import work\n")
    registry = HandlerRegistry()
    registry.load("onex")
    registry.load("twox")
    assert registry.names() == ("x.one",)


def test_duplicate_handler_error_shows_both_locations(write: Write) -> None:
    write("firstx", ONE.format(name="x.same"))
    write("secondx", "\n\n" + ONE.format(name="x.same"))
    registry = HandlerRegistry()
    registry.load("firstx")
    original = registry.get("x.same")
    with pytest.raises(DuplicateHandlerError, match=r"firstx\.py:2 and at .*secondx\.py:4"):
        registry.load("secondx")
    assert registry.get("x.same") is original


@pytest.mark.parametrize(
    ("code", "message", "line"),
    [
        ("import quorate\nx = (\n", "SyntaxError", 2),
        ("\n\n1 / 0\n", "ZeroDivisionError: division by zero", 3),
        ("import nowhere_at_all\n", "No module named 'nowhere_at_all'", 1),
        ("import sys\nsys.exit(1)\n", "SystemExit", 2),
    ],
)
def test_import_error_reports_file_and_line(write: Write, code: str, message: str, line: int) -> None:
    name = write("brokenx", code)
    registry = HandlerRegistry()
    with pytest.raises(HandlerModuleError) as caught:
        registry.load(name)
    assert message in str(caught.value)
    assert "'brokenx'" in str(caught.value)
    assert str(caught.value).endswith(f"brokenx.py, line {line})")
    assert not registry.names()


def test_missing_or_empty_module_is_rejected(write: Write) -> None:
    empty = write("emptyx", "x = 1\n")
    registry = HandlerRegistry()
    with pytest.raises(HandlerModuleError, match="no module 'missingx' on the import path"):
        registry.load("missingx.deep")
    with pytest.raises(HandlerModuleError, match=r"no handlers found.*@quorate\.task"):
        registry.load(empty)


def test_handlers_can_be_passed_directly() -> None:
    @task("x.local")
    def local() -> None: ...

    registry = HandlerRegistry([local])
    assert registry.names() == ("x.local",)


def test_reference_to_local_function_is_rejected() -> None:
    @task("x.local", isolation="process")
    def local() -> None: ...

    with pytest.raises(ValueError, match=r"cannot import .*local.*define it at the top level"):
        find_reference(local)


def test_undecorated_function_is_rejected() -> None:
    registry = HandlerRegistry()
    with pytest.raises(
        TypeError, match=r"got <built-in function len>, expected a function decorated with `@quorate.task\(...\)`"
    ):
        registry.add(len)  # type: ignore[arg-type]  # Deliberately invalid.
    assert not registry.names()
