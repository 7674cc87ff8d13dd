"""Attribute the log records and printed lines of a handler to its task, and copy them to the attempt's log.

Invariants:
- Each printed line is written immediately and whole, so it is neither lost in a crash nor mixed with the output of
  another attempt.
- What the body of a workflow logs or prints during a replay is dropped, because an earlier attempt has written it.
- Copying a line never raises, and never changes what the application's own log handlers and streams receive.
"""

import contextlib
import functools
import io
import logging
import os
import sys
from collections.abc import Callable, Iterable, Mapping
from contextvars import ContextVar
from typing import Any, TextIO

from quorate.connections.callers import RETURN_HOOKS
from quorate.consensus.protocol.telemetry import LineLevel
from quorate.node.handlers.context import Context, current_or_none
from quorate.node.system.logs import structlog_listeners
from quorate.platforms import register_at_fork
from quorate.scheduling.model.types import span_id_of, trace_id_of

LINE_MAX_CHARS = 64 * 1024
"""An unfinished line is written when it reaches this length."""

_LEVELS: tuple[LineLevel, ...] = ("debug", "debug", "info", "warning", "error", "critical")
"""The name of each level of `logging`, by its number divided by ten."""
_IMPLIED_FIELDS = frozenset(
    {"event", "level", "timestamp", "task", "attempt", "fence", "handler", "namespace", "trace_id", "span_id"}
)
"""The fields of a structlog event that an attempt's log shows in another way."""
_PLAIN_FORMATTER = logging.Formatter()


class TaskRecordFactory:
    """A log record factory that adds the task, handler, attempt and trace to every record, as `quorate_task` etc."""

    def __init__(self, create: Callable[..., logging.LogRecord]) -> None:
        self._create = create

    def __call__(self, *args: Any, **kwargs: Any) -> logging.LogRecord:
        record = self._create(*args, **kwargs)
        context = current_or_none()
        record.quorate_task = "" if context is None else context.task
        record.quorate_handler = "" if context is None else context.handler
        record.quorate_attempt = 0 if context is None else context.attempt
        trace = "" if context is None else context.trace
        record.quorate_trace_id = trace_id_of(trace)
        record.quorate_span_id = span_id_of(trace)
        return record


def install_record_factory() -> None:
    if not isinstance(factory := logging.getLogRecordFactory(), TaskRecordFactory):
        logging.setLogRecordFactory(TaskRecordFactory(factory))


_IN_LOG_HANDLER = ContextVar("quorate_in_log_handler", default=False)
"""Whether log handlers are running. What they print is a record that is already being copied."""


