"""Convert a handler's exception into a `TaskError`.

Invariant: the conversion never raises, and its result is valid text of bounded size.
"""

import errno
import traceback

from quorate.scheduling.model.task import TaskError

MESSAGE_MAX = 2_000
TRACEBACK_MAX = 8_000
"""Maximum traceback length in characters. The end of a longer traceback is kept."""
FRAMES_MAX = 20
CODE_MAX = 100
KINDS_MAX = 16
"""Maximum number of class names recorded from the exception's MRO."""
CODE_ATTRIBUTES = ("code", "sqlstate", "pgcode", "status_code", "status", "errno")
"""Attributes in which HTTP clients, database drivers and the OS store error codes."""


def to_task_error(exception: BaseException, own_files: frozenset[str]) -> TaskError:
    """Build a `TaskError` from an exception, omitting leading traceback frames from `own_files`.

    The code is the first string or integer among `CODE_ATTRIBUTES` of the exception or its `response`. An errno is
    converted to its name, such as `ECONNREFUSED`.
    """
    return TaskError(
        type=sanitize(type(exception).__name__, CODE_MAX),
        message=sanitize(_message(exception), MESSAGE_MAX),
        code=_code(exception),
        traceback=_traceback(exception, own_files),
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


def _traceback(exception: BaseException, own_files: frozenset[str]) -> str:
    trace = exception.__traceback__
    while trace is not None and trace.tb_frame.f_code.co_filename in own_files:
        trace = trace.tb_next
    try:
        lines = traceback.format_exception(type(exception), exception, trace, limit=-FRAMES_MAX)
    # Formatting calls the user-defined `__str__`.
    except Exception:  # noqa: BLE001
        lines = traceback.format_tb(trace, limit=-FRAMES_MAX)
    text = "".join(lines)
    if len(text) > TRACEBACK_MAX:
        text = f"...\n{text[-TRACEBACK_MAX:]}"
    return sanitize(text, TRACEBACK_MAX + 10)


def sanitize(text: str, limit: int) -> str:
    """Truncate text and escape lone surrogates so that it can be encoded as UTF-8."""
    truncated = text if len(text) <= limit else f"{text[: limit - 3]}..."
    return truncated.encode("utf-8", "backslashreplace").decode("utf-8")
