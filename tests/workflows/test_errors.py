"""Tests for the errors that a workflow receives from its calls, also after a deploy has changed their classes."""

import asyncio
import enum
import gc
import importlib
import itertools
import shutil
import sys
import types
import urllib.error
from collections.abc import Callable, Iterator
from email.message import Message
from pathlib import Path
from typing import Any

import pydantic
import pydantic_core
import pytest

import quorate
from quorate import patterns
from quorate.conversion.exceptions.declarations import UNSET_MAX
from quorate.testing import Cluster

pytestmark = pytest.mark.exhaustive

kinds = pytest.mark.parametrize("kind", ["step", "task"])


class RoutingError(Exception):
    def __init__(self) -> None:
        self.task, self.type, self.message, self.code = 1, 2, 3, 4


def fail(how: str) -> None:
    if how == "http":
        error = urllib.error.HTTPError("http://localhost", 404, "gone", Message(), None)
        error.close()  # Python 3.14 warns about an open response.
        raise error
    if how == "validation":
        pydantic.TypeAdapter(int).validate_python("x")
    if how == "final":
        raise pydantic_core.PydanticSerializationError("unknown type")
    raise RoutingError


failing_task = quorate.task("errors.fail")(fail)
failing_step = quorate.step(fail)


@quorate.workflow("errors.child")
def failing_workflow(how: str) -> None:
    failing_task(how)


@pytest.mark.parametrize("call", [failing_step, failing_task, failing_workflow], ids=["step", "task", "workflow"])
def test_workflow_reads_the_attributes_of_an_error(cluster: Cluster, call: Any) -> None:
    @quorate.workflow("errors.flow")
    def flow() -> list[Any]:
        with pytest.raises(urllib.error.HTTPError) as http:
            call("http")
        with pytest.raises(pydantic.ValidationError) as validation:
            call("validation")
        with pytest.raises(RoutingError) as routing:
            call("routing")
        with pytest.raises(pydantic_core.PydanticSerializationError):
            call("final")
        return [http.value.code, validation.value.errors()[0]["type"], routing.value.task, routing.value.message]

    cluster.register(flow, failing_task, failing_workflow)
    assert cluster.run(flow) == [404, "int_parsing", 1, 3]


def test_member_of_a_local_enumeration_is_kept_across_a_deploy(cluster: Cluster) -> None:
    def release() -> Any:
        class Reason(enum.Enum):
            FUNDS = "funds"

        @quorate.step
        def charge() -> None:
            error = LookupError()
            vars(error)["reason"] = Reason.FUNDS
            raise error

        @quorate.workflow("errors.flow")
        def flow() -> bool:
            with pytest.raises(LookupError) as caught:
                charge()
            quorate.sleep(100)
            return vars(caught.value)["reason"] is Reason.FUNDS

        return flow

    first, second, _unused = release(), release(), release()
    cluster.deploy(first)
    handle = first.submit()
    cluster.run(50)
    cluster.deploy(second)
    assert handle.result() is True


def test_enumeration_that_is_local_to_a_task_holds_nothing(cluster: Cluster) -> None:
    @quorate.task("errors.local")
    def charge() -> None:
        error = LookupError()
        members = enum.Enum("members", ["FUNDS"])
        vars(error)["reason"] = members.FUNDS
        raise error

    @quorate.workflow("errors.flow")
    def flow() -> bool:
        handle = charge.submit()
        quorate.sleep(100)
        return isinstance(handle.exception(), LookupError)

    cluster.register(flow, charge)
    handle = flow.submit()
    cluster.run(50)
    gc.collect()
    assert handle.result(600)


def test_task_group_passes_on_the_errors_of_its_calls(cluster: Cluster) -> None:
    @quorate.workflow("errors.flow")
    async def flow() -> None:
        async def branch() -> None:
            await failing_task.submit("http")

        async with asyncio.TaskGroup() as group:
            group.create_task(branch())

    cluster.register(flow, failing_task)
    with pytest.raises(ExceptionGroup) as raised:
        cluster.run(flow)
    member: Any = raised.value.exceptions[0]
    assert (member.type, member.code) == ("HTTPError", 404)


