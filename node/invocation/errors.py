"""Convert a handler's exception into a `TaskError`.

Invariant: the conversion never raises, and its result is valid text of bounded size.
"""

import errno
import traceback
from collections.abc import Iterable
from types import TracebackType

from msgspec.structs import asdict, replace

from quorate.conversion.exceptions.attributes import encode_attributes
from quorate.conversion.exceptions.classes import (
    CLASSES_MAX,
    is_importable,
    list_namesakes,
    may_match,
    name_class,
)
from quorate.conversion.exceptions.declarations import list_unset
from quorate.conversion.plain import encode_json
from quorate.conversion.text import shorten
from quorate.errors import find_origin
from quorate.scheduling.model.task import TaskError
from quorate.scheduling.model.types import RaisedError

MESSAGE_MAX = 2_000
TRACEBACK_MAX = 8_000
"""Maximum traceback length in characters."""
DETAIL_LEVELS = ((20, 1_000), (8, 400), (2, 200))
"""Frames per exception and characters per message. A traceback uses the first level at which it fits."""
CODE_MAX = 100
ATTRIBUTES_MAX_BYTES = 16 * 1024
CLASS_NAME_MAX = 200
MEMBERS_MAX = 16
"""Maximum number of exceptions recorded from a group. Those that differ in class or code come first."""
MEMBER_MESSAGE_MAX = 200
MEMBER_ATTRIBUTES_MAX_BYTES = 2 * 1024
CODE_ATTRIBUTES = ("code", "sqlstate", "pgcode", "status_code", "status", "errno")
"""Attributes in which HTTP clients, database drivers and the OS store error codes."""


def to_task_error(exception: BaseException, raised: BaseException | None = None) -> TaskError:
    """Build a `TaskError` from an exception. If `raised` is given, the traceback comes from it instead.

    For example, a handler may have raised an exception group (`raised`) that contains a `Fail` (`exception`).

    The code is the first string or integer among `CODE_ATTRIBUTES` of the exception or its `response`. An errno is
    converted to its name, such as `ECONNREFUSED`.
    """
    members = _describe_members(exception) if isinstance(exception, BaseExceptionGroup) else ()
    trace = _traceback(exception if raised is None else raised)
    described = _describe(exception, MESSAGE_MAX, ATTRIBUTES_MAX_BYTES)
    return TaskError(**asdict(replace(described, traceback=trace)), members=members)


def pass_on_error(exception: BaseException) -> TaskError:
    """Like `to_task_error`, for an exception that may stand for the error of another task, such as a workflow's child.

    If a workflow does not catch such an exception, its own error has the type, message and classes that the other task
    has recorded, even if this worker cannot import those classes. Only the traceback is the one from here.
    """
    error = to_task_error(exception)
    if find_origin(exception) is None:  # The exception does not come from another task.
        return error
    described = _describe_original(exception, MESSAGE_MAX, ATTRIBUTES_MAX_BYTES)
    return replace(error, **asdict(replace(described, traceback=error.traceback)))


def flatten_group(exception: BaseException) -> list[BaseException]:
    """Return the exceptions inside a group and its nested groups, or else the exception itself."""
    leaves = []
    pending = [exception]
    while pending:
        if isinstance(current := pending.pop(), BaseExceptionGroup):
            # This reads `current.exceptions` through the base class, because a subclass may override the attribute.
            pending += reversed(vars(BaseExceptionGroup)["exceptions"].__get__(current))
        else:
            leaves.append(current)
    return leaves


def _describe_members(group: BaseException) -> tuple[RaisedError, ...]:
    """Describe up to `MEMBERS_MAX` exceptions of a group in their order, with one of each kind if there is room.

    Two exceptions are of the same kind if they have the same class and code. One `KeyError` after a hundred identical
    timeouts is therefore still recorded.
    """
    leaves = flatten_group(group)
    first_of_kind: dict[tuple[type, str], int] = {}
    for position, leaf in enumerate(leaves):
        first_of_kind.setdefault((type(leaf), _code(leaf)), position)
    # The first position of each kind comes first, and all other positions follow. `fromkeys` drops the duplicates.
    by_preference = list(dict.fromkeys([*first_of_kind.values(), *range(len(leaves))]))
    members = [leaves[position] for position in sorted(by_preference[:MEMBERS_MAX])]
    return tuple(_describe_original(leaf, MEMBER_MESSAGE_MAX, MEMBER_ATTRIBUTES_MAX_BYTES) for leaf in members)


def _describe(exception: BaseException, message_chars: int, attributes_bytes: int) -> RaisedError:
    """Return the classes, message, code and attributes of an exception, within the given sizes.

    Another process, which may run a later release of the application, uses the result to raise a matching exception.
    """
    # Of a very deep hierarchy, the most general classes are kept, so that `except` with a base class still matches.
    classes = [cls for cls in type(exception).__mro__ if issubclass(cls, BaseException)][-CLASSES_MAX:]
    # `may_match` excludes the classes that are unsafe to raise again, such as `StopIteration`, which would end a loop.
    importable = [cls for cls in classes if may_match(cls) and is_importable(cls)]
    try:
        attributes, omitted = encode_attributes(exception, attributes_bytes)
    # A user-defined `__getattribute__` or time zone can raise anything.
    except Exception:  # noqa: BLE001
        attributes = {}
        omitted = []
    return RaisedError(
        *_summarize(exception, message_chars),
        classes=tuple(sanitize(name_class(cls), CLASS_NAME_MAX) for cls in classes),
        attributes=encode_json(attributes).decode() if attributes else "",
        omitted=tuple(omitted),  # These attributes could not be stored.
        importable=_select_names(map(name_class, importable)),
        # Unrelated classes with the same names, which a later release must not mistake for a class that has moved.
        namesakes=_select_names(list_namesakes(importable)),
        # Attributes that are declared but have no value, which a later release must not mistake for new attributes.
        unset=list_unset(type(exception), {*attributes, *omitted}),
    )


