"""Suspend the running event loop of a thread, so that synchronous code can run a loop of its own."""

import asyncio
import sys
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def switch_loop(loop: asyncio.AbstractEventLoop | None) -> Iterator[None]:
    """Make `loop` the thread's running event loop inside the block. With None, the thread appears to have no loop.

    asyncio refuses to run a loop in a thread that is already running one, and since Python 3.14 it records only one
    current task for each thread. The outer loop and its task are therefore both set aside, and restored afterwards.
    """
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
