"""Codecs that delegate to other code: registered functions, Pydantic and msgspec's constraints."""

# ruff: noqa: ARG002 - delegated values cannot contain references

import contextlib
import functools
import inspect
import sys
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from hashlib import blake2b
from typing import Annotated, Any, TypeVar

import msgspec

from quorate.conversion.blobs import INLINE_BYTES
from quorate.conversion.codec import (
    REGISTERED,
    Codec,
    SchemaBuilder,
    call_user_code,
    find_change,
    has_record,
    list_parts,
)
from quorate.conversion.plain import (
    SCALARS,
    ConversionError,
    convert_named,
    encode_json,
    format_step,
    get_tag,
    round_numbers,
)
from quorate.conversion.pydantic_schemas import (
    find_serialized_fields,
    has_tables,
    is_table,
    make_lenient,
    outline_schema,
    read_traits,
    validate_tables,
)
from quorate.conversion.restoration import (
    UNSET_KEY,
    RecordTraits,
    Restoration,
    check_contained,
    find_restoration,
    normalize,
    remove_keys,
)
from quorate.conversion.schema import ANY, TypeNode
from quorate.conversion.untyped import TAG_BYTES, decode_untyped, encode_untyped

T = TypeVar("T")


class CustomCodec(Codec):
    """Converts a class with a pair of functions."""

    def __init__(self, cls: type, encode: Callable[[Any], Any], decode: Callable[[Any], Any]) -> None:
        self.name = cls.__name__
        self._cls = cls
        self._to_json = encode
        self._from_json = decode

    def _encode(self, value: Any, references: bool) -> Any:
        if not isinstance(value, self._cls):
            raise self._wrong_value(value)
        advice = f"the `encode` function registered for {self.name} must return plain JSON"
        data = convert_named("", encode_untyped, call_user_code(self.name, self._to_json, value), advice=advice)
        if type(value) is not self._cls and type(self.decode(data)) is not type(value):
            raise ConversionError(f"an instance of the subclass {type(value).__name__} would not keep its type")
        return data

    def decode(self, data: Any) -> Any:
        value = decode_untyped(round_numbers(data))
        if get_tag(data) and type(value) is self._cls:
            return value  # A caller that does not know the annotation has sent a type whose conversion was replaced.
        return call_user_code(self.name, self._from_json, value)


class PathCodec(CustomCodec):
    """Converts a path, whose JSON form is known to be a string."""

    json_types = frozenset[type]({str})
    kind = "str"


def register_type(cls: type[T], *, encode: Callable[[T], Any], decode: Callable[[Any], T]) -> None:
    """Allow a class in the annotations of handlers, or replace its built-in conversion.

    Call this function before the handlers that use the class are declared, in a module that both clients and workers
    import.

    Args:
        cls: The class. Its subclasses need their own registration.
        encode: Function that converts an instance to plain JSON data.
        decode: Function that restores an instance from that data. It should raise an exception for invalid data.

    Raises:
        TypeError: `cls` is not a class, or a function is not callable.
    """
    arguments: tuple[object, ...] = (cls, encode, decode)
    if not isinstance(arguments[0], type) or not all(map(callable, arguments)):
        raise TypeError(f"register_type: got {cls!r}, {encode!r} and {decode!r}, expected a class and two functions")
    REGISTERED[cls] = CustomCodec(cls, encode, decode)


class ConstrainedCodec(Codec):
    """Applies the `msgspec.Meta` constraints of an `Annotated` type."""

    def __init__(self, base: Codec, constraints: Sequence[msgspec.Meta]) -> None:
        self.name = base.name
        self.json_types = base.json_types
        self._base = base
        self._constraints = tuple(constraints)

    def _encode(self, value: Any, references: bool) -> Any:
        data = self._base.encode(value, references)
        if not references or b'"$result' not in encode_json(data):
            self.decode(data)
        return data

    def decode(self, data: Any) -> Any:
        value = self._base.decode(data)
        if value is not None:
            try:
                msgspec.convert(value, Annotated[(type(value), *self._constraints)])
            except (msgspec.ValidationError, TypeError) as error:
                raise ConversionError(str(error)) from None
        return value

    def describe(self, builder: SchemaBuilder) -> TypeNode | None:
        return self._base.describe(builder)


