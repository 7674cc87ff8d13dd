"""Plain-data descriptions of parameter types, with which a peer checks arguments without importing the handler.

A schema is a table of nodes that refer to each other by index, so it can describe recursive types.

Invariants:
- A schema accepts every value that the handler's own conversion accepts. Whatever it cannot describe, it accepts.
- A check is deterministic, runs no user code or pattern, and takes a limited number of steps for any table.
"""

from collections.abc import Iterable, Sequence
from itertools import repeat
from typing import Annotated, Any, Final

import msgspec

from quorate.conversion.blobs import needs_blobs
from quorate.conversion.formats import FORMATS, is_tagged_text, parse_formatted
from quorate.conversion.plain import JSON_NAMES, TAG, ConversionError, NoneType, describe_json, encode_json, get_tag
from quorate.conversion.references import is_reference

NODES_MAX: Final = 128
ENTRIES_MAX: Final = 256
"""Maximum number of children or names of one node."""
TEXT_MAX: Final = 128
SCHEMA_MAX_BYTES: Final = 4_096
DEPTH_MAX: Final = 64
ANY: Final = -1
"""The index that stands for a value of any type."""

Index = Annotated[int, msgspec.Meta(ge=ANY, lt=NODES_MAX)]
Indexes = Annotated[tuple[Index, ...], msgspec.Meta(max_length=ENTRIES_MAX)]
Texts = Annotated[tuple[Annotated[str, msgspec.Meta(max_length=TEXT_MAX)], ...], msgspec.Meta(max_length=ENTRIES_MAX)]

PRIMITIVES: Final[dict[str, frozenset[type]]] = {
    "str": frozenset({str}),
    "int": frozenset({int}),
    "bool": frozenset({bool}),
    "null": frozenset({NoneType}),
    "float": frozenset({float, int, msgspec.Raw}),
}


class TypeNode(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, forbid_unknown_fields=True, gc=False):
    """The JSON form of one type.

    Attributes:
        kind: A key of `PRIMITIVES` or `FORMATS`, or "choice", "union", "array", "tuple", "map", "record" or
            "open_record" (a record that allows unknown fields). Any other kind accepts everything.
        children: The types of the members, items, values or fields.
        names: The field names of a record, or the JSON text of each choice.
        required: How many of the first fields or tuple items are required.
    """

    kind: Annotated[str, msgspec.Meta(max_length=16)]
    children: Indexes = ()
    names: Texts = ()
    required: Annotated[int, msgspec.Meta(ge=0, le=ENTRIES_MAX)] = 0


Schema = Annotated[tuple[TypeNode, ...], msgspec.Meta(max_length=NODES_MAX)]


class Budget:
    """The number of steps that checks may still take. Values that remain after that are left to the worker."""

    __slots__ = ("steps",)

    def __init__(self, steps: int = 2_000) -> None:
        self.steps = steps


def require_json(data: object, expected: type) -> None:
    if type(data) is not expected or (expected is dict and get_tag(data)):
        raise ConversionError(f"expected {JSON_NAMES[expected]}, got {describe_json(data)}")


def describe_choices(choices: Sequence[str]) -> str:
    return f"expected one of {', '.join(choices[:16])}{', ...' if len(choices) > 16 else ''}"


def describe_length(required: int, allowed: int, got: int) -> str:
    return f"expected {required if required == allowed else f'{required} to {allowed}'} items, got {got}"


def check_value(schema: Sequence[TypeNode], index: int, data: Any, budget: Budget, depth: int = DEPTH_MAX) -> None:
    """Raise `ConversionError` if JSON data certainly does not match the type at `index`."""
    if not 0 <= index < len(schema):
        return
    node = schema[index]
    primitive = PRIMITIVES.get(node.kind)
    budget.steps -= 1
    if (primitive is not None and type(data) in primitive) or budget.steps < 0 or depth == 0 or is_reference(data):
        return
    if get_tag(data) == "blob":
        data = {TAG: "bytes", "value": ""}
    elif needs_blobs(data):
        return
    if primitive is not None and not (node.kind == "str" and is_tagged_text(data)):
        expected = "a number" if node.kind == "float" else JSON_NAMES[next(iter(primitive))]
        raise ConversionError(f"expected {expected}, got {describe_json(data)}")
    budget.steps -= len(node.names) // 8 + (len(data) // 1024 if type(data) is str else 0)
    if node.kind in FORMATS:
        parse_formatted(node.kind, data)
    if node.kind == "choice" and (type(data) in (list, dict) or encode_json(data).decode() not in node.names):
        raise ConversionError(describe_choices(node.names))
    if node.kind == "union":
        _check_union(schema, node, data, budget, depth - 1)
    for step, child, item in _list_children(schema, node, data) if node.kind in _CONTAINERS else ():
        if budget.steps < 0:
            return
        budget.steps -= 1
        try:
            check_value(schema, child, item, budget, depth - 1)
        except ConversionError as error:
            raise error.inside(step) from None


def _check_union(schema: Sequence[TypeNode], node: TypeNode, data: Any, budget: Budget, depth: int) -> None:
    problems = []
    for child in node.children:
        try:
            return check_value(schema, child, data, budget, depth)
        except ConversionError as error:
            if schema[child].kind != "null":
                problems.append(error)
    if problems:
        raise merge_errors(problems)
    return None


def merge_errors(errors: Sequence[ConversionError]) -> ConversionError:
    """Combine the errors of a union's members."""
    if len(errors) == 1:
        return errors[0]
    return ConversionError(f"matches no member of the union ({'; '.join(str(error)[:200] for error in errors[:4])})")


def _list_children(schema: Sequence[TypeNode], node: TypeNode, data: Any) -> Iterable[tuple[str | int, int, Any]]:
    """Check a container itself, and return the key, type and value of each item that still needs a check."""
    expected = _CONTAINERS[node.kind]
    kind = get_tag(data)
    if kind == "dict" and expected is dict:
        return ()
    if kind in ("tuple", "set", "frozenset") and expected is list:
        data = data.get("value")
    require_json(data, expected)
    if node.kind == "tuple":
        if not node.required <= len(data) <= len(node.children):
            raise ConversionError(describe_length(node.required, len(node.children), len(data)))
        return zip(range(len(data)), node.children, data, strict=False)
    if node.kind in ("record", "open_record"):
        check_fields(data, node.names[: node.required], node.names if node.kind == "record" else None)
        fields = zip(node.names, node.children, strict=False)
        return [(name, child, data[name]) for name, child in fields if name in data]
    child = node.children[0] if node.children else ANY
    if not 0 <= child < len(schema):
        return ()
    if node.kind == "array":
        return zip(range(len(data)), repeat(child), data)
    return zip(data, repeat(child), data.values())


def check_fields(data: Any, required: Iterable[str], allowed: Sequence[str] | None) -> None:
    """Check that an object has every required field and, unless `allowed` is None, no unknown field."""
    for name in required:
        if name not in data:
            raise ConversionError("this field is required").inside(name)
    for name in () if allowed is None else data:
        if allowed is not None and name not in allowed:
            raise ConversionError(f"unknown field; expected {', '.join(allowed[:16]) or 'none'}").inside(str(name))


_CONTAINERS: Final[dict[str, type]] = {"array": list, "tuple": list, "map": dict, "record": dict, "open_record": dict}
