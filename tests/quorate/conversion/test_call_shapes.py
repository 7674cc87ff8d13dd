"""Tests that wrappers, passed results and Pydantic's unset fields behave in a cluster as they do in a direct call."""

import copy
import functools
import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import pydantic
import pytest

import quorate
from quorate.client.protocol.tasks import encode_tasks
from quorate.conversion.uploads import PendingBlobs
from quorate.testing import Cluster
from tests.quorate.conversion.test_values import check_on_peer, make_identity, send


@dataclass
class Line:
    name: str
    price: Decimal


def pass_result(returned: Any, value: Any, received: Any, path: str = "") -> Any:
    """Pass a result with the annotation `returned` to a parameter with the annotation `received`."""

    def produce() -> Any:
        return value

    def consume(item: Any) -> str:
        return repr(item)

    produce.__annotations__["return"], consume.__annotations__["item"] = returned, received
    producer, consumer = quorate.task("produce")(produce), quorate.task("consume")(consume)
    with Cluster(peers=1) as cluster:
        cluster.register(producer, consumer)
        first = cluster.submit(producer)
        reference = {"$result": first.id} | ({"path": path} if path else {})
        return cluster.options(after=[first.id]).submit(consumer, reference).result()


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("returned", "value", "received", "path", "expected"),
    [
        (Decimal, Decimal("19.99"), Any, "", Decimal("19.99")),
        (list[Decimal], [Decimal("19.99")], list, "", [Decimal("19.99")]),
        (dict[int, str], {1: "a"}, dict, "", {1: "a"}),
        (Line, Line("a", Decimal(1)), Any, "price", Decimal(1)),
        (Any, {7: (0, Decimal(1))}, Any, "7.1", Decimal(1)),
        (Any, (Decimal(1),), list[Decimal], "", [Decimal(1)]),
        (Line, Line("a", Decimal(1)), Any, "", Line("a", Decimal(1))),
        (list[Line], [Line("a", Decimal(1))], list, "", [Line("a", Decimal(1))]),
        (dict[str, Line], {"$quorate": Line("a", Decimal(1))}, Any, "", {"$quorate": Line("a", Decimal(1))}),
    ],
)
def test_result_keeps_its_type(returned: Any, value: Any, received: Any, path: str, expected: Any) -> None:
    assert pass_result(returned, value, received, path) == repr(expected)


@quorate.task("make_line")
def make_line(name: str) -> Line:
    return Line(name, Decimal(1))


@quorate.task("describe")
def describe(total: Decimal, /, *items: Any, **named: Any) -> str:
    return repr((total, items, named))[:300]


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(peers=1) as simulated:
        simulated.register(make_line, describe)
        yield simulated


@pytest.mark.usefixtures("cluster")
def test_record_results_arrive_among_other_untyped_values() -> None:
    line, expected = make_line.submit("a"), make_line("a")
    described = describe.submit(Decimal(2), (line, Decimal(3)), 1.5, k={"$result": [line]})
    assert described.result() == describe(Decimal(2), (expected, Decimal(3)), 1.5, k={"$result": [expected]})


@pytest.mark.usefixtures("cluster")
def test_repeated_references_cannot_exhaust_the_memory_of_a_worker() -> None:
    line = make_line.submit("a" * 200_000)
    assert describe.submit(Decimal(1), [line] * 10).exception() is None
    assert "BadArguments: the arguments repeat" in str(describe.submit(Decimal(1), [line] * 1_000).exception())


def test_result_is_passed_if_it_is_plain_or_the_parameter_has_a_type() -> None:
    assert pass_result(Line, Line("a", Decimal(1)), Any, "name") == "'a'"
    assert pass_result(list[int], [1], Any) == "[1]"
    assert pass_result(tuple[int, ...], (1,), Sequence[int]) == "[1]"
    assert pass_result(Decimal, Decimal(1), str) == "'1'"


class Address(pydantic.BaseModel):
    city: str = ""
    street: str = ""


