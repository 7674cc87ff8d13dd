"""Convert the attributes of an exception to JSON and back.

An attribute is kept if an argument without an annotation could have its value, or if it is an enum member.

Invariants:
- The attributes have a bounded size. The names of those that are not kept are recorded, so that a default of the class
  never stands in for one.
- No constructor runs when they are decoded.
"""

import contextlib
import enum
import types
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

import msgspec

from quorate.conversion.exceptions.classes import find_enum, is_gone, is_importable, name_class
from quorate.conversion.formats import FORMATS
from quorate.conversion.plain import SCALARS, TAG, ConversionError, encode_json, get_tag
from quorate.conversion.untyped import decode_untyped, encode_untyped
from quorate.errors import TaskFailedError, find_origin

NAME_MAX: Final = 100
OMITTED_MAX: Final = 64
DEPTH_MAX: Final = 16
SHARED_NAMES: Final = ("task", "type", "message", "code", "traceback")
"""The attributes that `TaskFailedError` has too."""
VALIDATION_ERROR: Final = "pydantic_core._pydantic_core:ValidationError"
VALIDATION_DETAILS: Final = "errors()"
"""The key under which the result of `pydantic.ValidationError.errors` is kept."""
STORAGE_DESCRIPTORS: Final = (types.MemberDescriptorType, types.GetSetDescriptorType)
"""The descriptors of `__slots__`, and of the members of classes that are written in C."""
_SIZED_TYPES: Final = frozenset({str, bytes, list, tuple, set, frozenset, dict})
_PLAIN_TYPES: Final = _SIZED_TYPES | SCALARS | {float} | {each.cls for each in FORMATS.values()}
_UNREADABLE: Final = object()


