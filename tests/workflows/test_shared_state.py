"""A workflow shares no mutable default and no context variable with its steps, its replays or its neighbours."""

import asyncio
import contextvars
import decimal
import threading
from collections import defaultdict
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any, NamedTuple

import attrs
import pydantic
import pytest
from asgiref.local import Local

import quorate
from quorate.conversion.copying import copy_data
from quorate.node.workflows.variables import adopt_locals
from quorate.testing import Cluster

TAGS = contextvars.ContextVar[Any]("tags")


@pytest.fixture(params=[False, True], ids=["cached", "replayed"])
def site(cluster: Cluster, request: pytest.FixtureRequest) -> Cluster:
    cluster.force_replays = request.param
    return cluster


@dataclass
class Basket:
    items: list[int] = field(default_factory=list)


@attrs.define
class Cart:
    items: list[int] = []  # noqa: RUF008


class Bag(NamedTuple):
    items: list[int] = []  # noqa: RUF012


def test_each_call_has_its_own_defaults(site: Cluster) -> None:
    @quorate.step
    def collect(item: int, seen: list[int] = []) -> list[int]:  # noqa: B006
        seen.append(item)
        return seen

    @quorate.task("shared.child")
    async def child(item: int, *, basket: Basket = Basket()) -> list[int]:  # noqa: B008
        basket.items.append(item)
        return basket.items

    @quorate.workflow("shared.cart")
    def cart(item: int, first: list[int] = [], /, *, groups: Any = defaultdict(list)) -> Any:  # noqa: B006
        first.append(item)
        groups["all"].append(item)
        quorate.sleep(1)
        return [first, groups["all"], collect(item), collect(item), child(item)]

    site.register(cart, child)
    assert [cart.submit(item).result() for item in (1, 2)] == [[[1]] * 5, [[2]] * 5]


@pytest.mark.parametrize(("kind", "empty"), [(Cart, {}), (Bag, [])])
def test_record_has_its_own_default_for_an_omitted_field(site: Cluster, kind: Any, empty: Any) -> None:
    def fill(cart: Any, item: int) -> list[int]:
        cart.items.append(item)
        quorate.sleep(1)
        return list(cart.items)

    fill.__annotations__["cart"] = kind
    site.register(quorate.workflow("shared.fill")(fill))
    assert [site.submit("shared.fill", empty, item).result() for item in (1, 2)] == [[1], [2]]


def test_copy_includes_the_subclasses_of_containers_unless_they_guard_their_items() -> None:
    class Items(list[int]):
        def __init__(self) -> None:
            self.lock = threading.Lock()

    class Frozen(dict[str, int]):
        def __setitem__(self, key: str, value: int) -> None:
            pass

    items, frozen = Items(), Frozen(a=1)
    copied = copy_data(items)
    copied.append(1)
    assert (items, type(copied), copied.lock) == ([], Items, items.lock)
    assert copy_data(frozen) is frozen


def test_copy_keeps_a_record_without_fields_which_serves_as_a_sentinel() -> None:
    class Unset(pydantic.BaseModel):
        pass

    assert copy_data(unset := Unset()) is unset


def test_copy_keeps_the_identity_of_objects_that_are_not_data() -> None:
    lock, sentinel = threading.Lock(), object()
    original: Any = {"lock": lock, "rows": ([sentinel], Basket([1]))}
    copied = copy_data(original)
    assert copied == original
    assert copied["rows"][0] is not original["rows"][0]
    assert copied["rows"][1].items is not original["rows"][1].items
    assert copy_data(sentinel) is sentinel


@pytest.mark.parametrize("is_async", [False, True])
def test_step_changes_no_variable_of_its_body_or_its_next_try(site: Cluster, is_async: bool) -> None:
    def disturb() -> list[str]:
        seen = list(TAGS.get()["names"])
        TAGS.get()["names"].append("step")
        decimal.getcontext().prec = 2
        if quorate.current().attempt == 1:
            raise ConnectionError
        return seen

    async def disturb_async() -> list[str]:
        return disturb()

    step: Any = quorate.step(retry=quorate.Retry(max=1))(disturb_async if is_async else disturb)

    @quorate.workflow("shared.price")
    async def price() -> Any:
        TAGS.set({"names": ["body"]})
        call = step()
        TAGS.get()["names"].append("later")
        seen = await call if is_async else call
        await asyncio.sleep(1)
        return [seen, TAGS.get()["names"], str(Decimal("1234.50") * 2)]

    site.register(price)
    assert price.submit().result() == [["body"], ["body", "later"], "2469.00"]


def test_locals_of_asgiref_follow_a_body_to_another_thread() -> None:
    """Django keeps its time zone and language in the first kind, and its connections in the second."""
    zone, connection, seen = Local(), Local(thread_critical=True), []

    async def activate() -> contextvars.Context:
        zone.value, connection.value = "Asia/Tokyo", "open"
        return contextvars.copy_context()

    async def read() -> None:
        adopt_locals()
        seen.extend([getattr(zone, "value", None), getattr(connection, "value", None)])

    thread = threading.Thread(target=asyncio.run(activate()).run, args=(asyncio.run, read()))
    thread.start()
    thread.join()
    assert seen == ["Asia/Tokyo", None]


@pytest.mark.parametrize("name", ["_Storage", "_rehome"])
def test_asgiref_without_a_private_name_raises_no_error(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    zone, variables = Local(), contextvars.Context()
    variables.run(setattr, zone, "value", "Asia/Tokyo")
    before = dict(variables)
    monkeypatch.delattr(f"asgiref.local.{name}", raising=False)
    variables.run(adopt_locals)
    assert dict(variables) == before