def uses_pydantic(annotation: object) -> bool:
    """Return whether a class or an item of `Annotated` metadata needs Pydantic, without importing Pydantic."""
    has_schema = hasattr(annotation, "__get_pydantic_core_schema__") or hasattr(annotation, "__pydantic_validator__")
    package = type(annotation).__module__.partition(".")[0]
    return "pydantic" in sys.modules and (has_schema or package in ("pydantic", "annotated_types"))


def _find_unset(value: Any) -> dict[str, Any]:
    """Return a tree with True for each field that is missing from the `model_fields_set` of a model in the value."""
    given = getattr(value, "__pydantic_fields_set__", None)
    unset: dict[str, Any] = {}
    for key, part in (list_parts(value) or {}).items():
        if given is not None and key not in given and key in vars(value):
            unset[str(key)] = True
        elif type(part) not in SCALARS and (inner := _find_unset(part)):
            unset[str(key)] = inner
    return unset


def _mark_unset(value: Any, unset: object) -> None:
    """Apply the output of `_find_unset`, so that `model_dump(exclude_unset=True)` omits the same fields as before."""
    if not isinstance(unset, dict):
        return
    for key, part in (list_parts(value) or {}).items():
        inner = unset.get(str(key))
        if inner is True:
            getattr(value, "__pydantic_fields_set__", set()).discard(key)
        else:
            _mark_unset(part, inner)


def _has_binary(value: Any) -> bool:
    """Return whether a value contains `bytes` that do not suit Pydantic's JSON, which writes them as UTF-8 text."""
    if isinstance(value, bytes):
        return len(value) >= INLINE_BYTES or value.decode(errors="ignore").encode() != value
    return any(_has_binary(part) for part in (list_parts(value) or {}).values() if type(part) not in SCALARS)


def _keep_bytes(data: Any) -> Any:
    """Convert the output of Pydantic's `dump_python` to JSON data, except for its `bytes`."""
    if isinstance(data, dict):
        return {key: _keep_bytes(item) for key, item in data.items()}
    if isinstance(data, list | tuple):
        return [_keep_bytes(item) for item in data]
    return data if isinstance(data, bytes) else sys.modules["pydantic_core"].to_jsonable_python(data)


def _sort_sets(value: Any, data: Any) -> None:
    """Sort the lists in `data` that Pydantic has made of the value's sets, whose order differs between processes."""
    if type(data) in SCALARS:
        return
    pairs: Iterable[tuple[Any, Any]] = ()
    if getattr(value, "__pydantic_root_model__", False):
        pairs = [(value.root, data)]
    elif isinstance(value, Collection) and isinstance(data, list | dict) and len(value) == len(data):
        parts = value.values() if isinstance(value, Mapping) else value
        pairs = zip(parts, data.values() if isinstance(data, dict) else data, strict=False)
    elif isinstance(data, dict):
        # Before Pydantic 2.10, only a dataclass has `__pydantic_fields__`.
        is_model = hasattr(value, "__pydantic_fields_set__")
        fields = getattr(type(value), "model_fields" if is_model else "__pydantic_fields__", {})
        aliases = {name: field.serialization_alias or field.alias for name, field in fields.items()}
        pairs = [(part, data.get(aliases.get(key), data.get(key))) for key, part in (list_parts(value) or {}).items()]
    for part, item in pairs:
        _sort_sets(part, item)
    if isinstance(value, set | frozenset) and isinstance(data, list):
        data.sort(key=encode_json)


