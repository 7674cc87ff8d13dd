"""The definition of a handler: a function and its default task options.

Invariant: a `Handler` is validated on construction. There is no global registry, so two peers in one process can serve
different handlers.
"""

import difflib
import inspect
import re
import sys
import warnings
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from inspect import Parameter
from types import FrameType, FunctionType, ModuleType
from typing import Any, Literal, get_args

from quorate.conversion.converter import Converter, split_arguments
from quorate.conversion.copying import copy_data, is_mutable
from quorate.conversion.plain import ConversionError
from quorate.scheduling.model.breaker import BreakerRule
from quorate.scheduling.model.islands import (
    EMPTY_PARTITION_RULE,
    PartitionRule,
    check_partition_rule,
)
from quorate.scheduling.model.options import InvalidOptionError
from quorate.scheduling.model.rollout import FIRST_VERSION, VERSION_DESCRIPTION, VERSION_PATTERN
from quorate.scheduling.model.schedules import ScheduleDeclaration
from quorate.scheduling.model.task import Retry, TaskOptions
from quorate.scheduling.model.types import MAX_DURATION_S
from quorate.scheduling.model.wrappers import list_layers, returns_coroutine

NAME_PATTERN = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.:/-]{0,127}")
NAME_DESCRIPTION = "1 to 128 letters, digits or `_.:/-`, starting with a letter, a digit or `_`"
QUEUE_PATTERN = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
PRIORITY_LIMIT = 100
ABBREVIATION_SIMILARITY = 0.5
"""It is lower than the default of `difflib`, so that `qty` resembles `quantity`."""
_DECLARED = "__quorate_declared__"

Isolation = Literal["thread", "process"]
ISOLATIONS = get_args(Isolation)

Arguments = Sequence[Any] | Mapping[str, Any]
"""Decoded task arguments: an array of positional arguments or an object of keyword arguments."""


class BadArguments(ConversionError):
    """A task's arguments do not match its handler's signature or annotations."""


class SignalDefinition(ABC):
    """Base class of signals. A peer finds them by this type. `converter` has the one parameter `value`."""

    name: str
    converter: Converter
    _is_update = False

    def encode(self, value: Any) -> Any:
        """Return the JSON form of a value. Raises `ConversionError` if the value has another type."""
        return self.converter.encode_keyword("value", value)

    @abstractmethod
    def _receive(self, body: Any, position: int, value: Any) -> Any:
        """Return what the body of a workflow gets for the value at a position of its journal."""