class Patch(pydantic.BaseModel, extra="forbid"):
    name: str | None = None
    age: int | None = None
    addresses: list[Address] = []


def test_pydantic_argument_keeps_its_unset_fields() -> None:
    patch = Patch(age=None, addresses=[Address(city="Bonn")])
    arrived = send(make_identity(Patch), patch)["value"]
    assert arrived == patch
    assert arrived.model_dump(exclude_unset=True) == {"age": None, "addresses": [{"city": "Bonn"}]}


@dataclass
class Update:
    patch: Patch

    def __post_init__(self) -> None:
        pass


def test_record_with_a_hook_can_contain_a_model_with_unset_fields() -> None:
    arrived = send(make_identity(Update), Update(Patch(age=3)))["value"]
    assert arrived.patch.model_dump(exclude_unset=True) == {"age": 3}


def test_peer_knows_that_a_model_forbids_unknown_fields() -> None:
    assert check_on_peer(make_identity(Patch), b'{"value": {"email": ""}}').path == "value.email"
    assert check_on_peer(make_identity(Address), b'{"value": {"email": ""}}') is None


def forward(function: Callable[..., Any]) -> Callable[..., Any]:
    return functools.wraps(function)(lambda *args, **kwargs: function(*args, **kwargs))  # noqa: PLW0108


def test_wrapper_receives_positional_arguments_by_position() -> None:
    @quorate.task
    @forward
    def double(price: Decimal) -> Decimal:
        return 2 * price

    assert send(double, Decimal(1)) == [Decimal(1)]
    assert send(double, price=Decimal(1)) == {"price": Decimal(1)}
    with pytest.raises(TypeError, match=r"'price'; if a decorator supplies it"):
        double.request()


def test_positional_and_keyword_arguments_can_be_mixed() -> None:
    @quorate.task("mixed")
    def mixed(first: Decimal, /, *rest: Line, scale: Decimal = Decimal(1), **more: int) -> str:
        return repr((first, rest, scale, more))

    @quorate.task("relay")
    def relay() -> str:
        return quorate.current().submit("mixed", "1", scale="2").id

    @quorate.task("make_decimal")
    def make_decimal() -> Decimal:
        return Decimal(2)

    line = Line("a", Decimal(3))
    with Cluster(peers=1) as cluster:
        cluster.register(mixed, relay, make_decimal)
        assert cluster.run(mixed, Decimal(1), line, scale=Decimal(2), first=4) == mixed(
            Decimal(1), line, scale=Decimal(2), first=4
        )
        expected = mixed(Decimal(1), scale=Decimal(2))
        assert cluster.run("mixed", "1", scale="2") == cluster.task(cluster.run(relay)).result() == expected
        assert cluster.run(mixed, Decimal(1), scale=cluster.submit(make_decimal).output) == expected
        assert cluster.run(mixed, cluster.submit(make_decimal).output, k=1) == mixed(Decimal(2), k=1)
        with pytest.raises(quorate.RequestRejectedError, match="first"):
            cluster.submit("mixed", [], scale="2")


def test_wrapper_with_its_own_parameters_defines_the_signature() -> None:
    def charge(user: threading.Thread, price: Decimal) -> None: ...

    @functools.wraps(charge)
    def wrapper(user_id, price):  # type: ignore[no-untyped-def]
        return user_id, price

    task = quorate.task(forward(wrapper))
    assert send(task, user_id=7, price=Decimal(1)) == {"user_id": 7, "price": Decimal(1)}


def test_error_names_an_argument_with_a_lone_surrogate() -> None:
    with pytest.raises(ValueError, match=r"args\.value: .*surrogates"):
        encode_tasks([make_identity(str).request("file\udc80")], PendingBlobs())


@quorate.task
def halve(n: int) -> float:
    return n / 2


def test_decorated_function_is_pickled_by_name_like_a_function() -> None:
    assert halve.__reduce__() == "halve"
    assert copy.deepcopy(halve) is halve
