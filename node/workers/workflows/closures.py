"""Detect that a step has changed a variable of its workflow's body, which a replay would not do.

Invariants:
- Only the variables of functions that run in the body are watched. Those of a module or a test outlive a replay.
- The cost of a snapshot does not grow with the size of a variable. Only a change starts a search of the heap.
- A step that only reads never fails. In doubt, a change is not reported.
"""

import dis
import gc
import inspect
import itertools
import sys
import traceback
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Collection, Iterator
from types import CellType, CodeType, CoroutineType, FrameType, FunctionType, GeneratorType, MemberDescriptorType
from typing import Any, NamedTuple

from quorate.node.handlers.context import Context

WATCHED_OBJECTS_MAX = 500
"""How many objects a snapshot records for each variable. It also records the length of each container among them."""
SEARCHED_OBJECTS_MAX = 20_000
"""How many objects outside the body are searched for a reference to an object that has changed."""
_SCALARS = (str, int, float, bool, bytes, type(None))
_CONTAINERS = (list, dict, set, tuple, deque, bytearray, Counter, OrderedDict)
"""Other subclasses are not watched, because they may load their items when they are read."""
_FIELD_TABLES = ("__dataclass_fields__", "__struct_fields__", "__pydantic_fields__")
_RUNNING_CODE = (Context, FrameType, CoroutineType, GeneratorType)


class Variable(NamedTuple):
    """A variable of the body that a step's closure contains."""

    name: str
    cell: CellType
    code: CodeType
    """The code that uses it. A library may cache values in the fields that this code does not name."""
    roots: tuple[object, ...]
    """The objects from which the search for the state outside the body starts."""


class Snapshot:
    """The value of a variable at one moment."""

    def __init__(self, variable: Variable) -> None:
        self._variable = variable
        self._objects: list[Any] = [variable.cell]
        self._contents: dict[int, tuple[int, dict[Any, Any]]] = {}
        for value in self._objects:  # The list grows, so this is a breadth-first search.
            if type(value) not in _SCALARS and id(value) not in self._contents:
                room = max(0, WATCHED_OBJECTS_MAX - len(self._objects))
                _, parts = self._contents[id(value)] = self._read_parts(value, room)
                self._objects += parts.values()

    def _read_parts(self, value: Any, room: int) -> tuple[int, dict[Any, Any]]:
        """Return the length of an object and its parts, by position or by field name. No application code runs."""
        kind = type(value)
        if value is self._variable.cell:
            return len(items := _read(value)), dict(enumerate(items))
        if kind in _CONTAINERS:
            return len(value), dict(
                enumerate(itertools.islice(value.values() if isinstance(value, dict) else value, room))
            )
        if kind is defaultdict and value.default_factory in (*_SCALARS, *_CONTAINERS):
            items = list(itertools.islice(value.values(), room))  # Reading a missing key inserts an empty value.
            items = [each for each in items if type(each) not in (*_SCALARS, *_CONTAINERS) or each]
            return len(items) if len(value) <= room else -1, dict(enumerate(items))
        fields = next((getattr(kind, table) for table in _FIELD_TABLES if hasattr(kind, table)), ())
        names = [name for name in self._variable.code.co_names if name in fields and _is_stored(kind, name)]
        return 0, {name: getattr(value, name, None) for name in names[:room]}

    def is_outdated(self) -> bool:
        """Return whether an object that a replay would create again has changed."""
        new, changed = Snapshot(self._variable)._contents, set()
        for key in self._contents.keys() & new.keys():
            (length, parts), (new_length, new_parts) = self._contents[key], new[key]
            replaced = [name for name in parts.keys() & new_parts.keys() if parts[name] is not new_parts[name]]
            if (length != new_length and min(length, new_length) >= 0) or any(map(self._may_assign, replaced)):
                changed.add(key)
        return _has_private_object(changed, self._variable)

    def _may_assign(self, part: int | str) -> bool:
        """Return False for a field that the step only reads, which a method of its object may fill lazily."""
        instructions = dis.get_instructions(self._variable.code)
        return isinstance(part, int) or any((each.opname, each.argval) == ("STORE_ATTR", part) for each in instructions)


def _is_stored(kind: type, name: str) -> bool:
    """Return False for a field whose descriptor may compute or load its value, as those of an ORM do."""
    attribute = inspect.getattr_static(kind, name, None)
    return isinstance(attribute, MemberDescriptorType) or not inspect.isdatadescriptor(attribute)


def _has_private_object(identities: set[int], variable: Variable) -> bool:
    """Return whether one of the objects cannot be reached from outside the body. The others outlive a replay."""
    level, seen = list(variable.roots), {id(variable.cell)}
    while level and (identities := identities - set(map(id, level))):
        unseen = {id(each): each for each in level if id(each) not in seen and type(each) not in _SCALARS}
        level = [each for each in unseen.values() if not issubclass(type(each), _RUNNING_CODE)]
        level = gc.get_referents(*level[: max(0, SEARCHED_OBJECTS_MAX - len(seen))])
        seen.update(unseen)
    return bool(identities)


def find_variables(step: Callable[..., Any], workflow: Callable[..., Any]) -> list[Variable]:
    """List the variables that a step shares with the workflow function, or with the functions that are calling it."""
    if not getattr(step := inspect.unwrap(step), "__closure__", None):
        return []
    callers = (frame.f_code for frame, _ in traceback.walk_stack(sys._getframe(1)))
    scopes = list(itertools.takewhile(lambda code: code.co_name != "call_interruptibly", callers))
    if isinstance(workflow := inspect.unwrap(workflow), FunctionType):
        scopes.append(workflow.__code__)
    roots, functions, variables = (step.__globals__, workflow), [step], []
    for function in functions:  # The list gains the body's local functions that the step can call.
        code = function.__code__
        owned = {name for scope in scopes for name in _find_captured(scope, code, scope.co_cellvars)}
        for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
            if name in owned:
                variables.append(Variable(name, cell, code, roots))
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
