"""Find the place in the application's code at which a body makes a call or waits."""

import sys
from collections.abc import Iterable
from types import FrameType

_LIBRARY_PACKAGES = ("quorate", "asyncio", "contextlib")


def find_package(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def is_application(frame: FrameType) -> bool:
    return find_package(frame) not in _LIBRARY_PACKAGES


def describe_innermost(stack: Iterable[tuple[FrameType, int]]) -> str:
    """Return the application's innermost frame as `file:line`, or "". `stack` must start with its innermost frame."""
    for frame, line in stack:
        if is_application(frame):
            return _describe(frame, line)
    return ""


def find_source_line() -> str:
    """Return the innermost place in the application's code on the caller's stack, or "" if there is none."""
    # Every call of a body comes here. `is_application` is inlined to save two Python calls for each frame.
    frame: FrameType | None = sys._getframe(1)
    # The frames from `call_interruptibly` outwards are those of the worker, and not of the body.
    while frame is not None and frame.f_code.co_name != "call_interruptibly":
        if str(frame.f_globals.get("__name__")).partition(".")[0] not in _LIBRARY_PACKAGES:
            return _describe(frame, frame.f_lineno)
        frame = frame.f_back
    return ""


def _describe(frame: FrameType, line: int) -> str:
    file = frame.f_code.co_filename.replace("\\", "/").rpartition("/")[2]
    return f"{file.encode(errors='replace').decode()}:{line}"  # The journal cannot store a lone surrogate.
