"""Find the waits of an async body that no journal entry can end.

The journal wakes a branch only through a call, a timer or a signal. Any other wait needs another branch, so it is
known to be beyond the journal's control in these cases:

- The workflow has no call, timer or signal left to wait for. The driver detects this.
- The wait is for a lock, event or queue that outlives the body, because it is a global or a variable of the
  workflow's closure, or an attribute or item of one.
- Code outside the workflow has ended the wait.
- asyncio has rejected the wait, because its object belongs to another event loop.
"""

import asyncio
import inspect
import traceback
import weakref
from collections.abc import Callable, Iterable, Iterator
from types import FrameType, FunctionType
from typing import Any

from quorate.node.workers.errors import flatten_group
from quorate.node.workers.workflows.closures import Variable
from quorate.node.workers.workflows.source_lines import (
    describe_innermost,
    find_source_line,
    is_application,
    walk_body_stack,
)

PLACES_MAX = 3
_PRIMITIVE_MODULES = ("asyncio.locks", "asyncio.queues")
_OTHER_LOOP_MESSAGES = ("is bound to a different event loop", "attached to a different loop")


class WaitWatch:
    """Watches the futures of one body's event loop. Each description is the reason for holding the workflow."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self.interference = ""
        """Describes the first wait that code outside the workflow has ended. The body must not run again."""
        self._function = inspect.unwrap(function)
        self._names = weakref.WeakKeyDictionary[object, str]()
        """The name under which each primitive is shared, or "" if it has none."""
        self._subjects = weakref.WeakKeyDictionary[asyncio.Future[Any], str]()
        self._shared: dict[asyncio.Future[Any], None] = {}

    def on_future(self, future: asyncio.Future[Any], creator: FrameType) -> None:
        """Note what a new future stands for, if a primitive such as a semaphore has created it."""
        if creator.f_globals.get("__name__") not in _PRIMITIVE_MODULES:
            return
        primitive = creator.f_locals["self"]
        # asyncio has just bound the primitive to this loop, after which other waiters in the process would fail.
        vars(primitive).pop("_loop", None)
        if primitive not in self._names:
            self._names[primitive] = self._find_shared_name(primitive)
        name, kind = self._names[primitive], type(primitive).__name__
        subject = f"the {kind} in `{name}`" if name else f"an asyncio {kind}"
        self._subjects[future] = _locate(subject, find_source_line())
        if name:
            self._shared[future] = None

    def _find_shared_name(self, primitive: object) -> str:
        """Return the name by which the code reaches a primitive that outlives the body, or "" if it has none."""
        for name, value in self._list_outer_variables().items():
            if any(_is_or_uses(each, primitive) for each in (value, *_list_members(value))):
                return name
        return ""

    def _list_outer_variables(self) -> dict[str, object]:
        """List the workflow's closure, and the globals that it and the functions on the stack mention."""
        variables: dict[str, object] = {}
        scopes = [(frame.f_code, frame.f_globals) for frame, _ in walk_body_stack() if is_application(frame)]
        if isinstance(function := self._function, FunctionType):
            scopes.append((function.__code__, function.__globals__))
            cells = map(Variable, function.__code__.co_freevars, function.__closure__ or ())
            variables |= {variable.name: variable.read() for variable in cells}
        return variables | {name: scope[name] for code, scope in scopes for name in code.co_names if name in scope}

    def on_interference(self, future: asyncio.Future[Any]) -> None:
        """Note that code outside the workflow has completed one of its futures. Any thread may call this method."""
        subject = self._subjects.get(future, "an asyncio future")
        self.interference = self.interference or f"code outside the workflow has ended its wait for {subject}"

    def describe_shared(self) -> str:
        """Describe a current wait for a primitive that the process shares, or return "" if there is none."""
        self._shared = {future: None for future in self._shared if not future.done()}
        for future in self._shared:
            return f"the body waits for {self._subjects[future]}, which it shares with the rest of its process"
        return ""

    def describe_idle(self, branches: Iterable[asyncio.Task[Any]]) -> str:
        """Describe the waits of a body that has nothing else to wait for. The newest branches come first."""
        places: dict[str, None] = {}
        for branch in reversed(list(branches)):
            waiter = getattr(branch, "_fut_waiter", None)
            line = describe_innermost(reversed(list(_walk_awaits(branch.get_coro()))))
            subject = None if waiter is None else self._subjects.get(waiter)
            places[subject or _locate("an asyncio future or task", line)] = None
        return f"the body waits for {' and for '.join(list(places)[:PLACES_MAX])}, which no journal entry can end"


def describe_rejected_wait(error: BaseException) -> str:
    """Describe the wait for an object of another event loop that has caused an error, or return "" if none has."""
    for leaf in flatten_group(error):
        if type(leaf) is RuntimeError and str(leaf).endswith(_OTHER_LOOP_MESSAGES):
            place = describe_innermost(reversed(list(traceback.walk_tb(leaf.__traceback__))))
            return f"the body waits for {_locate('an asyncio object', place)}, which belongs to another event loop"
    return ""


def _list_members(value: Any) -> list[object]:
    """List the values of a dictionary, or the attributes of a module, class or object. No lazy proxy is evaluated."""
    if issubclass(type(value), dict):
        return list(dict.values(value))
    try:
        return list(object.__getattribute__(value, "__dict__").values())
    except AttributeError:
        return []


def _is_or_uses(value: object, primitive: object) -> bool:
    return value is primitive or (type(value) is asyncio.Condition and vars(value)["_lock"] is primitive)


def _locate(subject: str, line: str) -> str:
    return f"{subject} at {line}" if line else subject


def _walk_awaits(coroutine: Any) -> Iterator[tuple[FrameType, int]]:
    """Yield the frames of a suspended coroutine with their line numbers, outermost first."""
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        yield frame, frame.f_lineno
        coroutine = coroutine.cr_await
