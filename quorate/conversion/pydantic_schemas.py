"""Read the core schema of a Pydantic type, and derive one whose validators can neither reject nor change a value.

The derived schema still calls the validators, because they also convert types and set private attributes. Another
derived schema validates SQLModel tables, whose own constructor accepts any value.
"""

import contextlib
import functools
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from quorate.conversion.plain import SCALARS
from quorate.conversion.restoration import RecordTraits, merge_traits

_CHILDREN: Final = (
    "schema", "definitions", "fields", "choices", "steps", "items_schema", "keys_schema", "values_schema",
    "extras_schema", "lax_schema", "strict_schema", "json_schema", "python_schema", "arguments_schema",
)  # fmt: skip
"""The keys under which a node has other nodes."""
_MODEL_STATE: Final = ("__dict__", "__pydantic_fields_set__", "__pydantic_extra__", "__pydantic_private__")

Node = dict[str, Any]


class _Fields:
    """Receives the fields of a model or dataclass. Given the real class, Pydantic would use its original validator."""

    __slots__ = _MODEL_STATE


def _is_node(value: object) -> bool:
    return isinstance(value, dict) and isinstance(value.get("type"), str)


def _walk(value: Any) -> Iterator[Node]:
    if _is_node(value):
        yield value
        value = [value.get(key) for key in _CHILDREN]
    if isinstance(value, dict | list | tuple):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _walk(item)


def outline_schema(schema: Mapping[str, Any]) -> list[Any]:
    """Return the kinds, constraints and fields of a schema's nodes, which are the same in every process."""
    outline: list[Any] = []
    for node in _walk(dict(schema)):
        # A reference contains the address of its class.
        outline += [(key, item) for key, item in node.items() if type(item) in SCALARS and not key.endswith("ref")]
        choices = [getattr(each, "value", each) for each in (*node.get("members", ()), *node.get("expected", ()))]
        outline += [each for each in (*choices, *node.get("fields", ())) if type(each) in SCALARS]
    return outline


def read_traits(schema: Mapping[str, Any]) -> RecordTraits:
    return merge_traits(map(_read_node, _walk(dict(schema))))


def _list_fields(node: Node) -> dict[str, Node]:
    declared = node.get("fields", ())
    if isinstance(declared, dict):
        return declared
    return {field["name"]: field for field in declared if isinstance(field, dict)}


def _read_node(node: Node) -> RecordTraits:
    fields = set()
    optional = set()
    generated = set()
    for name, field in _list_fields(node).items():
        keys = {name, field.get("serialization_alias") or name}
        fields |= keys
        if field["schema"]["type"] == "default":
            optional |= keys
        if "default_factory" in field["schema"]:
            generated |= keys
    has_hooks = any(node.get(key) for key in ("now_op", "post_init", "custom_init"))
    return RecordTraits(
        frozenset(fields),
        frozenset(optional),
        frozenset(generated),
        has_arrays=node["type"] in ("call", "named-tuple"),
        has_validators=has_hooks or node["type"] in _VALIDATORS,
    )


def is_table(cls: object) -> bool:
    """Return whether SQLAlchemy maps a class to a table."""
    return isinstance(cls, type) and any("_sa_class_manager" in vars(base) for base in cls.__mro__)


def has_tables(schema: Mapping[str, Any]) -> bool:
    return any(is_table(node.get("cls")) for node in _walk(dict(schema)))


def validate_tables(value: Any) -> Any:
    """Return a copy of a schema that validates the fields of SQLModel tables before it constructs them."""
    return _rewrite(value, lambda node: _replace_class(node, is_lenient=False))


def find_serialized_fields(value: Any, keys: tuple[str, ...] = ("",)) -> Iterator[str]:
    """Yield the names of the innermost fields in which a serializer of the application runs, or else the `keys`."""
    if not _is_node(value):
        if isinstance(value, dict | list | tuple):
            for item in value.values() if isinstance(value, dict) else value:
                yield from find_serialized_fields(item, keys)
        return
    serializer = value.get("serialization", {}).get("function")
    if serializer is not None and not str(getattr(serializer, "__module__", "")).startswith("pydantic."):
        yield from keys
    for name, field in _list_fields(value).items():
        yield from find_serialized_fields(field, (name, field.get("serialization_alias") or name))
    yield from find_serialized_fields([value.get(key) for key in _CHILDREN if key != "fields"], keys)


