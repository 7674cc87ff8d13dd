"""An ordinary peer whose flushes take longer, as they do on an SD card.

Usage: python -m bench.slow_disk DELAY_S FILE ID

The delay is added to every system call that makes data durable, and to every commit of the history database. The peer
flushes in its flusher thread, as it does on a kernel without asynchronous I/O, because a flush inside the kernel cannot
be delayed without root privileges.
"""

import functools
import os
import sqlite3
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any
from unittest.mock import patch


def delay_flushes(delay_s: float, stack: ExitStack) -> None:
    """Add a delay to every flush of this process until `stack` is closed. Call this before importing the peer."""

    def delayed(flush: Callable[[int], None]) -> Callable[[int], None]:
        def flush_slowly(descriptor: int) -> None:
            time.sleep(delay_s)
            flush(descriptor)

        return flush_slowly

    class SlowConnection(sqlite3.Connection):
        def execute(self, sql: str, parameters: Any = (), /) -> sqlite3.Cursor:
            if sql == "COMMIT":
                time.sleep(delay_s)
            return super().execute(sql, parameters)

    stack.enter_context(patch("os.fsync", delayed(os.fsync)))
    stack.enter_context(patch("os.fdatasync", delayed(os.fdatasync)))
    stack.enter_context(patch("sqlite3.connect", functools.partial(sqlite3.connect, factory=SlowConnection)))
    stack.enter_context(patch("quorate.node.disk.aio_fsync.AioFsync.open", lambda: None))


if __name__ == "__main__":
    with ExitStack() as patches:
        delay_flushes(float(sys.argv[1]), patches)
        from quorate.cli.app import main

        sys.exit(main(["peer", *sys.argv[2:]]))
