"""Convert the contents of a settings file to a struct, and describe every invalid key.

Invariant: a single pass collects all problems. No value is guessed or ignored.
"""

import difflib
import typing
from collections.abc import Container
from types import NoneType

import msgspec
from msgspec import structs

_INVALID = object()
"""Sentinel that replaces an invalid value after its error has been recorded."""


class SettingsConverter:
    """Converts values by the types of a struct's fields. An invalid optional value is replaced by its default."""

    def __init__(self, example: str, internal: Container[str] = ()) -> None:
        """Take the place where users find an `example`, and the `internal` fields that a file must not set."""
        self.problems: list[tuple[str, str, str]] = []
        """The key, description and suggested fix of each problem."""
        self.valid_items: dict[str, list[int]] = {}
        """The indexes of the valid items of each list, by key."""
        self._example = example
        self._internal = internal

    def convert_struct(self, kind: type[msgspec.Struct], data: object, key_path: str) -> object:
        fields = {field.name: field for field in structs.fields(kind) if field.name not in self._internal}
        if not isinstance(data, dict):
            keys = ", ".join(f"`{name}`" for name in fields)
            return self._reject(key_path, data, "`key: value` lines", f"use the keys {keys}")
        values: dict[str, object] = {}
        for name, value in data.items():
            key = f"{key_path}.{name}" if key_path else name
            field = fields.get(name)
            if field is None:
                self._report(key, f"unknown key `{name}`", _suggest_key(str(name), list(fields)))
            elif value is not None or field.required:  # An empty value selects the default.
                values[name] = self._convert(_without_none(field.type), value, key)
        for name, field in fields.items():
            key = f"{key_path}.{name}" if key_path else name
            if field.required and name not in data:
                fix = f"add `{name}: ...` as shown in {self._example}"
                values[name] = self._report(key, "required key is missing", fix)
            elif values.get(name) is _INVALID and not field.required:
                del values[name]
        try:
            return _INVALID if _INVALID in values.values() else kind(**values)
        except ValueError as error:  # The struct has checked itself, and names the field as `section.field: problem`.
            path, _, problem = str(error).partition(": ")
            return self._report(f"{key_path}.{path.rpartition('.')[2]}", problem, "correct or remove the key")

    def _convert(self, kind: object, data: object, key: str) -> object:
        if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
            return self.convert_struct(kind, data, key)
        if typing.get_origin(kind) is tuple:
            return self._convert_list(typing.get_args(kind)[0], data, key)
        if typing.get_origin(kind) is dict:
            name_kind, item_kind = typing.get_args(kind)
            return self._convert_mapping(name_kind, item_kind, data, key)
        try:
            return msgspec.convert(data, kind)
        except msgspec.ValidationError:
            return self._reject(key, data, _describe_type(kind), f"write {_describe_type(kind)}")

    def _convert_list(self, kind: object, data: object, key: str) -> object:
        if not isinstance(data, list):
            return self._reject(key, data, "a list", "write one `- item` per line")
        items = [self._convert(kind, item, f"{key}[{index}]") for index, item in enumerate(data)]
        self.valid_items[key] = [index for index, item in enumerate(items) if item is not _INVALID]
        return tuple(item for item in items if item is not _INVALID)

    def _convert_mapping(self, name_kind: object, kind: object, data: object, key: str) -> object:
        if not isinstance(data, dict):
            return self._reject(key, data, "`name: value` lines", "write one entry per line")
        items: dict[object, object] = {}
        for name, item in data.items():
            value = self._convert(kind, {} if item is None else item, f"{key}.{name}")
            items[self._convert(name_kind, name, f"{key}.{name}")] = value
        return {name: item for name, item in items.items() if name is not _INVALID and item is not _INVALID}

    def _reject(self, key: str, data: object, expected: str, fix: str) -> object:
        return self._report(key, f"got {format_value(data)}, expected {expected}", fix)

    def _report(self, key: str, message: str, fix: str) -> object:
        self.problems.append((key, message, fix))
        return _INVALID


def _suggest_key(name: str, known: list[str]) -> str:
    if similar := difflib.get_close_matches(name, known, n=1):
        return f"did you mean `{similar[0]}`? Otherwise remove the line"
    return f"remove it; valid keys: {', '.join(known)}"


def _without_none(kind: object) -> object:
    rest = [part for part in typing.get_args(kind) if part is not NoneType]
    return rest[0] if NoneType in typing.get_args(kind) and len(rest) == 1 else kind


def _describe_type(kind: object) -> str:
    for meta in getattr(kind, "__metadata__", ()):
        if isinstance(meta, msgspec.Meta) and meta.description:
            return meta.description
    return "true or false" if kind is bool else f"a {getattr(kind, '__name__', kind)}"


def format_value(data: object) -> str:
    """Format a value for an error message, abbreviated and in YAML notation."""
    if data is None:
        return "nothing"
    if isinstance(data, bool):
        return str(data).lower()
    if isinstance(data, dict):
        return "a mapping"
    if isinstance(data, list):
        return "a list"
    shown = repr(data)
    return shown if len(shown) <= 60 else shown[:57] + "..."
