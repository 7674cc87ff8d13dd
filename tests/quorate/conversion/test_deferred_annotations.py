"""Tests for handlers with deferred annotations (PEP 649, Python 3.14)."""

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
