"""A step may be a closure, but it cannot act on its workflow, because a replay does not run the step again."""

import asyncio
import contextlib
import functools
import warnings
from collections.abc import Callable
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any, cast

import pydantic
import pytest

import quorate
from quorate.testing import Cluster
from tests.workflows.test_natural_code import HOUR, double, nap, run

pytestmark = pytest.mark.exhaustive


def wait_for_child() -> None:
    handle = double.submit(1, 5)
    quorate.step(lambda: handle.result(timeout=60))()


def submit_through_context() -> None:
    context = quorate.current()
    quorate.step(lambda: context.submit(double, 1).id)()


async def stream_to_body() -> None:
    tokens = asyncio.Queue[str]()

    @quorate.step
    async def generate() -> None:
        await tokens.put("a")

    await asyncio.gather(tokens.get(), generate())


@pytest.mark.parametrize("body", [wait_for_child, submit_through_context, stream_to_body])
def test_step_cannot_act_on_its_workflow(cluster: Cluster, body: Callable[[], Any]) -> None:
    with pytest.raises(quorate.TaskFailedError, match="a replay does not run the step again"):
        run(cluster, body)


def test_step_does_not_consume_the_random_values_of_the_body(cluster: Cluster) -> None:
    def body() -> list[str]:
        context = quorate.current()
        ids = [quorate.step(lambda: str(context.uuid()))(), str(context.uuid())]
        quorate.sleep(HOUR)
        return ids

    assert len(set(run(cluster, body))) == 2


def test_asyncio_tasks_have_the_same_names_in_every_replay(cluster: Cluster) -> None:
    names: set[str] = set()

    async def body() -> None:
        names.add((task := asyncio.create_task(nap(1))).get_name())
        await task
        await asyncio.sleep(HOUR)

    run(cluster, body)
    assert len(names) == 1


@dataclass
class Order:
    state: str = "new"
    lines: list[int] = field(default_factory=list)

    def add(self, line: int) -> None:
        self.lines.append(line)


def assign_variable() -> int:
    changed: int

    @quorate.step
    def count() -> None:
        nonlocal changed
        changed = 1

    count()
    return changed


def delete_variable() -> None:
    changed = 1

    @quorate.step
    def forget() -> None:
        nonlocal changed
        del changed

    forget()


def assign_through_local_function() -> None:
    changed = 0

    def count() -> None:
        nonlocal changed
        changed += 1

    quorate.step(lambda: count())()  # noqa: PLW0108


def assign_in_nested_function() -> None:
    changed = 0

    @quorate.step
    def download() -> None:
        def on_chunk() -> None:
            nonlocal changed
            changed += 1

        on_chunk()

    download()


def assign_in_callee() -> None:
    assign_variable()


async def assign_beside_a_reader() -> None:
    changed = 0

    @quorate.step
    async def read() -> int:
        await asyncio.sleep(5)
        return changed

    @quorate.step
    async def count() -> None:
        nonlocal changed
        changed += 1

    reader = asyncio.create_task(read())
    try:
        await asyncio.create_task(count())
    finally:
        assert await reader == 0


@pytest.mark.parametrize(
    "body",
    [
        assign_variable,
        delete_variable,
        assign_through_local_function,
        assign_in_nested_function,
        assign_in_callee,
        assign_beside_a_reader,
    ],
)
def test_step_cannot_assign_a_variable_of_the_body(cluster: Cluster, body: Callable[[], Any]) -> None:
    cluster.force_replays = False
    with pytest.raises(quorate.TaskFailedError, match="cannot change the variable `changed`"):
        run(cluster, body)


@pytest.mark.quorate(crash_everywhere=True)
def test_body_that_catches_the_error_does_not_see_the_change(cluster: Cluster) -> None:
    def body() -> list[int]:
        items = [1]

        @quorate.step
        def extend() -> None:
            nonlocal items
            items = [*items, 2]

        with contextlib.suppress(RuntimeError):
            extend()
        return items

    cluster.force_replays = False
    assert run(cluster, body) == [1]


def test_step_may_change_objects_from_outside_the_body(cluster: Cluster) -> None:
    calls: list[str] = []
    notes: list[str] = []

    def record(target: list[str]) -> None:
        quorate.step(lambda: target.append("argument"))()
        quorate.step(lambda: notes.append("helper"))()

    def body() -> None:
        quorate.step(lambda: calls.append("body"))()
        record(calls)

    run(cluster, body)
    assert (calls, notes) == (["body", "argument"], ["helper"])


def test_step_may_assign_a_variable_from_outside_the_body(cluster: Cluster) -> None:
    count = 0

    def body() -> None:
        @quorate.step
        def increment() -> None:
            nonlocal count
            count += 1

        increment()

    run(cluster, body)
    assert count == 1