@pytest.mark.parametrize("how", ["routing", "validation", "final"])
def test_retry_repeats_the_call_that_an_error_came_from(cluster: Cluster, how: str) -> None:
    is_broken = [True]

    @quorate.task("errors.flaky")
    def flaky() -> str:
        if is_broken:
            fail(how)
        return "fixed"

    @quorate.workflow("errors.flow")
    def flow(cleans_up: bool) -> str:
        try:
            return flaky()
        finally:
            if cleans_up:
                quorate.step("clean_up")(lambda: None)()

    cluster.register(flow, flaky)
    plain, cleaned = flow.submit(False), flow.submit(True)
    assert plain.exception()
    assert cleaned.exception()
    error = plain.info().error
    assert error is not None
    assert error.type in ("RoutingError", "ValidationError", "PydanticSerializationError")
    is_broken.clear()
    cluster.retry(plain.id)
    assert plain.result() == "fixed"
    with pytest.raises(quorate.ConflictError, match="`clean_up` ran after the error"):
        cluster.retry(cleaned.id)


def test_ready_made_workflow_tolerates_the_error_of_a_final_class(cluster: Cluster) -> None:
    cluster.register(failing_task)
    assert patterns.worker_pool(["final"], failing_task, failure_tolerance=100).submit().result() == [None]


# --- Deploys ---

ERRORS = """
import enum
class Reason(enum.Enum):
    FUNDS = "funds"
class Base(Exception): pass
class Declined(Base): pass
"""
FLOW = """
import quorate
{imports}

@quorate.{kind}("errors.charge")
def charge() -> None:
    error = Declined()
    error.reason = next(iter(Reason))
    raise error

@quorate.workflow("errors.sale")
def sale() -> str:
    try:
        charge()
    except Declined as error:
        outcome = error.reason.name
    except Exception:
        outcome = "unexpected"
    quorate.Signal("go").get()
    return outcome
"""
Deploy = Callable[..., None]


@pytest.fixture
def deploy(cluster: Cluster, kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Deploy]:
    """Return a function that replaces the package `errors_shop`, as a new worker process would see it."""
    package = tmp_path / "errors_shop"
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)

    def unload() -> None:
        for name in [name for name in sys.modules if name.partition(".")[0] == package.name]:
            del sys.modules[name]

    def deploy(imports: str = "from .errors import *", **modules: str) -> None:
        unload()
        shutil.rmtree(package, ignore_errors=True)
        package.mkdir()
        for name, code in {"__init__": FLOW.format(imports=imports, kind=kind), **modules}.items():
            (package / f"{name}.py").write_text(code)
        importlib.invalidate_caches()
        cluster.deploy(importlib.import_module(package.name))

    yield deploy
    unload()


def start_sale(cluster: Cluster) -> quorate.Handle[Any]:
    handle: quorate.Handle[Any] = cluster.submit("errors.sale")
    cluster.run(30)
    return handle


RENAMED = ERRORS.replace("Declined", "Refused")
COMPATIBLE = {
    "moved, old module deleted": {"imports": "from .new import *", "new": ERRORS},
    "moved, old module not imported": {"imports": "from .new import *", "new": ERRORS, "errors": ""},
    "moved, old module imported": {"imports": "from . import errors\nfrom .new import *", "new": ERRORS, "errors": ""},
    "moved and exported": {"new": ERRORS, "errors": "from .new import *"},
    "renamed with an alias": {"errors": f"{RENAMED}Declined = Refused"},
    "new base": {"errors": ERRORS.replace("class Base(Exception)", "class Root(OSError): pass\nclass Base(Root)")},
}


@kinds
@pytest.mark.parametrize("release", COMPATIBLE.values(), ids=COMPATIBLE)
def test_recorded_error_matches_after_a_compatible_deploy(cluster: Cluster, deploy: Deploy, release: Any) -> None:
    deploy(errors=ERRORS)
    handle = start_sale(cluster)
    deploy(**release)
    handle.signal("go", None)
    assert handle.result(timeout=60) == "FUNDS"


USES_RENAMED = "from .{0} import *\nfrom .{0} import Refused as Declined"
INCOMPATIBLE = {
    "renamed": ({"imports": USES_RENAMED.format("errors"), "errors": RENAMED}, "Declined was renamed or removed"),
    "moved and renamed": ({"imports": USES_RENAMED.format("new"), "new": RENAMED}, "Declined was renamed or removed"),
    "base renamed": ({"errors": ERRORS.replace("Base", "Root")}, "Base was renamed or removed"),
    "base lost": ({"errors": ERRORS.replace("(Base)", "(Exception)")}, "no longer derives from"),
    "member removed": ({"errors": ERRORS.replace('FUNDS = "funds"', "FRAUD = 1")}, "no longer a member"),
}


