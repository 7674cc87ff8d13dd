"""SQLModel tables and SQLAlchemy's mapped classes as arguments and results."""

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from typing import Any

import pydantic
import pytest
from sqlalchemy import Engine
from sqlalchemy.orm import DeclarativeBase, Mapped, MappedAsDataclass, mapped_column
from sqlmodel import Field, Relationship, Session, SQLModel, create_engine

import quorate
from quorate.conversion.converter import Converter
from quorate.conversion.plain import ConversionError
from quorate.conversion.restoration import restoring


class Shelf(SQLModel, table=True):
    id: int | None = Field(default=None, primary_key=True)
    wares: list["Ware"] = Relationship(back_populates="shelf")


class Ware(SQLModel, table=True):
    id: int | None = Field(default=None, primary_key=True)
    price: Decimal = Field(gt=0)
    sold_on: date | None = None
    shelf_id: int | None = Field(default=None, foreign_key="shelf.id")
    shelf: Shelf | None = Relationship(back_populates="wares")


class Basket(pydantic.BaseModel):
    wares: list[Ware]


class Offer(SQLModel):
    ware: Ware


@dataclass
class Line:
    ware: Ware


DATA = {"id": 1, "price": "1.50", "sold_on": "2030-01-02"}


def converter_for(annotation: Any) -> Converter:
    def echo(value: Any) -> Any: ...

    echo.__annotations__ = {"value": annotation, "return": annotation}
    return quorate.task("tables.echo")(echo).handler.converter


@pytest.fixture
def engine() -> Iterator[Engine]:
    engine = create_engine("sqlite://")
    SQLModel.metadata.create_all(engine)
    yield engine
    engine.dispose()


@pytest.mark.parametrize(
    ("annotation", "data", "find"),
    [
        (Ware, DATA, lambda value: value),
        (Ware | None, DATA, lambda value: value),
        (Ware | Offer, DATA, lambda value: value),
        (list[Ware], [DATA], lambda value: value[0]),
        (Basket, {"wares": [DATA]}, lambda value: value.wares[0]),
        (Offer, {"ware": DATA}, lambda value: value.ware),
        (Line, {"ware": DATA}, lambda value: value.ware),
    ],
)
def test_columns_have_their_declared_types(annotation: Any, data: Any, find: Any, engine: Engine) -> None:
    converter = converter_for(annotation)
    value = converter.decode_result(data)
    with restoring():
        ware = find(converter.decode_result(converter.encode_result(value)))
    assert (type(ware), ware.price, ware.sold_on) == (Ware, Decimal("1.50"), date(2030, 1, 2))
    with Session(engine) as session:
        session.add(ware)
        session.commit()


@pytest.mark.parametrize("price", ["cheap", "-1", None])
def test_invalid_column_is_rejected(price: Any) -> None:
    with pytest.raises(ConversionError, match=r"wares\[0\]\.price"):
        converter_for(Basket).decode_result({"wares": [{"price": price}]})


def test_saved_row_is_sent_with_the_columns_that_its_commit_has_expired(engine: Engine) -> None:
    converter = converter_for(Ware)
    with Session(engine) as session:
        ware = Ware(price=Decimal(2), shelf=Shelf())
        session.add(ware)
        session.commit()
        assert converter.encode_result(ware)["shelf_id"] == 1
        assert ware.shelf is not None
        assert converter.encode_arguments({"value": ware})["value"]["id"] == 1  # type: ignore[call-overload]
    with Session(engine) as session:
        loaded = session.get(Ware, 1)
    assert converter.decode_result(converter.encode_result(loaded)).price == 2


def test_expired_row_without_a_session_is_rejected(engine: Engine) -> None:
    with Session(engine) as session:
        session.add(shelf := Shelf())
        session.commit()
    with pytest.raises(ConversionError, match=r"has expired.*session\.refresh"):
        converter_for(Shelf).encode_result(shelf)


def test_unsaved_relationship_is_rejected() -> None:
    with pytest.raises(ConversionError, match="relationship 'wares' of this unsaved Shelf would be lost"):
        converter_for(Shelf).encode_result(Shelf(wares=[Ware(price=Decimal(1))]))


class Base(MappedAsDataclass, DeclarativeBase): ...


class Customer(Base):
    __tablename__ = "customer"
    id: Mapped[int] = mapped_column(primary_key=True)


@pytest.mark.parametrize("annotation", [Customer, list[Customer], Customer | None])
def test_mapped_dataclass_is_rejected_when_the_handler_is_declared(annotation: Any) -> None:
    with pytest.raises(TypeError, match=r"Customer is mapped by SQLAlchemy.*pass the primary key"):
        converter_for(annotation)
