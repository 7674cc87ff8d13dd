"""Give each attempt its own copy of the context variables that the application set at import or in a start hook."""

import contextvars
import decimal
from collections.abc import Awaitable


def copy_variables(source: contextvars.Context | None = None) -> contextvars.Context:
    """Copy the variables of `source`, or by default those of the caller."""
    variables = contextvars.copy_context() if source is None else source.copy()
    variables.run(_copy_decimal_context)
    return variables


def _copy_decimal_context() -> None:
    # Programs modify this object instead of setting the variable, so copies must not share it.
    decimal.setcontext(decimal.getcontext().copy())


async def capture_variables(awaitable: Awaitable[object]) -> contextvars.Context:
    """Await an object and return the variables that it leaves, which would otherwise end with the asyncio task."""
    await awaitable
    return contextvars.copy_context()
