"""Checks of workflows that are too expensive for production. Only the fixture and `quorate dev` load this module.

Invariant: a check warns, and never changes the outcome of a step.
"""

import inspect
import warnings
from collections.abc import Iterator
from typing import Any

from quorate.conversion.converter import POSITIONAL_KEY, Argument, split_arguments
from quorate.conversion.plain import encode_json
from quorate.node.handlers.context import Context
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.hooks import attempt_middleware

_shown: dict[Any, Any] = {}
"""The registry in which `warnings` notes what it has already shown."""


@attempt_middleware
def warn_of_changed_arguments(context: Context) -> Iterator[None]:
    """Warn if a step changes an argument. It receives a copy, so its workflow does not see the change."""
    step = context.definition
    if context.origin is None or step is None:
        yield
        return
    before = _encode_arguments(step, context)
    try:
        yield
    finally:
        for name, encoded in _encode_arguments(step, context).items():
            if before.get(name) not in (None, encoded):
                _warn(step, name)


def _encode_arguments(step: Handler, context: Context) -> dict[str, bytes | None]:
    """Return the stored form of each argument, by name."""
    positional, keywords = split_arguments(context.args)
    arguments = step.converter.locate_arguments({POSITIONAL_KEY: list(positional), **keywords})
    return {argument.name: _encode(argument) for argument in arguments}


def _encode(argument: Argument) -> bytes | None:
    try:
        return encode_json(argument.codec.encode(argument.value, True))
    except Exception:  # noqa: BLE001 - the step may have made the value invalid, and encoding runs user code
        return None


def _warn(step: Handler, argument: str) -> None:
    message = (
        f"step {step.name} changed its argument `{argument}`, but a step receives a copy, so the workflow does not see "
        "the change; return a new value from the step, and assign it in the body"
    )
    code = getattr(inspect.unwrap(step.function), "__code__", None)
    file, line = ("<unknown>", 0) if code is None else (code.co_filename, code.co_firstlineno)
    try:
        warnings.warn_explicit(message, RuntimeWarning, file, line, registry=_shown)
    except RuntimeWarning as warning:  # A filter has made it an error, but the step would succeed in production.
        warnings.showwarning(warning, RuntimeWarning, file, line)
