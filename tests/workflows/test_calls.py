"""Tests for what a call keeps on its way to a task or step: context variables, options and other decorators."""

import asyncio
import contextvars
import functools
import importlib
import sys
import threading
import warnings
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from asgiref.sync import async_to_sync

import quorate
from quorate import patterns
from quorate.node.handlers.context import Context
from quorate.node.handlers.effects import DEFAULT_STAGING
from quorate.node.invocation.calls import invoke_async_handler
from quorate.scheduling.model.task import Succeeded
from quorate.testing import Cluster
from tests.node.workers.harness import make_attempt

pytestmark = pytest.mark.exhaustive

tenant = contextvars.ContextVar("tenant", default="nobody")


@quorate.submit_middleware
def add_tenant(request: dict[str, Any]) -> Iterator[None]:
    request.setdefault("labels", {})["tenant"] = tenant.get()
    yield


@quorate.task("calls.bill")
def bill(purpose: str = "") -> str:
    return f"{purpose}{quorate.current().labels['tenant']}"


@quorate.step
def bill_from_step(purpose: str) -> None:
    bill.submit(purpose)


def run(cluster: Cluster, body: Callable[[], Any], *handlers: Any) -> Any:
    workflow = quorate.workflow("calls.flow")(body)
    cluster.register(workflow, *handlers)
    return cluster.run(workflow)


def list_bills(cluster: Cluster) -> list[str]:
    cluster.run(10)
    return sorted(task.result for task in cluster.tasks(handler="calls.bill"))


def test_submit_middleware_sees_the_variables_of_each_call(cluster: Cluster) -> None:
    def body() -> None:
        for name in ("a", "b"):
            tenant.set(name)
            bill.submit("child ")
            quorate.current().submit_detached(bill, "detached ")
        tenant.set("c")
        bill_from_step("step ")

    run(cluster, body, bill, add_tenant)
    assert list_bills(cluster) == ["child a", "child b", "detached a", "detached b", "step c"]


def test_submit_middleware_sees_the_variables_of_each_branch(cluster: Cluster) -> None:
    async def branch(name: str) -> str:
        tenant.set(name)
        return await bill.submit()

    async def body() -> list[str]:
        return list(await asyncio.gather(branch("a"), branch("b")))

    assert run(cluster, body, bill, add_tenant) == ["a", "b"]


def test_compensation_sees_the_variables_of_its_call(cluster: Cluster) -> None:
    first, second = list[Any](quorate.step(name)(lambda purpose: purpose) for name in ("first", "second"))
    first.compensation(bill)
    second.compensation(bill_from_step)

    def body() -> None:
        with quorate.saga():
            for name in ("a", "b"):
                tenant.set(name)
                first("task ")
                second("step ")
            tenant.set("c")
            raise LookupError

    with pytest.raises(LookupError):
        run(cluster, body, bill, add_tenant)
    assert list_bills(cluster) == ["step a", "step b", "task a", "task b"]


# --- Options ---


@quorate.task("calls.label")
async def read_label() -> str:
    return quorate.current().labels["color"]


def test_task_with_options_is_called_like_the_task(cluster: Cluster) -> None:
    def blocking() -> str:
        return bill.options(labels={"tenant": "a"}).options(priority=1)("child ")

    async def awaiting() -> list[str]:
        child = quorate.current().submit(blocking_workflow)
        return [await read_label.options(labels={"color": "red"})(), await child]  # type: ignore[misc]

    blocking_workflow = quorate.workflow("calls.blocking")(blocking)
    assert run(cluster, awaiting, blocking_workflow, bill, read_label) == ["red", "child a"]


def test_task_with_options_runs_directly_outside_a_workflow() -> None:
    assert quorate.task("calls.negate")(lambda n: -n).options(priority=1)(2) == -2


def test_ready_made_workflow_can_be_called_only_in_a_workflow(cluster: Cluster) -> None:
    call = patterns.parallel([{"handler": "builtin.noop"}])
    assert run(cluster, lambda: call()) == [None]  # noqa: PLW0108
    with pytest.raises(TypeError, match="runs only on a cluster"):
        call()


