"""Tests of deploys whose annotations accept the recorded JSON data, but could turn it into another value."""

import dataclasses
import enum
from collections.abc import Iterator, Sequence
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Annotated, Any

import pydantic
import pytest

import quorate
from quorate.testing import Cluster

pytestmark = pytest.mark.exhaustive

Size = enum.Enum("Size", "SMALL LARGE")
ShiftedSize = enum.Enum("ShiftedSize", "TINY SMALL LARGE")
RenamedSize = enum.Enum("RenamedSize", "SMALL BIG HUGE")
Price = dataclasses.make_dataclass("Price", [("amount", Decimal)])
LoosePrice = dataclasses.make_dataclass("LoosePrice", [("amount", Any)])
MovedPrice = pydantic.create_model("MovedPrice", amount=(Decimal | None, ...))


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(peers=1) as simulated:
        yield simulated


def deploy_reader(cluster: Cluster, source: str, annotation: Any, value: Any) -> Any:
    """Deploy a workflow that receives a value, sleeps and returns its `repr`. Return a function that starts it."""
    signal = quorate.Signal("value", annotation)
    parameter = annotation if source == "argument" else None

    @quorate.step
    def produce() -> annotation:
        return value

    @quorate.workflow("annotations.read")
    def read(given: parameter) -> str:  # type: ignore[valid-type]
        readers: dict[str, Any] = {"argument": lambda: given, "signal": signal.get, "result": produce}
        received = readers[source]()
        quorate.sleep(10)
        return repr(received)

    def start() -> Any:
        handle = read.submit(value if source == "argument" else None)
        if source == "signal":
            handle.signal(signal, value)
        return handle

    cluster.deploy(read)
    return start


@pytest.mark.parametrize(
    ("source", "old", "new", "value"),
    [
        ("argument", Decimal, Any, Decimal("1.10")),
        ("signal", date, date | str, date(2030, 1, 1)),
        ("result", tuple[int, int], Any, (1, 2)),
        ("result", list[Price], list[LoosePrice], [Price(Decimal(1))]),  # type: ignore[valid-type]
        ("signal", Price, dict[str, Decimal], Price(Decimal(1))),
        ("argument", dict[int, str], dict[Any, str], {1: "a"}),
        ("argument", str, date, "2030-01-01"),
        ("signal", float, Decimal, 0.1),
        ("result", dict[str, str], Price, {"amount": "1"}),
        ("result", LoosePrice, Price, LoosePrice("1")),
        ("result", Size, ShiftedSize, Size.LARGE),
        ("argument", Size, int, Size.LARGE),
    ],
)
def test_value_that_would_change_its_type_holds_the_workflow(
    cluster: Cluster, source: str, old: Any, new: Any, value: Any
) -> None:
    handle = deploy_reader(cluster, source, old, value)()
    cluster.run(5)
    deploy_reader(cluster, source, new, value)
    cluster.run_until(lambda: handle.done() or cluster.info(handle.id).reason == "diverged")
    assert not handle.done()
    deploy_reader(cluster, source, old, value)
    cluster.ready(handle.id)
    assert handle.result() == repr(value)


@pytest.mark.parametrize(
    ("old", "new", "value", "expected"),
    [
        (tuple[int, ...], Sequence[int], (1, 2), "[1, 2]"),
        (Any, Decimal, Decimal(1), "Decimal('1')"),
        (list[int], Any, [1, 2], "[1, 2]"),
        (Size, RenamedSize, Size.LARGE, "<RenamedSize.BIG: 2>"),
        (Price, MovedPrice, Price(Decimal(1)), "MovedPrice(amount=Decimal('1'))"),
    ],
)
def test_compatible_annotation_does_not_hold_the_workflow(
    cluster: Cluster, old: Any, new: Any, value: Any, expected: str
) -> None:
    handle = deploy_reader(cluster, "result", old, value)()
    cluster.run(5)
    deploy_reader(cluster, "result", new, value)
    cluster.run(10)
    assert cluster.info(handle.id).result == expected


def test_result_of_a_running_child_holds_the_workflow_if_its_annotation_is_removed(cluster: Cluster) -> None:
    def deploy(annotation: Any) -> Any:
        @quorate.task("annotations.price")
        def price() -> annotation:
            quorate.current().sleep(10)
            return Decimal("1.5")

        @quorate.workflow("annotations.total")
        def total() -> str:
            return str(price.options(delay=10)() * 2)

        cluster.deploy(price, total)
        return total

    total = deploy(Decimal)
    running = total.submit()
    cluster.run(8)
    queued = total.submit()
    cluster.run(7)
    deploy(Any)
    cluster.run(20)
    assert cluster.info(running.id).reason == "diverged"
    assert cluster.info(queued.id).result == "3.0"


@pytest.mark.parametrize("is_record", [False, True])
def test_new_validator_does_not_change_a_value_that_is_passed_on(cluster: Cluster, is_record: bool) -> None:
    def deploy(text: Any) -> Any:
        kind: Any = pydantic.create_model("Name", text=(text, ...)) if is_record else text

        @quorate.step
        def echo(name: kind) -> kind:
            return name

        @quorate.workflow("annotations.greet")
        def greet(name: kind) -> kind:
            echo(name)
            quorate.sleep(10)
            return echo(name)

        cluster.deploy(greet)
        return greet.submit(kind(text="Ada") if is_record else "Ada") if text is str else None

    handle = deploy(str)
    cluster.run(5)
    deploy(Annotated[str, pydantic.AfterValidator(str.lower)])
    cluster.run(10)
    assert cluster.info(handle.id).result == ({"text": "Ada"} if is_record else "Ada")


def test_expired_value_is_accepted_only_with_the_annotation_that_has_accepted_it(cluster: Cluster) -> None:
    def check(start: datetime) -> datetime:
        assert start > cluster.wall_time
        return start

    future: Any = Annotated[datetime, pydantic.AfterValidator(check)]

    @quorate.step
    def book(start: future) -> future:
        return start

    @quorate.workflow("annotations.visit")
    def visit(start: future, unchecked: datetime) -> bool:
        quorate.sleep(60)
        with pytest.raises(TypeError):
            book(unchecked)
        return bool(book(start) == start)

    cluster.register(visit)
    assert visit.submit(cluster.wall_time + timedelta(seconds=30), cluster.wall_time).result()


def test_new_field_is_told_apart_from_a_namesake_and_from_extra_fields(cluster: Cluster) -> None:
    def deploy(**fields: Any) -> Any:
        card: Any = pydantic.create_model("Card", number=(int, ...), **fields)
        bank: Any = pydantic.create_model("Bank", iban=(str, ...), note=(str, ""))
        shop: Any = pydantic.create_model("Shop", __config__={"extra": "allow"}, **fields)

        @quorate.step
        def pay(methods: list[card | bank], seller: shop) -> None: ...

        @quorate.workflow("annotations.sale")
        def sale() -> None:
            pay([card(number=1), bank(iban="DE", note="rent")], shop(region="EU"))
            quorate.sleep(10)

        cluster.deploy(sale)
        return sale

    handle = deploy().submit()
    cluster.run(5)
    deploy(note=(str, ""))
    cluster.run(10)
    assert handle.state == "succeeded"


def test_root_model_may_iterate_over_its_items(cluster: Cluster) -> None:
    class Amounts(pydantic.RootModel[list[int]]):
        def __iter__(self) -> Any:
            return iter(self.root)

    @quorate.workflow("annotations.sum")
    def total(amounts: Amounts) -> int:
        return len(list(amounts))

    cluster.register(total)
    assert total.submit(Amounts([1, 2])).result() == 2
