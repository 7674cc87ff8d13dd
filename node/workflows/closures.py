"""Find the variables of a workflow's body that a step can assign with `nonlocal`, which a replay would not do.

Invariants:
- Only the variables of functions that run in the body are watched. Those of a module or a test outlive a replay.
- Only the binding of a variable is compared. A change inside an object is not, because the object may outlive a replay.
"""

import dis
import functools
import inspect
import itertools
import sys
import traceback
from collections.abc import Callable, Collection, Iterator, Sequence
from types import CellType, CodeType, FunctionType
from typing import Any, NamedTuple

from quorate.scheduling.workflows.calls import Call

_UNBOUND = object()


class Variable(NamedTuple):
    """A variable of the body that a step's closure contains."""

    name: str
    cell: CellType

    def read(self) -> object:
        """Return the current value, or a constant if the variable has none."""
        try:
            return self.cell.cell_contents
        except ValueError:
            return _UNBOUND


def find_variables(step: Callable[..., Any], workflow: Callable[..., Any]) -> list[Variable]:
    """List the variables of the body that a step can assign with `nonlocal`.

    A variable belongs to the body if it is a local variable of the workflow function, or of a function of the body that
    is on the stack now. The step can assign it in its own code, or through another local function in its closure.
    """
    step = inspect.unwrap(step)
    workflow = inspect.unwrap(workflow)
    if not getattr(step, "__closure__", None):
        return []
    # The worker enters the body through `call_interruptibly`, so the search stops there. The frames further out are
    # those of the worker, whose variables outlive a replay.
    callers = (frame.f_code for frame, _ in traceback.walk_stack(sys._getframe(1)))
    scopes = list(itertools.takewhile(lambda code: code.co_name != "call_interruptibly", callers))
    if isinstance(workflow, FunctionType):  # In another branch, the workflow function is not on the stack.
        scopes.append(workflow.__code__)
    functions = [step]
    variables = []
    for function in functions:  # The loop also visits the functions that it appends.
        code = function.__code__
        captured_from_body = {name for scope in scopes for name in _find_captured(scope, code, scope.co_cellvars)}
        for variable in map(Variable, code.co_freevars, function.__closure__ or ()):
            if variable.name not in captured_from_body:
                continue
            if variable.name in _find_assigned(code):
                variables.append(variable)
            value = variable.read()
            if type(value) is FunctionType and value not in functions:
                functions.append(value)  # The step can call this function, which may assign further variables.
    return variables


def _find_captured(scope: CodeType, code: CodeType, names: Collection[str]) -> Iterator[str]:
    """Yield those of the variables `names` of the function `scope` that the function `code` has in its closure.

    Nothing is yielded unless `code` is nested in `scope`, at any depth. The code of a nested function is one of the
    constants of its parent, and each level keeps only the names that it captures from the level above.
    """
    if scope is code:
        yield from names
    if not names:
        return
    for inner in scope.co_consts:
        if isinstance(inner, CodeType):
            yield from _find_captured(inner, code, [name for name in names if name in inner.co_freevars])


@functools.lru_cache(maxsize=1024)
def _find_assigned(code: CodeType) -> frozenset[str]:
    """Return the free variables that a function, or one that is nested in it, assigns or deletes."""
    names = {each.argval for each in dis.get_instructions(code) if each.opname in ("STORE_DEREF", "DELETE_DEREF")}
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            names |= _find_assigned(inner)
    return frozenset(names.intersection(code.co_freevars))


class VariableWatch:
    """Notices that a running step has assigned a variable of the body, at a time when the body was not running."""

    def __init__(self) -> None:
        self._values: dict[Call, list[tuple[Variable, object]]] = {}

    @property
    def is_active(self) -> bool:
        return bool(self._values)

    def add(self, call: Call, variables: Sequence[Variable]) -> None:
        if variables:
            self._values[call] = [(variable, variable.read()) for variable in variables]

    def discard(self, call: Call) -> None:
        self._values.pop(call, None)

    def accept_changes(self) -> None:
        """Take the current values as those that the body has assigned."""
        for call, values in self._values.items():
            self.add(call, [variable for variable, _ in values])

    def take_change(self) -> tuple[Call, str] | None:
        """Return a step and the name of the variable that it has changed, or None if no variable has changed.

        A change ends the watch of all steps, so it is reported only once. The driver then replays the function.
        """
        for call, values in self._values.items():
            for variable, value in values:
                if variable.read() is not value:
                    self._values = {}
                    return call, variable.name
        return None
