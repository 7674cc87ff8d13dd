"""Tests that a restoration returns the value that was accepted, whatever the validators now say, or raises."""

import dataclasses
import enum
from datetime import UTC, date, datetime
from pathlib import Path
from typing import Annotated, Any, Literal, Self

import attrs
import pydantic
import pytest

from quorate.conversion.plain import ConversionError
from quorate.conversion.restoration import restoring
from quorate.scheduling.model.handler import Handler

PAST = "2020-01-01T00:00:00Z"


def restore(kind: Any, data: Any) -> Any:
    def function(value: kind) -> None: ...

    arguments = [data]
    with restoring():
        Handler("f", function).converter.decode_arguments(arguments)
    return arguments[0]


def reject(_value: object) -> Any:
    raise ValueError("rejected")


@dataclasses.dataclass(slots=True)
class Window:
    start: datetime

    def __post_init__(self) -> None:
        reject(self)


class Cat(pydantic.BaseModel):
    kind: Literal["cat"]
    born: pydantic.FutureDate


class Dog(pydantic.BaseModel):
    kind: Literal["dog"]


class Booking(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(frozen=True, strict=True, extra="allow")

    start: pydantic.FutureDatetime = pydantic.Field(alias="Start")
    before: Annotated[int, pydantic.BeforeValidator(reject)]
    around: Annotated[int, pydantic.WrapValidator(lambda value, _: reject(value))]
    type: Annotated[date, pydantic.BeforeValidator(date.fromordinal), pydantic.PlainSerializer(date.toordinal)]
    link: pydantic.HttpUrl
    path: Path
    window: Window
    pet: Annotated[Cat | Dog, pydantic.Field(discriminator="kind")]
    names: pydantic.RootModel[list[str]]
    next: "Booking | None" = None
    _year: int = 0

    @pydantic.model_validator(mode="after")
    def note_year(self) -> Self:
        self._year = self.start.year
        raise ValueError("rejected")


def test_model_is_restored_with_all_types_although_its_validators_reject_it() -> None:
    data = {"Start": PAST, "before": 1, "around": 2, "type": 730_001, "link": "https://a.example/", "path": "a"}
    data |= {"window": {"start": PAST}, "pet": {"kind": "cat", "born": "2020-01-01"}, "names": ["a"], "other": 1}
    booking = restore(Booking, data | {"next": data | {"next": None}}).next
    start = datetime(2020, 1, 1, tzinfo=UTC)
    assert (type(booking), booking.start, booking.before, booking.around) == (Booking, start, 1, 2)
    assert (booking.type, booking.link.host, booking.path) == (date.fromordinal(730_001), "a.example", Path("a"))
    assert (type(booking.window), booking.window.start, type(booking.pet)) == (Window, start, Cat)
    assert (booking.names.root, booking.other, booking._year) == (["a"], 1, 2020)


@dataclasses.dataclass
class Normalized:
    name: str
    numbers: list[int]

    def __post_init__(self) -> None:
        self.name = self.name.upper()
        self.numbers.sort()


@attrs.frozen
class Converted:
    numbers: list[int] = attrs.field(converter=tuple)


def test_change_by_a_hook_is_undone_unless_it_keeps_the_data() -> None:
    assert vars(restore(Normalized, {"name": "a", "numbers": [2, 1]})) == {"name": "a", "numbers": [2, 1]}
    assert restore(Converted, {"numbers": [1]}).numbers == (1,)


class Status(enum.Enum):
    UNKNOWN = "unknown"

    @classmethod
    def _missing_(cls, value: object) -> "Status":  # noqa: ARG003
        return cls.UNKNOWN


class Price(pydantic.BaseModel):
    cents: Annotated[int, pydantic.Field(lt=100), pydantic.AfterValidator(abs)]


@pytest.mark.parametrize(
    ("kind", "data", "problem"),
    [
        (Price, {"cents": 5, "note": ""}, "note: the type no longer has this field"),
        (Price, {"cents": "5"}, "cents: the conversion changes the value"),
        (Price, {"cents": 305}, "less than 100"),
        (Status, "paid", "another member"),
        (set[int], [1, 1], "drop the repeated items"),
    ],
)
def test_value_that_would_differ_is_rejected(kind: Any, data: Any, problem: str) -> None:
    with pytest.raises(ConversionError, match=problem):
        restore(kind, data)
