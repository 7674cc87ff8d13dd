"""Convert a value that has been accepted before, such as one in the journal of a workflow.

A validator decides whether to accept new input. Its answer can change with the time or with a deploy, and it can change
the value. While a `Restoration` is active, the codecs therefore convert data without relying on validators.

Invariants:
- Types and declared constraints, such as a maximum length, always apply.
- An exact restoration returns a value that has all of the data, or raises `ConversionError`. It adds only the defaults
  of fields that the data lacks.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

import msgspec

from quorate.conversion.plain import TAG, ConversionError, encode_json

UNSET_KEY: Final = "$unset"
"""The key that lists the fields of a Pydantic argument that have their default because the caller did not set them."""
EXACT_INTEGER_MAX: Final = 2**53


@dataclass(slots=True)
class Restoration:
    """The settings and findings of one conversion.

    Attributes:
        is_exact: Whether to undo the changes that validators make, and not only to ignore their objections.
        has_new_fields: Whether a field has received its default.
        validated: Digests of the values, other than records, that have been converted with an annotation which has
            validators. Each digest includes the annotation.
    """

    is_exact: bool
    validated: set[bytes]
    has_new_fields: bool = False


_RESTORATION: ContextVar[Restoration | None] = ContextVar("quorate_restoration", default=None)
find_restoration = _RESTORATION.get


def is_restoring_exactly() -> bool:
    restoration = find_restoration()
    return restoration is not None and restoration.is_exact


@contextmanager
def restoring(*, is_exact: bool = True, validated: set[bytes] | None = None) -> Iterator[Restoration]:
    """Treat the values that are converted in the block as already accepted. Add their digests to `validated`."""
    restoration = Restoration(is_exact, set() if validated is None else validated)
    token = _RESTORATION.set(restoration)
    try:
        yield restoration
    finally:
        _RESTORATION.reset(token)


class RecordTraits(NamedTuple):
    """What the records in some types, such as dataclasses and models, have in common. Fields have their JSON names.

    Attributes:
        fields: The fields of all records.
        optional: Those that have a default.
        generated: Those whose default comes from a function, so that it may differ each time.
        has_arrays: Whether the JSON form of a record is an array, which a new field makes longer.
        has_validators: Whether application code or the current time takes part in the conversion.
    """

    fields: frozenset[str] = frozenset()
    optional: frozenset[str] = frozenset()
    generated: frozenset[str] = frozenset()
    has_arrays: bool = False
    has_validators: bool = False


def merge_traits(parts: Iterable[RecordTraits]) -> RecordTraits:
    merged = RecordTraits()
    for part in parts:
        merged = RecordTraits(
            merged.fields | part.fields,
            merged.optional | part.optional,
            merged.generated | part.generated,
            merged.has_arrays or part.has_arrays,
            merged.has_validators or part.has_validators,
        )
    return merged


def _parse_float(text: str) -> int | float:
    number = float(text)
    return int(number) if number.is_integer() and abs(number) <= EXACT_INTEGER_MAX else number


_decode_numbers = msgspec.json.Decoder(float_hook=_parse_float).decode


def normalize(data: Any) -> Any:
    """Return JSON data without the details that a wider annotation changes: tags, and the difference of 1.0 from 1."""
    text = encode_json(data)
    plain = _decode_numbers(text)
    return _remove_tags(plain) if b'"$' in text else plain


def _remove_tags(data: Any) -> Any:
    if type(data) is list:
        return [_remove_tags(item) for item in data]
    if type(data) is not dict:
        return data
    if data.keys() == {TAG, "value"}:
        return _remove_tags(data["value"])
    return {key: _remove_tags(item) for key, item in data.items() if key != UNSET_KEY}


def remove_keys(data: Any, keys: frozenset[str]) -> Any:
    """Return normalized data without the given keys, at any depth."""
    if type(data) is list:
        return [remove_keys(item, keys) for item in data]
    if type(data) is dict:
        return {key: remove_keys(item, keys) for key, item in data.items() if key not in keys}
    return data


def check_contained(old: Any, new: Any, traits: RecordTraits) -> bool:
    """Check that `new` is `old`, apart from fields that have a default. Both must be normalized.

    Returns:
        Whether `new` has such additional fields.

    Raises:
        ConversionError: A part of `old` is missing or differs.
    """
    parts: Iterable[tuple[Any, Any]]
    if type(old) is dict and type(new) is dict:
        for key in sorted(old.keys() - new.keys()):
            raise ConversionError("the type no longer has this field").inside(key)
        for key in sorted(new.keys() - old.keys() - traits.optional):
            raise ConversionError("the conversion adds this key").inside(key)
        parts = old.items()
    elif type(old) is list and type(new) is list:
        if len(new) < len(old) or (len(new) > len(old) and not traits.has_arrays):
            raise ConversionError("the conversion changes the number of items")
        parts = enumerate(old)
    elif type(old) is type(new) and old == new:
        return False
    else:
        raise ConversionError("the conversion changes the value")
    has_new_fields = len(new) > len(old)
    for key, part in parts:
        try:
            has_new_fields |= check_contained(part, new[key], traits)
        except ConversionError as error:
            raise error.inside(key) from None
    return has_new_fields
