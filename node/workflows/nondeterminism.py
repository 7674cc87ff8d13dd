"""Name the calls in a workflow's own code whose values change in every replay, to explain why it has diverged."""

import dis
import inspect
from collections.abc import Callable, Iterator
from types import BuiltinFunctionType, ClassMethodDescriptorType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any

_FUNCTION_TYPES = (FunctionType, BuiltinFunctionType, MethodType, ClassMethodDescriptorType)
_NOW = "quorate.current().now()"
_RANDOM = "quorate.current().random"
_UUID = "quorate.current().uuid()"
_REPLACEMENTS = {
    **dict.fromkeys(("time.time", "time.time_ns", "time.monotonic", "time.perf_counter"), _NOW),
    **dict.fromkeys(("datetime.now", "datetime.utcnow", "date.today"), _NOW),
    "django.utils.timezone.now": _NOW,
    **dict.fromkeys(("uuid.uuid1", "uuid.uuid4", "uuid.uuid7"), _UUID),
}


def describe_changing_call(function: Callable[..., Any]) -> str:
    """Return advice to append to a divergence if the function reads the clock or a random value, and otherwise ""."""
    function = inspect.unwrap(function)
    if not inspect.isfunction(function):
        return ""
    for name in _list_used_names(function.__code__, function.__globals__):
        replacement = _RANDOM if name.startswith(("random.", "Random.")) else _REPLACEMENTS.get(name)
        if replacement is not None:
            call = name.replace("Random.", "random.")
            return f"; the workflow calls `{call}()`, whose value differs in every replay, so use `{replacement}`"
    return ""


def _list_used_names(code: CodeType, scope: dict[str, Any]) -> Iterator[str]:
    """Yield the qualified names of the functions that code reaches through its globals.

    No lazy object or property is evaluated, because its error would fail a workflow that must be held.
    """
    value: Any = None  # This follows a chain such as `datetime.datetime.now` through consecutive instructions.
    for instruction in dis.get_instructions(code):
        if instruction.opname == "LOAD_GLOBAL":
            value = scope.get(instruction.argval)
        elif instruction.opname in ("LOAD_ATTR", "LOAD_METHOD") and issubclass(type(value), ModuleType | type):
            value = inspect.getattr_static(value, instruction.argval, None)
        else:
            value = None
        if type(value) in _FUNCTION_TYPES:
            name = getattr(value, "__qualname__", "")
            # A method such as `datetime.now` is named by its class, and a function such as `time.time` by its module.
            yield name if "." in name else f"{value.__module__}.{name}"
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _list_used_names(constant, scope)