@dataclass(eq=False)
class Handler:
    """A task function and its default options. None means that an option is unset.

    Attributes:
        name: The name that tasks use to refer to the handler.
        function: A regular or `async def` function.
        timeout_s: Seconds allowed per attempt, or 0 for no limit.
        isolation: Whether attempts share a worker or each get a worker process that can be killed.

    Raises:
        ValueError: An option is invalid.
        TypeError: An annotation names a type that cannot be converted to JSON.
    """

    name: str
    function: Callable[..., Any]
    retry: Retry | None = None
    timeout_s: float | None = None
    isolation: Isolation = "thread"
    queue: str | None = None
    priority: int | None = None
    breaker: BreakerRule | None = None
    checkpoint_check: Callable[[Any], bool] | None = None
    """Returns whether an attempt can resume from a checkpoint's state."""
    checkpoint_interval_s: float | None = None
    """Seconds between checkpoints, as used by `Context.checkpoint_due`."""
    idempotent: bool = False
    """Whether running the same task twice is harmless."""
    partition: PartitionRule = EMPTY_PARTITION_RULE
    """How the handler's tasks behave in a minority partition."""
    options: TaskOptions | None = None
    """The limits, placement and failure handler of every task."""
    labels: dict[str, str] = field(default_factory=dict)
    version: str = FIRST_VERSION
    """A peer can serve several versions of a handler. A rollout selects the version for each task."""
    schedules: tuple[ScheduleDeclaration, ...] = ()
    is_workflow: bool = False
    compare_arguments: bool = True
    """Whether the replay of a workflow must repeat the arguments of its recorded calls of this handler."""
    compensates: bool = False
    """Whether the handler undoes the work of a workflow whose failure handler it is."""
    local_types: Mapping[str, Any] = field(default_factory=dict, repr=False)
    """The types defined in an enclosing function, which annotations written as strings may refer to."""

    def __post_init__(self) -> None:
        if not NAME_PATTERN.fullmatch(self.name):
            raise ValueError(f"handler name {self.name!r}: expected {NAME_DESCRIPTION}")
        self._require("version", self.version, VERSION_PATTERN.fullmatch(self.version), VERSION_DESCRIPTION)
        if inspect.isgeneratorfunction(self.function) or inspect.isasyncgenfunction(self.function):
            raise ValueError(f"handler {self.name!r} is a generator, which is not supported; return a list instead")
        if self.compensates and self.is_workflow:
            raise ValueError(f"compensates of handler {self.name!r}: a failure handler must be a task, not a workflow")
        interval_s = self.checkpoint_interval_s
        self._require("timeout", self.timeout_s, 0 <= (self.timeout_s or 0) <= MAX_DURATION_S, "seconds, or 0 for none")
        self._require("isolation", self.isolation, self.isolation in ISOLATIONS, f"one of {ISOLATIONS}")
        self._require("priority", self.priority, abs(self.priority or 0) <= PRIORITY_LIMIT, "-100 to 100")
        self._require("check", self.checkpoint_check, callable(self.checkpoint_check), "a function")
        self._require("checkpoint_interval", interval_s, 0 < (interval_s or 0) <= MAX_DURATION_S, "a positive number")
        is_valid_queue = QUEUE_PATTERN.fullmatch(self.queue or "")
        self._require("queue", self.queue, is_valid_queue, "1 to 63 letters, digits or `._-`")
        try:
            check_partition_rule(self.partition, may_run_twice=self.idempotent)
        except InvalidOptionError as error:
            raise ValueError(f"partition.{error.field} of handler {self.name!r}: {error}") from None
        self.is_async = returns_coroutine(self.function)
        """Whether a caller awaits the function, which may be an `async def` function under a regular decorator."""
        self.declared_signals: frozenset[SignalDefinition] = frozenset()
        """The signals whose types the registry has published for this workflow."""
        self.signature = signature_of(self.function)
        self.converter = Converter(
            self.name, self.function, self.signature, self.local_types, compare_arguments=self.compare_arguments
        )
        self.named = self.list_parameters(Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)
        unnamed = self.list_parameters(Parameter.POSITIONAL_ONLY)
        parameters = self.signature.parameters
        self.required = tuple(name for name in unnamed + self.named if parameters[name].default is Parameter.empty)
        self._required, self._allowed = frozenset(self.required), frozenset(self.named)
        self._positional_names = () if unnamed else self.list_parameters(Parameter.POSITIONAL_OR_KEYWORD)
        """The parameters that take positional arguments, or none if any of them cannot be passed by name."""
        self._has_mutable_defaults = any(is_mutable(parameter.default) for parameter in parameters.values())

    def _require(self, option: str, value: object, is_valid: object, expected: str) -> None:
        if value is not None and not is_valid:
            raise ValueError(f"{option} of handler {self.name!r} is {value!r}: expected {expected}")

    def list_parameters(self, *kinds: object) -> tuple[str, ...]:
        """Return the names of the function's parameters that have one of the kinds, in order."""
        return tuple(name for name, parameter in self.signature.parameters.items() if parameter.kind in kinds)

    @property
    def source_location(self) -> str:
        """The function's `file:line` for error messages, or its module if it has no source code."""
        code = getattr(inspect.unwrap(self.function), "__code__", None)
        if code is None:
            return str(getattr(self.function, "__module__", "unknown location"))
        return f"{code.co_filename}:{code.co_firstlineno}"

    def name_arguments(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any] | None:
        """Return the arguments of an ordinary, valid call by name, or None if the call needs `signature.bind`."""
        named = dict(zip(self._positional_names, args, strict=False), **kwargs)
        is_complete = len(named) == len(args) + len(kwargs)
        return named if is_complete and self._required <= named.keys() <= self._allowed else None

    def bind(self, arguments: Arguments) -> tuple[Sequence[Any], Mapping[str, Any]]:
        """Return the positional and keyword arguments of a call, with its own copy of each mutable default."""
        positions, keywords = split_arguments(arguments)
        if not self._has_mutable_defaults:
            return positions, keywords
        given = self.signature.bind_partial(*positions, **keywords).arguments
        positions = list(positions)
        keywords = dict(keywords)
        for name, parameter in self.signature.parameters.items():
            if name in given or parameter.default is Parameter.empty:
                continue
            if parameter.kind is Parameter.POSITIONAL_ONLY:
                positions.append(copy_data(parameter.default))
            elif is_mutable(parameter.default):
                keywords[name] = copy_data(parameter.default)
        return positions, keywords

    def check_arguments(self, arguments: Arguments) -> None:
        """Raise `BadArguments` if the function cannot be called with these arguments."""
        positions, keywords = split_arguments(arguments)
        # The fast path avoids the cost of `bind`. Other cases use it to get Python's own error message.
        if not positions and self._required <= keywords.keys() <= self._allowed:
            return
        try:
            self.signature.bind(*positions, **keywords)
        except TypeError as error:
            problem = self.describe_unknown(len(positions), keywords) or error
            raise BadArguments(f"{self.name}{self.signature}: {problem}") from None

    def describe_unknown(self, given: int, keywords: Mapping[str, Any]) -> str:
        """Describe a keyword that the function does not accept after `given` positional arguments, or return ""."""
        unknown = [name for name in keywords if name not in self._allowed]
        if not unknown or self.list_parameters(Parameter.VAR_KEYWORD):
            return ""
        filled = self.list_parameters(Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)[:given]
        unfilled = [name for name in self.named if name not in keywords and name not in filled]
        return f"got an unexpected keyword argument {unknown[0]!r}{suggest_parameter(unknown[0], unfilled)}"


