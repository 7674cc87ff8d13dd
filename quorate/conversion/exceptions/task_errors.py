"""Build a `TaskFailedError` that is also an instance of the exception class that the task raised, with its attributes.

The attributes of the original take precedence over those of `TaskFailedError`, so Quorate's own code reads
`find_origin` instead. That also works for the error of a final class, which cannot be a `TaskFailedError`.

Invariants:
- The constructors and the `__init_subclass__` hooks of classes that are written in Python do not run.
- The error never matches one of Quorate's other errors, or an exception that controls the caller's flow.
"""

import contextlib
import copy
import functools
import inspect
import sys
import types
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from quorate.conversion.exceptions.attributes import (
    SHARED_NAMES,
    STORAGE_DESCRIPTORS,
    VALIDATION_DETAILS,
    VALIDATION_ERROR,
    decode_attributes,
    describe_changed_attribute,
)
from quorate.conversion.exceptions.classes import ErrorFields, describe_changed_class, find_classes, name_class
from quorate.conversion.exceptions.declarations import is_new_attribute
from quorate.errors import ORIGIN, ErrorOrigin, TaskFailedError, ThrottleDeadlockError

CACHED_CLASSES_MAX = 256
_BASE_TYPE = 1 << 10
"""The flag of every class that allows subclasses."""
_MISSING = "__quorate_missing__"
"""The key in an error's `__dict__` of the names of the attributes that the original had and that were not restored."""
_DETAILS = "__quorate_details__"
_LISTENER = "__quorate_listener__"

AttributeListener = Callable[[AttributeError], None]
"""Receives the error that is about to be raised for an attribute which the class has gained since the task failed."""


class _RemoteError(TaskFailedError):
    """Hides the methods of the task's exception class that depend on the attributes which were not kept."""

    __eq__ = object.__eq__
    __ne__ = object.__ne__
    __hash__ = object.__hash__
    __copy__ = __deepcopy__ = None

    def __init_subclass__(cls) -> None:
        """Do not call the hooks of the other bases, which may register the new class in place of their own."""

    def __getattribute__(self, name: str) -> Any:
        state = object.__getattribute__(self, "__dict__")
        if name in state:  # It takes the place of a property or a read-only member.
            return state[name]
        # Formatting a traceback reads members of `SyntaxError` and `AttributeError`, and must not fail.
        if name in state.get(_MISSING, ()) and sys._getframe(1).f_globals.get("__name__") != "traceback":
            raise AttributeError(name)
        try:
            return object.__getattribute__(self, name)
        # Python 3.11 gives the error of a property its traceback, which the listener needs, only if it is caught.
        except AttributeError:
            raise

    def __getattr__(self, name: str) -> Any:
        origin = vars(self)[ORIGIN]
        if name in SHARED_NAMES and name not in vars(self)[_MISSING]:
            return origin.task if name == "task" else origin.error.get(name, "")
        missing = AttributeError(
            f"the task's {origin.error.get('type')} has no attribute {name!r} in the caller, which receives only "
            "small attributes with plain values",
            name=name,
        )
        listener = vars(self).get(_LISTENER)
        if listener is not None and is_new_attribute(type(self), origin.error, name):
            listener(missing)
        raise missing

    def __setattr__(self, name: str, value: object) -> None:
        if name in vars(self) or name in vars(self)[_MISSING]:
            vars(self)[name] = value
        else:
            BaseException.__setattr__(self, name, value)

    def __setstate__(self, state: dict[str, Any] | None) -> None:
        vars(self).update(state or {})

    def __str__(self) -> str:
        return str(vars(self)[ORIGIN])

    def __repr__(self) -> str:
        return f"{TaskFailedError.__name__}({str(self)!r})"

    def __bool__(self) -> bool:
        return True

    def __del__(self) -> None:
        """Do nothing, because the error holds none of the original's resources."""

    def __reduce_ex__(self, protocol: object) -> tuple[Any, ...]:
        state = {name: value for name, value in vars(self).items() if name != _LISTENER}
        return make_task_error, tuple(vars(self)[ORIGIN]), state


class _RemoteValidationError(_RemoteError):
    """Answers the methods of `pydantic.ValidationError`, whose own state cannot be restored exactly."""

    def errors(
        self, *, include_url: bool = True, include_context: bool = True, include_input: bool = True
    ) -> list[dict[str, Any]]:
        if vars(self)[_DETAILS] is None:
            raise AttributeError("the errors of the task's ValidationError were too large to be sent to the caller")
        is_included = {"url": include_url, "ctx": include_context, "input": include_input}
        details = copy.deepcopy(vars(self)[_DETAILS])
        return [{name: value for name, value in each.items() if is_included.get(name, True)} for each in details]

    def error_count(self) -> int:
        return len(self.errors())

    def json(self, *, indent: int | None = None, **included: bool) -> str:
        text = msgspec.json.encode(self.errors(**included)).decode()
        return text if indent is None else msgspec.json.format(text, indent=indent)


