"""Look through the application's own decorators, below and above those of Quorate.

Invariant: nothing here calls a wrapper, or reads an attribute in a way that would evaluate a lazy proxy object.
"""

import contextlib
import functools
import inspect
import types

DEPTH_MAX = 32
"""The number of decorators that are followed, which also ends a cycle."""


def returns_coroutine(function: object) -> bool:
    """Return whether a callable is an `async def` function, or declares that it wraps one.

    Only a call would show whether a wrapper runs the coroutine itself, and a workflow must know before the call.
    Such a wrapper therefore counts as async too, and the worker accepts the value that it returns.
    """
    for _ in range(DEPTH_MAX):
        if inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(_find_call_method(function)):
            return True
        function = _find_wrapped(function)
        if function is None:
            break
    return False


def _find_wrapped(wrapper: object) -> object:
    if isinstance(wrapper, functools.partial):
        return wrapper.func
    return getattr(wrapper, "__wrapped__", None) or _find_call_method(wrapper)


def _find_call_method(value: object) -> types.FunctionType | None:
    method = inspect.getattr_static(type(value), "__call__", None)
    return method if isinstance(method, types.FunctionType) else None


def list_layers(value: object) -> list[object]:
    """Return a callable and those that it declares to wrap, outermost first."""
    layers = [value]
    while len(layers) < DEPTH_MAX:
        inner = _find_inner_layer(layers[-1])
        if inner is None:
            break
        layers.append(inner)
    return layers


def _find_inner_layer(wrapper: object) -> object:
    for name in ("__func__", "__wrapped__", "func"):
        with contextlib.suppress(AttributeError):
            return object.__getattribute__(wrapper, name)
    return None
