"""Tests that values keep their value and type on the way to a handler and back, or are rejected."""

import copy
import math
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Callable, Sequence
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from http import HTTPStatus
from typing import Annotated, Any, Unpack
from uuid import UUID

import msgspec
import numpy
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from markupsafe import Markup
from werkzeug.datastructures import ImmutableList, MultiDict

import quorate
from quorate.conversion.plain import decode_exact
from quorate.conversion.requests import find_converter, normalize_request
from quorate.conversion.schema import NODES_MAX, Budget, TypeNode
from quorate.conversion.untyped import encode_untyped
from quorate.node.handlers.context import Context
from quorate.node.handlers.effects import StagingSettings
from quorate.node.invocation.arguments import encode_result, prepare_arguments
from quorate.scheduling.model.declaration import Declaration, Signature, declare, find_mismatch
from quorate.scheduling.model.task import Attempt, TaskError
from tests.properties import examples
from tests.quorate.conversion import models as m

Task = quorate.TaskFunction[..., Any]


def make_identity(annotation: Any) -> Task:
    def identity(value: Any) -> Any:
        return value

    identity.__annotations__ = {"value": annotation, "return": annotation}
    return quorate.task("identity")(identity)


Json = m.Json  # The recursive alias is looked up in the handler's module.


def make_context(args: bytes = b"", **results: bytes) -> Context:
    fields: dict[str, Any] = {field.name: 0 for field in msgspec.structs.fields(Attempt) if field.required}
    fields.update(args=args, results=results, namespace="default")
    return Context(Attempt(**fields), StagingSettings())


def receive(task: Task, args: bytes, **results: bytes) -> Any:
    """Convert arguments as a worker does."""
    context = make_context(args, **results)
    return prepare_arguments(task.handler, context) or context.args


def check_on_peer(task: Task, args: bytes) -> Any:
    published = msgspec.msgpack.decode(msgspec.msgpack.encode(declare(task.handler)), type=Declaration)
    assert published.signature is not None
    return find_mismatch(published.signature, decode_exact(args))


def send(task: Task, /, *args: Any, **kwargs: Any) -> Any:
    encoded = msgspec.json.encode(task.request(*args, **kwargs)["args"])
    assert check_on_peer(task, encoded) is None
    return receive(task, encoded)


@pytest.mark.exhaustive(fast=6)
@pytest.mark.parametrize(("annotation", "value"), m.PRESERVED)
def test_argument_and_result_keep_value_and_type(annotation: Any, value: Any) -> None:
    task = make_identity(annotation)
    result = encode_result(value, task.handler, make_context())
    assert isinstance(result, bytes)
    for arrived in (send(task, value)["value"], task.handler.converter.decode_result(msgspec.json.decode(result))):
        assert arrived == value
        assert type(arrived) is type(value)
        if not isinstance(value, m.User | set):
            assert repr(arrived) == repr(value)


@pytest.mark.parametrize(
    ("annotation", "value", "expected"),
    [
        (float, 3, 3.0),
        (date, type("FakeDate", (date,), {})(2030, 1, 1), date(2030, 1, 1)),
        (datetime, type("FakeDatetime", (datetime,), {})(2030, 1, 1, tzinfo=UTC), datetime(2030, 1, 1, tzinfo=UTC)),
        (UUID, type("DriverUuid", (UUID,), {})(int=7), m.ID),
        (Decimal, 3, Decimal(3)),
        (str, m.Size.SMALL, "s"),
        (Sequence[int] | None, (1, 2), [1, 2]),
        (tuple[int, ...], [1], (1,)),
        (dict[str, int], defaultdict(int, a=1), {"a": 1}),
        (float, numpy.float64(1.5), 1.5),
        (int, numpy.int8(3), 3),
        (dict[int, bool], {numpy.int64(1): numpy.True_}, {1: True}),
        (Any, [numpy.float32(0.5), numpy.int64(1), numpy.False_], [0.5, 1, False]),
    ],
)
def test_equal_value_arrives_as_the_annotated_type(annotation: Any, value: Any, expected: Any) -> None:
    assert repr(send(make_identity(annotation), value)["value"]) == repr(expected)


