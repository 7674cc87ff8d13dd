"""Build a `TaskFailedError` that is also an instance of the exception class that the task raised.

Invariants:
- A class is found among the subclasses of `Exception` that exist in this process. Nothing is imported, and no attribute
  is read by a name from the network.
- The constructors and the `__init_subclass__` hooks of these classes do not run.
- The error never matches one of Quorate's other errors, or an exception that controls the caller's flow.
"""

import errno
import functools
import os
import sys
import traceback
from collections.abc import Mapping, Sequence
from typing import Any, NoReturn

from quorate.errors import QuorateError, TaskFailedError

CACHED_CLASSES_MAX = 256
NAMESAKES_MAX = 4
"""How many classes of one name an error matches. A reloaded module or a class factory defines a name repeatedly."""
_HEAP_TYPE = 1 << 9
"""The flag of every class that Python code has defined."""


class _RemoteError(TaskFailedError):
    """Hides the methods of the task's exception class that depend on the attributes which its constructor sets."""

    # These names hide read-only properties.
    task = type = message = code = traceback = ""
    _record: Mapping[str, Any] = {}

    args = BaseException.args
    __str__ = BaseException.__str__
    __repr__ = BaseException.__repr__
    __setattr__ = BaseException.__setattr__
    __setstate__ = BaseException.__setstate__
    __eq__ = object.__eq__
    __ne__ = object.__ne__
    __hash__ = object.__hash__
    __copy__ = __deepcopy__ = None

    def __init_subclass__(cls) -> None:
        """Do not call the hooks of the other bases, which may register the new class in place of their own."""

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(f"the attribute {name!r} of the task's {self.type} is not sent to the caller")

    def __bool__(self) -> bool:
        return True

    def __del__(self) -> None:
        """Do nothing, because the error holds none of the original's resources."""

    def __reduce_ex__(self, protocol: object) -> tuple[Any, ...]:
        return make_task_error, (self.task, self._record), self.__dict__


def make_task_error(task: str, error: Mapping[str, Any]) -> TaskFailedError:
    """Create the exception for a failed task, given the fields of its `ErrorInfo`."""
    classes: list[Any] = _find_classes(error.get("classes", ()))
    members = [make_task_error(task, member) for member in error.get("members", ())]
    while classes:
        try:
            instance = _allocate(_combine(*classes), error.get("message", ""), members)
            _initialize(instance, task, error)
        # A class can be final or conflict with another base, and its metaclass can raise anything.
        except Exception:  # noqa: BLE001
            del classes[0]
        else:
            return instance
    return TaskFailedError(task, error)


def _find_classes(names: Sequence[str]) -> list[type[Exception]]:
    """Return the exception classes of this process that have the given names, most specific first."""
    found: list[type[Exception]] = []
    candidates: list[type[Exception]] = type.__subclasses__(Exception)
    for name in reversed(names):
        module, _, qualified_name = name.partition(":")
        matches = [cls for cls in candidates if cls.__qualname__ == qualified_name and _is_defined_in(cls, module)]
        if len(matches) > NAMESAKES_MAX:  # Each running call of a function has its own copy of a local class.
            local = qualified_name.rpartition(".")[2]
            visible = {id(frame.f_locals.get(local)) for frame, _ in traceback.walk_stack(sys._getframe())}
            matches = [cls for cls in matches if id(cls) in visible] or matches
        for cls in matches[-NAMESAKES_MAX:]:
            if cls not in found and _may_match(cls):
                found.insert(0, cls)
                candidates += type.__subclasses__(cls)
    return found


def _is_defined_in(cls: type, module: str) -> bool:
    if cls.__module__ != "__main__" or module == "__main__":
        return cls.__module__ == module
    # Workers import the caller's script under its own name.
    script = vars(sys.modules["__main__"])
    stem = os.path.splitext(os.path.basename(script.get("__file__") or ""))[0]
    return module.rpartition(".")[2] == stem


def _may_match(cls: type[Exception]) -> bool:
    # `StopIteration` would silently end the caller's loop.
    if issubclass(cls, QuorateError | StopIteration | StopAsyncIteration):
        return False
    bases = [base for base in cls.__mro__ if base not in (BaseException, BaseExceptionGroup)]
    return all(issubclass(base, Exception) for base in bases if issubclass(base, BaseException))


@functools.lru_cache(CACHED_CLASSES_MAX)
def _combine(*classes: type) -> type[_RemoteError]:
    namespace: dict[str, Any] = {"__module__": TaskFailedError.__module__}
    if any(issubclass(cls, ExceptionGroup) for cls in classes):
        namespace["derive"] = BaseExceptionGroup.derive
    return type(TaskFailedError.__name__, (_RemoteError, *classes), namespace)


def _allocate(cls: type[_RemoteError], message: str, members: Sequence[Exception]) -> _RemoteError:
    builtin: Any = cls
    while builtin.__module__ != "builtins" or builtin.__flags__ & _HEAP_TYPE:
        builtin = builtin.__base__
    arguments = (message, members) if issubclass(cls, ExceptionGroup) else ()
    instance: _RemoteError = builtin.__new__(cls, *arguments)
    return instance


def _initialize(instance: _RemoteError, task: str, error: Mapping[str, Any]) -> None:
    plain = TaskFailedError(task, error)
    vars(instance).update(vars(plain), _record=error)
    instance.args = plain.args
    if isinstance(instance, OSError) and isinstance(number := vars(errno).get(plain.code), int):
        OSError.errno.__set__(instance, number)  # type: ignore[union-attr]
    if isinstance(instance, SyntaxError):
        SyntaxError.msg.__set__(instance, str(plain))  # type: ignore[attr-defined]  # Tracebacks print it instead.
