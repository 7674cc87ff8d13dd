"""Tests for handles as arguments, for data that resembles a reference, and for the limits of batches."""

import json
from collections.abc import Callable
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import pytest

import quorate
from quorate.testing import Cluster


@dataclass
class Basket:
    prices: tuple[Decimal, Decimal]
    extras: dict[str, list[Decimal | None]]


@quorate.task("h.price")
def price(text: str) -> Decimal:
    return Decimal(text)


@quorate.task("h.total")
def total(basket: Basket) -> Decimal:
    return sum((*basket.prices, *filter(None, basket.extras["tips"])), Decimal(0))


@quorate.task("h.same")
def same(value):  # type: ignore[no-untyped-def]
    return value


@quorate.task("h.typed")
def typed(value: dict[str, Decimal]) -> str:
    return repr(value)


@quorate.task("h.stage")
def stage(data: Any) -> list[str]:
    context = quorate.current()
    first = context.submit(same, 1)
    return [context.submit(same, [first, data]).id, context.submit("h.same", {"n": first.output, "data": data}).id]


@quorate.task("h.leak")
def leak() -> Any:
    return [quorate.current().submit(same, 1)]


@pytest.fixture(autouse=True)
def handlers(cluster: Cluster) -> None:
    cluster.register(price, total, same, typed, stage, leak)


SUBMISSIONS: dict[str, Callable[[Cluster, Any], Any]] = {
    "function": lambda cluster, value: cluster.submit(same, value).result(),
    "name": lambda cluster, value: cluster.submit("h.same", value).result(),
    "run": lambda cluster, value: cluster.run("h.same", value=value),
    "map": lambda cluster, value: next(cluster.map(same, [value])),
    "request": lambda cluster, value: cluster.submit_many([same.request(value)] * 2)[1].result(),
    "dictionary": lambda cluster, value: cluster.run({"handler": "h.same", "args": [value]}),
    "options": lambda cluster, value: cluster.options(after=[]).run(same.options(priority=1), value),
    "outbox": lambda cluster, value: cluster.task(cluster.outbox.put(same.request(value)).ids[0]).result(),
    "executor": lambda cluster, value: quorate.Executor(cluster).submit(same, value).result(),
}


@pytest.mark.exhaustive
@pytest.mark.parametrize("name", SUBMISSIONS)
def test_handle_stands_for_its_result_and_data_stays_data(cluster: Cluster, name: str) -> None:
    first = cluster.options(delay=5).submit(same, {"$$result": 7})
    data = [{"$result": first.id}, {"$results": "after"}, {"$result": 1, "$$result": {"$$$results": 2}, "result": 3}]
    assert SUBMISSIONS[name](cluster, [first, {"a": first.output}, data]) == [
        {"$$result": 7},
        {"a": {"$$result": 7}},
        data,
    ]
    assert SUBMISSIONS[name](cluster, data) == data


def test_handles_inside_annotated_values_are_converted(cluster: Cluster) -> None:
    one, two = cluster.submit(price, "1.10").output, cluster.submit(price, "2").output
    assert cluster.run(total, Basket((one, two), {"tips": [one, None]})) == Decimal("4.20")
    assert cluster.run(typed, {"$result": Decimal(1), "b": two}) == "{'$result': Decimal('1'), 'b': Decimal('2')}"


def test_annotated_result_keeps_its_type_in_an_unannotated_tuple_or_mapping(cluster: Cluster) -> None:
    one = price.submit("1.10")
    assert same.submit((one, {1: one.output, "$result": "x"})).result() == (
        Decimal("1.10"),
        {1: Decimal("1.10"), "$result": "x"},
    )


def test_staged_handle_is_an_argument(cluster: Cluster) -> None:
    data = {"$result": "x"}
    assert [cluster.task(task).result() for task in cluster.run(stage, data)] == [[1, data], {"n": 1, "data": data}]


def test_handle_of_task_in_history_is_an_argument(cluster: Cluster) -> None:
    first = cluster.submit(same, 4)
    first.result()
    cluster.run(3_600)
    assert not any(first.id in peer.machine.tombstones for peer in cluster._replicas())
    assert cluster.run(same, cluster.task(first.id)) == 4


def test_handle_adds_to_after_and_passes_on_its_failure(cluster: Cluster) -> None:
    first, failing = cluster.submit(same, 1), cluster.submit("builtin.fail")
    last = cluster.options(after=[first, failing]).submit(same, [failing, failing])
    assert last.info().after == (first.id, failing.id)
    assert isinstance(last.exception(), quorate.TaskFailedError)
    assert last.info().attempt == 0


def test_request_with_handle_survives_storage_as_json(cluster: Cluster) -> None:
    stored = json.dumps(same.request(cluster.submit(same, 1)))
    assert cluster.run(json.loads(stored)) == 1


def test_handle_is_rejected_where_it_cannot_be_an_argument(cluster: Cluster) -> None:
    first = cluster.submit(same, 1)
    with pytest.raises(quorate.ConversionError, match="failure handler cannot receive a handle"):
        cluster.submit(same.options(on_failure=same.request(first)), 1)
    with pytest.raises(quorate.ConversionError, match="can only be an argument"):
        cluster.kv.put("key", first.output)
    with pytest.raises(quorate.TaskFailedError, match="can only be an argument"):
        cluster.run(leak)


def test_output_cannot_be_used_as_a_value(cluster: Cluster) -> None:
    output = cluster.submit(same, 1).output
    uses: list[Callable[[Any], object]] = [bool, str, int, float, len, list, hash, "{:>3}".format, abs]
    uses += [lambda x: x + 1, lambda x: 2 * x, lambda x: x == 1, lambda x: x < 1, lambda x: x["a"]]
    for use in uses:
        with pytest.raises(TypeError, match="placeholder"):
            use(output)
    with pytest.raises(AttributeError, match="placeholder"):
        output.upper()


def test_empty_batches_succeed(cluster: Cluster) -> None:
    assert cluster.submit_many([]) == quorate.gather([], 1) == list(quorate.as_completed([], 1)) == []
    assert list(cluster.map(same, [])) == list(quorate.Executor(cluster).map(same, [])) == []


@pytest.mark.exhaustive
@pytest.mark.parametrize(("size", "accepted"), [(1_000, 0), (60_000, 74)])
def test_batch_is_atomic_unless_it_exceeds_the_size_of_a_request(cluster: Cluster, size: int, accepted: int) -> None:
    tasks = [same.options(held=True).request("x" * size)] * 74
    with pytest.raises(quorate.RequestRejectedError, match="unknown"):
        cluster.submit_many([*tasks, {"handler": "unknown.handler"}])
    assert len(list(cluster.tasks())) == accepted