def _load_columns(value: Any) -> None:
    """Load the columns that a commit has expired in the SQLModel tables of a value. Pydantic would omit them."""
    if not is_table(type(value)):
        for part in (list_parts(value) or {}).values():
            if type(part) not in SCALARS:
                _load_columns(part)
        return
    for name in getattr(value, "__sqlmodel_relationships__", ()):
        if vars(value).get(name) and not sys.modules["sqlalchemy"].inspect(value).has_identity:
            problem = f"the relationship {name!r} of this unsaved {type(value).__name__} would be lost"
            raise ConversionError(f"{problem}; save the rows first, or use a model without `table=True`")
    for name in type(value).model_fields:
        try:
            getattr(value, name)
        except sys.modules["sqlalchemy.exc"].SQLAlchemyError:
            raise ConversionError(
                f"the column {name!r} of this {type(value).__name__} has expired and cannot be loaded; call "
                "`session.refresh` on it before the session ends, or use its ID instead"
            ) from None


class PydanticCodec(Codec):
    """Converts a type with Pydantic 2, so that its validators, aliases and serializers apply."""

    def __init__(self, annotation: Any) -> None:
        self.name = getattr(annotation, "__name__", "value")
        self._annotation = annotation
        self._adapter = sys.modules["pydantic"].TypeAdapter(annotation)
        # Since version 2.11, Pydantic can accept the names of fields in addition to their aliases.
        parameters = inspect.signature(self._adapter.validate_json).parameters
        self._options = {"by_name": True} if "by_name" in parameters else {}

    def _encode(self, value: Any, references: bool) -> Any:
        if self._has_tables:
            _load_columns(value)
        data = self._serialize(value, functools.partial(self._check_round_trip, value))
        # Only arguments allow references. A result gets no extra key, because other programs read its JSON form.
        if references and type(data) is dict and (unset := _find_unset(value)):
            data[UNSET_KEY] = unset
        return data

    def _serialize(self, value: Any, check: Callable[[Any], None]) -> Any:
        """Return the first JSON form of a value for which `check` does not raise `ConversionError`."""
        errors = []
        for keeps_bytes in (True, False) if _has_binary(value) else (False,):
            # A model whose aliases apply only to serialization cannot read its own output.
            for by_alias in (True, False):
                try:
                    data = self._dump(value, by_alias=by_alias, keeps_bytes=keeps_bytes)
                    check(data)
                except ConversionError as error:
                    errors.append(error)
                else:
                    return data
        raise errors[0]

    def _dump(self, value: Any, *, by_alias: bool, keeps_bytes: bool) -> Any:
        dump = self._adapter.dump_python if keeps_bytes else self._adapter.dump_json
        try:
            dumped = dump(value, by_alias=by_alias, round_trip=True, warnings=False)
            data = _keep_bytes(dumped) if keeps_bytes else msgspec.json.decode(dumped)
        except (ValueError, TypeError, AttributeError):
            raise ConversionError(f"Pydantic cannot serialize this {type(value).__name__} as {self.name}") from None
        _sort_sets(value, data)
        return encode_untyped(data) if keeps_bytes or TAG_BYTES in encode_json(data) else data

    def _check_round_trip(self, value: Any, data: Any) -> None:
        if change := find_change(value, self.decode(data)):
            advice = "change the value or its annotation, or use quorate.register_type"
            problem = f"{change.problem} when Pydantic serializes and validates it as {self.name}; {advice}"
            raise ConversionError(problem, change.path)

    def decode(self, data: Any) -> Any:
        if type(data) is not dict or UNSET_KEY not in data:
            return self._validate(data)
        value = self._validate({key: item for key, item in data.items() if key != UNSET_KEY})
        _mark_unset(value, data[UNSET_KEY])
        return value

    def _validate(self, data: Any) -> Any:
        restoration = find_restoration()
        if restoration is None:
            return self._run(self._validator, data)
        try:
            return self._check_restored(self._run(self._validator, data), data, restoration)
        except ConversionError:
            if self._traits.has_validators:
                with contextlib.suppress(ConversionError):
                    return self._check_restored(self._run(self._lenient, data, strict=False), data, restoration)
            if not self.serialized_fields:
                raise
        # A serializer that encrypts or signs does not repeat its output, so only the other fields can be compared.
        return self._check_restored(self._run(self._validator, data), data, restoration, self.serialized_fields)

    def _check_restored(
        self, value: Any, data: Any, restoration: Restoration, ignored: frozenset[str] = frozenset()
    ) -> Any:
        """Return a value if it has all of the data. Pydantic drops unknown fields and coerces values silently."""

        def check(dumped: Any) -> None:
            if "" not in ignored and encode_json(dumped) != encode_json(data):
                old, new = (remove_keys(normalize(each), ignored) for each in (data, dumped))
                restoration.has_new_fields |= check_contained(old, new, self._traits)

        if restoration.is_exact:
            self._serialize(value, check)
        if self._traits.has_validators and not has_record(value):
            identity = repr(self._annotation).encode(errors="replace") + encode_json(data)
            restoration.validated.add(blake2b(identity, digest_size=16).digest())
        return value

    @functools.cached_property
    def _has_tables(self) -> bool:
        return has_tables(self._adapter.core_schema)

    @functools.cached_property
    def _validator(self) -> Any:
        if not self._has_tables:
            return self._adapter
        schema = validate_tables(dict(self._adapter.core_schema))
        return call_user_code(self.name, sys.modules["pydantic_core"].SchemaValidator, schema)

    @functools.cached_property
    def serialized_fields(self) -> frozenset[str]:
        """The fields that a function of the application serializes. "" stands for the whole value."""
        return frozenset(find_serialized_fields(dict(self._adapter.core_schema)))

    @functools.cached_property
    def _traits(self) -> RecordTraits:
        return read_traits(self._adapter.core_schema)

    def read_traits(self) -> RecordTraits:
        return self._traits

    def outline(self) -> list[Any]:
        return outline_schema(self._adapter.core_schema)

    @functools.cached_property
    def _lenient(self) -> Any:
        schema = make_lenient(dict(self._adapter.core_schema))
        return call_user_code(self.name, sys.modules["pydantic_core"].SchemaValidator, schema)

    def _run(self, validator: Any, data: Any, **options: bool) -> Any:
        text = encode_json(data)
        value = decode_untyped(round_numbers(data)) if TAG_BYTES in text else None
        try:
            if value is not None:
                return validator.validate_python(value, **self._options, **options)
            return validator.validate_json(text, **self._options, **options)
        except sys.modules["pydantic"].ValidationError as error:
            first = error.errors()[0]
            raise ConversionError(first["msg"], "".join(map(format_step, first["loc"]))) from None
        except Exception as error:
            raise ConversionError(f"not a valid {self.name}: {type(error).__name__}: {str(error)[:200]}") from error

    def describe(self, builder: SchemaBuilder) -> TypeNode | None:
        """Describe only the names of a model's fields, because Pydantic coerces the values of fields."""
        model = self._adapter.core_schema
        if not isinstance(model, dict) or model["type"] != "model" or model.get("custom_init"):
            return None
        if model["schema"]["type"] != "model-fields":
            return None
        fields = model["cls"].model_fields
        unaliased = [name for name, field in fields.items() if field.alias is None and field.validation_alias is None]
        required = tuple(name for name in unaliased if fields[name].is_required())
        if model["cls"].model_config.get("extra") == "forbid" and len(unaliased) == len(fields):
            names = (*required, *(name for name in unaliased if name not in required), UNSET_KEY)
            return TypeNode("record", (ANY,) * len(names), names, len(required))
        return TypeNode("open_record", (ANY,) * len(required), required, len(required))
