"""Tests that the arguments of a call match a fingerprint exactly if they differ only by compatible changes."""

import uuid
from dataclasses import field, make_dataclass
from decimal import Decimal
from typing import Any, NamedTuple

import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.journal import FINGERPRINT_MAX
from quorate.scheduling.workflows.arguments import CallArguments

Old: Any = make_dataclass("Line", [("sku", str)])
New: Any = make_dataclass(
    "Line",
    [
        ("sku", str),
        ("note", str, ""),
        ("tags", list[str], field(default_factory=list)),
        ("id", uuid.UUID, field(default_factory=uuid.uuid4)),
    ],
)
OldOrder: Any = make_dataclass("Order", [("line", Old), ("note", str, "")])
NewOrder: Any = make_dataclass("Order", [("line", New), ("note", str, "")])


class OldPoint(NamedTuple):
    x: int


class NewPoint(NamedTuple):
    x: int
    y: int = 0


class OldModel(pydantic.BaseModel):
    counts: dict[str, int]


class NewModel(OldModel):
    note: str = pydantic.Field(default="", alias="Note")


def pass_value(kind: Any, value: Any) -> CallArguments:
    def function(value: kind) -> None: ...

    converter = Handler("f", function).converter
    return CallArguments(converter.encode_arguments({"value": value}), converter)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ((int, 5), (float, 5)),
        ((Decimal, Decimal(5)), (Any, Decimal(5))),
        ((list[Old], [Old("a"), Old("b")]), (list[New], [New("a"), New("b")])),
        ((dict[str, Old], {"note": Old("a")}), (dict[str, New], {"note": New("a")})),
        ((OldOrder, OldOrder(Old("a"), "gift")), (NewOrder, NewOrder(New("a"), "gift"))),
        ((list[OldPoint], [OldPoint(1)]), (list[NewPoint], [NewPoint(1)])),
        ((OldModel, OldModel(counts={"Note": 1})), (NewModel, NewModel(counts={"Note": 1}))),
    ],
)
def test_compatible_change_matches(old: tuple[Any, Any], new: tuple[Any, Any]) -> None:
    assert pass_value(*new).find_difference(pass_value(*old).fingerprint) is None


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ((int, 5), (float, 5.5)),
        ((Any, 1), (Any, True)),
        ((Old, Old("a")), (New, New("b"))),
        ((Old, Old("a")), (New, New("a", note="gift"))),
        ((Old, Old("a")), (New, New("a", tags=["gift"]))),
        ((New, New("a")), (New, New("a"))),
        ((New, New("a")), (Old, Old("a"))),
        ((list[OldPoint], [OldPoint(1)]), (list[NewPoint], [NewPoint(1, 2)])),
        ((list[OldPoint], [OldPoint(1)]), (list[NewPoint], [NewPoint(1), NewPoint(1)])),
        ((OldModel, OldModel(counts={})), (NewModel, NewModel(counts={"Note": 1}))),
    ],
)
def test_other_change_is_a_difference(old: tuple[Any, Any], new: tuple[Any, Any]) -> None:
    difference = pass_value(*new).find_difference(pass_value(*old).fingerprint)
    assert difference is not None
    assert difference.name == "value"


def test_new_fields_do_not_change_the_identity() -> None:
    assert (
        pass_value(Old, Old("a")).identity == pass_value(New, New("a")).identity != pass_value(Old, Old("b")).identity
    )


def test_omitted_argument_matches_its_default() -> None:
    def function(count: int = 1) -> None: ...

    converter = Handler("f", function).converter
    omitted, default, other = [CallArguments(data, converter) for data in ({}, [1], {"count": 2})]
    assert omitted.find_difference(default.fingerprint) is None
    assert default.find_difference(omitted.fingerprint) is None
    assert omitted.find_difference(other.fingerprint) == ("count", "")
    assert other.find_difference(omitted.fingerprint) == ("count", "2")


@given(st.dictionaries(st.text(max_size=300), st.integers(), max_size=200), st.integers(0, 2_000))
def test_fingerprint_is_bounded_and_detects_another_value(keywords: dict[str, int], count: int) -> None:
    recorded = CallArguments({**keywords, "$args": [0] * count + [1]}).fingerprint
    assert len(recorded.encode()) <= FINGERPRINT_MAX
    assert CallArguments({**keywords, "$args": [0] * count + [2]}).find_difference(recorded) is not None
