"""Convert values that have no annotation.

Plain JSON stays as it is. Any other supported value becomes a tagged object, such as
`{"$quorate": "decimal", "value": "19.99"}`, which the codecs of annotated types accept as well. An instance of a
subclass of a built-in type is sent as that type.

Invariants:
- A dictionary that contains the tag key is itself sent as a tagged object, so data is never mistaken for a tag.
- Data without a tag is not traversed in Python when it is decoded.
"""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from quorate.conversion.blobs import holds_bytes, needs_blobs
from quorate.conversion.codec import Codec, call_user_code
from quorate.conversion.formats import FORMATS, parse_formatted
from quorate.conversion.plain import (
    SCALARS,
    TAG,
    ConversionError,
    UntypedValueError,
    convert_items,
    encode_json,
    get_tag,
    has_marker,
    round_numbers,
    to_plain,
)
from quorate.conversion.references import is_reference
from quorate.conversion.scalars import DatetimeCodec, FormatCodec

TAG_BYTES: Final = b'"$quorate"'
COLLECTIONS: Final[dict[str, type]] = {"tuple": tuple, "set": set, "frozenset": frozenset}
FORMAT_CODECS: Final = {kind: (DatetimeCodec if kind == "datetime" else FormatCodec)(kind) for kind in FORMATS}
_KINDS: Final = (*FORMATS, *COLLECTIONS, "dict")


class AnyCodec(Codec):
    """Converts values without an annotation. `has_exact_numbers` returns whether data may come from `decode_exact`."""

    unchanged = SCALARS

    def __init__(self, has_exact_numbers: Callable[[], bool]) -> None:
        self._has_exact_numbers = has_exact_numbers

    def _encode(self, value: Any, references: bool) -> Any:
        return encode_untyped(value, references)

    def decode(self, data: Any) -> Any:
        return decode_untyped(round_numbers(data) if self._has_exact_numbers() else data)


class _Kept(NamedTuple):
    """Stands in JSON data for a value that only an annotation can encode."""

    value: Any


def make_tagged(kind: str, data: Any) -> dict[str, Any]:
    return {TAG: kind, "value": data}


def encode_untyped(value: Any, references: bool = False) -> Any:
    """Return the JSON form of a value, or raise `ConversionError`. With `references`, it may contain handles."""
    return to_plain(value, references, _tag)


def complete_json(value: Any, references: bool = False) -> Any:
    """Like `encode_untyped`, for a part of a request body, in which a tagged object is already in its JSON form."""
    return to_plain(value, references, _tag_unless_tagged)


def encode_or_keep(value: Any, references: bool = False) -> Any:
    """Like `encode_untyped`, but keep the parts that need an annotation. Only `decode_tags` accepts the result."""
    return to_plain(value, references, _tag_or_keep)


def _tag_or_keep(value: Any, references: bool) -> Any:
    try:
        return _Kept(value) if isinstance(value, set | frozenset) else _tag(value, references, encode_or_keep)
    except ConversionError:
        return _Kept(value)


def _tag_unless_tagged(value: Any, references: bool) -> Any:
    if holds_bytes(value):
        return value
    if get_tag(value) in ("blob", "document"):
        return {TAG: value[TAG]} | to_plain({name: item for name, item in value.items() if name != TAG})
    if get_tag(value) and value.keys() == {TAG, "value"}:
        return make_tagged(value[TAG], complete_json(value["value"], references))
    return _tag(value, references, complete_json)


def _tag(value: Any, references: bool, encode: Callable[[Any, bool], Any] = encode_untyped) -> Any:
    cls = type(value)
    if cls is dict:
        return encode_pairs(value, lambda key: encode(key, False), lambda item: encode(item, references))
    if cls in COLLECTIONS.values():
        items = convert_items(encode, value, references)
        # The order of a set differs between processes, but a repeated request must have the same body.
        return make_tagged(cls.__name__, items if cls is tuple else sorted(items, key=encode_json))
    for kind, item in FORMATS.items():
        if isinstance(value, item.cls):
            return make_tagged(kind, FORMAT_CODECS[kind].encode(value, False))
    raise UntypedValueError(f"a value of type {cls.__name__} is not plain JSON and would not keep its type")