def _record_text(context: Context, level_number: int, source: str, text: str) -> None:
    if context.recorder is not None and not _IN_LOG_HANDLER.get():
        level = _LEVELS[min(max(level_number, 0), logging.CRITICAL) // 10]
        context.recorder.record_text(context.cluster_time_ms(), level, source, text)


@functools.cache
def capture_log_records() -> None:
    """Copy the records of `logging` and structlog to the log of the current attempt.

    A handler on the root logger would miss loggers that do not propagate, would be removed by `dictConfig` and would
    disable `basicConfig`. Like error trackers, this function therefore wraps `Logger.callHandlers`. It copies a record
    after the handlers, so that changes by the application's filters, such as redaction, apply.

    This function also wraps `Logger.handle`, to drop the records that a workflow repeats during a replay.
    """
    handle = logging.Logger.handle
    call_handlers = logging.Logger.callHandlers

    def handle_unless_replaying(logger: logging.Logger, record: logging.LogRecord) -> None:
        context = current_or_none()
        # The worker's own records, such as that of a failure, are new even during a replay.
        if context is None or not context.is_replaying or logger.name == "quorate.worker":
            handle(logger, record)

    def call_handlers_and_copy(logger: logging.Logger, record: logging.LogRecord) -> None:
        """Pass a record to the logger's handlers, and then copy it to the log of the current attempt, if any.

        While the handlers run, `_IN_LOG_HANDLER` keeps what they print or log out of the attempt's log. A handler that
        writes to standard error would otherwise add the same record a second time.
        """
        context = current_or_none()
        if context is None or _IN_LOG_HANDLER.get():
            call_handlers(logger, record)
            return
        token = _IN_LOG_HANDLER.set(True)
        try:
            call_handlers(logger, record)
        finally:
            _IN_LOG_HANDLER.reset(token)
            with contextlib.suppress(Exception):  # Formatting runs user code.
                _record_text(context, record.levelno, record.name, _PLAIN_FORMATTER.format(record))

    logging.Logger.handle = handle_unless_replaying  # type: ignore[method-assign,assignment]
    logging.Logger.callHandlers = call_handlers_and_copy  # type: ignore[method-assign,assignment]
    structlog_listeners.append(_copy_event)


def _copy_event(level: str, event: Mapping[str, Any]) -> None:
    """Copy a structlog event to the log of the current attempt, or drop the event during a replay."""
    if (context := current_or_none()) is None:
        return
    from structlog import DropEvent
    from structlog.processors import format_exc_info

    if context.is_replaying:
        raise DropEvent
    with contextlib.suppress(Exception):  # Formatting runs user code.
        # This structlog processor replaces `exc_info` with the formatted traceback, in the field "exception".
        fields = format_exc_info(None, level, dict(event))
        traceback = fields.pop("exception", "")
        pairs = [f"{name}={value!r}" for name, value in fields.items() if name not in _IMPLIED_FIELDS]
        text = " ".join([str(fields.get("event", "")), *pairs]) + (f"\n{traceback}" if traceback else "")
        level_number = logging.getLevelNamesMapping().get(level.upper(), logging.ERROR)
        _record_text(context, level_number, source="context.log", text=text)


class LineBuffer:
    """Collects what each attempt writes to one stream, and passes on whole lines."""

    def __init__(self, source: str, on_line: Callable[[str], None] = lambda _line: None) -> None:
        self._source = source
        self._on_line = on_line
        self.unfinished: dict[tuple[Context, bool], str] = {}
        """The text after the last newline, by attempt and by whether it may appear in the attempt's log."""

    def write(self, context: Context, text: str) -> None:
        """Pass on the lines that `text` completes, and keep the rest. This may also interrupt the handler.

        An unfinished line is passed on too once it reaches `LINE_MAX_CHARS`. If the handler is due to be interrupted,
        the `RETURN_HOOKS` make it receive `Interrupted` when this call returns to its code.
        """
        # A background thread, such as that of a connection pool, keeps this attempt's context but may work for another
        # namespace. Its text must stay out of the attempt's log, and is therefore buffered under a separate key.
        belongs_in_log = context.recorder is not None and context.recorder.is_attributable()
        key = (context, belongs_in_log)
        *lines, rest = (self.unfinished.pop(key, "") + text).split("\n")
        if len(rest) >= LINE_MAX_CHARS:
            lines.append(rest)
        elif rest:
            self.unfinished[key] = rest
        for line in lines:
            self._emit(context, line)
        # A handler that prints in a loop spends most of its time in this call, where the worker does not interrupt it.
        # The hooks therefore run after every write, even one that completes no line.
        for hook in RETURN_HOOKS:
            hook()

    def finish_line(self, context: Context) -> None:
        """Pass on the text that an attempt has written after its last newline.

        All text goes to `_on_line`. `_emit` also copies it to the attempt's log, which only text with True in its key
        may enter. Other text may come from a background thread that was working for another namespace.
        """
        if not self.unfinished:
            return
        if rest := self.unfinished.pop((context, True), ""):
            self._emit(context, rest)
        if rest := self.unfinished.pop((context, False), ""):
            self._on_line(rest)

    def _emit(self, context: Context, line: str) -> None:
        _record_text(context, logging.INFO, self._source, line)
        self._on_line(line)


class CopyingStream:
    """Wraps a standard stream of an embedding application. It passes everything on and copies what handlers write."""

    def __init__(self, stream: TextIO, lines: LineBuffer) -> None:
        self._stream = stream
        self._lines = lines

    def write(self, text: str, /) -> int:
        if (context := current_or_none()) is not None and isinstance(text, str):
            if context.is_replaying:
                return len(text)  # An earlier attempt of the workflow has written this text.
            self._lines.write(context, text)
        return self._stream.write(text)

    def writelines(self, lines: Iterable[str], /) -> None:
        for line in lines:
            self.write(line)

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_stream"), name)


class TaskStream(io.TextIOWrapper):
    """Replaces `sys.stdout` or `sys.stderr`, and formats each line that a handler writes like a log record."""

    def __init__(self, stream: TextIO, logger: str, formatter: logging.Formatter) -> None:
        # This stream has its own buffer for the same file descriptor, which it must never close.
        raw = open(stream.fileno(), "wb", closefd=False)  # noqa: SIM115 - open for the life of the process
        super().__init__(raw, stream.encoding, "backslashreplace", line_buffering=True)
        self._logger = logger
        self._formatter = formatter
        self.lines = LineBuffer(logger, self._write_line)
        self._pid = os.getpid()
        """The worker's process ID, by which `flush` recognizes a forked child."""

    def write(self, text: str, /) -> int:
        """Write text unchanged outside an attempt. Inside one, pass it to `lines`, which writes each line as a record.

        During a replay, the text is dropped, because an earlier attempt of the workflow has written it.
        """
        context = current_or_none()
        if context is None or not isinstance(text, str):  # The base class raises the usual `TypeError` for bytes.
            return super().write(text)
        if not context.is_replaying:
            self.lines.write(context, text)
        return len(text)

    def flush(self) -> None:
        # No attempt ends in a forked child, but `multiprocessing` flushes the stream before the child exits.
        if os.getpid() != self._pid and (context := current_or_none()) is not None:
            self.lines.finish_line(context)
        super().flush()

    def close(self) -> None:
        """Only flush the stream, because the other attempts of the worker still use it."""
        self.flush()

    def _write_line(self, line: str) -> None:
        record = logging.getLogRecordFactory()(self._logger, logging.INFO, "", 0, line, (), None)
        with contextlib.suppress(OSError, ValueError):  # A closed stream or a full disk must not fail the attempt.
            self.buffer.write(f"{self._formatter.format(record)}\n".encode(self.encoding, "backslashreplace"))
            self.buffer.flush()


_line_buffers: dict[str, LineBuffer] = {}


def finish_printed_lines(context: Context) -> None:
    """Write any output of the attempt that does not end in a newline."""
    for lines in _line_buffers.values():
        lines.finish_line(context)


def copy_printed_lines() -> None:
    """Copy what handlers print in an embedding application to their logs."""
    for name in ("stdout", "stderr"):
        if (stream := getattr(sys, name)) is not None and not isinstance(stream, CopyingStream | TaskStream):
            setattr(sys, name, CopyingStream(stream, _line_buffers.setdefault(name, LineBuffer(name))))


def capture_printed_lines(formatter: logging.Formatter) -> None:
    """Replace a worker process's `stdout` and `stderr` with streams that attribute each printed line to its task.

    A stream that the application has already replaced is left in place.
    """
    for name in ("stdout", "stderr"):
        stream = getattr(sys, name)
        original = getattr(sys, f"__{name}__")  # For example, `sys.__stdout__`.
        if stream is not None and stream is original:
            stream.flush()
            replacement = TaskStream(stream, name, formatter)
            setattr(sys, name, replacement)
            _line_buffers[name] = replacement.lines
            # A forked child would otherwise repeat the parent's unfinished lines.
            register_at_fork(after_in_child=replacement.lines.unfinished.clear)
            # It would also wait forever for the buffer's lock if another thread was writing during the fork.
            register_at_fork(after_in_child=functools.partial(_reset_buffer, replacement))
        # The original stream needs the reset too, because a log handler or the application may still write to it.
        register_at_fork(after_in_child=functools.partial(_reset_buffer, original))


def _reset_buffer(stream: TextIO | None) -> None:
    """Give a standard stream of a forked child a new lock and an empty buffer.

    Another attempt may have been writing during the fork. Its thread does not exist in the child, which would wait for
    the lock forever when it prints, logs or exits.
    """
    if isinstance(buffer := getattr(stream, "buffer", None), io.BufferedWriter) and not buffer.closed:
        io.BufferedWriter.__init__(buffer, buffer.raw)
