"""Build values from msgspec declarations, and replace any one of their fields.

A value is a tree of lists, dictionaries and scalars, as msgpack represents it, so it can hold what the declared type
forbids. Nested encodings stay trees until `encode` is called, which gives them valid lengths and checksums.
"""

import functools
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

import msgspec
from msgspec import inspect

Hints = Mapping[str, Any]
"""The value to use for each field name."""

INTEGERS = (-(2**63), -1, 0, 1, 2**31, 2**32, 2**46, 2**48, 2**62, 2**63 - 1, 2**63, 2**64 - 1)
FLOATS = (float("nan"), float("inf"), float("-inf"), -1.0, 0.0, 5e-324, 1.7e308)
STRINGS = ("", "\0", "../é\n", "a", "h:99999", "h:" + "9" * 5_000, "x" * 70_000)
BYTES = (b"", b"\0", b"\x02", b"\xc1", b"\x91" * 5_000, b"[" * 5_000, bytes(70_000))
DEEP = msgspec.Raw(b"\x91" * 5_000 + b"\x00")
SEQUENCES = (inspect.ListType, inspect.VarTupleType, inspect.SetType, inspect.FrozenSetType)

_TYPE_ATTRIBUTES = frozenset({"type", "types", "fields", "item_type", "item_types", "key_type", "value_type"})


def _strip_metadata(node: Any, seen: set[int]) -> Any:
    """Replace each type that has a description with the type itself."""
    if isinstance(node, inspect.Metadata):
        return _strip_metadata(node.type, seen)
    if isinstance(node, tuple):
        return tuple(_strip_metadata(item, seen) for item in node)
    if isinstance(node, inspect.Type | inspect.Field) and id(node) not in seen:
        seen.add(id(node))
        for name in _TYPE_ATTRIBUTES.intersection(node.__struct_fields__):
            setattr(node, name, _strip_metadata(getattr(node, name), seen))
    return node


describe: Callable[[Any], inspect.Type] = functools.cache(lambda kind: _strip_metadata(inspect.type_info(kind), set()))


class Nested(msgspec.Struct, frozen=True):
    """A value of a declared type that is embedded in another value. `wrap` receives its msgpack encoding."""

    declared: Any
    tree: Any
    wrap: Callable[[bytes], Any] = bytes


class Derived(msgspec.Struct, frozen=True):
    """An item of a list that is computed from the encoded items, such as a length."""

    compute: Callable[[list[Any]], Any]


class Field(NamedTuple):
    """A position in a value. `replace` returns a copy of the whole value with something else at that position."""

    path: str
    declared: inspect.Type
    value: Any
    replace: Callable[[Any], Any]


def encode(tree: Any) -> bytes:
    return msgspec.msgpack.encode(_render(tree))


def tree_of(value: object) -> Any:
    return msgspec.msgpack.decode(msgspec.msgpack.encode(value))


def _render(tree: Any) -> Any:
    if isinstance(tree, Nested):
        return tree.wrap(encode(tree.tree))
    if isinstance(tree, list):
        items = [_render(item) for item in tree]
        return [item.compute(items) if isinstance(item, Derived) else item for item in items]
    return {key: _render(item) for key, item in tree.items()} if isinstance(tree, dict) else tree


# --- examples


def example(declared: inspect.Type, hints: Hints) -> Any:
    """Build a value of a type. Fields without a hint have their default, or else a small value."""
    if isinstance(declared, inspect.StructType):
        values = {field.encode_name: _field_example(field, hints) for field in declared.fields}
        return _struct(declared, values)
    if isinstance(declared, inspect.UnionType):
        return example(declared.types[0], hints)
    if isinstance(declared, inspect.TupleType):
        return [example(item, hints) for item in declared.item_types]
    if isinstance(declared, SEQUENCES):
        return [example(declared.item_type, hints)]
    if isinstance(declared, inspect.DictType):
        return {example(declared.key_type, hints): example(declared.value_type, hints)}
    return _scalar_example(declared)


def _scalar_example(declared: inspect.Type) -> Any:
    if isinstance(declared, inspect.IntType | inspect.FloatType):
        return max(1, declared.ge or 0)
    if isinstance(declared, inspect.StrType):
        return "a" * (declared.min_length or 1)
    if isinstance(declared, inspect.BytesType):
        return b"{}".ljust(declared.min_length or 0)
    if isinstance(declared, inspect.BoolType | inspect.LiteralType | inspect.EnumType):
        return boundary_values(declared, None)[0]
    assert isinstance(declared, inspect.NoneType | inspect.RawType), f"no example for {declared}"
    return None


def _field_example(field: inspect.Field, hints: Hints) -> Any:
    if field.name in hints and _fits(field.type, hints[field.name]):
        return hints[field.name]
    if field.default is field.default_factory is msgspec.NODEFAULT:  # It is required, or unset by default.
        return example(field.type, hints)
    return tree_of(field.default_factory() if callable(field.default_factory) else field.default)


def _struct(declared: inspect.StructType, values: dict[str, Any]) -> Any:
    if declared.array_like:
        return [*([] if declared.tag is None else [declared.tag]), *values.values()]
    return values if declared.tag_field is None else {declared.tag_field: declared.tag, **values}


