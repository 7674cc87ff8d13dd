"""Checks that each quantity has one type in all stored data and messages, so that a copied value always fits."""

import re
from collections.abc import Iterator
from functools import cache
from typing import Any, get_args

import msgspec
import pytest
from msgspec.inspect import IntType, StructType, Type, multi_type_info, type_info

from quorate.consensus.compatibility.schemas import list_envelope_types, list_stored_types
from quorate.consensus.protocol.bounds import Index, Term
from quorate.scheduling.model.types import FencingToken, HlcTimestamp, Instant

QUANTITIES = {
    r"\.(\w+_)?fences?$|\.start_rank$|\.chosen_at$": FencingToken,
    r"^(KvRecord|StateCounters|OwnerRecord)\.version$|\.expect$": FencingToken,
    r"\.(\w+_)?stamp$|\.since$": HlcTimestamp,
    r"\.(\w+_)?index$": Index,
    r"\.(\w+_)?term$": Term,
    r"\.(\w+_)?(age|due)$|\.until(_elapsed)?$": Instant,
}
"""The type of the fields whose qualified names match each pattern."""


def walk(node: Any, name: str, seen: set[type]) -> Iterator[tuple[str, IntType]]:
    """Yield each integer type inside `node`, with the qualified name of the field that has it."""
    if isinstance(node, IntType):
        yield name, node
    elif isinstance(node, StructType):
        if node.cls not in seen:
            seen.add(node.cls)
            for field in node.fields:
                yield from walk(field.type, f"{node.cls.__name__}.{field.name}", seen)
    elif isinstance(node, Type | tuple):
        for part in node if isinstance(node, tuple) else msgspec.structs.astuple(node):
            yield from walk(part, name, seen)


@cache
def list_integers() -> list[tuple[str, IntType]]:
    kinds = (list_stored_types() | list_envelope_types()).values()
    members = [member for kind in kinds for member in get_args(kind) or [kind]]
    return list(walk(multi_type_info(members), "", set()))


def test_no_stored_or_transmitted_field_is_a_bare_integer() -> None:
    """The version of a format is the exception, because a reader must be able to report any value."""
    bare = [name for name, kind in list_integers() if kind == IntType() and not name.endswith("Header.version")]
    assert not bare, "use the type of the quantity, from `scheduling/model/types.py` or `protocol/bounds.py`"


@pytest.mark.parametrize("pattern", QUANTITIES)
def test_fields_that_are_named_after_a_quantity_have_its_type(pattern: str) -> None:
    fields = [(name, kind) for name, kind in list_integers() if re.search(pattern, name)]
    assert len(fields) >= 5
    assert not [name for name, kind in fields if kind != type_info(QUANTITIES[pattern])]