# --- Decorators below Quorate's ---


def passing(function: Any) -> Any:
    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        tenant.set("wrapped")
        return function(*args, **kwargs)

    return wrapper


def as_object(function: Any) -> Any:
    class Caller:
        async def __call__(self, *args: Any) -> Any:
            return await function(*args)

    return Caller()


class Passing:
    def __init__(self, function: Any) -> None:
        functools.update_wrapper(self, function)
        self.function = function

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self.function(*args, **kwargs)


def test_synchronous_step_of_an_async_workflow_may_run_an_event_loop(cluster: Cluster) -> None:
    @quorate.step
    def fetch() -> int:
        return asyncio.run(asyncio.sleep(0, 1))

    @quorate.workflow("calls.nested_loop")
    async def flow() -> int:
        return fetch() + await asyncio.sleep(1, 1)

    cluster.register(flow)
    assert cluster.submit(flow).result(timeout=60) == 2


def running(function: Any) -> Any:
    return functools.wraps(function)(lambda *args, **kwargs: asyncio.run(function(*args, **kwargs)))


def running_if_no_loop_does(function: Any) -> Any:
    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            return asyncio.run(function(*args, **kwargs))
        return function(*args, **kwargs)

    return wrapper


def running_with_asgiref(function: Any) -> Any:
    converted = async_to_sync(function)
    return functools.wraps(function)(lambda *args, **kwargs: converted(*args, **kwargs))  # noqa: PLW0108


async def nap(seconds: float) -> float:
    await asyncio.sleep(seconds)
    return seconds


PASSING = {
    "function": passing,
    "nested": lambda function: passing(Passing(function)),
    "partial": lambda function: functools.partial(passing(function)),
    "object": as_object,
}


@pytest.mark.parametrize("declare", [quorate.step, quorate.task])
@pytest.mark.parametrize("decorate", PASSING.values(), ids=PASSING)
def test_wrapped_async_calls_run_concurrently_and_time_out(cluster: Cluster, declare: Any, decorate: Any) -> None:
    wrapped = declare("calls.nap")(decorate(nap))

    async def body() -> list[Any]:
        start = quorate.current().now()
        results = await asyncio.gather(wrapped(10), wrapped(11))
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(wrapped(20), 1)
        return [*results, (quorate.current().now() - start).total_seconds() < 15]

    assert run(cluster, body, *[wrapped] * (declare is quorate.task)) == [10, 11, True]


@pytest.mark.parametrize("decorate", PASSING.values(), ids=PASSING)
def test_wrapped_async_workflow_runs_on_the_durable_loop(cluster: Cluster, decorate: Any) -> None:
    assert run(cluster, decorate(functools.partial(nap, 86_400))) == 86_400


@pytest.mark.parametrize("declare", [quorate.step, quorate.task])
@pytest.mark.parametrize("decorate", [running, running_with_asgiref, running_if_no_loop_does])
@pytest.mark.parametrize("is_async", [False, True])
def test_wrapper_may_run_the_coroutine_itself(cluster: Cluster, declare: Any, decorate: Any, is_async: bool) -> None:
    wrapped = declare("calls.nap")(decorate(nap))

    async def body() -> Any:
        return await wrapped(0)

    assert run(cluster, body if is_async else lambda: wrapped(0), *[wrapped] * (declare is quorate.task)) == 0


def test_coroutine_sees_the_variables_that_its_wrapper_sets(cluster: Cluster) -> None:
    @quorate.task("calls.tenant")
    @passing
    async def read_tenant() -> str:
        return tenant.get()

    cluster.register(read_tenant)
    assert cluster.run(read_tenant) == "wrapped"