def _describe_original(exception: BaseException, message_chars: int, attributes_bytes: int) -> RaisedError:
    """Describe an exception. If it stands for the error of another task, keep what that task has recorded.

    For example, a workflow's child fails with a `CardError`, a class that this worker cannot import. The exception in
    the workflow then has a different class, but the result still has the child's type, message and class names.
    """
    described = _describe(exception, message_chars, attributes_bytes)
    origin = find_origin(exception)
    if origin is None:  # The exception does not come from another task.
        return described
    original = origin.error
    return replace(
        described,
        type=sanitize(original.get("type", ""), CODE_MAX),
        message=sanitize(original.get("message", ""), message_chars),
        classes=_select_names(original.get("classes", ())),
        importable=_select_names(original.get("importable", ())),
        namesakes=_select_names(original.get("namesakes", ())),
        unset=tuple(original.get("unset", ())),
    )


def _select_names(names: Iterable[str]) -> tuple[str, ...]:
    """Return the class names that can be stored unchanged. A shortened name would identify no class."""
    return tuple([name for name in names if name == sanitize(name, CLASS_NAME_MAX)][:CLASSES_MAX])


def _summarize(exception: BaseException, message_chars: int) -> tuple[str, str, str]:
    """Return the type, message and code of an exception."""
    try:
        message = str(exception)
    # A user-defined `__str__` can raise anything.
    except Exception as error:  # noqa: BLE001
        message = f"(str() of the exception raised {type(error).__name__})"
    return sanitize(type(exception).__name__, CODE_MAX), sanitize(message, message_chars), _code(exception)


def _code(exception: BaseException) -> str:
    """Return an exception's error code, such as "404" or "ECONNREFUSED", or "" if it has none.

    The error of another task keeps its recorded code. Otherwise, the code is the first string or integer among the
    `CODE_ATTRIBUTES` of the exception, or else of its `response`.
    """
    origin = find_origin(exception)
    if origin is not None:
        return sanitize(origin.error.get("code", ""), CODE_MAX)
    for source in (exception, _safe_getattr(exception, "response")):
        for name in CODE_ATTRIBUTES:
            code = _safe_getattr(source, name)
            if name == "errno" and isinstance(code, int):
                code = errno.errorcode.get(code, code)
            if isinstance(code, str | int) and not isinstance(code, bool) and code != "":
                plain = int(code) if isinstance(code, int) else str(code)  # An `int` enum may print its name.
                return sanitize(str(plain), CODE_MAX)
    return ""


def _safe_getattr(source: object, name: str) -> object:
    try:
        return getattr(source, name, None)
    # A user-defined property can raise anything.
    except Exception:  # noqa: BLE001
        return None


def skip_own_frames(trace: TracebackType | None, *own_files: str) -> TracebackType | None:
    """Return the part of a traceback that follows the last frame in `own_files`, which called the user's code."""
    start = trace
    while trace is not None:
        if trace.tb_frame.f_code.co_filename in own_files and trace.tb_next is not None:
            start = trace.tb_next
        trace = trace.tb_next
    return start


def _traceback(exception: BaseException) -> str:
    """Format an exception and its causes. Long messages and deep stacks are shortened before any cause is dropped."""
    text = ""
    for max_frames, max_chars in DETAIL_LEVELS:  # Each level has less detail than the previous one.
        try:
            parts = traceback.format_exception(exception, limit=-max_frames)  # Keep the innermost frames.
        # Formatting calls user-defined methods.
        except Exception:  # noqa: BLE001
            parts = traceback.format_tb(exception.__traceback__, limit=-max_frames)
        text = ""
        for part in parts:
            is_long_message = len(part) > max_chars and not _is_frame(part)
            text += f"{part[:max_chars]}...\n" if is_long_message else part
        if len(text) <= TRACEBACK_MAX:
            break
    if len(text) > TRACEBACK_MAX:
        # Keep the root cause at the start and the final exception at the end.
        text = f"{text[: TRACEBACK_MAX // 2]}\n...\n{text[-TRACEBACK_MAX // 2 :]}"
    # The margin leaves room for the ellipsis, so that the end of the text is not cut off.
    return sanitize(text, TRACEBACK_MAX + 10)


def _is_frame(part: str) -> bool:
    return part.lstrip(" |").startswith('File "') and len(part) < MESSAGE_MAX


def sanitize(text: str, limit: int) -> str:
    """Truncate text and escape lone surrogates so that it can be encoded as UTF-8."""
    return shorten(text, limit).encode("utf-8", "backslashreplace").decode("utf-8")
