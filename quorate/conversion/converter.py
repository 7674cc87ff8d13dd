"""Convert the arguments and the result of one handler."""

import contextlib
import copy
import functools
import inspect
import sys
import typing
from collections import abc
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, NoReturn, Self

import msgspec

from quorate.conversion.annotations import Scope, UnresolvedNameError, UnsupportedTypeError
from quorate.conversion.codec import Codec, has_record
from quorate.conversion.compiler import Compiler, make_unusable
from quorate.conversion.plain import (
    ConversionError,
    UntypedValueError,
    convert_named,
    decode_exact,
    exact_types,
    to_plain,
)
from quorate.conversion.references import is_reference
from quorate.conversion.restoration import RecordTraits, merge_traits, restoring
from quorate.conversion.untyped import decode_tags

POSITIONAL_KEY = "$args"
"""Positional arguments are stored as an array, and keywords as an object. With both, this member holds the array."""

Parameter = inspect.Parameter
_ADVICE = "annotate it with its exact type, or convert it to plain JSON"


class Codecs(NamedTuple):
    """The codecs of a handler's parameters and result."""

    positional: Sequence[tuple[str, Codec]]
    named: Mapping[str, Codec]
    var_positional: Codec
    var_keyword: Codec
    result: Codec
    needs_exact_numbers: bool
    records: Sequence[Codec]
    """The codecs of the records in the parameters."""
    has_typed_result: bool
    """Whether the result needs its annotation, as a dataclass or a `Decimal` does."""
    custom: frozenset[Codec]
    """The codecs of the parameters in which a function of the application encodes a value."""


class Argument(NamedTuple):
    """One argument of a call, which is stored at `container[key]`. A positional one has its parameter's name."""

    name: str
    codec: Codec
    container: Any
    key: str | int

    @property
    def value(self) -> Any:
        return self.container[self.key]


