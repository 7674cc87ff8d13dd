"""Build the codec for an annotation."""

import collections
import enum
import sys
import types
import typing
from collections import abc
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, TypeVar

import msgspec

from quorate.conversion.annotations import Scope, UnresolvedNameError, UnsupportedTypeError
from quorate.conversion.codec import REGISTERED, Codec, RecursiveCodec, UnusableCodec
from quorate.conversion.containers import CollectionCodec, Field, MappingCodec, RecordCodec, TupleCodec, UnionCodec
from quorate.conversion.copying import is_mutable
from quorate.conversion.extensions import ConstrainedCodec, PathCodec, PydanticCodec, uses_pydantic
from quorate.conversion.formats import FORMATS
from quorate.conversion.plain import SCALARS, NoneType
from quorate.conversion.pydantic_schemas import is_table
from quorate.conversion.records import RecordReader, find_reader
from quorate.conversion.scalars import (
    ChoiceCodec,
    FloatCodec,
    FormatCodec,
    OpenEnumCodec,
    PrimitiveCodec,
    SubclassCodec,
    enum_to_json,
)
from quorate.conversion.untyped import FORMAT_CODECS, AnyCodec

Bindings = Mapping[Any, Codec]
"""The codecs of the type variables of the enclosing generic class or alias."""

_SCALARS: Final[dict[Any, Codec]] = {
    **{FORMATS[kind].cls: codec for kind, codec in FORMAT_CODECS.items()},
    bytearray: FormatCodec("bytes", bytearray),
    str: PrimitiveCodec(str, "str"),
    int: PrimitiveCodec(int, "int"),
    bool: PrimitiveCodec(bool, "bool"),
    NoneType: PrimitiveCodec(NoneType, "null"),
    float: FloatCodec(),
}
_COLLECTIONS: Final[dict[Any, Callable[[list[Any]], Any]]] = {
    **dict.fromkeys((list, abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable), list),
    **dict.fromkeys((set, abc.Set, abc.MutableSet), set),
    frozenset: frozenset,
    collections.deque: collections.deque,
}
_MAPPINGS: Final[dict[Any, Callable[[dict[Any, Any]], Any]]] = {
    **dict.fromkeys((dict, abc.Mapping, abc.MutableMapping), dict),
    collections.OrderedDict: collections.OrderedDict,
    collections.Counter: collections.Counter,
}
_PLAIN: Final = {*SCALARS, *_MAPPINGS, *[cls for cls, build in _COLLECTIONS.items() if build is list]}
_UNTYPED: Final = (Any, object, abc.Hashable, typing.NoReturn, typing.Never)
_QUALIFIERS: Final = frozenset({"Final", "Required", "NotRequired", "ReadOnly"})
NESTING_MAX: Final = 40
"""Limit for nested definitions, which stops a generic class that contains itself with ever larger type arguments."""


