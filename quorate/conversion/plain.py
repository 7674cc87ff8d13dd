"""Plain JSON values, which need no conversion.

Invariant: an error names the location and type of a value but never shows the value, because errors are logged.
"""

import math
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final, Self

import msgspec

from quorate.conversion.references import Placeholder, Reference
from quorate.errors import QuorateError

NoneType = type(None)
SCALARS: Final[frozenset[type]] = frozenset({str, int, bool, NoneType})
"""The types of which every value is valid JSON. `float` is missing because of NaN and infinity."""
JSON_NAMES: Final[dict[type, str]] = {
    str: "a string",
    int: "an integer",
    bool: "a boolean",
    NoneType: "null",
    float: "a floating-point number",
    msgspec.Raw: "a floating-point number",
    list: "an array",
    dict: "an object",
}
NAME_MAX: Final = 100
TAG: Final = "$quorate"
"""The key that names the type of a value that has no annotation and is not plain JSON."""
_ADVICE: Final = "convert it first, for example with msgspec.to_builtins"
_STRINGS: Final = frozenset({str})
_OBJECTS: Final = frozenset({dict})
_DOLLAR: Final = ord("$")
_TO_BUILTIN: Final[dict[type, Callable[[Any], Any]]] = {
    # Like `json`, call `items`. A dictionary of form fields stores lists, but presents one value for each name.
    dict: lambda value: dict(value.items()),
    list: list,
    tuple: tuple,
    set: set,
    frozenset: frozenset,
    # `str(value)` would call the subclass, and return the name of an enum member instead of its value.
    str: str.__str__,
    int: int.__index__,
    float: float.__float__,
}
_needs_exact_types = ContextVar("quorate_needs_exact_types", default=False)

Tagger = Callable[[Any, bool], Any]
"""Returns the JSON form of a value that is not plain JSON. The flag says whether it may contain handles."""

encode_json = msgspec.json.Encoder().encode


class ConversionError(QuorateError, TypeError):
    """A value does not match its annotation, or would change on its way through JSON.

    Attributes:
        problem: What is wrong with the value.
        path: Location of the value, such as `.order.lines[2]`.
    """

    def __init__(self, problem: str, path: str = "") -> None:
        super().__init__(problem, path)
        self.problem = problem
        self.path = path

    def inside(self, step: str | int) -> Self:
        """Return this error as the enclosing container reports it, given the value's key or index."""
        return type(self)(self.problem, format_step(step) + self.path)

    def __str__(self) -> str:
        return f"{self.path.removeprefix('.')}: {self.problem}" if self.path else self.problem


class UntypedValueError(ConversionError):
    """A value that is not plain JSON has no annotation that could restore it."""


class NumberOutOfRangeError(msgspec.DecodeError):
    """A JSON number is too large for a float."""


def format_step(step: str | int) -> str:
    return f"[{step}]" if isinstance(step, int) else f".{step[:NAME_MAX]}"


def has_marker(data: bytes, marker: bytes) -> bool:
    """Return whether data contains a marker that has a dollar sign, as all reserved keys do.

    Most large values have no dollar sign, and a search for one byte is 20 times as fast as a search for several.
    """
    return _DOLLAR in data and marker in data


def get_tag(data: object) -> str:
    """Return the kind of a tagged object, such as "uuid", or an empty string for any other data."""
    return kind if type(data) is dict and type(kind := data.get(TAG)) is str else ""


def describe_json(data: object) -> str:
    if kind := get_tag(data):
        return f"a tagged {kind[:20]}"
    return JSON_NAMES.get(type(data), type(data).__name__)


def unwrap_numpy(value: Any) -> Any:
    """Return the Python equivalent of a NumPy boolean, number or string, and any other value unchanged."""
    numpy = sys.modules.get("numpy")
    if numpy is not None and isinstance(value, numpy.generic) and value.dtype.kind in "biufU":
        return value.item()
    return value


@contextmanager
def exact_types() -> Iterator[None]:
    """Reject the subclasses of built-in types that no annotation covers, for a caller that must preserve them."""
    token = _needs_exact_types.set(True)
    try:
        yield
    finally:
        _needs_exact_types.reset(token)