def suggest_parameter(keyword: str, unfilled: Sequence[str]) -> str:
    """Return the question to append to the error for an unknown keyword, or "" if no parameter resembles it."""
    similar = difflib.get_close_matches(keyword[:100], unfilled, n=1, cutoff=ABBREVIATION_SIMILARITY)
    return f" (did you mean {similar[0]!r}?)" if similar else ""


def signature_of(function: Callable[..., object]) -> inspect.Signature:
    """Like `inspect.signature`, but allow annotations that are imported only for type checking (PEP 649).

    A wrapper that lists its own parameters has its own signature, whatever function it wraps.
    """
    outermost = inspect.unwrap(function, stop=lambda layer: hasattr(layer, "__signature__") or _is_explicit(layer))
    follow_wrapped = not (_is_explicit(outermost) and hasattr(outermost, "__wrapped__")) or inspect.ismethod(function)
    function = function if follow_wrapped else outermost
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)
    return inspect.signature(function, follow_wrapped=follow_wrapped)


def _is_explicit(function: object) -> bool:
    """Return whether a callable is a function without `*args` and `**kwargs`."""
    variadic = inspect.CO_VARARGS | inspect.CO_VARKEYWORDS
    return inspect.isfunction(function) and not function.__code__.co_flags & variadic


class HandlerDefinition:
    """Base class of decorated task functions. A peer finds the handlers in a module by this type."""

    handler: Handler


def record_in_module(definition: object) -> None:
    """Record a handler, hook or signal in the module that is being imported, even if a class or factory creates it.

    The modules that are importing that module record its name, because their source may not show the import.
    """
    scopes = _list_importing_scopes()
    if scopes:
        _open_record(scopes[0]).definitions.append(definition)
    for importer in scopes[1:]:
        _open_record(importer).imports.add(scopes[0]["__name__"])


@dataclass
class _ModuleRecord:
    spec: object
    definitions: list[object] = field(default_factory=list)
    imports: set[str] = field(default_factory=set)