def test_body_may_change_a_variable_while_a_step_that_reads_it_runs(cluster: Cluster) -> None:
    async def body() -> list[int]:
        results: list[int] = []

        @quorate.step
        async def fetch(n: int) -> int:
            await asyncio.sleep(n)
            return n + 0 * len(results)

        async def branch(n: int) -> None:
            results.append(await fetch(n))

        await asyncio.gather(branch(3), branch(1), branch(2))
        return results

    assert run(cluster, body) == [1, 2, 3]


def test_step_may_change_a_cache_that_the_body_got_from_a_service(cluster: Cluster) -> None:
    extensions = {"billing": SimpleNamespace(tokens={})}
    services = SimpleNamespace(token_cache=lambda: extensions["billing"].tokens)
    # The cache is far from the workflow in a large heap, as in an application with many modules.
    application = [[[n] for n in range(50_000)], [[[[services]]]]]

    def pay() -> str:
        tokens = cast(Any, application)[1][0][0][0][0].token_cache()

        @quorate.step
        def charge() -> str:
            tokens.setdefault("key", "value")
            return "receipt"

        return charge()

    assert run(cluster, pay) == "receipt"
    assert services.token_cache() == {"key": "value"}


def append_to_list() -> int:
    items: list[int] = []
    quorate.step(lambda: items.append(1))()
    return len(items)


def change_through_method() -> int:
    order = Order()
    quorate.step(lambda: order.add(1))()
    return len(order.lines)


def change_after_a_long_journal() -> int:
    for _ in range(30):
        quorate.step(lambda: None)()
    return append_to_list()


async def change_while_another_step_runs() -> int:
    state = SimpleNamespace(count=0)

    @quorate.step
    async def count() -> None:
        state.count += 1

    await asyncio.wait([asyncio.create_task(nap(60)), asyncio.create_task(count())], return_when="FIRST_COMPLETED")
    return int(state.count)


@pytest.mark.parametrize("is_forced", [False, True])
@pytest.mark.parametrize(
    "body", [append_to_list, change_through_method, change_after_a_long_journal, change_while_another_step_runs]
)
def test_forced_replay_exposes_a_change_to_an_object_of_the_body(
    cluster: Cluster, body: Callable[[], Any], is_forced: bool
) -> None:
    cluster.force_replays = is_forced
    assert run(cluster, body) == (0 if is_forced else 1)


class Invoice(pydantic.BaseModel):
    lines: list[int]

    @functools.cached_property
    def total(self) -> int:
        return sum(self.lines)


ARGUMENTS: dict[str, tuple[Any, Callable[[], Any], Callable[[Any], object]]] = {
    "field": (Order, Order, lambda order: setattr(order, "state", "paid")),
    "invalid_field": (Order, Order, lambda order: setattr(order, "state", object())),
    "nested": (dict[str, list[Order]], lambda: {"a": [Order()]}, lambda orders: orders["a"][0].add(1)),
    "model": (Invoice, lambda: Invoice(lines=[1]), lambda invoice: invoice.lines.clear()),
    "set": (set[str], lambda: {"a", "b"}, lambda names: names.discard("a")),
    "untyped": (Any, lambda: {"a": [2, 1]}, lambda value: value["a"].sort()),
}


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("name", ARGUMENTS)
def test_step_that_changes_its_argument_gets_a_warning(cluster: Cluster, name: str, is_async: bool) -> None:
    kind, create, change = ARGUMENTS[name]

    def edit(_kept: list[int], value: Any) -> None:
        change(value)

    async def edit_async(_kept: list[int], value: Any) -> None:
        await asyncio.sleep(1)
        change(value)

    edit.__annotations__["value"] = edit_async.__annotations__["value"] = kind

    async def body() -> bool:
        value = create()
        if is_async:
            await quorate.step("edit")(edit_async)([1], value=value)
        else:
            quorate.step(edit)([1], value)
        return bool(value == create())

    with pytest.warns(RuntimeWarning, match="step edit changed its argument `value`") as caught:
        assert run(cluster, body)
    assert [each.filename for each in caught] == [__file__]


def test_warning_does_not_fail_the_step_if_warnings_are_errors(cluster: Cluster) -> None:
    @quorate.step
    def pop(items: list[int]) -> int:
        return items.pop()

    with warnings.catch_warnings(record=True, action="error") as caught:
        assert run(cluster, lambda: pop([1, 2])) == 2
    assert ["`items`" in str(each.message) for each in caught] == [True]


def test_step_that_only_reads_its_arguments_gets_no_warning(cluster: Cluster) -> None:
    @quorate.step
    def read(invoice: Invoice, names: set[str], data: bytes) -> int:
        names = names | {"c"}
        return invoice.total + len(names) + len(data)

    with warnings.catch_warnings(record=True, action="always") as caught:
        assert run(cluster, lambda: read(Invoice(lines=[1, 2]), {"a", "b"}, b"x")) == 7
    assert [str(each.message) for each in caught] == []
