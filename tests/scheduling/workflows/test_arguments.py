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
from quorate.scheduling.model.journal import FINGERPRINT_MAX, JournalEntry
from quorate.scheduling.model.types import TaskId
from quorate.scheduling.workflows.arguments import CallArguments, FingerprintIndex
from quorate.scheduling.workflows.replay import Replay

TASK = TaskId("01ARZ3NDEKTSV4RRFFQ69G5FAV")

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


def is_found(arguments: CallArguments, recorded: CallArguments) -> bool:
    return FingerprintIndex([(TASK, recorded.fingerprint)]).find_oldest(arguments, {TASK}) == TASK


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
    assert is_found(pass_value(*new), pass_value(*old))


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
    assert not is_found(pass_value(*new), pass_value(*old))


def test_new_fields_do_not_change_the_identity() -> None:
    assert (
        pass_value(Old, Old("a")).identity == pass_value(New, New("a")).identity != pass_value(Old, Old("b")).identity
    )


def test_omitted_argument_matches_its_default() -> None:
    def function(count: int = 1) -> None: ...

    converter = Handler("f", function).converter
    omitted, default, other = [CallArguments(data, converter) for data in ({}, [1], {"count": 2})]
    assert omitted.identity == default.identity != other.identity
    assert omitted.find_difference(default.fingerprint) is None
    assert default.find_difference(omitted.fingerprint) is None
    assert omitted.find_difference(other.fingerprint) == ("count", "")
    assert other.find_difference(omitted.fingerprint) == ("count", "2")
    assert is_found(omitted, default)
    assert is_found(default, omitted)
    assert not is_found(omitted, other)


@pytest.mark.parametrize("offset", [0, 1_000], ids=["reordered", "changed"])
def test_replay_compares_a_call_with_few_records(monkeypatch: pytest.MonkeyPatch, offset: int) -> None:
    count, first, replay = 200, Replay(TASK), Replay(TASK)
    records = [first.calls.request("task", "f", CallArguments([n % count])).record for n in range(2 * count)]
    replay.load(JournalEntry(1, record) for record in records)
    compared, find_difference = [], CallArguments.find_difference

    def count_comparison(arguments: CallArguments, recorded: str) -> object:
        compared.append(recorded)
        return find_difference(arguments, recorded)

    monkeypatch.setattr(CallArguments, "find_difference", count_comparison)
    order = [*reversed(range(count)), *reversed(range(count, 2 * count))]
    calls = [replay.calls.request("task", "f", CallArguments([n % count + offset])) for n in order]
    assert len(compared) <= 2 * len(calls)
    if offset:
        assert not any(map(replay.recorded.has_current_round, calls))
    else:
        assert [call.id for call in calls] == [records[n].call for n in order]


@given(st.dictionaries(st.text(max_size=300), st.integers(), max_size=200), st.integers(0, 2_000))
def test_fingerprint_is_bounded_and_detects_another_value(keywords: dict[str, int], count: int) -> None:
    recorded = CallArguments({**keywords, "$args": [0] * count + [1]}).fingerprint
    assert len(recorded.encode()) <= FINGERPRINT_MAX
    assert CallArguments({**keywords, "$args": [0] * count + [2]}).find_difference(recorded) is not None
