"""From an exception of a handler to the error a user reads.

Law: whatever was raised, the error is bounded in size, is valid text and can be stored; making it never raises.
"""

import errno
import traceback

from quorate.scheduling.model.task import TaskError

MESSAGE_MAX = 2_000
TRACEBACK_MAX = 8_000
"""Characters; of a longer one the end is kept, where the fault is."""
FRAMES_MAX = 20
CODE_MAX = 100
KINDS_MAX = 16
"""Of a class with more ancestors the nearest count."""
CODE_ATTRIBUTES = ("code", "sqlstate", "pgcode", "status_code", "status", "errno")
"""Where well-known libraries keep the code of an error: HTTP clients, database drivers, the operating system."""


def to_task_error(raised: BaseException, own_files: frozenset[str]) -> TaskError:
    """type: the class name; code: the first of the attributes in `CODES` that is text or a number (an `errno` by its
    name, as `ECONNREFUSED`), or that of the exception's `response`. Frames of `own_files` at
    the top of the traceback are left out: they are ours, not the user's."""
    return TaskError(
        type=sanitize(type(raised).__name__, CODE_MAX),
        message=sanitize(_message(raised), MESSAGE_MAX),
        code=_code(raised),
        traceback=_traceback(raised, own_files),
    )


def _message(raised: BaseException) -> str:
    try:
        return str(raised)
    # `__str__` is the user's, and may fail as anything may.
    except Exception as error:  # noqa: BLE001
        return f"(its message could not be made: {type(error).__name__})"


def exception_class_names(raised: BaseException) -> tuple[str, ...]:
    """Names of its class and of those it derives from, nearest first: what `on` may name."""
    names = [kind.__name__ for kind in type(raised).__mro__ if kind is not object]
    return tuple(dict.fromkeys(sanitize(name, CODE_MAX) for name in names[:KINDS_MAX]))


def _code(raised: BaseException) -> str:
    for holder in (raised, _safe_getattr(raised, "response")):
        for name in CODE_ATTRIBUTES:
            code = _safe_getattr(holder, name)
            if name == "errno" and isinstance(code, int):
                code = errno.errorcode.get(code, code)
            if isinstance(code, str | int) and not isinstance(code, bool) and code != "":
                return sanitize(str(int(code) if isinstance(code, int) else str(code)), CODE_MAX)
    return ""


def _safe_getattr(holder: object, name: str) -> object:
    try:
        return getattr(holder, name, None)
    # A property of the user's class may raise whatever it likes.
    except Exception:  # noqa: BLE001
        return None


def _traceback(raised: BaseException, own_files: frozenset[str]) -> str:
    trace = raised.__traceback__
    while trace is not None and trace.tb_frame.f_code.co_filename in own_files:
        trace = trace.tb_next
    try:
        lines = traceback.format_exception(type(raised), raised, trace, limit=-FRAMES_MAX)
    # Formatting calls the user's `__str__`.
    except Exception:  # noqa: BLE001
        lines = traceback.format_tb(trace, limit=-FRAMES_MAX)
    text = "".join(lines)
    if len(text) > TRACEBACK_MAX:
        text = f"...\n{text[-TRACEBACK_MAX:]}"
    return sanitize(text, TRACEBACK_MAX + 10)


def sanitize(text: str, limit: int) -> str:
    """Text that can be stored: lone surrogates, which no encoding carries, are written out."""
    cut = text if len(text) <= limit else f"{text[: limit - 3]}..."
    return cut.encode("utf-8", "backslashreplace").decode("utf-8")