def encode_attributes(exception: BaseException, limit_bytes: int) -> tuple[dict[str, Any], list[str]]:
    """Return the attributes that fit into the limit as JSON data, and the names of the others."""
    encoded = {name: _encode(value, limit_bytes) for name, value in _read_attributes(exception).items()}
    origin = find_origin(exception)
    if origin is None and not all(encoded.values()):  # The caller may lack what a property is computed from.
        properties = _read_members(exception, _list_properties(type(exception)))
        encoded |= {name: _encode(value, limit_bytes) for name, value in properties.items()}
    if origin is None and VALIDATION_ERROR in map(name_class, type(exception).__mro__):
        encoded[VALIDATION_DETAILS] = _encode_validation_details(exception, limit_bytes * 3 // 4)
    if origin is not None:
        # The error of another task keeps what this process could not restore, and gains only what the caller has set.
        recorded = origin.error.get("attributes", {})
        is_restored = isinstance(exception, TaskFailedError) and bool(origin.error.get("classes"))
        encoded = {name: encode_json(data) for name, data in recorded.items()} | (encoded if is_restored else {})
        encoded = dict.fromkeys(origin.error.get("omitted", ()), b"") | encoded
    fitting = {name: text for name, text in encoded.items() if text}
    kept = set()
    for name in sorted(fitting, key=lambda name: len(fitting[name])):  # One large value must not displace the others.
        limit_bytes -= len(name.encode()) + len(fitting[name]) + len('"":,')
        if limit_bytes > 0:
            kept.add(name)
    omitted = [name for name in encoded if name not in kept]
    omitted.sort(key=lambda name: name not in SHARED_NAMES and not hasattr(type(exception), name))
    return {name: msgspec.json.decode(text) for name, text in fitting.items() if name in kept}, omitted[:OMITTED_MAX]


def _read_members(exception: BaseException, names: Iterable[str]) -> dict[str, object]:
    values = {}
    for name in names:
        try:
            value = type(exception).__getattribute__(exception, name)  # `__getattr__` may supply a default.
        except AttributeError:
            continue
        # A user-defined property can raise anything.
        except Exception:  # noqa: BLE001
            value = _UNREADABLE
        if type(value) not in (types.MethodType, types.BuiltinMethodType):
            values[name] = value
    return values


def _read_attributes(exception: BaseException) -> dict[str, object]:
    values = vars(exception) | _read_members(exception, _list_class_attributes(type(exception)))
    if isinstance(exception, AttributeError) and values.get("obj") is not None:
        values["obj"] = _UNREADABLE  # Python has put it there, so nobody has considered whether it is secret.
    if isinstance(exception, BaseExceptionGroup):  # The members are recorded on their own.
        values = {name: value for name, value in values.items() if name not in ("args", "exceptions")}
    return {name: value for name, value in values.items() if is_attribute_name(name)}


def _list_class_attributes(cls: type) -> Iterator[str]:
    """Name the attributes outside `__dict__` for which the caller cannot rely on its own copy of the class."""
    members = [item for base in cls.__mro__ for item in vars(base).items() if is_attribute_name(item[0])]
    definitions = Counter(name for name, _ in members)
    for name, member in members:
        # A caller that lacks the subclass would see the default that it overrides.
        is_overridden = definitions[name] > 1 and not hasattr(type(member), "__get__") and not name.startswith("_abc_")
        if is_overridden or name in SHARED_NAMES or type(member) in STORAGE_DESCRIPTORS:
            yield name


def _list_properties(cls: type) -> list[str]:
    """Name the public properties of a class. A `cached_property` is left out, because it is likely to be expensive."""
    members = {name: member for base in reversed(cls.__mro__) for name, member in vars(base).items()}
    names = [name for name, member in members.items() if type(member) is property]
    return [name for name in names if is_attribute_name(name) and not name.startswith("_")]


def is_attribute_name(name: object) -> bool:
    return type(name) is str and name.isidentifier() and len(name) <= NAME_MAX and not name.startswith("__")


def _encode(value: Any, limit_bytes: int) -> bytes:
    """Return the JSON text of a value, or b"" if it has none within the limit."""
    try:
        cls = type(value)
        if issubclass(cls, enum.Enum) and _is_plain(value.value, limit_bytes):
            member = {TAG: "enum", "class": name_class(cls), "value": encode_untyped(value.value)}
            return encode_json(member | {"importable": is_importable(cls)})
        text = encode_json(encode_untyped(value)) if _is_plain(value, limit_bytes) else b""
    except (ConversionError, ValueError, OverflowError):
        return b""
    return text if len(text) <= limit_bytes else b""


def _is_plain(value: object, limit: int) -> bool:
    """Check the types and the depth of a value, and give up on a large one early. This evaluates no lazy object."""
    level = [value]
    for _ in range(DEPTH_MAX):
        if not _PLAIN_TYPES.issuperset(map(type, level)):
            return False
        sized: list[Any] = [each for each in level if type(each) in _SIZED_TYPES]
        limit -= sum(map(len, sized))
        if limit < 0 or not sized:
            return limit >= 0
        level = [item for each in sized if type(each) not in (str, bytes) for item in each]
        level += [item for each in sized if type(each) is dict for item in each.values()]
    return False


def _encode_validation_details(exception: Any, limit_bytes: int) -> bytes:
    """Encode Pydantic's list of errors, without the inputs that are hidden, not plain or too large."""
    try:
        details = exception.errors()
        hides_input = "input_value=" not in str(exception)
    # A subclass can raise anything.
    except Exception:  # noqa: BLE001
        return b""
    for detail in details:
        if hides_input or not _encode(detail.get("input"), limit_bytes):
            detail.pop("input", None)
        if "ctx" in detail:  # It holds the exception of a validator, which Pydantic's own JSON also shows as text.
            detail["ctx"] = {name: _to_plain_or_text(value, limit_bytes) for name, value in detail["ctx"].items()}
    without_inputs = [{name: value for name, value in detail.items() if name != "input"} for detail in details]
    return _encode(details, limit_bytes) or _encode(without_inputs, limit_bytes)


def _to_plain_or_text(value: object, limit_bytes: int) -> object:
    return value if _encode([value], limit_bytes) else str(value)


def decode_attributes(attributes: Mapping[str, Any]) -> dict[str, Any]:
    """Return the values of the attributes, without those that this process cannot restore."""
    values = {}
    for name, data in attributes.items():
        if is_attribute_name(name) or name == VALIDATION_DETAILS:
            with contextlib.suppress(ConversionError, RecursionError):
                values[name] = _decode_member(data) if get_tag(data) == "enum" else decode_untyped(data)
    return values


def _find_enum_of(data: Mapping[str, Any]) -> type[enum.Enum] | None:
    return find_enum(str(data.get("class")), was_importable=bool(data.get("importable")))


def _decode_member(data: Mapping[str, Any]) -> enum.Enum:
    cls = _find_enum_of(data)
    value = decode_untyped(data.get("value"))
    for member in () if cls is None else cls.__members__.values():
        if member.value == value:
            return member
    if cls is not None and issubclass(cls, enum.Flag):
        with contextlib.suppress(ValueError, TypeError):
            return cls(value)
    raise ConversionError("this process does not have the member of the enumeration")


def describe_changed_attribute(attributes: Mapping[str, Any], *, was_raised_here: bool) -> str:
    """Describe an attribute whose enumeration has lost its member or was removed, or return ""."""
    members = {name: data for name, data in attributes.items() if get_tag(data) == "enum"}
    for name in sorted(members.keys() - decode_attributes(members).keys()):
        cls = str(members[name].get("class"))
        has_left = members[name].get("importable") and is_gone(cls, was_raised_here=was_raised_here)
        if has_left or _find_enum_of(members[name]) is not None:
            return f"the value of its attribute `{name}` is no longer a member of {cls}"
    return ""
