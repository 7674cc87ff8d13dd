"""End the function of a workflow that is suspended without being cached, is evicted, or must stop."""

import dis
import functools
import sys
import traceback
from types import FrameType
from typing import Any

UNWIND_PATIENCE = 100
"""After this many `Unwind` exceptions, a function that keeps catching them is forced out of its loop."""


class Unwind(BaseException):
    """Removes a function from memory before it has finished. Do not catch it."""


class Unwinder:
    """Creates `Unwind` exceptions, and breaks a loop that catches them all, which would otherwise spin forever."""

    def __init__(self) -> None:
        self._count = 0
        """The number of exceptions that have been created since the latest `close`."""
        self._last: Unwind | None = None
        """The latest exception, once `_count` has reached `UNWIND_PATIENCE`. Its traceback shows who has caught it."""
        self._catcher: FrameType | None = None
        """The frame that caught the exception before `_last`. A frame that catches both is taken to be in a loop."""
        self._trace: Any = None
        """The thread's trace function, such as a debugger's, when `_count` reached `UNWIND_PATIENCE`. See `close`."""

    def create(self) -> Unwind:
        """Return the next `Unwind` exception, and break a loop that keeps catching them.

        A loop such as `while True: try: call() except: pass` catches every exception that the call raises. After
        `UNWIND_PATIENCE` exceptions, if the same frame has caught the last two, this method installs a trace function
        in that frame. The trace function raises `Unwind` between two iterations, where the `try` block does not apply.
        """
        error = Unwind()
        self._count += 1
        if self._count < UNWIND_PATIENCE:
            return error
        if self._count == UNWIND_PATIENCE:  # Tracing may begin now, so keep the trace function for `close`.
            self._trace = sys.gettrace()
        # A traceback starts at the frame that has caught the exception.
        catcher = self._last.__traceback__.tb_frame if self._last and self._last.__traceback__ else None
        if catcher is not None and catcher is self._catcher:
            catcher.f_trace = functools.partial(_raise_at_loop_start, catcher.f_lasti, catcher.f_lineno)
            sys.settrace(lambda *_: None)  # Python calls `f_trace` only in a thread that has a trace function.
        self._last = error
        self._catcher = catcher
        return error

    def close(self) -> None:
        """Reset the unwinder once the workflow's function has ended, and restore this thread's trace function."""
        if self._count >= UNWIND_PATIENCE:  # Only then has `create` saved the trace function, and perhaps replaced it.
            sys.settrace(self._trace)
        self._count = 0
        self._last = None
        self._catcher = None


def release_frames(error: BaseException) -> None:
    """Close the generators that the unwound frames have left open, which would later clean up outside the workflow.

    Clearing a frame drops its local variables, and Python closes a generator that loses its last reference. Chained
    and grouped exceptions keep frames alive too.
    """
    errors = [error]
    seen: set[int] = set()
    while errors:
        error = errors.pop()
        if id(error) in seen:
            continue
        seen.add(id(error))
        traceback.clear_frames(error.__traceback__)
        if error.__context__ is not None:
            errors.append(error.__context__)
        if isinstance(error, BaseExceptionGroup):
            errors += error.exceptions


def _raise_at_loop_start(call_offset: int, call_line: int, frame: FrameType, event: str, _argument: object) -> Any:
    """Raise `Unwind` between two iterations of a loop, where the loop's `try` block cannot catch it.

    This is the trace function of a frame that keeps catching `Unwind`. `call_offset` and `call_line` are the bytecode
    offset and the line of the call in the `try` block. A line that runs at an earlier offset begins the next iteration.
    """
    # A `while True` loop may jump from its end straight into the `try` block, so that no line runs between the two.
    # `Unwind` must then be raised at the jump, which Python attributes to a line above the call. That change of line
    # produces a "line" event for the jump itself.
    is_jumping_back = frame.f_lineno < call_line and dis.opname[frame.f_code.co_code[frame.f_lasti]] == "JUMP_BACKWARD"
    is_in_next_iteration = frame.f_lasti < call_offset
    if event == "line" and (is_jumping_back or is_in_next_iteration):
        raise Unwind
    return frame.f_trace