@kinds
@pytest.mark.parametrize(("release", "problem"), INCOMPATIBLE.values(), ids=INCOMPATIBLE)
def test_changed_class_holds_the_workflow_until_a_rollback(
    cluster: Cluster, deploy: Deploy, release: Any, problem: str
) -> None:
    deploy(errors=ERRORS)
    handle = start_sale(cluster)
    deploy(**release)
    handle.signal("go", None)
    cluster.run(30)
    assert not handle.done()
    assert problem in str(handle.info())
    deploy(errors=ERRORS)
    assert handle.result() == "FUNDS"


@pytest.mark.parametrize("kind", ["task"])
def test_class_does_not_move_to_a_namesake_that_already_existed(cluster: Cluster, deploy: Deploy) -> None:
    other = "from .errors import Base\nclass Declined(Base): pass"
    deploy("from . import other\nfrom .errors import *", errors=ERRORS, other=other)
    handle = start_sale(cluster)
    deploy(f"from . import other\n{USES_RENAMED.format('errors')}", errors=RENAMED, other=other)
    handle.signal("go", None)
    cluster.run(30)
    assert "Declined was renamed or removed" in str(handle.info())


UNCHECKABLE = {
    "local": "def make():\n  class Declined(Exception): pass\n  return Declined",
    "dynamic": "def make(): return type('Declined', (Exception,), {})",
    "not imported": "def make():\n  from .lazy import Declined\n  return Declined",
}


@kinds
@pytest.mark.parametrize("code", UNCHECKABLE.values(), ids=UNCHECKABLE)
def test_class_that_the_worker_does_not_have_yet_holds_nothing(cluster: Cluster, deploy: Deploy, code: str) -> None:
    imports = f"from .errors import Reason\n{code}\nclass Caught(Exception):\n  def __new__(cls): return make()()"
    imports += "\nDeclined = Caught"
    release = {
        "imports": imports,
        "errors": ERRORS.partition("class Base")[0],
        "lazy": "class Declined(Exception): ...",
    }
    deploy(**release)
    handle = start_sale(cluster)
    deploy(**release)
    handle.signal("go", None)
    assert handle.result(timeout=60) == "unexpected"


# --- Attributes that a deploy adds ---

ATTRIBUTE_FLOW = """
import contextlib, copy
from dataclasses import dataclass, field
import quorate

{declined}

@quorate.{kind}("errors.charge")
def charge() -> None:
    raise Declined()

@quorate.workflow("errors.pay")
def pay() -> None:
    charge()

@quorate.step
def note(what: str) -> None:
    notes.append(what)

@quorate.step
def owe(what: str) -> None: ...

owe.compensation(note)

@quorate.workflow("errors.sale")
{prefix}def sale() -> object:
    try:
        {call}
    except Declined as caught:
        error = caught
    {wait}
    {prefix}with quorate.saga():
        owe("compensation")
        {reaction}
"""
PLAIN = "class Declined(Exception):\n  pass"
ASSIGNED = "class Declined(Exception):\n  def __init__(self): self.wait_s = 5"
CONDITIONAL = "class Declined(Exception):\n  def __init__(self):\n    if self.args: self.wait_s = 5"
DECLARATIONS = {
    "assigned": ASSIGNED,
    "annotated": "class Declined(Exception):\n  wait_s: int",
    "dataclass": "@dataclass\nclass Declined(Exception):\n  wait_s: int = field(default_factory=int)",
    "slot": f"{ASSIGNED}\n  __slots__ = ('wait_s',)",
    "mixin": "class Timed:\n  def delay(self): self.wait_s = 5\nclass Declined(Timed, Exception): pass",
    "property": ASSIGNED.replace("wait_s", "_wait_s") + "\n  wait_s = property(lambda self: self._wait_s)",
}
SHOP_NUMBERS = itertools.count()
READ = "return error.wait_s"
CAUGHT_READ = f"with contextlib.suppress(Exception): {READ}\n        note('error branch')"