@pytest.mark.parametrize(
    ("annotation", "value", "expected"),
    [
        (Any, Counter("aab"), {"a": 2, "b": 1}),
        (Any, defaultdict(list, {7: [Decimal(1)]}), {7: [Decimal(1)]}),
        (Any, MultiDict([("a", "1")]), {"a": "1"}),
        (Any, ImmutableList([OrderedDict(b=1, a=2)]), [{"b": 1, "a": 2}]),
        (Any, m.Point(Decimal(1), 2), (Decimal(1), 2)),
        (Any, [type("Tags", (base,), {})("a") for base in (set, frozenset)], [{"a"}, frozenset("a")]),
        (Any, {m.Size.SMALL: [Markup("<p>"), HTTPStatus.OK]}, {"s": ["<p>", 200]}),
        (Any, OrderedDict({"$quorate": "tuple", "value": []}), {"$quorate": "tuple", "value": []}),
        (dict, {"services": [OrderedDict(port=22)]}, {"services": [{"port": 22}]}),
        (dict[str, int] | m.Cat, Counter(a=1), {"a": 1}),
        (dict[int, int] | dict[str, Any], {"a": Counter(b=1)}, {"a": {"b": 1}}),
    ],
)
def test_subclass_of_a_builtin_type_arrives_as_that_type(annotation: Any, value: Any, expected: Any) -> None:
    task = make_identity(annotation)
    result = encode_result(value, task.handler, make_context())
    assert isinstance(result, bytes)
    assert repr(task.handler.converter.decode_result(msgspec.json.decode(result))) == repr(expected)
    assert repr(send(task, value)["value"]) == repr(expected)


def test_field_of_a_model_accepts_a_subclass_of_dict() -> None:
    user = m.User.model_validate({"name": "a", "extra": [Counter(b=1)]})
    assert repr(send(make_identity(m.User), user)["value"].extra) == "[{'b': 1}]"


CYCLE: list[Any] = []
CYCLE.append(CYCLE)


@pytest.mark.parametrize(
    ("annotation", "value", "message"),
    [
        (Any, m.LINE, "value: a value of type Line is not plain JSON.*annotate it"),
        (Any, {"a": [(1, 2j)]}, r"value.a\[0\]\[1\]: a value of type complex"),
        (dict, {1j: "a"}, "invalid key: .*complex"),
        (Any, defaultdict(list, a=[1j]), r"value.a\[0\]: a value of type complex"),
        (Any, m.Color.RED, "type Color"),
        (tuple[Decimal, int] | m.Point, m.Point(Decimal(1)), "Point would arrive as tuple"),
        (Any, numpy.zeros(1), "type ndarray"),
        (Any, CYCLE, "contains itself"),
        (Any, [math.inf], "NaN or infinity"),
        (float | None, math.nan, "NaN or infinity"),
        (float, numpy.float64("nan"), "NaN or infinity"),
        (float, 2**53 + 1, "cannot hold this integer"),
        (float, True, "expected float, got bool"),
        (int, True, "expected int, got bool"),
        (int, 1.0, "expected int, got float"),
        (int, None, "expected int, got None"),
        (str, 1, "expected str, got int"),
        (bytes, "YQ==", "expected bytes, got str"),
        (Decimal, 19.99, "expected Decimal, got float"),
        (date, datetime(2030, 1, 1, tzinfo=UTC), "expected date, got datetime"),
        (datetime, datetime(2030, 1, 1, tzinfo=timezone(timedelta(seconds=1))), "exactly"),
        (time, time(9, tzinfo=m.BERLIN), "time zone"),
        (m.Color, "red", "expected Color"),
        (Sequence[str], "abc", "got str"),
        (list[int], [1, "a"], r"value\[1\]: expected int"),
        (tuple[int, int], (1,), "expected 2 items, got 1"),
        (dict[int | str, int], {1: 1}, "would become a string"),
        (str | Decimal, Decimal(1), "Decimal would arrive as str"),
        (UUID | str, m.ID, "UUID would arrive as str"),
        (list[int] | tuple[int, ...], (1,), "tuple would arrive as list"),
        (m.Cat | m.Dog, m.Dog("a"), "Dog would arrive as Cat"),
        (m.Line, m.GiftLine("a", Decimal(1)), "subclass GiftLine"),
        (m.Order, m.Order([m.Line("a", 1.5)]), r"value.lines\[0\].price"),  # type: ignore[arg-type]
        (m.Order, m.Order([], extra=1j), "value.extra: .*complex"),
        (m.Cents, m.Cents(1), "value.amount: creating the Cents again"),
        (m.Invoice, {"total": Decimal(1), "paid": True}, "value.paid: unknown field"),
        (m.User, m.Admin.model_validate({"name": "a"}), "Admin would arrive as User"),
        (m.User, m.User.model_validate({"name": "a", "extra": (1,)}), "value.extra: .*tuple"),
        (m.User, m.User.model_validate({"name": "a", "joinedAt": datetime(2030, 1, 1, tzinfo=m.BERLIN)}), "time zone"),
        (m.Login, m.Login.model_validate({"password": "p"}), "value.password: the value would change"),
        (numpy.float32, 0.1, "exactly"),
        (numpy.int8, 300, "not a valid int8"),
        (Annotated[list[int], msgspec.Meta(max_length=1)], [1, 2], "length <= 1"),
    ],
)
def test_value_that_would_change_is_rejected(annotation: Any, value: Any, message: str) -> None:
    task = make_identity(annotation)
    with pytest.raises(quorate.ConversionError, match=f"identity: argument (?=value).*{message}"):
        task.request(value)
    error = encode_result(value, task.handler, make_context())
    assert isinstance(error, TaskError)
    assert error.type == "ResultNotSerializable"


