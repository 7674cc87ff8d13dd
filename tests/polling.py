"""Poll for a condition with a timeout. This is the only test module that may sleep."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import TypeVar

POLL_EVERY_S = 0.01

T = TypeVar("T")


def eventually(
    predicate: Callable[[], T], within_s: float, what: str = "the condition", *, every_s: float = POLL_EVERY_S
) -> T:
    """Poll `predicate` and return its first truthy value.

    An AssertionError in the predicate counts as a false result. Other exceptions propagate.

    Raises:
        AssertionError: `within_s` seconds passed. The message includes `what` and the last result.
    """
    deadline = time.monotonic() + within_s
    last: object
    while True:
        try:
            seen = predicate()
        except AssertionError as failure:
            last = failure
        else:
            if seen:
                return seen
            last = seen
        if time.monotonic() >= deadline:
            raise _timeout_error(what, within_s, last)
        time.sleep(every_s)


async def eventually_async(predicate: Callable[[], Awaitable[T]], within_s: float, what: str = "the condition") -> T:
    """Poll an async predicate like `eventually`, and cancel it if it is still running at the timeout."""
    last: object = "no answer"
    limit = asyncio.timeout(within_s)
    try:
        async with limit:
            while True:
                try:
                    seen = await predicate()
                except AssertionError as failure:
                    last = failure
                else:
                    if seen:
                        return seen
                    last = seen
                await asyncio.sleep(POLL_EVERY_S)
    except TimeoutError:
        if not limit.expired():
            raise
        raise _timeout_error(what, within_s, last) from None


async def wait_until(predicate: Callable[[], object], within_s: float = 10.0, what: str = "the condition") -> None:
    """Poll a synchronous predicate without blocking the event loop."""

    async def check() -> object:
        return predicate()

    await eventually_async(check, within_s, what)


def _timeout_error(what: str, within_s: float, last: object) -> AssertionError:
    return AssertionError(f"timed out after {within_s:g} s waiting for: {what} (last seen: {last!r})")