def _fits(declared: inspect.Type, tree: Any) -> bool:
    """Return whether the outermost level of a value has the declared type."""
    if isinstance(tree, Nested | Derived):
        return not isinstance(declared, inspect.NoneType)
    if isinstance(declared, inspect.UnionType):
        return any(_fits(member, tree) for member in declared.types)
    if isinstance(declared, inspect.StructType) and declared.array_like:
        return isinstance(tree, list) and (declared.tag is None or tree[:1] == [declared.tag])
    if isinstance(declared, inspect.StructType | inspect.DictType):
        return isinstance(tree, dict)
    if isinstance(declared, inspect.TupleType):
        return isinstance(tree, list) and len(tree) == len(declared.item_types)
    if isinstance(declared, SEQUENCES):
        return isinstance(tree, list)
    return type(tree) is type(_scalar_example(declared))


# --- fields


def fields(declared: inspect.Type, tree: Any, hints: Hints, path: str = "") -> Iterator[Field]:
    """Yield every position that the type declares, including those in absent options and empty collections."""
    yield Field(path, declared, tree, lambda value: value)
    for part in _parts(declared, tree, hints):
        for inner in fields(part.declared, part.value, hints, path + part.path):
            yield inner._replace(replace=functools.partial(_compose, part.replace, inner.replace))


def _compose(outer: Callable[[Any], Any], inner: Callable[[Any], Any], value: Any) -> Any:
    return outer(inner(value))


def _parts(declared: inspect.Type, tree: Any, hints: Hints) -> Iterator[Field]:
    if isinstance(tree, Nested):
        yield Field("", describe(tree.declared), tree.tree, lambda value: Nested(tree.declared, value, tree.wrap))
    elif isinstance(declared, inspect.UnionType):
        matching = [member for member in declared.types if _fits(member, tree)]
        # A tagged value stays what it is at the top level of a command, whose union has dozens of members.
        for member in matching if matching and len(declared.types) > 30 else declared.types:
            name = f"<{member.cls.__name__}>" if isinstance(member, inspect.StructType) else ""
            yield Field(name, member, tree if member in matching else example(member, hints), lambda value: value)
    elif not _fits(declared, tree) or isinstance(tree, Derived):
        return
    elif isinstance(declared, inspect.StructType):
        yield from _struct_parts(declared, tree, hints)
    elif isinstance(declared, inspect.TupleType):
        yield from (_item(f"[{at}]", item, tree, at) for at, item in enumerate(declared.item_types))
    elif isinstance(declared, SEQUENCES):
        items = tree or example(declared, hints)
        yield from (_item(f"[{at}]", declared.item_type, items, at) for at in range(min(len(items), 4)))
    elif isinstance(declared, inspect.DictType):
        entries = tree or example(declared, hints)
        key = next(iter(entries))
        others = {other: value for other, value in entries.items() if other != key}
        yield Field("{key}", declared.key_type, key, lambda new: {_hashable(new): entries[key], **others})
        yield _item("{value}", declared.value_type, entries, key)


def _struct_parts(declared: inspect.StructType, tree: Any, hints: Hints) -> Iterator[Field]:
    defaults = example(declared, hints)
    complete = [*tree, *defaults[len(tree) :]] if declared.array_like else defaults | tree
    for at, field in enumerate(declared.fields, declared.tag is not None):
        yield _item(f".{field.name}", field.type, complete, at if declared.array_like else field.encode_name)


def _item(path: str, declared: inspect.Type, container: Any, key: Any) -> Field:
    def replace(value: Any) -> Any:
        copy = container.copy()
        copy[key] = value
        return copy

    return Field(path, declared, container[key], replace)


def _hashable(key: Any) -> Any:
    return key if isinstance(key, str | int | bytes) else None


# --- values


def boundary_values(declared: inspect.Type, value: Any) -> list[Any]:
    """Return the extreme values of a field: those at and beyond its declared bounds, and those of its encoding."""
    if isinstance(declared, inspect.IntType):
        edges = [edge for edge in (declared.ge, declared.le, value) if isinstance(edge, int)]
        nearby = [edge + step for edge in edges for step in (-1, 0, 1)]
        return [number for number in dict.fromkeys([*INTEGERS, *nearby]) if -(2**63) <= number < 2**64]
    if isinstance(declared, inspect.FloatType):
        return [*FLOATS, *([] if declared.le is None else [declared.le])]
    if isinstance(declared, inspect.StrType):
        return [*STRINGS, *([] if declared.max_length is None else ["\U0001f600" * declared.max_length])]
    if isinstance(declared, inspect.BytesType):
        return list(BYTES)
    if isinstance(declared, inspect.BoolType):
        return [True, False]
    if isinstance(declared, inspect.LiteralType):
        return [*declared.values, "?"]
    if isinstance(declared, inspect.EnumType):
        return [*(member.value for member in declared.cls), "?"]
    if isinstance(value, list) and isinstance(declared, SEQUENCES):
        return [[], value[:4] * 2, value[:4][::-1], [DEEP]]
    if isinstance(value, list):
        return [[], value[:-1], [*value, DEEP]]
    return [None, {}, DEEP]
