"""Detect that a step has changed a variable of its workflow's body, which a replay would not do.

Invariants:
- Only the variables of functions that run in the body are watched. Those of a module or a test outlive a replay.
- The cost of a snapshot does not grow with the size of a variable.
"""

import inspect
import itertools
import operator
import sys
import traceback
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterator
from types import CellType, CodeType, FunctionType
from typing import Any, NamedTuple

WATCHED_OBJECTS_MAX = 500
"""How many objects a snapshot records for each variable. It also records the length of each container among them."""
_SCALARS = frozenset({str, int, float, bool, bytes, type(None)})
_CONTAINERS = (list, dict, set, tuple, deque, bytearray)
_FIELD_TABLES = ("__dataclass_fields__", "__struct_fields__", "__pydantic_fields__")


class Variable(NamedTuple):
    """A variable of the body that a step's closure contains."""

    name: str
    cell: CellType
    attributes: tuple[str, ...]
    """The names that the step's code uses. A library may cache values in the other fields of an object."""
    outside: frozenset[int]
    """The identities of the objects from outside the body, to which the variable may also refer."""


class Snapshot:
    """The value of a variable at one moment."""

    def __init__(self, variable: Variable) -> None:
        self._variable = variable
        self._objects = _read(variable.cell)
        self._lengths = [len(self._objects)]
        for value in self._objects:  # The list grows, so this is a breadth-first search.
            if type(value) not in _SCALARS and id(value) not in variable.outside:
                self._add_parts(value, max(0, WATCHED_OBJECTS_MAX - len(self._objects)))

    def _add_parts(self, value: Any, room: int) -> None:
        kind = type(value)
        base: Any = next((each for each in _CONTAINERS if issubclass(kind, each)), None)
        if base is None:
            fields = next((getattr(kind, table) for table in _FIELD_TABLES if hasattr(kind, table)), ())
            self._objects += [getattr(value, name, None) for name in self._variable.attributes if name in fields][:room]
        elif kind is defaultdict:  # Reading a missing key inserts an empty value, which is not a change.
            values = list(itertools.islice(value.values(), room))
            self._objects += [each for each in values if type(each) not in (*_SCALARS, *_CONTAINERS) or each]
        else:  # The methods of a subclass could load data lazily.
            self._lengths.append(base.__len__(value))
            self._objects += itertools.islice(dict.values(value) if base is dict else base.__iter__(value), room)

    def is_outdated(self) -> bool:
        new = Snapshot(self._variable)
        sizes, new_sizes = (len(self._objects), self._lengths), (len(new._objects), new._lengths)
        return sizes != new_sizes or any(map(operator.is_not, self._objects, new._objects))


def find_variables(step: Callable[..., Any], workflow: Callable[..., Any]) -> list[Variable]:
    """List the variables that a step shares with the workflow function, or with the functions that are calling it."""
    if not getattr(step := inspect.unwrap(step), "__closure__", None):
        return []
    callers = (frame.f_code for frame, _ in traceback.walk_stack(sys._getframe(1)))
    scopes = list(itertools.takewhile(lambda code: code.co_name != "call_interruptibly", callers))
    objects = list(step.__globals__.values())
    if isinstance(workflow := inspect.unwrap(workflow), FunctionType):
        scopes.append(workflow.__code__)
        objects += [*workflow.__globals__.values(), *itertools.chain(*map(_read, workflow.__closure__ or ()))]
    outside, functions, variables = frozenset(map(id, objects)), [step], []
    for function in functions:  # The list gains the body's local functions that the step can call.
        code = function.__code__
        owned = {name for scope in scopes for name in _find_captured(scope, code, scope.co_cellvars)}
        for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
            if name in owned:
                variables.append(Variable(name, cell, code.co_names, outside))
                functions += [each for each in _read(cell) if type(each) is FunctionType and each not in functions]
    return variables


def _find_captured(scope: CodeType, code: CodeType, names: Collection[str]) -> Iterator[str]:
    """Yield those of a scope's variables that reach a function which is nested in it."""
    if scope is code:
        yield from names
    for inner in scope.co_consts if names else ():
        if isinstance(inner, CodeType):
            yield from _find_captured(inner, code, [name for name in names if name in inner.co_freevars])


def _read(cell: CellType) -> list[Any]:
    try:
        return [cell.cell_contents]
    except ValueError:  # The variable has not been assigned yet.
        return []