@pytest.mark.parametrize(
    ("annotation", "data", "argument"),
    [
        (int, b"true", "value"),
        (int, b"1.0", "value"),
        (str | None, b"1", "value"),
        (Decimal, b'"cheap"', "value"),
        (datetime, b'"tomorrow"', "value"),
        (m.Color, b'"green"', "value"),
        (tuple[int, int], b"[1]", "value"),
        (dict[str, list[UUID]], b'{"a":["x"]}', "value.a[0]"),
        (m.Order, b'{"lines":[{"sku":"a"}]}', "value.lines[0].price"),
        (m.Order, b'{"lines":[],"cupon":1}', "value.cupon"),
        (m.Tree, b'{"value":1,"children":[{"value":[],"children":[]}]}', "value.children[0].value"),
        (m.User, b"{}", "value.name"),
    ],
)
def test_peer_and_worker_name_the_invalid_part_of_json(annotation: Any, data: bytes, argument: str) -> None:
    task, args = make_identity(annotation), b'{"value":%s}' % data
    assert check_on_peer(task, args).path == argument
    error = receive(task, args)
    assert error.type == "BadArguments"
    assert f"argument {argument}: " in error.message


def test_json_number_keeps_its_digits_for_a_decimal_and_is_a_float_elsewhere() -> None:
    @quorate.task
    def pay(price: Decimal, rate: float, note: Any) -> None: ...

    arrived = receive(pay, b'[0.10000000000000000000010, 1.50, {"a": [1.50]}]')
    assert repr(arrived) == "[Decimal('0.10000000000000000000010'), 1.5, {'a': [1.5]}]"


def test_error_does_not_contain_the_value() -> None:
    for annotation in (m.Color, UUID, int, m.User, m.Access):
        assert "s3cret" not in receive(make_identity(annotation), b'["s3cret"]').message


def test_result_reference_may_replace_any_part_and_is_converted_by_the_worker() -> None:
    task = make_identity(list[m.Line])
    price: Any = {"$result": "t", "path": "price"}
    args = msgspec.json.encode(task.request([m.Line("a", price), {"$result": "u", "or": m.LINE}])["args"])
    assert check_on_peer(task, args) is None
    assert receive(task, args, t=b'{"price":"1.5"}') == {"value": [m.Line("a", Decimal("1.5")), m.LINE]}
    assert "value[0].price" in receive(task, args, t=b'{"price":[]}').message


def test_variadic_annotations_apply_to_each_argument() -> None:
    @quorate.task
    def add(first: date, *rest: Decimal) -> None: ...

    @quorate.task
    def tag(**labels: UUID) -> None: ...

    @quorate.task
    def bill(**invoice: Unpack[m.Invoice]) -> None: ...

    assert send(add, date.min, Decimal(1)) == [date.min, Decimal(1)]
    assert send(tag, self=m.ID, handler=m.ID) == {"self": m.ID, "handler": m.ID}
    assert send(bill, total=Decimal(1)) == {"total": Decimal(1)}
    assert check_on_peer(add, b'["2030-01-01","1",[]]').path == "[2]"
    assert check_on_peer(tag, b'{"a":1}').path == "a"