class Converter:
    """Converts a handler's arguments and result. The conversion methods raise `ConversionError`.

    Annotations that use names which are not defined yet are evaluated on first use.

    Args:
        name: Handler name, for error messages.
        function: The handler's function.
        signature: The function's signature.
        local_names: The variables of the function or class body that declares the handler.
        compare_arguments: Whether the replay of a workflow must repeat the arguments of its calls of the handler.

    Raises:
        TypeError: A required parameter or the result has a type that cannot be converted.
    """

    compensation: Any = None
    """The handler's `SagaCompensation`, if any. It is here because a task request carries only the converter."""

    def __init__(
        self,
        name: str,
        function: Callable[..., Any],
        signature: inspect.Signature,
        local_names: Mapping[str, Any],
        *,
        compare_arguments: bool = True,
    ) -> None:
        self.name = name
        self.compare_arguments = compare_arguments
        self._signature = signature
        target = _find_definition(function)
        module = sys.modules.get(getattr(target, "__module__", ""))
        self._globals: dict[str, Any] = getattr(target, "__globals__", vars(module) if module else {})
        self._locals = {**local_names, **{item.__name__: item for item in getattr(target, "__type_params__", ())}}
        self._codecs: Codecs | None = None
        with contextlib.suppress(UnresolvedNameError):
            self._codecs = self._compile(is_final=False)
            self._locals = {}

    @property
    def codecs(self) -> Codecs:
        if self._codecs is None:
            self._codecs = self._compile(is_final=True)
        return self._codecs

    @property
    def parse(self) -> Callable[[bytes], Any]:
        """The function that parses JSON arguments. It keeps the digits of numbers if a parameter needs them."""
        return decode_exact if self.codecs.needs_exact_numbers else msgspec.json.decode

    @functools.cached_property
    def traits(self) -> RecordTraits:
        """The traits of the records in the parameters."""
        return merge_traits(codec.read_traits() for codec in self.codecs.records)

    @functools.cached_property
    def defaults(self) -> Mapping[str, Any]:
        """The JSON form of each parameter's default, if it has one."""
        codecs = dict(self.codecs.positional) | dict(self.codecs.named)
        defaults = {}
        for name, parameter in self._signature.parameters.items():
            if parameter.default is not Parameter.empty:
                with contextlib.suppress(ConversionError), restoring(), exact_types():
                    defaults[name] = convert_named(name, codecs[name].encode, parameter.default, True)
        return defaults

    def _compile(self, *, is_final: bool) -> Codecs:
        compiler = Compiler()
        scope = Scope(self._globals, self._locals, may_import=is_final)
        positional = []
        named: dict[str, Codec] = {}
        variadic: dict[object, Codec] = {}
        custom: set[Codec] = set()
        for name, parameter in self._signature.parameters.items():
            custom_uses = compiler.custom_uses
            try:
                annotation = Any if parameter.annotation is Parameter.empty else scope.evaluate(parameter.annotation)
                if isinstance(annotation, typing.ParamSpecArgs | typing.ParamSpecKwargs):
                    continue
                if parameter.kind is Parameter.VAR_KEYWORD and _is_unpacked(annotation):
                    keywords = _compile_keywords(compiler, annotation, scope)
                    named |= keywords
                    custom.update(keywords.values() if compiler.custom_uses > custom_uses else ())
                    continue
                if _is_unpacked(annotation):
                    raise UnsupportedTypeError("an unpacked tuple is not supported; annotate the type of each argument")
                codec = compiler.compile_with_default(annotation, parameter.default, scope, {})
            except UnsupportedTypeError as error:
                # A parameter with a default may exist only for direct calls, such as a clock that tests replace.
                if not is_final and (parameter.default is Parameter.empty or isinstance(error, UnresolvedNameError)):
                    self._reject(error, f"parameter {name!r}")
                codec = make_unusable(error, parameter.default)
            if parameter.kind in (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD):
                positional.append((name, codec))
            if parameter.kind in (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY):
                named[name] = codec
            variadic[parameter.kind] = codec
            if compiler.custom_uses > custom_uses:
                custom.add(codec)
        result_compiler = Compiler()
        result = self._compile_result(result_compiler, scope, is_final=is_final)
        return Codecs(
            positional,
            named,
            variadic.get(Parameter.VAR_POSITIONAL, compiler.untyped),
            variadic.get(Parameter.VAR_KEYWORD, compiler.untyped),
            result,
            compiler.needs_exact_numbers,
            compiler.records,
            result_compiler.has_typed_values and result is not result_compiler.untyped,
            frozenset(custom),
        )

    def _compile_result(self, compiler: Compiler, scope: Scope, *, is_final: bool) -> Codec:
        annotation = self._signature.return_annotation
        try:
            annotation = Any if annotation is inspect.Signature.empty else scope.evaluate(annotation)
            if typing.get_origin(annotation) in (abc.Coroutine, abc.Awaitable):
                annotation = (Any, *typing.get_args(annotation))[-1]
            return compiler.compile(annotation, scope, {})
        except UnsupportedTypeError as error:
            if not is_final:
                self._reject(error, "the result")
            # A result of a basic type needs no annotation to arrive unchanged.
            return compiler.untyped

    def _reject(self, error: UnsupportedTypeError, subject: str) -> NoReturn:
        if isinstance(error, UnresolvedNameError):
            raise error  # The annotations are evaluated again on first use.
        raise TypeError(f"{subject} of handler {self.name!r}: {error}") from None

    def encode_arguments(self, arguments: list[Any] | dict[str, Any]) -> "EncodedObject | EncodedArray":
        """Return the JSON form of positional or keyword arguments. They may contain handles."""
        if isinstance(arguments, list):
            return EncodedArray([self.encode_positional(n, value) for n, value in enumerate(arguments)], self)
        if is_reference(arguments):
            return EncodedObject(convert_named("args", to_plain, arguments), self)
        return EncodedObject({name: self.encode_keyword(name, value) for name, value in arguments.items()}, self)

    def encode_keyword(self, name: str, value: Any) -> Any:
        if name == POSITIONAL_KEY and isinstance(value, list):
            return [self.encode_positional(n, item) for n, item in enumerate(value)]
        codecs = self.codecs
        return convert_named(name, codecs.named.get(name, codecs.var_keyword).encode, value, True, advice=_ADVICE)

    def encode_positional(self, position: int, value: Any) -> Any:
        name, codec = self._find_positional(position)
        return convert_named(name, codec.encode, value, True, advice=_ADVICE)

    def decode_arguments(self, arguments: list[Any] | dict[str, Any]) -> None:
        """Replace JSON arguments in place with values of the annotated types."""
        codecs = self.codecs
        if isinstance(arguments, dict):
            for name, data in arguments.items():
                codec = codecs.named.get(name, codecs.var_keyword)
                if name == POSITIONAL_KEY and isinstance(data, list):
                    self.decode_arguments(data)
                elif type(data) not in codec.unchanged:
                    arguments[name] = convert_named(name, codec.decode, data)
            return
        for position, data in enumerate(arguments):
            name, codec = self._find_positional(position)
            arguments[position] = convert_named(name, codec.decode, data)

    def locate_arguments(self, arguments: list[Any] | dict[str, Any]) -> Iterator[Argument]:
        """Yield each of the arguments, which may be values or JSON data."""
        if isinstance(arguments, list):
            for position in range(len(arguments)):
                yield Argument(*self._find_positional(position), arguments, position)
            return
        for name, value in arguments.items():
            if name == POSITIONAL_KEY and isinstance(value, list):
                yield from self.locate_arguments(value)
            else:
                yield Argument(name, self._find_keyword(name), arguments, name)

    def locate_custom_arguments(self, arguments: Any) -> Iterator[Argument]:
        """Yield those JSON arguments that a function of the application has encoded, in whole or in part."""
        for argument in self.locate_arguments(arguments):
            if argument.codec in self.codecs.custom and type(argument.value) not in argument.codec.unchanged:
                yield argument

    def select_compared(self, arguments: Any) -> Any:
        """Return the part of a call's JSON arguments that the replay of a workflow must repeat."""
        return arguments

    def restore_results(self, arguments: Any, data: Any, kept: Any) -> None:
        """Restore the types of results, such as dataclasses, that no annotation has converted from their JSON form.

        Args:
            arguments: The decoded arguments, which are changed in place.
            data: The JSON data that they were decoded from.
            kept: The same data, with each result as `encode_or_keep` returns it.
        """
        for key in kept if isinstance(kept, dict) else range(len(kept)):
            if key == POSITIONAL_KEY and isinstance(kept[key], list):
                self.restore_results(arguments[key], data[key], kept[key])
                continue
            name, codec = self._find_positional(key) if isinstance(key, int) else (key, self._find_keyword(key))
            try:
                codec.encode(decode_tags(kept[key]), False)
            except UntypedValueError as error:
                if arguments[key] != decode_tags(data[key]):  # The annotation has converted another part.
                    advice = "it is the result of another task, so annotate the parameter with that type"
                    raise ConversionError(f"{error.problem}; {advice}", name + error.path) from None
                arguments[key] = decode_tags(kept[key])
            except ConversionError:
                continue  # The annotation asks for another type, which `decode_arguments` has checked.

    def _find_positional(self, position: int) -> tuple[str, Codec]:
        codecs = self.codecs
        if position < len(codecs.positional):
            return codecs.positional[position]
        return f"args[{position}]", codecs.var_positional

    def _find_keyword(self, name: str) -> Codec:
        return self.codecs.named.get(name, self.codecs.var_keyword)

    def encode_result(self, value: Any, *, trusts_records: bool = False) -> Any:
        """With `trusts_records`, the validators of an object, which ran at its creation, cannot reject or change it."""
        encode = functools.partial(convert_named, "result", self.codecs.result.encode, value, False, advice=_ADVICE)
        try:
            return encode()
        except ConversionError:
            if trusts_records and has_record(value):
                for is_exact in (False, True):
                    with contextlib.suppress(ConversionError), restoring(is_exact=is_exact):
                        return encode()
            raise

    def decode_result(self, data: Any) -> Any:
        """Convert a result. Its validators cannot reject it, because the handler's worker has accepted it."""
        with contextlib.suppress(ConversionError):
            return convert_named("result", self.codecs.result.decode, data)
        try:
            with restoring(is_exact=False):
                return convert_named("result", self.codecs.result.decode, data)
        except ConversionError as error:
            advice = f"the worker may run another version of {self.name}, and `info().result` has the JSON"
            raise ConversionError(f"{error.problem}; {advice}", error.path) from None


