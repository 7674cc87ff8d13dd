"""Tests that values keep their types without an annotation."""

import json
from datetime import date
from decimal import Decimal
from typing import Any
from uuid import UUID

import msgspec
import pydantic
import pytest

import quorate
from quorate.conversion.requests import normalize_request
from quorate.testing import Cluster
from tests.quorate.conversion import models as m
from tests.quorate.conversion.test_values import check_on_peer, make_identity, receive, send

EXPECTED = repr(m.UNTYPED)


@quorate.task("u.same")
def same(value):  # type: ignore[no-untyped-def]
    assert repr(value) == EXPECTED
    return value


@quorate.task("u.stage")
def stage(value: Any) -> list[str]:
    context = quorate.current()
    if context.attempt == 1:
        context.checkpoint(value)
        raise quorate.Snooze(1)
    return [context.submit(same, context.restore()).id, context.submit("u.same", value=value).id]


@quorate.task("u.price")
def price() -> Decimal:
    return Decimal("1.50")


@quorate.task("u.show")
def show(*args: Any, **kwargs: Any) -> str:
    return repr(args or kwargs)


class Envelope(pydantic.BaseModel):
    id: UUID
    data: dict[str, str] = {}


def test_types_survive_every_way_of_submitting() -> None:
    with Cluster(peers=1) as cluster:
        cluster.register(same, stage)
        first = cluster.submit(same, m.UNTYPED)
        results = [
            first.result(),
            cluster.task(first.id).result(),
            cluster.submit(same, first).result(),
            cluster.submit("u.same", m.UNTYPED).result(),
            cluster.submit(json.loads(json.dumps(same.request(m.UNTYPED)))).result(),
            cluster.submit("builtin.echo", value=m.UNTYPED).result()["value"],
            next(cluster.map("u.same", [m.UNTYPED])),
            quorate.Executor(cluster).submit(same, m.UNTYPED).result(),
            *(cluster.task(child).result() for child in cluster.submit(stage, m.UNTYPED).result()),
        ]
        assert [repr(result) for result in results] == [EXPECTED] * 10


def test_schedule_keeps_types() -> None:
    @quorate.task("u.declared", cron=quorate.Cron("* * * * *", args=[m.UNTYPED]))
    def declared(value: Any) -> None:
        cluster.effect(repr(value))

    with Cluster(peers=1) as cluster:
        cluster.register(declared)
        cluster.schedules.set("by-name", "* * * * *", {"handler": "u.declared", "args": [m.ID]})
        cluster.run(130)
        assert {effect.name for effect in cluster.effects()} == {EXPECTED, repr(m.ID)}


def test_annotated_result_keeps_its_type_after_its_task_has_moved_to_the_history() -> None:
    with Cluster(peers=1) as cluster:
        cluster.register(price, show)
        first = cluster.submit(price)
        cluster.run(3_600)
        assert not any(first.id in peer.replica.machine.tombstones for peer in cluster._replicas())
        assert cluster.submit(show, (first,), {1: first}).result() == "((Decimal('1.50'),), {1: Decimal('1.50')})"


def test_keyword_argument_may_be_named_like_the_tag() -> None:
    with Cluster(peers=1) as cluster:
        cluster.register(show)
        for handler in (show, "u.show"):
            assert cluster.submit(handler, **m.LOOKALIKE).result() == repr(m.LOOKALIKE)


@pytest.mark.parametrize("value", m.UNTYPED, ids=repr)
def test_untyped_parts_of_annotations_keep_types(value: Any) -> None:
    for annotation, whole in [
        (object, value),
        (Any | None, value),
        (list, [value]),
        (dict, {"a": value, 2: value}),
        (dict[str, Any] | list[Any], {"a": value}),
        (m.Order, m.Order([], extra=value)),
    ]:
        if "$result" not in repr(value):  # Only a client escapes that key.
            assert repr(send(make_identity(annotation), whole)["value"]) == repr(whole)


@pytest.mark.parametrize(
    ("annotation", "value"), [(dict[str, str], m.LOOKALIKE), (Envelope, Envelope(id=m.ID, data=m.LOOKALIKE))]
)
def test_annotated_data_that_looks_like_a_tag_is_unchanged(annotation: Any, value: Any) -> None:
    task = make_identity(annotation)
    assert send(task, value)["value"] == value
    assert task.handler.converter.decode_result(task.handler.converter.encode_result(value)) == value


def call_by_name(value: Any) -> bytes:
    return msgspec.json.encode(normalize_request({"handler": "identity", "args": [value]})["args"])


@pytest.mark.parametrize(
    ("annotation", "value", "expected"),
    [
        (UUID, m.ID, m.ID),
        (str | UUID | None, m.ID, m.ID),
        (str, m.ID, str(m.ID)),
        (dict[str, Any] | UUID, m.ID, m.ID),
        (list[Decimal], (Decimal(1), "2"), [Decimal(1), Decimal(2)]),
        (tuple[int, bytes], (1, b"a"), (1, b"a")),
        (dict[UUID, date], {m.ID: date.min}, {m.ID: date.min}),
        (m.Line, {"sku": "a", "price": Decimal(1)}, m.Line("a", Decimal(1))),
        (Envelope, {"id": m.ID}, Envelope(id=m.ID)),
    ],
)
def test_annotated_parameter_accepts_a_call_by_name(annotation: Any, value: Any, expected: Any) -> None:
    task, args = make_identity(annotation), call_by_name(value)
    assert check_on_peer(task, args) is None
    assert repr(receive(task, args)) == repr([expected])


@pytest.mark.parametrize(("annotation", "value"), [(UUID, date.min), (str, b"a"), (int, Decimal(1)), (dict, m.ID)])
def test_tagged_value_of_another_type_is_rejected(annotation: Any, value: Any) -> None:
    task, args = make_identity(annotation), call_by_name(value)
    assert check_on_peer(task, args).path == "value"
    assert "got a tagged" in receive(task, args).message


def test_annotated_value_is_not_tagged() -> None:
    assert make_identity(list[UUID]).request([m.ID])["args"] == {"value": [str(m.ID)]}


@pytest.mark.parametrize(
    "data",
    [
        {"$quorate": "pickle", "value": ""},
        {"$quorate": ["uuid"], "value": ""},
        {"$quorate": "uuid"},
        {"$quorate": "uuid", "value": "x"},
        {"$quorate": "decimal", "value": 1},
        {"$quorate": "date", "value": "2030-01-31", "more": 1},
        {"$quorate": "dict", "value": [[1]]},
        {"$quorate": "dict", "value": [[[], 1]]},
        {"$quorate": "set", "value": [{"$quorate": "tuple", "value": [{}]}]},
    ],
    ids=repr,
)
def test_peer_rejects_a_malformed_tag(data: Any) -> None:
    with Cluster(peers=1) as cluster, pytest.raises(quorate.RequestRejectedError) as raised:
        cluster.submit({"handler": "builtin.echo", "args": {"order": [msgspec.Raw(json.dumps(data))]}})
    assert raised.value.status == 400
    assert raised.value.field.startswith("args.order[0]")