def to_builtin(value: Any) -> Any:
    """Convert an instance of a subclass of a built-in type, such as a `Counter`. Return any other value unchanged."""
    cls = type(value)
    if cls in _TO_BUILTIN or cls is bool or _needs_exact_types.get():
        return value
    return next((convert(value) for base, convert in _TO_BUILTIN.items() if issubclass(cls, base)), value)


def check_finite(value: float) -> float:
    if not math.isfinite(value):
        raise ConversionError("JSON cannot represent NaN or infinity; use None or a Decimal instead")
    return value


def to_plain(value: Any, references: bool = False, tag: Tagger | None = None) -> Any:
    """Return a value as JSON data, or raise `ConversionError`.

    With `references`, it may contain handles. Without `tag`, it must be plain JSON.
    """
    kind = type(value)
    if kind is dict:
        return _to_plain_object(value, references, tag)
    if kind is list:
        if SCALARS.issuperset(map(type, value)):
            return value.copy()
        is_table = _OBJECTS.issuperset(map(type, value))
        return convert_items(_to_plain_object if is_table else to_plain, value, references, tag)
    if kind in SCALARS or kind is msgspec.Raw:
        return value
    if kind is float:
        return check_finite(value)
    if isinstance(value, Placeholder | Reference):
        if not references:
            raise ConversionError("a handle can only be an argument of a task; use its `id` or its result instead")
        return value if isinstance(value, Reference) else Reference({"$result": value.id})
    if type(unwrapped := unwrap_numpy(value)) is not kind:
        return to_plain(unwrapped)
    if (builtin := to_builtin(value)) is not value:
        return to_plain(builtin, references, tag)
    if tag is None:
        raise UntypedValueError(f"a value of type {kind.__name__} is not plain JSON and would not keep its type")
    return tag(value, references)


def _to_plain_object(value: dict[Any, Any], references: bool, tag: Tagger | None) -> Any:
    has_string_keys = _STRINGS.issuperset(map(type, value))
    if tag is not None and (TAG in value or not has_string_keys):
        return tag(value, references)
    data = value.copy() if has_string_keys else {_to_plain_key(key): item for key, item in value.items()}
    for name, item in data.items():
        kind = type(item)
        if kind in SCALARS or (kind is float and math.isfinite(item)):
            continue
        try:
            data[name] = to_plain(item, references, tag)
        except ConversionError as error:
            raise error.inside(name) from None
    return data


def _to_plain_key(key: object) -> str:
    name = to_builtin(unwrap_numpy(key))
    if type(name) is not str:
        raise UntypedValueError(f"a key of type {type(key).__name__} is not plain JSON and would become a string")
    return name


def convert_items(convert: Callable[..., Any], items: Iterable[Any], *args: object) -> list[Any]:
    """Return `convert(item, *args)` for each item, and add the item's index to an error."""
    converted: list[Any] = []
    try:
        for item in items:
            converted.append(convert(item, *args))  # noqa: PERF401 - the error needs the index
    except ConversionError as error:
        raise error.inside(len(converted)) from None
    return converted


def convert_named(name: str, convert: Callable[..., Any], *args: object, advice: str = _ADVICE) -> Any:
    """Return `convert(*args)`. An error calls the value `name`, and ends with `advice` if its type is unsupported."""
    try:
        return convert(*args)
    except UntypedValueError as error:
        raise ConversionError(f"{error.problem}; {advice}", name + error.path) from None
    except ConversionError as error:
        raise ConversionError(error.problem, name + error.path) from error.__cause__
    except RecursionError:
        raise ConversionError("the value is nested too deeply or contains itself", name) from None


def parse_exact_number(text: str) -> float | msgspec.Raw:
    """Parse a JSON number, but keep its text if a float would lose digits that a `Decimal` parameter needs."""
    number = float(text)
    if math.isinf(number):
        raise NumberOutOfRangeError("Number out of range")
    return number if repr(number) == text else msgspec.Raw(text.encode())


decode_exact = msgspec.json.Decoder(float_hook=parse_exact_number).decode


def round_numbers(data: Any) -> Any:
    """Replace the exact numbers in the output of `decode_exact` with floats."""
    return data if type(data) in SCALARS else msgspec.json.decode(encode_json(data))
