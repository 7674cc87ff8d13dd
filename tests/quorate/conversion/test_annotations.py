"""Tests for annotations that are strings or that use names which are defined later."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, NotRequired, TypedDict

import pytest

import quorate

if TYPE_CHECKING:
    import datetime as dt
    from decimal import Decimal

    from _typeshed import StrPath


@quorate.task
def ship(parcel: Parcel, day: dt.date, options: Options) -> Parcel:
    return parcel


@dataclass
class Parcel:
    price: Decimal


class Options(TypedDict):
    express: NotRequired[bool]


def decode(task: quorate.TaskFunction[..., object], *args: object) -> list[object]:
    arguments = list(args)
    task.handler.converter.decode_arguments(arguments)
    return arguments


def test_forward_references_and_type_checking_imports_are_resolved_on_first_use() -> None:
    assert repr(decode(ship, {"price": "1.5"}, "2030-01-31", {})) == (
        "[Parcel(price=Decimal('1.5')), datetime.date(2030, 1, 31), {}]"
    )


def test_class_defined_in_the_enclosing_function_is_resolved() -> None:
    @dataclass
    class Inner:
        size: int

    @dataclass
    class Outer:
        inner: Inner

    @quorate.task("local")
    def handle(value: Outer) -> None: ...

    assert decode(handle, {"inner": {"size": 1}}) == [Outer(Inner(1))]


def test_name_that_cannot_be_imported_is_an_error_instead_of_an_unconverted_value() -> None:
    @quorate.task
    def read(path: StrPath) -> StrPath:
        return path

    with pytest.raises(quorate.ConversionError, match=r"path: .*'StrPath', which is not defined at run time"):
        decode(read, "a")
    assert read.handler.converter.encode_result("a") == "a"
