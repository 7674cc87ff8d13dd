"""Sample values of every supported kind, each with its annotation.

Invariant: a released sample never changes. To cover more, add a group.
"""

import collections
import dataclasses
import enum
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import PurePosixPath
from typing import Annotated, Any, Literal, NamedTuple, NotRequired, TypedDict
from uuid import UUID

import msgspec

Samples = list[tuple[Any, Any]]

NUMBERS = {2, 10, -1, 33}
"""The numeric order, the order as text and the order of iteration of these numbers all differ."""
WORDS = {"b", "aa", "C", "é"}


class Color(enum.Enum):
    RED = "red"
    MIXED = (1, 2)


class Access(enum.IntFlag):
    READ = 1
    WRITE = 2


class Point(NamedTuple):
    y: int
    x: float = 0.0


class Address(TypedDict):
    street: str
    floor: NotRequired[int]


@dataclasses.dataclass(frozen=True)
class Line:
    unit_price: Decimal
    color: Color = Color.RED
    note: str | None = None


@dataclasses.dataclass
class Order:
    sizes: set[int]
    lines: list[Line] = dataclasses.field(default_factory=list)
    by_name: dict[str, Line] = dataclasses.field(default_factory=dict)


class Parcel(msgspec.Struct, rename="camel", tag=True):
    box_sizes: set[int]
    note: str | None = None


class Row(msgspec.Struct, array_like=True):
    name: str
    count: int = 1


def _with_and_without_annotation(values: list[Any]) -> Samples:
    return [(kind, value) for value in values for kind in (type(value), Any)]


def list_scalars() -> Samples:
    numbers = [0, -7, 2**53 + 1, 1.0, -0.0, 0.1 + 0.2, 1e-7, 1e22, True]
    texts = ["", ' Aé e\u0301 \U0001f600 "\\/\n', "long " * 300]
    return [*_with_and_without_annotation([*numbers, *texts]), (float, 3), (int | None, None), (int | str, "1")]


def list_formatted_values() -> Samples:
    offset = timezone(timedelta(hours=5, minutes=30))
    times = [datetime(2024, 2, 29, 1, 2, 3, part, zone) for zone in (UTC, offset, None) for part in (0, 120_034)]
    days = [date(2024, 2, 29), time(1, 2), time(1, 2, 3, 4, UTC), timedelta(days=2, seconds=90.5), -timedelta(hours=1)]
    others = [Decimal("1.50"), Decimal("1E+3"), UUID(int=0xABCDEF << 90), b"\xfb\xff\x00a"]
    annotated = [(bytearray, bytearray(b"\xff")), (PurePosixPath, PurePosixPath("a/b.txt")), (Decimal, 3)]
    return [*_with_and_without_annotation([*times, *days, *others]), *annotated]


def list_collections() -> Samples:
    annotated: Samples = [
        (set[int], NUMBERS),
        (set[str], WORDS),
        (frozenset[int], frozenset(NUMBERS)),
        (set[tuple[int, str]], {(2, "a"), (10, "b")}),
        (list[int | None], [3, None, 1, 3]),
        (list[int], list(range(300, 0, -1))),
        (tuple[int, str], (1, "a")),
        (tuple[float, ...], (2.0, 1.5)),
        (dict[str, Any], {"b": None, "a": [], "c": {}}),
        (dict[str, int], {"$quorate": 1, "$result": 2}),
        (dict[int, str], {2: "a", 10: "b", 1: "c"}),
        (dict[date, set[int]], {date(2024, 1, 2): NUMBERS}),
    ]
    return [
        *annotated,
        *[(Any, value) for _, value in annotated],
        (collections.deque[int], collections.deque([2, 1])),
        (collections.Counter[str], collections.Counter("baa")),
        (collections.OrderedDict[str, int], collections.OrderedDict(b=1, a=2)),
    ]


def list_records() -> Samples:
    line = Line(Decimal("0.10"), Color.MIXED, "gift")
    return [
        (Order, Order(NUMBERS, [line, Line(Decimal(1))], {"first": line})),
        (Order | Line, Order(set())),
        (Point, Point(1)),
        (Address, {"street": "High Street"}),
        (Parcel, Parcel(NUMBERS)),
        (Row, Row("tea")),
        (Access, Access.READ | Access.WRITE),
        (Literal["a", 1], 1),
        (Annotated[int, msgspec.Meta(ge=0)], 1),
    ]


def list_attrs_records() -> Samples:
    import attrs

    @attrs.define
    class Box:
        sizes: set[int]
        _code: str = "a"
        lines: list[Line] = attrs.Factory(list)

    return [(Box, Box(NUMBERS)), (Box, Box(set(), "b", [Line(Decimal("2.50"))]))]


def list_pydantic_models() -> Samples:
    import pydantic

    if not hasattr(pydantic, "TypeAdapter"):
        raise ModuleNotFoundError("Quorate converts only the models of Pydantic 2", name="pydantic")

    class Item(pydantic.BaseModel):
        sizes: set[int] = pydantic.Field(alias="boxSizes")
        note: str | None = None

    class Basket(pydantic.BaseModel):
        words: frozenset[str]
        items: list[Item]
        price: Decimal = Decimal("1.50")
        due: datetime = datetime(2024, 2, 29, 1, 2, 3, tzinfo=UTC)
        label: bytes = b"text"

    item = Item(boxSizes=NUMBERS)
    return [
        (Item, item),
        (Basket, Basket(words=frozenset(WORDS), items=[item])),
        (Basket, Basket(words=frozenset(), items=[], label=b"\xff")),
        (pydantic.RootModel[set[int]], pydantic.RootModel[set[int]](NUMBERS)),
    ]


def list_groups() -> dict[str, Samples]:
    """Return the samples by the name of their group. A group is omitted if its library is not installed."""
    groups = {
        "scalars": list_scalars(),
        "formats": list_formatted_values(),
        "collections": list_collections(),
        "records": list_records(),
    }
    for library, list_samples in (("attrs", list_attrs_records), ("pydantic", list_pydantic_models)):
        try:
            groups[library] = list_samples()
        except ImportError:
            continue
    return groups