def encode_pairs(value: Any, encode_key: Callable[[Any], Any], encode_item: Callable[[Any], Any]) -> dict[str, Any]:
    """Return a mapping as an object if its keys allow that, and otherwise as a tagged list of pairs."""
    pairs = []
    for key, item in value.items():
        try:
            name = encode_key(key)
        except ConversionError as error:
            raise type(error)(f"invalid key: {error}") from None
        try:
            pairs.append([name, encode_item(item)])
        except ConversionError as error:
            raise error.inside(name if type(name) in (str, int) else len(pairs)) from None
    is_object = all(type(name) is str and name != TAG for name, _ in pairs)
    return dict(pairs) if is_object else make_tagged("dict", pairs)


def decode_untyped(data: Any) -> Any:
    """Return the value that JSON data stands for, or raise `ConversionError` if it has a malformed tag."""
    if type(data) in SCALARS:
        return data
    return decode_tags(data) if get_tag(data) or has_marker(encode_json(data), TAG_BYTES) else data


def decode_tags(data: Any) -> Any:
    """Like `decode_untyped`, but always traverse the data."""
    if type(data) is list:
        return convert_items(decode_tags, data)
    if type(data) is not dict:
        return data.value if type(data) is _Kept else data
    if TAG not in data:
        return _convert_fields(decode_tags, data)
    kind, payload = read_tagged(data)
    if kind in FORMATS:
        return FORMAT_CODECS[kind].decode(data)
    return call_user_code(kind, COLLECTIONS.get(kind, dict), convert_items(decode_tags, payload))


def _convert_fields(convert: Callable[[Any], Any], data: dict[str, Any]) -> dict[str, Any]:
    converted = {}
    for name, item in data.items():
        try:
            converted[name] = convert(item)
        except ConversionError as error:
            raise error.inside(name) from None
    return converted


def read_tagged(data: dict[str, Any]) -> tuple[str, Any]:
    """Return the kind and the payload of an object that has the tag key, or raise `ConversionError`."""
    kind = get_tag(data)
    payload = data.get("value", ())
    if kind not in _KINDS or data.keys() != {TAG, "value"}:
        raise ConversionError(f"an object with the key `{TAG}` needs one of {', '.join(_KINDS)} there, and a `value`")
    if type(payload) is not (str if kind in FORMATS else list) and not holds_bytes(data):
        raise ConversionError(f"the `value` of a tagged {kind} must be {'a string' if kind in FORMATS else 'an array'}")
    if kind == "dict" and not all(type(pair) is list and len(pair) == 2 for pair in payload):
        raise ConversionError("the `value` of a tagged dict must be an array of [key, value] pairs")
    return kind, payload


def check_tags(data: Any, is_key: bool = False) -> None:
    """Raise `ConversionError` if JSON data has a malformed tag. The caller must limit the nesting depth.

    Unlike decoding, this reads no time zone files and hashes no keys, whose collisions could keep a peer busy.
    """
    if type(data) not in (list, dict) or is_reference(data) or needs_blobs(data):
        return
    kind, payload = read_tagged(data) if type(data) is dict and TAG in data else ("", data)
    if is_key and kind in ("", "set", "dict"):
        raise ConversionError("a key or an item of a set cannot be a list, set or dict")
    if kind in FORMATS:
        parse_formatted(kind, data)
    elif kind == "dict":
        convert_items(lambda pair: check_tags(pair[0], True), payload)
        convert_items(lambda pair: check_tags(pair[1]), payload)
    elif type(payload) is dict:
        _convert_fields(check_tags, payload)
    else:
        convert_items(check_tags, payload, is_key or kind in ("set", "frozenset"))


def untag_collection(data: Any) -> Any:
    """Return the items of a tagged tuple or set as a list, and any other data unchanged."""
    return read_tagged(data)[1] if get_tag(data) in COLLECTIONS else data


def untag_container(data: Any) -> Any:
    """Like `untag_collection`, but also return a tagged dictionary as an object whose keys are text."""
    if get_tag(data) != "dict":
        return untag_collection(data)
    return {str(key["value"] if get_tag(key) else key): item for key, item in read_tagged(data)[1]}