def make_lenient(value: Any) -> Any:
    """Return a copy of a schema that accepts every value of the right type and within the declared constraints."""
    return _rewrite(value, _make_node_lenient)


def _rewrite(value: Any, change: Callable[[Node], Node]) -> Any:
    if isinstance(value, list | tuple):
        return type(value)(_rewrite(item, change) for item in value)
    if not isinstance(value, dict):
        return value
    if not _is_node(value):
        return {key: _rewrite(item, change) for key, item in value.items()}
    return change({key: _rewrite(item, change) if key in _CHILDREN else item for key, item in value.items()})


def _make_node_lenient(node: Node) -> Node:
    node.pop("now_op", None)
    if node["type"] in _VALIDATORS:
        guarded = functools.partial(_VALIDATORS[node["type"]], node["function"]["function"])
        function = node["function"] | {"function": guarded}
        return node | {"type": node["type"].replace("before", "wrap"), "function": function}
    return _replace_class(node, is_lenient=True)


def _replace_class(node: Node, *, is_lenient: bool) -> Node:
    if node["type"] not in ("model", "dataclass"):
        return node
    build = _build_model if node["type"] == "model" else _build_dataclass
    function = {"type": "no-info", "function": functools.partial(build, node["cls"], node.get("post_init"), is_lenient)}
    omitted = ("ref", "post_init", "custom_init", "slots", "generic_origin")
    inner = {key: item for key, item in node.items() if key not in omitted} | {"cls": _Fields}
    reference = {"ref": node["ref"]} if "ref" in node else {}
    return {"type": "function-after", "function": function, "schema": inner, **reference}


def _build_model(cls: Any, post_init: str | None, is_lenient: bool, fields: Any) -> Any:
    if is_table(cls):  # Only the constructor creates the state that SQLAlchemy needs.
        instance = cls(**vars(fields))
        object.__setattr__(instance, "__pydantic_fields_set__", fields.__pydantic_fields_set__)
        return instance
    instance = cls.__new__(cls)
    for name in _MODEL_STATE:
        if hasattr(fields, name):
            object.__setattr__(instance, name, getattr(fields, name))
    if post_init and is_lenient:
        _run_after(lambda model: getattr(model, post_init)(None) or model, instance)
    elif post_init:
        getattr(instance, post_init)(None)
    return instance


def _build_dataclass(cls: Any, post_init: bool | None, is_lenient: bool, fields: _Fields) -> Any:
    instance = cls.__new__(cls)

    def assign() -> None:
        for name, value in vars(fields).items():
            object.__setattr__(instance, name, value)

    assign()
    if post_init and is_lenient:
        with contextlib.suppress(Exception):
            instance.__post_init__()
        assign()
    elif post_init:
        instance.__post_init__()
    return instance


def _run_before(validator: Callable[..., Any], value: Any, convert: Callable[[Any], Any], *info: object) -> Any:
    """Call the validator only if the data needs it, as the output of a custom serializer does."""
    try:
        return convert(value)
    except ValueError:
        return convert(validator(value, *info))


def _run_after(validator: Callable[..., Any], value: Any, *info: object) -> Any:
    """Keep the validator's result only if it converts the value to another type."""
    is_record = hasattr(value, "__pydantic_fields_set__") or hasattr(value, "__dataclass_fields__")
    fields = dict(getattr(value, "__dict__", ())) if is_record else {}
    result = value
    with contextlib.suppress(Exception):
        result = validator(value, *info)
    if fields:
        vars(value).update(fields)
    return value if type(result) is type(value) else result


def _run_around(validator: Callable[..., Any], value: Any, convert: Callable[[Any], Any], *info: object) -> Any:
    with contextlib.suppress(Exception):
        return validator(value, convert, *info)
    return convert(value)


_VALIDATORS: Final[dict[str, Callable[..., Any]]] = {
    "function-before": _run_before,
    "function-after": _run_after,
    "function-wrap": _run_around,
}