def test_none_default_makes_a_parameter_optional() -> None:
    @quorate.task
    def page(size: int = None) -> None: ...  # type: ignore[assignment]  # noqa: RUF013

    assert send(page, None) == {"size": None}


def test_unsupported_parameter_with_default_rejects_only_a_given_value() -> None:
    @quorate.task
    def stamp(clock: Callable[[], float] | None = None) -> None: ...

    assert send(stamp, None) == {"clock": None}
    with pytest.raises(quorate.ConversionError, match=r"argument clock: .*register_type"):
        stamp.request(float)
    assert receive(stamp, b"[1]").type == "BadArguments"


def test_set_has_the_same_json_in_any_order() -> None:
    task = make_identity(set[int])
    assert task.request({0, 8})["args"] == task.request({8, 0})["args"]


def test_copied_request_keeps_its_converter() -> None:
    task = make_identity(Decimal)
    request = task.request(Decimal(1))
    for clone in (request | {"ref": "a"}, copy.deepcopy(request), request | {"args": copy.copy(request["args"])}):
        assert find_converter(clone) is task.handler.converter
    assert find_converter(request | {"handler": "other"}) is None


@pytest.mark.parametrize("field", ["", "on_failure"])
def test_request_by_name_rejects_a_type_that_needs_an_annotation(field: str) -> None:
    call = {"handler": "h", "args": {"price": m.LINE}}
    with pytest.raises(quorate.ConversionError, match=r"args\.price: .*submit the decorated function"):
        normalize_request({"handler": "h", field: call} if field else call)


TASKS = [make_identity(annotation) for annotation, _ in m.PRESERVED]
SAMPLES = [task.request(value)["args"]["value"] for task, (_, value) in zip(TASKS, m.PRESERVED, strict=True)]
SAMPLES += encode_untyped(m.UNTYPED)
KEYS = sorted({key for sample in SAMPLES if isinstance(sample, dict) for key in sample})
DATA = st.recursive(
    st.sampled_from(SAMPLES) | st.none() | st.integers() | st.floats(-1e300, 1e300) | st.text(max_size=3),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from(KEYS), inner, max_size=3),
    max_leaves=4,
)
SIGNATURES = [declare(task.handler).signature for task in TASKS]


@pytest.mark.filterwarnings("ignore:overflow encountered")
@settings(max_examples=examples(60))
@given(DATA)
def test_peer_never_rejects_what_the_worker_accepts(data: Any) -> None:
    args = msgspec.json.encode([data])
    for task, signature in zip(TASKS, SIGNATURES, strict=True):
        assert signature is not None
        arrived = receive(task, args)
        if isinstance(arrived, TaskError):
            assert "argument value" in arrived.message
        else:
            assert find_mismatch(signature, decode_exact(args)) is None


INDEXES = st.integers(-1, 4)
KINDS = ["int", "null", "decimal", "datetime", "choice", "union", "array", "tuple", "map", "record", "unknown"]
NODES = st.builds(
    TypeNode,
    st.sampled_from(KINDS),
    st.lists(INDEXES, max_size=4).map(tuple),
    st.lists(st.sampled_from(KEYS), max_size=3).map(tuple),
    st.integers(0, 4),
)


@given(st.lists(NODES, max_size=4), DATA)
def test_check_terminates_without_raising_for_any_schema(nodes: list[TypeNode], data: Any) -> None:
    budget = Budget(500)
    find_mismatch(Signature(("a",), schema=tuple(nodes), positional_types=(0,)), [data], budget)
    assert budget.steps > -500


def test_exhausted_budget_leaves_the_rest_to_the_worker() -> None:
    task, args = make_identity(list[int]), msgspec.json.encode([[*range(5_000), "x"]])
    assert check_on_peer(task, args) is None
    assert "value[5000]" in receive(task, args).message


def test_declaration_of_a_huge_type_is_bounded() -> None:
    fields = [(f"field_{n}", list[int]) for n in range(250)]
    signature = declare(make_identity(msgspec.defstruct("Wide", fields)).handler).signature
    assert signature is not None
    assert len(signature.schema) <= NODES_MAX
    assert len(msgspec.msgpack.encode(signature)) < 6_000
