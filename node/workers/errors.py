"""Convert a handler's exception into a `TaskError`.

Invariant: the conversion never raises, and its result is valid text of bounded size.
"""

import errno
import traceback
from types import TracebackType

from quorate.scheduling.model.task import TaskError

MESSAGE_MAX = 2_000
TRACEBACK_MAX = 8_000
"""Maximum traceback length in characters."""
DETAIL_LEVELS = ((20, 1_000), (8, 400), (2, 200))
"""Frames per exception and characters per message. A traceback uses the first level at which it fits."""
CODE_MAX = 100
KINDS_MAX = 16
"""Maximum number of class names recorded from the exception's MRO."""
CODE_ATTRIBUTES = ("code", "sqlstate", "pgcode", "status_code", "status", "errno")
"""Attributes in which HTTP clients, database drivers and the OS store error codes."""


def to_task_error(exception: BaseException) -> TaskError:
    """Build a `TaskError` from an exception.

    The code is the first string or integer among `CODE_ATTRIBUTES` of the exception or its `response`. An errno is
    converted to its name, such as `ECONNREFUSED`.
    """
    return TaskError(
        type=sanitize(type(exception).__name__, CODE_MAX),
        message=sanitize(_message(exception), MESSAGE_MAX),
        code=_code(exception),
        traceback=_traceback(exception),
    )


def _message(exception: BaseException) -> str:
    try:
        return str(exception)
    # A user-defined `__str__` can raise anything.
    except Exception as error:  # noqa: BLE001
        return f"(str() of the exception raised {type(error).__name__})"


def exception_class_names(exception: BaseException) -> tuple[str, ...]:
    """Return the names of the exception's class and its bases, which `retry.on` is matched against."""
    names = [kind.__name__ for kind in type(exception).__mro__ if kind is not object]
    return tuple(dict.fromkeys(sanitize(name, CODE_MAX) for name in names[:KINDS_MAX]))


def _code(exception: BaseException) -> str:
    for source in (exception, _safe_getattr(exception, "response")):
        for name in CODE_ATTRIBUTES:
            code = _safe_getattr(source, name)
            if name == "errno" and isinstance(code, int):
                code = errno.errorcode.get(code, code)
            if isinstance(code, str | int) and not isinstance(code, bool) and code != "":
                return sanitize(str(int(code) if isinstance(code, int) else str(code)), CODE_MAX)
    return ""


def _safe_getattr(source: object, name: str) -> object:
    try:
        return getattr(source, name, None)
    # A user-defined property can raise anything.
    except Exception:  # noqa: BLE001
        return None


def skip_own_frames(trace: TracebackType | None, own_file: str) -> TracebackType | None:
    """Return the part of a traceback that follows the last frame in `own_file`, which called the user's code."""
    start = trace
    while trace is not None:
        if trace.tb_frame.f_code.co_filename == own_file and trace.tb_next is not None:
            start = trace.tb_next
        trace = trace.tb_next
    return start


def _traceback(exception: BaseException) -> str:
    """Format an exception and its causes. Long messages and deep stacks are shortened before any cause is dropped."""
    text = ""
    for frames, message_chars in DETAIL_LEVELS:
        try:
            parts = traceback.format_exception(exception, limit=-frames)
        # Formatting calls user-defined methods.
        except Exception:  # noqa: BLE001
            parts = traceback.format_tb(exception.__traceback__, limit=-frames)
        text = _shorten_parts(parts, message_chars)
        if len(text) <= TRACEBACK_MAX:
            break
    if len(text) > TRACEBACK_MAX:
        # Keep the root cause at the start and the final exception at the end.
        text = f"{text[: TRACEBACK_MAX // 2]}\n...\n{text[-TRACEBACK_MAX // 2 :]}"
    return sanitize(text, TRACEBACK_MAX + 10)


def _shorten_parts(parts: list[str], limit: int) -> str:
    return "".join([part if len(part) <= limit or _is_frame(part) else f"{part[:limit]}...\n" for part in parts])


def _is_frame(part: str) -> bool:
    return part.lstrip(" |").startswith('File "') and len(part) < MESSAGE_MAX


def sanitize(text: str, limit: int) -> str:
    """Truncate text and escape lone surrogates so that it can be encoded as UTF-8."""
    truncated = text if len(text) <= limit else f"{text[: limit - 3]}..."
    return truncated.encode("utf-8", "backslashreplace").decode("utf-8")
