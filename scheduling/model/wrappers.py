"""Look through the application's own decorators, below and above those of Quorate.

Invariant: nothing here calls a wrapper, or reads an attribute in a way that would evaluate a lazy proxy object.
"""

import contextlib
import functools
import inspect
import types
from collections.abc import Callable, Iterator
from typing import Any

DEPTH_MAX = 32
"""The number of decorators that are followed, which also ends a cycle."""
_RUNNERS = frozenset({"run_until_complete", "run_coroutine_threadsafe", "async_to_sync", "AsyncToSync"})
_LOOP_PACKAGES = frozenset({"asyncio", "anyio", "trio", "uvloop"})


def returns_coroutine(function: object) -> bool:
    """Return whether a callable is an `async def` function, or a wrapper that passes on the coroutine of one.

    A wrapper that runs an event loop itself is synchronous. Only a call could prove that, and a workflow must know it
    before the call, so a wrapper counts as synchronous if it or a function that it calls refers to a way of doing so.
    """
    wrappers: list[object] = []
    while function is not None and len(wrappers) < DEPTH_MAX:
        if inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(_find_call_method(function)):
            return not any(_runs_event_loop(wrapper) for wrapper in wrappers)
        wrappers.append(function)
        function = _find_wrapped(function)
    return False


def _find_wrapped(wrapper: object) -> object:
    if isinstance(wrapper, functools.partial):
        return wrapper.func
    return getattr(wrapper, "__wrapped__", None) or _find_call_method(wrapper)


def _find_call_method(value: object) -> types.FunctionType | None:
    method = inspect.getattr_static(type(value), "__call__", None)
    return method if isinstance(method, types.FunctionType) else None


def _runs_event_loop(wrapper: object, depth: int = 2) -> bool:
    if type(wrapper).__name__ in _RUNNERS:
        return True
    if type(wrapper) is types.MethodType:
        wrapper = wrapper.__func__
    # The proxies of the `wrapt` package keep the decorator's code in an attribute.
    wrapper = wrapper if type(wrapper) is types.FunctionType else getattr(wrapper, "_self_wrapper", wrapper)
    function = wrapper if type(wrapper) is types.FunctionType else _find_call_method(wrapper)
    if function is None or inspect.iscoroutinefunction(function) or _package_of(function) == "quorate":
        return False
    names = set(_list_names(function.__code__))
    values = [*_list_cells(function), *(function.__globals__[name] for name in names & function.__globals__.keys())]
    modules = names | {value.__name__ for value in values if type(value) is types.ModuleType}
    if names & _RUNNERS or ("run" in names and modules & _LOOP_PACKAGES):
        return True
    if any(type(value).__name__ in _RUNNERS or type(value).__module__ == "asyncio.runners" for value in values):
        return True
    helpers = [value for value in values if type(value) is types.FunctionType]
    if any(helper.__name__ == "run" and _package_of(helper) in _LOOP_PACKAGES for helper in helpers):
        return True
    return depth > 0 and any(_runs_event_loop(helper, depth - 1) for helper in helpers)


def _package_of(function: Callable[..., Any]) -> str:
    return str(function.__globals__.get("__name__")).partition(".")[0]


def _list_names(code: types.CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from _list_names(constant)


def _list_cells(function: types.FunctionType) -> list[object]:
    values = []
    for cell in function.__closure__ or ():
        with contextlib.suppress(ValueError):  # The variable is not assigned yet.
            values.append(cell.cell_contents)
    return values


def is_wrapper_of(wrapper: object, target: object) -> bool:
    """Return whether a callable holds `target`, directly or through other callables, as a decorator's result does."""
    layer, seen = [wrapper], {id(wrapper)}
    for _ in range(DEPTH_MAX):
        held = {id(value): value for each in layer for value in _list_held(each) if id(value) not in seen}
        if id(target) in held:
            return True
        seen.update(held)
        layer = list(held.values())
    return False


def _list_held(wrapper: object) -> list[object]:
    held = _list_cells(wrapper) if type(wrapper) is types.FunctionType else []
    if not callable(wrapper) or issubclass(type(wrapper), type):
        return held
    for name in ("__wrapped__", "func", "__func__"):
        with contextlib.suppress(AttributeError):
            held.append(object.__getattribute__(wrapper, name))
    with contextlib.suppress(AttributeError):
        held += object.__getattribute__(wrapper, "__dict__").values()
    return held