async def test_wrapper_that_blocks_does_not_block_the_event_loop() -> None:
    has_begun, may_return = threading.Event(), threading.Event()

    @functools.wraps(nap)
    def wrapper(*args: Any) -> Any:
        has_begun.set()
        assert may_return.wait(20)
        return nap(*args)

    handler = quorate.task("calls.blocking")(wrapper).handler
    context = Context(make_attempt(handler.name, [0]), DEFAULT_STAGING)
    attempt = asyncio.create_task(invoke_async_handler(handler, context))
    await asyncio.to_thread(has_begun.wait, 20)
    may_return.set()
    assert isinstance(await attempt, Succeeded)


# --- Decorators above Quorate's ---

MODULE = """
import functools
import quorate

def guard(function):
    return functools.wraps(function)(lambda: function())

def bare_guard(function):
    return lambda: function()

class Guard:
    def __init__(self, function):
        self.function = function
    def __call__(self):
        return self.function()

def make():
    @guard
    @quorate.task("calls.erase")
    def erase(): ...
    return erase
"""
ERASE = "@quorate.workflow('calls.erase')\ndef erase(): ...\n"


@pytest.fixture
def load(cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[str], None]]:
    def load(code: str) -> None:
        (tmp_path / "calls_stacked.py").write_text(MODULE + code)
        monkeypatch.syspath_prepend(tmp_path)
        cluster.register(importlib.import_module("calls_stacked"))

    yield load
    del sys.modules["calls_stacked"]


@pytest.mark.parametrize(
    "code",
    [
        *(f"@{decorator}\n{ERASE}" for decorator in ("guard", "bare_guard", "Guard", "functools.cache")),
        f"@(lambda function: lambda: None)\n{ERASE}",
        f"@(lambda function: lambda inner=function: inner())\n{ERASE}",
        f"@Guard\n@bare_guard\n{ERASE}",
        "remove = make()",
        "class Jobs:\n  @staticmethod\n  @guard\n  @quorate.task\n  def erase(): ...",
        "@guard\n@quorate.on_worker_stop\ndef erase(): ...",
    ],
)
def test_loading_a_module_warns_of_a_decorator_above(load: Callable[[str], None], code: str) -> None:
    with pytest.warns(RuntimeWarning, match="erase has a decorator above"):
        load(code)


@pytest.mark.parametrize(
    "code",
    [
        f"{ERASE}guarded = guard(erase)",
        f"@(lambda function: function)\n{ERASE}",
        f"@quorate.task('calls.alias')\n{ERASE}",
        f"{ERASE}erase = None",
        "def erase(): ...\njob = quorate.task(guard(erase))\nerase = functools.cache(erase)",
        "class Jobs:\n  def erase(self): ...\njob = quorate.task(Jobs().erase)",
        "def erase(): ...\nquorate.on_worker_stop(erase)",
        "import statistics\njob = quorate.task(statistics.mean)\ndef mean(): ...",
        "class Jobs:\n  @staticmethod\n  @quorate.task\n  def erase(): ...",
    ],
)
def test_loading_a_module_accepts_stacking_that_bypasses_nothing(load: Callable[[str], None], code: str) -> None:
    with warnings.catch_warnings(action="error"):
        load(code)


class Proxy:
    def __init__(self, target: Any) -> None:
        self.target = target

    def __getattribute__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "target"), name)


@pytest.mark.parametrize("decorate", [passing, Proxy])
def test_wrapper_above_a_task_cannot_be_registered(cluster: Cluster, decorate: Any) -> None:
    with pytest.raises(TypeError, match="decorator above"):
        cluster.register(decorate(bill))


@pytest.mark.parametrize("decorate", [passing, Proxy])
@pytest.mark.parametrize("target", [bill, bill_from_step], ids=["task", "step"])
def test_wrapper_cannot_be_a_compensation(decorate: Any, target: Any) -> None:
    with pytest.raises(TypeError, match="decorator above"):
        quorate.step("undone")(lambda purpose: purpose).compensation(decorate(target))


def test_wrapper_above_a_step_runs_in_the_body(cluster: Cluster) -> None:
    step = passing(quorate.step("read")(lambda: tenant.get()))  # noqa: PLW0108
    assert run(cluster, lambda: step()) == "wrapped"  # noqa: PLW0108
