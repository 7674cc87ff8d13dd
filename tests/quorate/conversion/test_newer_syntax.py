"""Tests for annotations that need a newer Python: type parameters (3.12) and deferred evaluation (3.14)."""

import runpy
import sys
from pathlib import Path

import pytest

from quorate.scheduling.model.handler import BadArguments

MODULE = """
from typing import TYPE_CHECKING
import quorate
if TYPE_CHECKING:
    from shop import Order

@quorate.task("shop.ship")
def ship(order: Order) -> Order:
    return order
"""


@pytest.mark.skipif(sys.version_info < (3, 14), reason="Python itself refuses such a module before 3.14")
def test_handler_annotation_may_use_type_checking_import(tmp_path: Path) -> None:
    (tmp_path / "shipping.py").write_text(MODULE)
    handler = runpy.run_path(str(tmp_path / "shipping.py"))["ship"].handler
    handler.check_arguments({"order": 1})
    with pytest.raises(BadArguments, match="missing a required argument: 'order'"):
        handler.check_arguments({})


GENERIC_MODULE = """
from dataclasses import dataclass
from decimal import Decimal
import quorate

type Nested[T] = T | list[Nested[T]]

@dataclass
class Box[T]:
    content: T

@quorate.task
def unpack[N: Decimal](boxes: Nested[Box[Decimal]], factor: "N") -> None: ...
"""


@pytest.mark.skipif(sys.version_info < (3, 12), reason="the syntax is new in Python 3.12")
def test_type_statements_and_type_parameters_are_converted(tmp_path: Path) -> None:
    (tmp_path / "boxes.py").write_text(GENERIC_MODULE)
    arguments: list[object] = [[[{"content": "1"}]], "2"]
    runpy.run_path(str(tmp_path / "boxes.py"), run_name="boxes")["unpack"].handler.converter.decode_arguments(arguments)
    assert repr(arguments) == "[[[Box(content=Decimal('1'))]], Decimal('2')]"
