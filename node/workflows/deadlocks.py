"""Find the waits of an async body that no journal entry can end.

The journal wakes a branch only through a call, a timer or a signal. Any other wait needs another branch, so it is
known to be beyond the journal's control in these cases:

- The workflow has no call, timer or signal left to wait for. The driver detects this.
- The wait is for a lock, event or queue that this run of the body has not created.
- Code outside the workflow has ended the wait.
- asyncio has rejected the wait, because its object belongs to another event loop.
"""

import asyncio
import functools
import traceback
import weakref
from collections.abc import Iterable, Iterator
from types import FrameType
from typing import Any

from quorate.node.handlers.context import current_or_none
from quorate.node.invocation.errors import flatten_group
from quorate.node.workflows.source_lines import describe_innermost, find_source_line

PLACES_MAX = 3
_PRIMITIVE_CLASSES = (asyncio.Lock, asyncio.Event, asyncio.Condition, asyncio.Semaphore, asyncio.Queue)
_CREATOR = "_quorate_creator"
"""The attribute in which a primitive has a weak reference to the body that has created it."""
_PRIMITIVE_MODULES = ("asyncio.locks", "asyncio.queues")
_OTHER_LOOP_MESSAGES = ("is bound to a different event loop", "attached to a different loop")


def track_primitives() -> None:
    """Make asyncio's locks, events and queues record the body that creates them. Other callers are not affected."""
    for cls in _PRIMITIVE_CLASSES:
        _track_instances(cls)


def _track_instances(cls: Any) -> None:
    """Patch `__init__`, so that an instance that a body creates has a weak reference to that body in `_CREATOR`."""
    initialize = cls.__init__

    @functools.wraps(initialize)
    def initialize_and_track(primitive: object, *args: Any, **kwargs: Any) -> None:
        initialize(primitive, *args, **kwargs)
        if (context := current_or_none()) is not None and context.workflow is not None:
            vars(primitive)[_CREATOR] = weakref.ref(context.workflow)

    cls.__init__ = initialize_and_track


class WaitWatch:
    """Watches the futures of one body's event loop, and describes the waits for which the workflow must be held."""

    def __init__(self, body: object) -> None:
        self.interference = ""
        """Describes the first wait that code outside the workflow has ended. The body must not run again."""
        self._body = body
        """Compared by identity with the creator of a lock, event or queue, to tell whether this body has created it."""
        self._subjects = weakref.WeakKeyDictionary[asyncio.Future[Any], str]()
        """For each future, a description of the lock, event or queue that has created it, with the source line."""
        self._shared: dict[asyncio.Future[Any], None] = {}
        """The futures of the primitives that this body has not created, oldest first."""

    def on_future(self, future: asyncio.Future[Any], creator: FrameType) -> None:
        """If a primitive such as a semaphore has created a future, note which one, and whether the body owns it.

        `creator` is the frame that has called `create_future`.
        """
        if creator.f_globals.get("__name__") not in _PRIMITIVE_MODULES:
            return
        primitive = creator.f_locals["self"]
        # asyncio has just bound the primitive to this loop. Unbind it, or a wait on any other loop would fail.
        vars(primitive).pop("_loop", None)
        self._subjects[future] = _locate(f"an asyncio {type(primitive).__name__}", find_source_line())
        body_reference = vars(primitive).get(_CREATOR)  # It is missing if no body has created the primitive.
        if body_reference is None or body_reference() is not self._body:
            self._shared[future] = None

    def on_interference(self, future: asyncio.Future[Any]) -> None:
        """Note that code outside the workflow has completed one of its futures. Any thread may call this method."""
        subject = self._subjects.get(future, "an asyncio future")
        self.interference = self.interference or f"code outside the workflow has ended its wait for {subject}"

    def describe_shared(self) -> str:
        """Describe a current wait for a primitive that the process shares, or return "" if there is none."""
        self._shared = {future: None for future in self._shared if not future.done()}
        return next(map(self.describe_if_shared, self._shared), "")

    def describe_if_shared(self, future: asyncio.Future[Any]) -> str:
        """Describe the wait for a future if it belongs to a primitive that the process shares, or return ""."""
        if future not in self._shared:
            return ""
        return f"the body waits for {self._subjects[future]}, which it shares with the rest of its process"

    def describe_idle(self, branches: Iterable[asyncio.Task[Any]]) -> str:
        """Describe the waits of a body that has nothing else to wait for. The newest branches come first."""
        waits = []
        for branch in reversed(list(branches)):
            awaited_future = getattr(branch, "_fut_waiter", None)
            line = describe_innermost(reversed(list(_walk_awaits(branch.get_coro()))))
            # The future has a description if a primitive, such as a semaphore, has created it.
            description = None if awaited_future is None else self._subjects.get(awaited_future)
            waits.append(description or _locate("an asyncio future or task", line))
        distinct_waits = list(dict.fromkeys(waits))
        return f"the body waits for {' and for '.join(distinct_waits[:PLACES_MAX])}, which no journal entry can end"


def describe_rejected_wait(error: BaseException) -> str:
    """Describe the wait for an object of another event loop that has caused an error, or return "" if none has."""
    for leaf in flatten_group(error):
        if type(leaf) is RuntimeError and str(leaf).endswith(_OTHER_LOOP_MESSAGES):
            place = describe_innermost(reversed(list(traceback.walk_tb(leaf.__traceback__))))
            return f"the body waits for {_locate('an asyncio object', place)}, which belongs to another event loop"
    return ""


def _locate(subject: str, line: str) -> str:
    return f"{subject} at {line}" if line else subject


def _walk_awaits(coroutine: Any) -> Iterator[tuple[FrameType, int]]:
    """Yield the frames of a suspended coroutine with their line numbers, outermost first."""
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        yield frame, frame.f_lineno
        coroutine = coroutine.cr_await
