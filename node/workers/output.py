"""Attribute the log records and printed lines of a handler to its task.

Invariant: each printed line is written immediately and whole, so it is neither lost in a crash nor mixed with the
output of another attempt.
"""

import io
import logging
import os
import sys
from collections.abc import Callable
from typing import Any, TextIO

from quorate.node.handlers.context import Context, current_or_none

LINE_MAX_CHARS = 64 * 1024
"""An unfinished line is written when it reaches this length."""


class TaskRecordFactory:
    """A log record factory that adds `quorate_task`, `quorate_handler` and `quorate_attempt` to every record."""

    def __init__(self, create: Callable[..., logging.LogRecord]) -> None:
        self._create = create

    def __call__(self, *args: Any, **kwargs: Any) -> logging.LogRecord:
        record = self._create(*args, **kwargs)
        context = current_or_none()
        record.quorate_task = "" if context is None else context.task
        record.quorate_handler = "" if context is None else context.handler
        record.quorate_attempt = 0 if context is None else context.attempt
        return record


def install_record_factory() -> None:
    if not isinstance(factory := logging.getLogRecordFactory(), TaskRecordFactory):
        logging.setLogRecordFactory(TaskRecordFactory(factory))


class TaskStream(io.TextIOWrapper):
    """Replaces `sys.stdout` or `sys.stderr`, and formats each line that a handler writes like a log record."""

    def __init__(self, stream: TextIO, logger: str, formatter: logging.Formatter) -> None:
        raw = open(stream.fileno(), "wb", closefd=False)  # noqa: SIM115 - open for the life of the process
        super().__init__(raw, stream.encoding, "backslashreplace", line_buffering=True)
        self._logger = logger
        self._formatter = formatter
        self._unfinished: dict[Context, str] = {}
        self._is_forked = False

    def write(self, text: str, /) -> int:
        context = current_or_none()
        if context is None or not isinstance(text, str):
            return super().write(text)
        *lines, rest = (self._unfinished.pop(context, "") + text).split("\n")
        if len(rest) >= LINE_MAX_CHARS:
            lines.append(rest)
        elif rest:
            self._unfinished[context] = rest
        for line in lines:
            self._write_line(line)
        return len(text)

    def flush(self) -> None:
        # No attempt ends in a forked child, but `multiprocessing` flushes the stream before the child exits.
        if self._is_forked and (context := current_or_none()) is not None:
            self.finish_line(context)
        super().flush()

    def on_fork(self) -> None:
        self._is_forked = True
        self._unfinished.clear()

    def close(self) -> None:
        """Only flush the stream, because the other attempts of the worker still use it."""
        self.flush()

    def finish_line(self, context: Context) -> None:
        if rest := self._unfinished.pop(context, ""):
            self._write_line(rest)

    def _write_line(self, line: str) -> None:
        record = logging.getLogRecordFactory()(self._logger, logging.INFO, "", 0, line, (), None)
        try:
            self.buffer.write(f"{self._formatter.format(record)}\n".encode(self.encoding, "backslashreplace"))
            self.buffer.flush()
        except (OSError, ValueError):
            return  # A closed stream or a full disk must not fail the attempt.


_task_streams: list[TaskStream] = []


def finish_printed_lines(context: Context) -> None:
    """Write any output of the attempt that does not end in a newline."""
    for stream in _task_streams:
        stream.finish_line(context)


def capture_printed_lines(formatter: logging.Formatter) -> None:
    for name in ("stdout", "stderr"):
        if (stream := getattr(sys, name)) is not None and stream is getattr(sys, f"__{name}__"):
            stream.flush()
            _task_streams.append(TaskStream(stream, name, formatter))
            setattr(sys, name, _task_streams[-1])
    os.register_at_fork(after_in_child=_reset_buffers)


def _reset_buffers() -> None:
    """Give the standard streams of a forked child new locks and empty buffers.

    Another attempt may have been writing during the fork. Its thread does not exist in the child, which would wait for
    the lock forever when it prints, logs or exits.
    """
    for task_stream in _task_streams:
        task_stream.on_fork()
    for stream in (*_task_streams, sys.__stdout__, sys.__stderr__):
        buffer = getattr(stream, "buffer", None)
        if isinstance(buffer, io.BufferedWriter) and not buffer.closed:
            io.BufferedWriter.__init__(buffer, buffer.raw)
