"""Find the fields and the constructor of dataclasses, attrs classes, Structs, named tuples and TypedDicts."""

import contextlib
import dataclasses
import functools
import typing
from collections.abc import Callable, Mapping, Sequence
from dataclasses import MISSING
from typing import Any, cast

import msgspec

from quorate.conversion.annotations import UnsupportedTypeError
from quorate.conversion.containers import Field, Record
from quorate.conversion.scalars import ChoiceCodec

FieldCompiler = Callable[[str, Any, bool], Field]
"""Compiles a field, given its name, its default value and whether it is required."""
RecordReader = Callable[[Any, Mapping[str, Any], FieldCompiler], Record]
"""Describes a class, given its evaluated annotations."""


def find_reader(cls: type) -> RecordReader | None:
    """Return the function that describes a class, or None if the class is not a record."""
    if dataclasses.is_dataclass(cls):
        return _read_dataclass
    if hasattr(cls, "__attrs_attrs__"):
        return _read_attrs
    if issubclass(cls, msgspec.Struct):
        return _read_struct
    if issubclass(cls, tuple) and hasattr(cls, "_fields"):
        return _read_named_tuple
    if issubclass(cls, dict) and hasattr(cls, "__required_keys__"):
        return read_typed_dict
    return None


def _make_builder(cls: type, parameters: Mapping[str, str]) -> Callable[[dict[str, Any]], Any]:
    """Return a function that passes the fields in `parameters` to the constructor and assigns the others."""

    def build(values: dict[str, Any]) -> Any:
        instance = cls(**{parameters[name]: value for name, value in values.items() if name in parameters})
        for name in values.keys() - parameters.keys():
            object.__setattr__(instance, name, values[name])
        return instance

    return build


def _make_forcer(cls: Any, parameters: Mapping[str, str], fields: Sequence[Field]) -> Callable[[dict[str, Any]], Any]:
    """Like `_make_builder`, but the function completes the instance itself if the constructor raises an exception."""

    def force(values: dict[str, Any]) -> Any:
        instance = cls.__new__(cls)
        with contextlib.suppress(Exception):
            instance.__init__(**{parameters[name]: value for name, value in values.items() if name in parameters})
        for name, value in values.items():
            if name not in parameters or not hasattr(instance, name):
                object.__setattr__(instance, name, value)
        for field in fields:
            if field.name in parameters:
                getattr(instance, field.name)  # The constructor may have stopped before it assigned a default.
        return instance

    return force


def _make_struct_forcer(cls: Any) -> Callable[[dict[str, Any]], Any]:
    """Only the constructor can create a Struct, so a subclass catches the exception and changes back to the class."""

    def run_hook(instance: Any) -> None:
        msgspec.structs.force_setattr(instance, "__class__", cls)
        with contextlib.suppress(Exception):
            instance.__post_init__()

    @functools.cache
    def create_subclass() -> Any:
        return type(cls)(cls.__name__, (cls,), {"__post_init__": run_hook})

    def force(values: dict[str, Any]) -> Any:
        with contextlib.suppress(Exception):
            return cls(**values)
        return create_subclass()(**values)

    return force


def _read_dataclass(cls: Any, hints: Mapping[str, Any], compile_field: FieldCompiler) -> Record:
    for name, hint in hints.items():
        if isinstance(hint, dataclasses.InitVar) and not hasattr(cls, name):
            raise UnsupportedTypeError(
                f"{cls.__name__} does not store its InitVar {name!r}; give it a default, or use quorate.register_type"
            )
    declared = dataclasses.fields(cls)
    fields = []
    for each in declared:
        field = compile_field(each.name, each.default, each.init and each.default is each.default_factory is MISSING)
        fields.append(field._replace(is_generated=each.default_factory is not MISSING or not each.init))
    parameters = {each.name: each.name for each in declared if each.init}
    # The code of a generated `__init__` has no source file.
    is_generated = getattr(getattr(cls.__init__, "__code__", None), "co_filename", "").startswith("<")
    has_hooks = hasattr(cls, "__post_init__") or not is_generated
    force = _make_forcer(cls, parameters, fields)
    return Record(cls, fields, _make_builder(cls, parameters), has_hooks=has_hooks, force=force)


def _read_attrs(cls: Any, _hints: Mapping[str, Any], compile_field: FieldCompiler) -> Record:
    from attr import NOTHING, Factory

    attributes = cls.__attrs_attrs__
    fields = []
    for item in attributes:
        field = compile_field(item.name, item.default, item.init and item.default is NOTHING)
        fields.append(field._replace(is_generated=isinstance(item.default, cast(type, Factory)) or not item.init))
    parameters = {item.name: item.alias for item in attributes if item.init}
    force = _make_forcer(cls, parameters, fields)
    return Record(cls, fields, _make_builder(cls, parameters), has_hooks=True, force=force)


def _read_struct(cls: Any, _hints: Mapping[str, Any], compile_field: FieldCompiler) -> Record:
    config = cls.__struct_config__
    names = cls.__struct_fields__
    defaults = dict(zip(reversed(names), reversed(cls.__struct_defaults__), strict=False))
    fields = []
    for name, key in zip(names, cls.__struct_encode_fields__, strict=True):
        default = defaults.get(name, msgspec.NODEFAULT)
        field = compile_field(name, default, default is msgspec.NODEFAULT)
        is_generated = type(default).__name__ == "Factory"  # msgspec does not export the class.
        fields.append(field._replace(key=key, is_generated=is_generated))
    tag = None
    if config.tag is not None:
        tag = (config.tag_field, config.tag)
        codec = ChoiceCodec(repr(config.tag), [(config.tag, config.tag)])
        fields.insert(0, Field(config.tag_field, config.tag_field, codec, config.array_like))
    has_hooks = hasattr(cls, "__post_init__")
    force = _make_struct_forcer(cls) if has_hooks else None
    return Record(cls, fields, lambda values: cls(**values), config.array_like, has_hooks, tag, force)


def _read_named_tuple(cls: Any, _hints: Mapping[str, Any], compile_field: FieldCompiler) -> Record:
    defaults = cls._field_defaults
    fields = [compile_field(name, defaults.get(name, ...), name not in defaults) for name in cls._fields]
    return Record(cls, fields, lambda values: cls(**values), is_array=True)


def read_typed_dict(cls: Any, hints: Mapping[str, Any], compile_field: FieldCompiler) -> Record:
    fields = []
    for name, hint in hints.items():
        # `__required_keys__` misses these markers if the annotations are strings.
        marker = typing.get_origin(hint)
        required = marker is typing.Required or (marker is not typing.NotRequired and name in cls.__required_keys__)
        fields.append(compile_field(name, ..., required))
    return Record(dict, fields, dict)
