"""A step may be a closure, but it cannot act on its workflow, because a replay does not run the step again."""

import asyncio
import contextlib
import functools
import logging
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any
from unittest import mock

import httpx
import pydantic
import pytest

import quorate
from quorate.testing import Cluster
from tests.workflows.test_natural_code import HOUR, double, nap, run


def register_compensation() -> None:
    with quorate.saga() as undo:
        quorate.step(lambda: undo(double, 1))()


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


@pytest.mark.parametrize("body", [register_compensation, wait_for_child, submit_through_context, stream_to_body])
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
    cache: dict[str, int] = field(default_factory=dict)

    def total(self) -> int:
        return self.cache.setdefault("total", sum(self.lines))


def assign_variable() -> int:
    changed: int

    @quorate.step
    def count() -> None:
        nonlocal changed
        changed = 1

    count()
    return changed


def append_to_long_list() -> None:
    changed = list(range(10_000))
    quorate.step(lambda: changed.append(1))()


def replace_nested_value() -> None:
    changed = {"order": {"state": "new"}}
    quorate.step(lambda: changed["order"].update(state="paid"))()


def count_in_default_dictionary() -> None:
    changed = defaultdict[str, list[int]](list)
    quorate.step(lambda: changed["a"].append(1))()


def assign_field() -> None:
    changed = Order()

    @quorate.step
    def pay() -> None:
        changed.state = "paid"

    pay()


def change_through_local_function() -> None:
    changed = set[int]()

    def remember() -> None:
        changed.add(1)

    quorate.step(lambda: remember())()  # noqa: PLW0108


def change_in_callee() -> None:
    append_to_long_list()


async def collect_from_branches() -> None:
    changed: dict[int, int] = {}

    @quorate.step
    async def fetch(n: int) -> None:
        await asyncio.sleep(n)
        changed[n] = n

    async def branch(n: int) -> None:
        await fetch(n)

    await asyncio.gather(branch(1), branch(2))


@pytest.mark.parametrize(
    "body",
    [
        assign_variable,
        append_to_long_list,
        replace_nested_value,
        count_in_default_dictionary,
        assign_field,
        change_through_local_function,
        change_in_callee,
        collect_from_branches,
    ],
)
def test_step_cannot_change_a_variable_of_the_body(cluster: Cluster, body: Callable[[], Any]) -> None:
    cluster.force_replays = False
    with pytest.raises(quorate.TaskFailedError, match="cannot change the variable `changed`"):
        run(cluster, body)


@pytest.mark.quorate(crash_everywhere=True)
def test_body_that_catches_the_error_does_not_see_the_change(cluster: Cluster) -> None:
    def body() -> list[int]:
        items = [1]
        with contextlib.suppress(RuntimeError):
            quorate.step(lambda: items.append(2))()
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


def test_step_may_read_variables_that_change_when_they_are_read(cluster: Cluster) -> None:
    def body() -> int:
        order, counts = Order(lines=[1, 2]), defaultdict[str, int](int)
        return quorate.step(lambda: order.total() + counts["missing"])()

    assert run(cluster, body) == 3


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


def test_step_cannot_change_an_argument_of_the_workflow(cluster: Cluster) -> None:
    @quorate.workflow("closures.pay")
    def pay(order: Order) -> None:
        quorate.step(lambda: order.lines.append(1))()

    cluster.register(pay)
    with pytest.raises(quorate.TaskFailedError, match="cannot change the variable `order`"):
        pay.submit(Order()).result()


class Squares(dict[int, int]):
    def __missing__(self, key: int) -> int:
        return self.setdefault(key, key * key)


class Column:
    """A descriptor that loads a new object on each access, as an ORM does after a commit."""

    def __get__(self, instance: object, owner: type) -> Any:
        return () if instance is None else [1]

    def __set__(self, instance: object, value: object) -> None:
        pass


@dataclass
class Account:
    rows: Column = Column()
    token: str = ""

    def authorize(self) -> "Account":
        self.token = self.token or "secret"
        return self


class Invoice(pydantic.BaseModel):
    lines: list[int]

    @functools.cached_property
    def total(self) -> int:
        return sum(self.lines)


@functools.cache
def get_registry() -> dict[str, list[int]]:
    return {"calls": []}


READS: dict[str, tuple[Callable[[], Any], Callable[[Any], Any]]] = {
    "default_decimal": (lambda: defaultdict(Decimal), lambda value: value["a"]),
    "default_text": (lambda: defaultdict(lambda: "unknown"), lambda value: value["a"]),
    "nested_defaults": (lambda: defaultdict(lambda: defaultdict(int)), lambda value: value["a"]["b"]),
    "large_defaults": (lambda: defaultdict(list, {n: [n] for n in range(300)}), lambda value: value[-1]),
    "lazy_dictionary": (Squares, lambda value: value[3]),
    "cached_property": (lambda: Invoice(lines=[1]), lambda value: value.total),
    "iterator": (lambda: iter([1]), next),
    "mock": (mock.MagicMock, lambda value: value.send(1)),
    "http_client": (
        lambda: httpx.Client(transport=httpx.MockTransport(lambda _: httpx.Response(200))),
        lambda value: value.get("http://shop/"),
    ),
    "state_of_another_module": (lambda: logging.root.manager.loggerDict, lambda _: logging.getLogger("closures")),
    "shared_object": (lambda: get_registry()["calls"], lambda value: value.append(1)),
}


@pytest.mark.parametrize("name", READS)
def test_step_may_use_a_variable_whose_value_a_replay_does_not_lose(cluster: Cluster, name: str) -> None:
    def body() -> None:
        value = READS[name][0]()
        quorate.step(lambda: READS[name][1](value) and None)()

    run(cluster, body)


def test_step_may_read_fields_that_are_loaded_lazily(cluster: Cluster) -> None:
    def body() -> list[Any]:
        account = Account()
        return [quorate.step(lambda: account.rows)(), quorate.step(lambda: account.authorize().token)()]

    assert run(cluster, body) == [[1], "secret"]