def make_task_error(task: str, error: ErrorFields, listener: AttributeListener | None = None) -> TaskFailedError:
    """Create the exception for a failed task, given the fields of its `ErrorInfo`."""
    if not error.get("classes"):  # The cluster has failed the task.
        is_deadlock = error.get("type") == ThrottleDeadlockError.__name__
        return ThrottleDeadlockError(task, error) if is_deadlock else TaskFailedError(task, error)
    classes: list[Any] = find_classes(error)
    attributes = decode_attributes(error.get("attributes", {}))
    members = [make_task_error(task, member, listener) for member in error.get("members", ())]
    while True:
        try:
            is_final = bool(classes) and not classes[0].__flags__ & _BASE_TYPE
            cls = classes[0] if is_final else _combine(*classes)
            instance = _allocate(cls, error.get("message", ""), attributes, members)
            _initialize(instance, ErrorOrigin(task, error), attributes)
        # A class can conflict with another base, and its metaclass can raise anything.
        except Exception:  # noqa: BLE001
            if not classes:
                return TaskFailedError(task, error)
            del classes[0]
        else:
            if listener is not None and not is_final:
                vars(instance)[_LISTENER] = listener
            return instance  # type: ignore[no-any-return]


def describe_change(error: ErrorFields, *, was_raised_here: bool) -> str:
    """Describe why this process cannot raise a recorded error as an earlier release did, or return "".

    Args:
        error: The fields of the error's `ErrorInfo`.
        was_raised_here: Whether the caller's own code raised it, so that its modules cannot be those of other peers.
    """
    for part in (error, *error.get("members", ())):
        change = describe_changed_class(part, was_raised_here=was_raised_here)
        change = change or describe_changed_attribute(part.get("attributes", {}), was_raised_here=was_raised_here)
        if change:
            return change
    return ""


@functools.lru_cache(CACHED_CLASSES_MAX)
def _combine(*classes: type) -> type[_RemoteError]:
    namespace: dict[str, Any] = {"__module__": TaskFailedError.__module__}
    if any(issubclass(cls, ExceptionGroup) for cls in classes):
        namespace["derive"] = BaseExceptionGroup.derive
    remote = _RemoteValidationError if VALIDATION_ERROR in map(name_class, classes) else _RemoteError
    # A class may have gained, since the error was recorded, a base that the error lists before it.
    bases = [cls for cls in classes if not any(cls in other.__mro__[1:] for other in classes)]
    return type(TaskFailedError.__name__, (remote, *bases), namespace)


def _allocate(cls: Any, message: str, attributes: Mapping[str, Any], members: Sequence[Exception]) -> Any:
    """Create an instance with the `__new__` of the nearest class that is written in C, as its layout requires."""
    native = cls
    while not isinstance(vars(native).get("__new__"), types.BuiltinFunctionType):
        native = native.__base__
    if issubclass(cls, ExceptionGroup):
        return native.__new__(cls, attributes.get("message", message), members)
    if issubclass(cls, _RemoteValidationError):
        return native.__new__(cls, attributes.get("title", ""), [])
    if native.__module__ == "builtins":
        return native.__new__(cls)
    for arguments in (attributes.get("args") or (message,), ()):
        with contextlib.suppress(TypeError):
            return native.__new__(cls, *arguments)
    raise TypeError(f"cannot create an instance of {name_class(native)}")


def _initialize(instance: Exception, origin: ErrorOrigin, attributes: Mapping[str, Any]) -> None:
    plain = TaskFailedError(*origin)
    state = vars(instance)
    had = {*origin.error.get("attributes", ()), *origin.error.get("omitted", ())}
    state.update({ORIGIN: origin, _MISSING: had - attributes.keys(), _DETAILS: attributes.get(VALIDATION_DETAILS)})
    if plain.traceback:
        state["__notes__"] = plain.__notes__
    values: dict[str, Any] = {} if isinstance(instance, ExceptionGroup) else {"args": plain.args}
    if not isinstance(instance, TaskFailedError):
        values |= {name: getattr(plain, name) for name in SHARED_NAMES if not hasattr(type(instance), name)}
    values |= attributes
    values.pop(VALIDATION_DETAILS, None)
    for name, value in values.items():
        _restore_attribute(instance, name, value)


def _restore_attribute(instance: Exception, name: str, value: object) -> None:
    descriptor = inspect.getattr_static(type(instance), name, None)
    if type(descriptor) in STORAGE_DESCRIPTORS:
        with contextlib.suppress(AttributeError, TypeError):  # The member is read-only, or has another type.
            descriptor.__set__(instance, value)
            return
    vars(instance)[name] = value