class Compiler:
    """Builds the codecs for the annotations of one handler.

    Attributes:
        needs_exact_numbers: Whether a codec needs the digits of JSON numbers that a float cannot hold.
        has_typed_values: Whether a codec creates values that are not plain JSON, such as records or decimals.
        untyped: The codec for values without an annotation.
        records: The codecs that have been built for records and for Pydantic's types.
        custom_uses: How often an annotation has used a type that a function of the application encodes.
    """

    def __init__(self) -> None:
        self.needs_exact_numbers = False
        self.has_typed_values = False
        self.untyped = AnyCodec(lambda: self.needs_exact_numbers)
        self.records: list[Codec] = []
        self._definitions: dict[Any, Codec] = {}
        self.custom_uses = 0
        self._custom_definitions: set[Any] = set()
        self._depth = 0

    def compile(self, annotation: Any, scope: Scope, bindings: Bindings) -> Codec:
        """Return the codec for an evaluated annotation, or raise `UnsupportedTypeError`."""
        if any(annotation is untyped for untyped in _UNTYPED):
            return self.untyped
        if isinstance(annotation, str | typing.ForwardRef):
            name = annotation if isinstance(annotation, str) else annotation.__forward_arg__
            return self._define((name, scope), lambda: self.compile(scope.evaluate(annotation), scope, bindings))
        if isinstance(annotation, TypeVar):
            options = annotation.__constraints__ or (annotation.__bound__ or Any,)
            return bindings.get(annotation) or self._compile_union(options, scope, bindings)
        if isinstance(annotation, typing.NewType):
            return self.compile(annotation.__supertype__, scope, bindings)
        if annotation is None or annotation is typing.LiteralString:
            return _SCALARS[NoneType if annotation is None else str]
        return self._compile_generic(annotation, scope, bindings)

    def compile_with_default(self, annotation: Any, default: Any, scope: Scope, bindings: Bindings) -> Codec:
        """Like `compile`, but also accept None if that is the default, as in `x: int = None`."""
        codec = self.compile(annotation, scope, bindings)
        return UnionCodec([codec, _SCALARS[NoneType]]) if default is None and NoneType not in codec.unchanged else codec

    def _compile_generic(self, annotation: Any, scope: Scope, bindings: Bindings) -> Codec:
        origin = typing.get_origin(annotation) or annotation
        args = typing.get_args(annotation)
        if origin is typing.Annotated:
            return self._compile_annotated(annotation, scope, bindings)
        if origin is typing.Union or origin is types.UnionType:
            models = [arg for arg in args if arg is not NoneType]
            if len(models) > 1 and all(uses_pydantic(arg) and arg not in REGISTERED for arg in models):
                # Models ignore unknown fields, so the first match can be wrong. Pydantic chooses the best one.
                return self._compile_pydantic(annotation)
            return self._compile_union(args, scope, bindings)
        if origin is typing.Literal:
            return _compile_choices(repr(annotation).removeprefix("typing."), args)
        if getattr(origin, "_name", None) in _QUALIFIERS:
            return self.compile(args[0] if args else Any, scope, bindings)
        if type(origin).__name__ == "TypeAliasType":
            return self._compile_alias(origin, args, scope, bindings)
        if not isinstance(origin, type):
            raise _unsupported(annotation)
        if origin.__module__ == "freezegun.api":  # It replaces `datetime` and `date` in every module during a test.
            return self.compile(origin.__bases__[0], scope, bindings)
        self.has_typed_values |= origin not in _PLAIN and not issubclass(origin, dict)
        if origin in REGISTERED:
            self.custom_uses += 1
            return REGISTERED[origin]
        if uses_pydantic(origin):
            return self._compile_pydantic(annotation)
        if is_table(origin):
            raise UnsupportedTypeError(
                f"{origin.__qualname__} is mapped by SQLAlchemy, and its instances belong to a session; pass the "
                "primary key and load the row in the handler, or call quorate.register_type before declaring it"
            )
        return self._compile_class(origin, annotation, scope, bindings)

    def _compile_annotated(self, annotation: Any, scope: Scope, bindings: Bindings) -> Codec:
        base, *metadata = typing.get_args(annotation)
        if any(map(uses_pydantic, metadata)):
            return self._compile_pydantic(annotation)
        codec = self.compile(base, scope, bindings)
        constraints = [item for item in metadata if isinstance(item, msgspec.Meta)]
        return ConstrainedCodec(codec, constraints) if constraints else codec

    def _compile_pydantic(self, annotation: Any) -> Codec:
        self.needs_exact_numbers = True
        self.has_typed_values |= (
            typing.get_origin(annotation) is not typing.Annotated or annotation.__origin__ not in SCALARS
        )
        try:
            codec = PydanticCodec(annotation)
        # Building a schema runs the model's own code.
        except Exception as error:  # noqa: BLE001
            raise UnsupportedTypeError(f"Pydantic cannot convert {annotation!r}: {error}") from None
        self.records.append(codec)
        self.custom_uses += bool(codec.serialized_fields)
        return codec

    def _compile_union(self, members: Sequence[Any], scope: Scope, bindings: Bindings) -> Codec:
        """Compile the supported members, so that `str | os.PathLike` still accepts strings."""
        codecs = []
        errors = []
        for member in members:
            try:
                if member is not msgspec.UnsetType:
                    codecs.append(self.compile(member, scope, bindings))
            except UnresolvedNameError:
                raise
            except UnsupportedTypeError as error:
                errors.append(error)
        if errors and all(codec is _SCALARS[NoneType] for codec in codecs):
            raise errors[0]
        return codecs[0] if len(codecs) == 1 else UnionCodec(codecs)

    def _compile_alias(self, alias: Any, args: tuple[Any, ...], scope: Scope, bindings: Bindings) -> Codec:
        codecs = tuple(self.compile(arg, scope, bindings) for arg in args)
        try:
            value = alias.__value__
        except NameError as error:
            raise UnresolvedNameError(f"the alias {alias.__name__} cannot be evaluated: {error}") from None
        inner = dict(zip(alias.__type_params__, codecs, strict=False))
        return self._define((alias, codecs), lambda: self.compile(value, scope, inner))

    def _compile_class(self, cls: type, annotation: Any, scope: Scope, bindings: Bindings) -> Codec:
        reader = find_reader(cls)
        args = typing.get_args(annotation)
        if reader is None and cls is not tuple and cls not in _COLLECTIONS and cls not in _MAPPINGS:
            return self._compile_scalar(cls)
        codecs = [self.compile(arg, scope, bindings) for arg in args if arg is not ...]
        first, second = (*codecs, self.untyped, self.untyped)[:2]
        if reader is not None:
            return self._define((cls, *codecs), lambda: self._compile_record(cls, reader, codecs, scope))
        if cls in _MAPPINGS:
            self.has_typed_values |= str not in first.unchanged
            return MappingCodec(cls.__name__, _MAPPINGS[cls], first, second)
        if cls in _COLLECTIONS:
            return CollectionCodec(cls, _COLLECTIONS[cls], first)
        # `tuple[()]` has empty `__args__`, whereas a bare `tuple` has none.
        is_variadic = ... in args or not hasattr(annotation, "__args__")
        return CollectionCodec(tuple, tuple, first) if is_variadic else TupleCodec(codecs)

    def _compile_record(self, cls: type, reader: RecordReader, codecs: Sequence[Codec], outer: Scope) -> Codec:
        scope = outer.enter_class(cls)
        hints = scope.evaluate_fields(cls)
        bindings = dict(zip(getattr(cls, "__parameters__", ()), codecs, strict=False))
        for base in (base for parent in cls.__mro__ for base in vars(parent).get("__orig_bases__", ())):
            variables = getattr(typing.get_origin(base), "__parameters__", ())
            for variable, arg in zip(variables, typing.get_args(base), strict=False):
                bindings.setdefault(variable, self.compile(arg, scope, bindings))

        def compile_field(name: str, default: Any, required: bool) -> Field:
            try:
                codec = self.compile_with_default(hints.get(name, Any), default, scope, bindings)
            except UnsupportedTypeError as error:
                raise type(error)(f"field {cls.__name__}.{name}: {error}") from None
            return Field(name, name, codec, required, mutable_default=default if is_mutable(default) else None)

        codec = RecordCodec(cls.__name__, reader(cls, hints, compile_field))
        self.records.append(codec)
        return codec

    def _define(self, key: Any, build: Callable[[], Codec]) -> Codec:
        """Compile a named type once, even if it refers to itself."""
        if key in self._definitions:
            self.custom_uses += key in self._custom_definitions
            return self._definitions[key]
        if self._depth == NESTING_MAX:
            raise UnsupportedTypeError(f"the type is nested more than {NESTING_MAX} levels deep")
        placeholder = self._definitions[key] = RecursiveCodec()
        custom_uses = self.custom_uses
        self._depth += 1
        try:
            placeholder.target = self._definitions[key] = build()
        except UnsupportedTypeError:
            del self._definitions[key]
            raise
        finally:
            self._depth -= 1
        if self.custom_uses > custom_uses:
            self._custom_definitions.add(key)
        return placeholder.target

    def _compile_scalar(self, cls: type) -> Codec:
        if cls in _SCALARS:
            self.needs_exact_numbers |= cls is FORMATS["decimal"].cls
            return _SCALARS[cls]
        if issubclass(cls, enum.Enum):
            is_open = any("_missing_" in vars(base) for base in cls.__mro__ if base is not enum.Enum)
            return OpenEnumCodec(cls) if is_open else _compile_choices(cls.__name__, list(cls))
        pathlib = sys.modules.get("pathlib")
        if pathlib is not None and issubclass(cls, pathlib.PurePath):
            return PathCodec(cls, str, cls)
        if cls.__module__ == "numpy":
            return _compile_numpy(cls)
        for base in (str, int, float):
            if issubclass(cls, base):
                return SubclassCodec(cls, _SCALARS[base])
        raise _unsupported(cls)


