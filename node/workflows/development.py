"""Checks of workflows that are too expensive for production. Only the fixture and `quorate dev` load this module.

Invariant: a check warns, and never changes the outcome of a step.
"""

import inspect
import warnings
from collections.abc import Iterator
from typing import Any

from quorate.conversion.codec import is_same_value
from quorate.conversion.converter import POSITIONAL_KEY, Argument, split_arguments
from quorate.conversion.plain import ConversionError, decode_exact, encode_json
from quorate.node.handlers.context import Context
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.hooks import attempt_middleware

_shown: dict[Any, Any] = {}
"""The registry in which `warnings` notes what it has already shown."""


@attempt_middleware
def warn_of_changed_arguments(context: Context) -> Iterator[None]:
    """Warn if a step changes an argument. It receives a copy, so its workflow does not see the change."""
    step = context.definition
    if context.origin is None or step is None:  # Only a step has an origin.
        yield
        return
    before = {argument.name: _encode(argument) for argument in _list_arguments(step, context)}
    try:
        yield
    finally:
        for argument in _list_arguments(step, context):
            if _has_changed(argument, before.get(argument.name)):
                _warn(step, argument.name)


def _list_arguments(step: Handler, context: Context) -> Iterator[Argument]:
    positional, keywords = split_arguments(context.args)
    return step.converter.locate_arguments({POSITIONAL_KEY: list(positional), **keywords})


def _has_changed(argument: Argument, before: bytes | None) -> bool:
    """Return whether an argument differs from `before`, its encoding from before the step.

    `before` is None if the argument could not be encoded then. No change can be detected in that case.
    """
    after = _encode(argument)
    if before is None or before == after:
        return False
    # An encoder that encrypts gives a different text for the same value, so the values themselves are compared.
    try:
        value_before = argument.codec.decode(decode_exact(before))
        return not is_same_value(value_before, argument.value)
    except ConversionError:
        return True  # The encodings differ, and nothing shows that the values are equal.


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
    file = "<unknown>" if code is None else code.co_filename
    line = 0 if code is None else code.co_firstlineno
    try:
        warnings.warn_explicit(message, RuntimeWarning, file, line, registry=_shown)
    except RuntimeWarning as warning:  # A filter has made it an error, but the step would succeed in production.
        warnings.showwarning(warning, RuntimeWarning, file, line)
