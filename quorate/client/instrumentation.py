"""Submit middleware that an instrumentation, such as `quorate.contrib.otel`, applies to every client of a process."""

from quorate.scheduling.model.hooks import Hook

PROCESS_MIDDLEWARE: list[Hook] = []
"""Runs inside each client's own middleware, including that of clients that already exist."""