class Shop:
    """Deploys variants of `ATTRIBUTE_FLOW`, whose workflow catches an error and reacts to it after a sleep."""

    def __init__(self, cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
        self.notes: list[str] = []
        self.kind, self.is_async = "step", False
        self._cluster, self._monkeypatch = cluster, monkeypatch
        # An error also derives from other classes of its name, such as those that an earlier test has left behind.
        self._module = f"errors_release_{next(SHOP_NUMBERS)}"

    def deploy(self, declined: str, reaction: str) -> None:
        source = ATTRIBUTE_FLOW.format(
            declined=declined,
            reaction=reaction,
            kind="task" if self.kind == "task" else "step",
            call="pay()" if self.kind == "workflow" else "charge()",
            prefix="async " * self.is_async,
            wait="await asyncio.sleep(60)" if self.is_async else "quorate.sleep(60)",
        )
        module: Any = types.ModuleType(self._module)
        module.notes, module.asyncio = self.notes, asyncio
        self._monkeypatch.setitem(sys.modules, module.__name__, module)
        exec(compile(source, "shop.py", "exec"), vars(module))  # noqa: S102
        self._cluster.deploy(module.sale, module.pay, *[module.charge] * (self.kind == "task"))


@pytest.fixture
def shop(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> Shop:
    return Shop(cluster, monkeypatch)


def check_held_until_the_class_has_a_default(cluster: Cluster, shop: Shop, declined: str, reaction: str) -> None:
    shop.deploy(PLAIN, "pass")
    handle = start_sale(cluster)
    shop.deploy(declined, reaction)
    cluster.run(60)
    assert handle.info().reason == "diverged"
    assert "wait_s` of the error of" in cluster.why(handle.id).explanation
    shop.deploy(f"{ASSIGNED}\n  wait_s = 1", reaction)
    assert handle.result() == 1
    assert shop.notes == []


@pytest.mark.parametrize("declined", DECLARATIONS.values(), ids=DECLARATIONS)
def test_new_attribute_holds_the_workflow_however_it_is_declared(cluster: Cluster, shop: Shop, declined: str) -> None:
    check_held_until_the_class_has_a_default(cluster, shop, declined, READ)


@pytest.mark.parametrize("reaction", [READ, CAUGHT_READ], ids=["uncaught", "caught"])
@pytest.mark.parametrize(("kind", "is_async"), [("step", True), ("task", False), ("workflow", False)])
def test_new_attribute_leads_to_no_error_branch_or_compensation(
    cluster: Cluster, shop: Shop, kind: str, is_async: bool, reaction: str
) -> None:
    shop.kind, shop.is_async = kind, is_async
    check_held_until_the_class_has_a_default(cluster, shop, ASSIGNED, reaction)


def test_hasattr_and_getattr_with_a_default_hold_nothing(cluster: Cluster, shop: Shop) -> None:
    shop.deploy(PLAIN, "pass")
    handle = start_sale(cluster)
    shop.deploy(ASSIGNED, "return [hasattr(error, 'wait_s'), getattr(copy.deepcopy(error), 'wait_s', 2)]")
    assert handle.result(timeout=60) == [False, 2]


NOT_NEW = {
    "undeclared": PLAIN,
    "not assigned": CONDITIONAL,
    "not kept": ASSIGNED.replace("5", "object()") + "\n  wait_s = 1",
    "beyond the limit": CONDITIONAL + "".join(f"; self.a{number} = 0" for number in range(UNSET_MAX)),
}


@pytest.mark.parametrize("kind", ["step", "workflow"])
@pytest.mark.parametrize("declined", NOT_NEW.values(), ids=NOT_NEW)
def test_missing_attribute_that_is_not_new_raises(cluster: Cluster, shop: Shop, declined: str, kind: str) -> None:
    shop.kind = kind
    shop.deploy(declined, READ)
    handle = start_sale(cluster)
    shop.deploy(f"{declined}\n  other: int", READ)
    assert isinstance(handle.exception(timeout=60), AttributeError)
    assert shop.notes == ["compensation"]


def test_error_whose_class_has_the_name_of_its_base_does_not_hold_the_workflow(cluster: Cluster) -> None:
    namesake = type("RoutingError", (RoutingError, LookupError), {"__module__": __name__})

    @quorate.step
    def route() -> None:
        raise namesake

    @quorate.workflow("errors.flow")
    def flow() -> bool:
        with pytest.raises(RoutingError) as caught:
            route()
        return isinstance(caught.value, LookupError)

    cluster.register(flow)
    assert cluster.run(flow)
