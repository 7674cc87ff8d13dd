"""Attribute the log records and printed lines of a handler to its task.

Invariant: each printed line is written immediately and whole, so it is neither lost in a crash nor mixed with the
output of another attempt.
"""

import io
import logging
import sys
from collections.abc import Callable, Iterator
from typing import Any, TextIO

from quorate.node.handlers.context import Context, current_or_none
from quorate.scheduling.model.hooks import attempt_middleware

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

    def finish_line(self, context: Context) -> None:
        if rest := self._unfinished.pop(context, ""):
            self._write_line(rest)

    def _write_line(self, line: str) -> None:
        record = logging.getLogRecordFactory()(self._logger, logging.INFO, "", 0, line, (), None)
        try:
            self.buffer.write(f"{self._formatter.format(record)}\n".encode(self.encoding, "backslashreplace"))
            self.buffer.flush()
        except OSError:
            return  # A closed pipe or a full disk must not fail the attempt.


@attempt_middleware
def finish_printed_lines(context: Context) -> Iterator[None]:
    """Write any output of the attempt that does not end in a newline."""
    try:
        yield
    finally:
        for stream in (sys.stdout, sys.stderr):
            if isinstance(stream, TaskStream):
                stream.finish_line(context)


def capture_printed_lines(formatter: logging.Formatter) -> None:
    for name in ("stdout", "stderr"):
        if (stream := getattr(sys, name)) is not None and stream is getattr(sys, f"__{name}__"):
            stream.flush()
            setattr(sys, name, TaskStream(stream, name, formatter))