def _list_importing_scopes() -> list[dict[str, Any]]:
    """Return the globals of the modules that the calling thread is importing, innermost first."""
    scopes = []
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        scope = frame.f_globals
        if frame.f_code.co_name == "<module>" and scope.get("__spec__") is not None:
            if scope["__name__"] == "__main__":  # The main script runs forever, so its record would only grow.
                break
            scopes.append(scope)
        frame = frame.f_back
    return scopes


def _open_record(scope: dict[str, Any]) -> _ModuleRecord:
    record: _ModuleRecord | None = scope.get(_DECLARED)
    # Reloading a module keeps its globals, but replaces its spec.
    if record is None or record.spec is not scope["__spec__"]:
        record = scope[_DECLARED] = _ModuleRecord(scope["__spec__"])
    return record


def list_recorded(scope: Mapping[str, Any]) -> list[Any]:
    """Return what `record_in_module` has recorded in the module with these globals."""
    return list(scope[_DECLARED].definitions) if _DECLARED in scope else []


def list_declaring_imports(scope: Mapping[str, Any]) -> list[str]:
    """Return the modules that have declared something while the module with these globals was importing them."""
    return list(scope[_DECLARED].imports) if _DECLARED in scope else []


def module_members(module: ModuleType) -> list[Any]:
    """Return the attributes of a module, and the handlers and hooks that were declared while it was imported.

    Warn about each of those that has another decorator above Quorate's, because a peer does not call that decorator.
    """
    scope = vars(module)
    declared = [each for each in list_recorded(scope) if not isinstance(each, SignalDefinition)]
    for definition in declared:
        _warn_if_wrapped(definition, scope)
    own = set(map(id, declared))
    return [*(value for value in list(scope.values()) if id(value) not in own), *declared]


def _warn_if_wrapped(definition: Any, scope: Mapping[str, Any]) -> None:
    name = getattr(definition, "__qualname__", "")
    owner, *path = name.split(".")
    named = scope.get(owner)
    for attribute in path:
        named = inspect.getattr_static(named, attribute, None)
    if type(named) is staticmethod:
        named = named.__func__
    # A wrapper with another name, beside the definition, is an ordinary caller of it.
    if named is definition or (named is None and any(value is definition for value in scope.values())):
        return
    candidates = [named]
    if "<locals>" in path:  # A factory has declared it, and its wrapper can have any name.
        candidates = [value for value in scope.values() if type(value) is FunctionType and value.__qualname__ == name]
    # Another of Quorate's decorators may be stacked on it, for example to serve the function under two names.
    wrappers = [value for value in candidates if not issubclass(type(value), HandlerDefinition)]
    owns_name = "<locals>" not in path and getattr(definition, "__module__", "") == scope["__name__"]
    if any(_replaces(wrapper, definition, has_its_name=owns_name) for wrapper in wrappers):
        message = (
            f"{scope['__name__']}.{name} has a decorator above that of Quorate, which a peer does not call; "
            "put Quorate's decorator first, or give the wrapper another name if it is meant only for direct calls"
        )
        warnings.warn(message, RuntimeWarning, stacklevel=1)


def _replaces(value: object, definition: object, *, has_its_name: bool) -> bool:
    """Return whether a callable wraps a definition, or has taken its name and is not the function below it."""
    if not callable(value):
        return False
    layers = set(map(id, list_layers(value)))
    return id(definition) in layers or (has_its_name and layers.isdisjoint(map(id, list_layers(definition))))


def describe_wrapper(value: object) -> str:
    """Return advice to append to an error if a value is a task or step under another decorator, and otherwise ""."""
    # `functools.wraps` copies the attributes of what it wraps, and a proxy forwards them.
    handlers = [getattr(value, name, None) for name in ("handler", "step_handler")]
    if not any(isinstance(handler, Handler) for handler in handlers):
        return ""
    return "; it has a decorator above that of Quorate, which would not be called, so put Quorate's decorator first"
