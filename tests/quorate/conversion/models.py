"""Types and sample values for the conversion tests."""

import enum
from collections import Counter, OrderedDict, deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Generic, Literal, NamedTuple, NewType, NotRequired, TypedDict, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgspec
import numpy
import pydantic

import quorate

T = TypeVar("T")
BERLIN = ZoneInfo("Europe/Berlin")
UserId = NewType("UserId", int)
Json = None | bool | int | float | str | list["Json"] | dict[str, "Json"]


class Color(enum.Enum):
    RED = "red"
    BLUE = 2
    CLEAR = (0, 0)


class Size(enum.StrEnum):
    SMALL = "s"


class Access(enum.Flag):
    READ = 1
    WRITE = 2


@dataclass(frozen=True)
class Line:
    sku: str
    price: Decimal


@dataclass(frozen=True)
class GiftLine(Line):
    note: str = ""


@dataclass
class Order:
    lines: list[Line]
    coupon: int = None  # type: ignore[assignment]  # an implicit optional
    extra: Any = None
    count: int = field(init=False)

    def __post_init__(self) -> None:
        self.count = len(self.lines)


@dataclass
class Cents:
    amount: int

    def __post_init__(self) -> None:
        self.amount *= 100


@dataclass
class Cat:
    name: str


@dataclass
class Dog:
    name: str


@dataclass
class Tree:
    value: Decimal
    children: "list[Tree]"


@dataclass
class Box(Generic[T]):
    content: T


@attrs.define
class Account:
    _secret: bytes
    opened: date


class Click(msgspec.Struct, tag=True, rename="camel"):
    page_id: UUID
    referrer: str | msgspec.UnsetType = msgspec.UNSET


class Scroll(msgspec.Struct, tag=True, rename="camel"):
    page_id: UUID


class Sample(msgspec.Struct, array_like=True, tag=7):
    at: datetime
    tags: set[str] = set()


class Point(NamedTuple):
    x: Decimal
    y: int = 0


class Invoice(TypedDict):
    total: Decimal
    due: NotRequired[date]


class User(pydantic.BaseModel):
    name: str
    balance: Decimal = Decimal(0)
    joined: datetime | None = pydantic.Field(None, alias="joinedAt")
    nickname: str = pydantic.Field("", serialization_alias="nick")
    extra: Any = None


class Admin(User):
    level: int = 1


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


class Money:
    def __init__(self, text: str) -> None:
        self.amount, self.currency = text.split()

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Money) and vars(self) == vars(other)

    def __hash__(self) -> int:
        return hash(self.amount)

    def __repr__(self) -> str:
        return f"{self.amount} {self.currency}"


quorate.register_type(Money, encode=repr, decode=Money)

LINE = Line("a-1", Decimal("19.90"))
ID = UUID(int=7)
PRESERVED: list[tuple[Any, Any]] = [
    (Any, {"a": [1, 2.5, None, True, "x", 2**80]}),
    (Json, {"a": [1, {"b": 2.0}]}),
    (Decimal, Decimal("0.10000000000000000000010")),
    (datetime, datetime(2030, 1, 1, 9, 0, 0, 1, tzinfo=UTC)),
    (datetime, datetime(2030, 1, 1, tzinfo=timezone(timedelta(hours=-3)))),
    (datetime, datetime(2030, 3, 30, 12, tzinfo=BERLIN)),
    (datetime, datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=BERLIN)),
    (datetime, datetime(2030, 3, 31, 2, 30, tzinfo=BERLIN)),
    (datetime, datetime(2030, 1, 1)),  # noqa: DTZ001
    (date, date(2030, 1, 31)),
    (time, time(9, 30)),
    (timedelta, timedelta(days=-1, microseconds=1)),
    (UUID, ID),
    (bytes, b"\x00\xff"),
    (bytearray, bytearray(b"a")),
    (Path, Path("/srv/a")),
    (UserId, 7),
    (Color, Color.BLUE),
    (Color, Color.CLEAR),
    (Size, Size.SMALL),
    (Access, Access.READ | Access.WRITE),
    (Literal["a", 1, None], None),
    (Literal[Color.RED], Color.RED),
    (set[int], {1, 2}),
    (frozenset[tuple[int, date]], frozenset({(1, date(2030, 1, 1))})),
    (tuple[int, Decimal], (1, Decimal(2))),
    (tuple[str, ...], ("a", "b")),
    (tuple[()], ()),
    (tuple, (1, "a")),
    (deque[int], deque([1])),
    (Sequence[Line], [LINE]),
    (Iterable[UUID], [ID]),
    (dict[int, str], {1: "a", -2: "b"}),
    (dict[tuple[int, int], bool], {(1, 2): True}),
    (Mapping[UUID, set[Color]], {ID: {Color.RED}}),
    (dict[Color, float], {Color.BLUE: 1.5}),
    (dict[bool, None], {True: None}),
    (OrderedDict[str, int], OrderedDict(b=1, a=2)),
    (Counter[str], Counter("aab")),
    (Order, Order([LINE], extra={"a": 1.5})),
    (Tree, Tree(Decimal(1), [Tree(Decimal(2), [])])),
    (Box[Decimal], Box(Decimal(1))),
    (Account, Account(b"s", date(2030, 1, 1))),
    (Click | Scroll, Scroll(ID)),
    (Click | Scroll, Click(ID)),
    (Sample, Sample(datetime(2030, 1, 1, tzinfo=BERLIN), {"a"})),
    (Point, Point(Decimal("1.0"))),
    (Invoice, {"total": Decimal(1)}),
    (Line | GiftLine, GiftLine("a", Decimal(1), "note")),
    (User, User(name="a", joinedAt=datetime(2030, 1, 1, tzinfo=UTC), nickname="b")),
    (dict[int, list[User | None]], {1: [User.model_validate({"name": "a"}), None]}),
    (User | str, "a"),
    (User | Admin | None, Admin.model_validate({"name": "a", "level": 2})),
    (pydantic.PositiveInt, 1),
    (Annotated[int, msgspec.Meta(ge=0), "comment"], 0),
    (numpy.float32, numpy.float32(0.1)),
    (numpy.uint64, numpy.uint64(2**64 - 1)),
    (list[Money], [Money("5 EUR")]),
    (int | float, 1),
    (float | int, 2**53 + 1),
    (float | Decimal, Decimal("1.5")),
    (Decimal | float, 1.5),
    (date | datetime, datetime(2030, 1, 1, tzinfo=UTC)),
    (str | Decimal, "1.5"),
    (Decimal | str, "1.5"),
    (str | complex, "a"),
]

LOOKALIKE = {"$quorate": "uuid", "value": str(ID)}
UNTYPED: list[Any] = [
    ID,
    datetime(2030, 1, 31, 9, 0, 0, 5),  # noqa: DTZ001
    datetime(2030, 10, 27, 2, 30, tzinfo=BERLIN, fold=1),
    datetime(2030, 1, 31, tzinfo=UTC),
    date(2030, 1, 31),
    time(9, 30),
    timedelta(days=-1, microseconds=1),
    Decimal("0.1000000000000000000000000000000000010"),
    Decimal("NaN"),
    Decimal("-Infinity"),
    b"\xff\x00",
    (1, ("a", [ID])),
    {ID},
    frozenset({(1, 2)}),
    {1: "a", "1": "b", None: b"", (ID, 2): {}},
    LOOKALIKE,
    {"$quorate": LOOKALIKE, "$result": ID},
    {"$quorate": "dict", "value": [[1, 2]]},
    {"$date": "2030-01-31"},
]
"""Values that keep their types without an annotation."""