class Encoded:
    """Arguments in JSON form.

    They carry their converter, if the handler is known, so a client can decode the result even if the request that
    contains them was copied.
    """

    plain: Any
    """The type of the JSON form."""

    def __init__(self, data: Any, converter: Converter | None = None) -> None:
        self.plain.__init__(self, data)
        self.converter = converter

    def __reduce__(self) -> tuple[Any, ...]:
        return self.plain, (self.plain(self),)

    def __copy__(self) -> Self:
        return type(self)(self, self.converter)

    def __deepcopy__(self, memo: dict[int, Any]) -> Self:
        return type(self)(copy.deepcopy(self.plain(self), memo), self.converter)


class EncodedObject(Encoded, dict[str, Any]):
    plain = dict


class EncodedArray(Encoded, list[Any]):
    plain = list


def _find_definition(function: Any) -> Any:
    """Return the function whose annotations `inspect.signature` reports."""
    function = inspect.unwrap(function)
    if isinstance(function, functools.partial):
        return _find_definition(function.func)
    return function if inspect.isroutine(function) else type(function).__call__


def _is_unpacked(annotation: Any) -> bool:
    """Return whether the annotation of `*args` or `**kwargs` describes all of the arguments instead of each one."""
    is_starred = getattr(annotation, "__unpacked__", False) is True
    return is_starred or getattr(typing.get_origin(annotation), "_name", None) == "Unpack"


def _compile_keywords(compiler: Compiler, annotation: Any, scope: Scope) -> dict[str, Codec]:
    """Compile the fields of `Unpack[SomeTypedDict]`."""
    codecs: dict[str, Codec] = {}
    for cls in filter(inspect.isclass, typing.get_args(annotation)):
        inner = scope.enter_class(cls)
        codecs |= {name: compiler.compile(hint, inner, {}) for name, hint in inner.evaluate_fields(cls).items()}
    return codecs


def join_arguments(args: Sequence[Any], kwargs: Mapping[str, Any]) -> list[Any] | dict[str, Any]:
    """Return the stored form of a call's arguments. Raise `TypeError` if a keyword is reserved."""
    if POSITIONAL_KEY in kwargs:
        raise TypeError(f"the argument name {POSITIONAL_KEY!r} is reserved; use another name")
    if args and kwargs:
        return {POSITIONAL_KEY: list(args), **kwargs}
    return list(args) if args else dict(kwargs)


def split_arguments(arguments: Sequence[Any] | Mapping[str, Any]) -> tuple[Sequence[Any], Mapping[str, Any]]:
    """Return the positional and the keyword arguments of a stored call."""
    if not isinstance(arguments, Mapping):
        return arguments, {}
    if not isinstance(args := arguments.get(POSITIONAL_KEY), list):
        return (), arguments
    return args, {name: value for name, value in arguments.items() if name != POSITIONAL_KEY}
