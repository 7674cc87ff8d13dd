"""Find the signals of a workflow, and describe their types so that any peer can check a value.

A workflow *declares* the signals in its closure, in its module, and in the modules that this module imports, directly
or indirectly. A module imports another if one of its globals is that module, or a function, class or object from it.

Invariants:
- The search imports nothing and evaluates no lazy object. It therefore uses `type` instead of `isinstance`.
- A value is rejected only if every declared signal of its name would certainly reject it.
"""

import contextlib
import sys
from collections.abc import Iterable, Iterator, Sequence
from types import FunctionType, ModuleType
from typing import Annotated, Any, NamedTuple

import msgspec

from quorate.conversion.codec import SchemaBuilder
from quorate.conversion.plain import ConversionError
from quorate.conversion.schema import Budget, Index, Schema, check_value
from quorate.scheduling.model.handler import Handler, SignalDefinition, list_recorded
from quorate.scheduling.model.journal import Text
from quorate.scheduling.model.wrappers import list_layers

MAX_DECLARED_SIGNALS = 256
_SKIPPED_PACKAGES = sys.stdlib_module_names | {"quorate"}


class SignalTypes(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """The name of each signal of a workflow, with the index of its type in `schema`. A name can have several types."""

    types: Annotated[tuple[tuple[Text, Index], ...], msgspec.Meta(max_length=MAX_DECLARED_SIGNALS)] = ()
    schema: Schema = ()


class SignalType(NamedTuple):
    name: str
    schema: Schema
    node: Index


def describe_signals(signals: Iterable[SignalDefinition]) -> SignalTypes | None:
    """Return the form in which a peer publishes signals, or None if there are too many."""
    builder = SchemaBuilder()
    types = {(signal.name, builder.add(signal.converter.codecs.named["value"])) for signal in signals}
    return SignalTypes(tuple(sorted(types)), tuple(builder.nodes)) if len(types) <= MAX_DECLARED_SIGNALS else None


def find_signal_mismatch(types: Sequence[SignalType], data: Any, budget: Budget) -> ConversionError | None:
    """Return why the first type rejects JSON data, or None if there is no type or one of them may accept it."""
    first = None
    for each in types:
        try:
            check_value(each.schema, each.node, data, budget)
        except ConversionError as error:
            first = first or ConversionError(f"signal {each.name}: {error.problem}", error.path)
        else:
            return None
    return first


class SignalFinder:
    """Searches modules for signals. It reads each module once, so it must not outlive a change of the code."""

    def __init__(self) -> None:
        self._modules: dict[str, tuple[list[SignalDefinition], set[str]]] = {}

    def search_workflow(self, workflow: Handler) -> Iterator[list[SignalDefinition]]:
        """Yield the signals that a workflow declares in groups, ordered by the number of imports that lead to them."""
        members: list[Any] = []
        for layer in list_layers(workflow.function):
            members += _list_visible(layer) if type(layer) is FunctionType else [layer]
        attributes = [value for member in members if issubclass(type(member), type) for value in vars(member).values()]
        yield _select_signals([*members, *attributes])
        yield from self.search_modules(_find_imports(members))

    def search_modules(self, names: Iterable[str]) -> Iterator[list[SignalDefinition]]:
        """Yield the signals of the modules, then those of the modules that they import, and so on."""
        level = set(names)
        visited: set[str] = set()
        while level:
            visited |= level
            modules = [self._read_module(name) for name in sorted(level)]
            yield [signal for signals, _ in modules for signal in signals]
            level = {name for _, imports in modules for name in imports} - visited

    def _read_module(self, name: str) -> tuple[list[SignalDefinition], set[str]]:
        if name not in self._modules:
            scope = _read_globals(sys.modules.get(name))
            members = [*scope.values(), *list_recorded(scope)]
            self._modules[name] = _select_signals(members), _find_imports(members)
        return self._modules[name]


def _list_visible(function: FunctionType) -> list[Any]:
    members = [*function.__globals__.values(), *list_recorded(function.__globals__)]
    for cell in function.__closure__ or ():
        with contextlib.suppress(ValueError):  # The variable has not been assigned yet.
            members.append(cell.cell_contents)
    return members


def _read_globals(module: object) -> dict[str, Any]:
    # `vars` would make a lazily loaded module run.
    return object.__getattribute__(module, "__dict__") if issubclass(type(module), ModuleType) else {}


def _select_signals(members: Iterable[Any]) -> list[SignalDefinition]:
    return [member for member in members if issubclass(type(member), SignalDefinition)]


def _find_imports(members: Iterable[Any]) -> set[str]:
    names = {name for name in map(_find_origin, members) if type(name) is str}
    return {name for name in names if name.partition(".")[0] not in _SKIPPED_PACKAGES}


def _find_origin(value: Any) -> object:
    """Return the name of a module, or that of the module which defines a function, a class or an object's class."""
    kind = type(value)
    if kind is FunctionType:
        return value.__module__
    if issubclass(kind, ModuleType):
        return _read_globals(value).get("__name__")
    return type.__getattribute__(value if issubclass(kind, type) else kind, "__dict__").get("__module__")