def make_unusable(error: UnsupportedTypeError, default: Any) -> Codec:
    """Return the codec of a parameter that only its default value can fill."""
    codec = UnusableCodec(str(error))
    return UnionCodec([codec, _SCALARS[NoneType]]) if default is None else codec


def _compile_choices(name: str, values: Sequence[Any]) -> Codec:
    choices = [(value, enum_to_json(value) if isinstance(value, enum.Enum) else value) for value in values]
    forms = [(type(data), data) for _, data in choices]
    if not forms or any(kind not in SCALARS for kind, _ in forms) or len(set(forms)) != len(forms):
        raise UnsupportedTypeError(f"{name} needs at least one value, and a distinct JSON form for each value")
    if any(value is None for value in values):
        return UnionCodec([ChoiceCodec(name, choices), _SCALARS[NoneType]])
    return ChoiceCodec(name, choices)


def _compile_numpy(cls: type) -> Codec:
    numpy = sys.modules["numpy"]
    for abstract, base in ((numpy.bool_, bool), (numpy.integer, int), (numpy.floating, float), (numpy.str_, str)):
        if issubclass(cls, abstract) and cls is not numpy.timedelta64:
            is_concrete = cls in numpy.sctypeDict.values()
            return SubclassCodec(cls if is_concrete else numpy.dtype(base).type, _SCALARS[base])
    raise _unsupported(cls)


def _unsupported(annotation: Any) -> UnsupportedTypeError:
    name = annotation.__qualname__ if isinstance(annotation, type) else repr(annotation)
    return UnsupportedTypeError(
        f"the type {name} cannot be converted to JSON; use a supported type such as a dataclass or an ID, or call "
        "quorate.register_type before declaring the handler"
    )
