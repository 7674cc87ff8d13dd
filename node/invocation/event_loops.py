"""Suspend the running event loop of a thread, so that synchronous code can run a loop of its own."""

import asyncio
import sys
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def switch_loop(loop: asyncio.AbstractEventLoop | None) -> Iterator[None]:
    """Replace the thread's running loop, and suspend its task. Since Python 3.14, a thread has only one such task."""
    outer_loop = asyncio._get_running_loop()
    hooks = sys.get_asyncgen_hooks()  # Under gevent, another greenlet's loop may replace them meanwhile.
    outer_task = None if outer_loop is None else asyncio.current_task(outer_loop)
    if outer_task is not None:
        asyncio._leave_task(outer_task.get_loop(), outer_task)
    asyncio._set_running_loop(loop)
    try:
        yield
    finally:
        asyncio._set_running_loop(outer_loop)
        sys.set_asyncgen_hooks(*hooks)
        if outer_task is not None:
            asyncio._enter_task(outer_task.get_loop(), outer_task)
