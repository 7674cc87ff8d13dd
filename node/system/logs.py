"""Logging setup for standalone peers, their worker processes and embedded peers.

A standalone peer and its workers write one event per line to standard error, as text or JSON, including records from
libraries that use `logging`. An embedded peer logs to the application's `quorate` logger.

structlog is imported on first use, because it would add a third to the memory of an idle worker.

Invariants:
- A log write that fails or stalls, such as on a full disk or an unread pipe, drops lines and does not affect the peer.
- An application's own log handlers and structlog configuration are never changed.
- Quorate's root handler does not repeat a record that one of the application's handlers writes to the console.
- Tracebacks never contain local variables.
"""

import atexit
import contextlib
import copy
import functools
import logging
import os
import sys
import threading
from collections import deque
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Literal, TextIO, cast

import msgspec

from quorate.platforms import register_at_fork
from quorate.platforms.streams import BUFFER_BYTES, EXIT_STALL_S, relay_standard_streams
from quorate.platforms.systemd import add_priority

if TYPE_CHECKING:
    from structlog.stdlib import BoundLogger
    from structlog.typing import EventDict, Processor

LogFormat = Literal["text", "json"]
LogLevel = Literal["debug", "info", "warning", "error"]

TASK_FIELDS = {
    "quorate_task": "task",
    "quorate_handler": "handler",
    "quorate_attempt": "attempt",
    "quorate_trace_id": "trace_id",
    "quorate_span_id": "span_id",
}
"""The attributes that a worker adds to log records, and their names in a log line."""


class LogSettings(msgspec.Struct, frozen=True):
    """The format of log lines, and the level of the root logger in worker processes."""

    format: LogFormat = "text"
    level: LogLevel = "info"
    has_priorities: bool = False
    """Whether the peer's standard error is the systemd journal, which needs the priority of each line."""


DEFAULT_LOGGING = LogSettings()


class _SafeStderr:
    """A wrapper around standard error that ignores write errors.

    In a worker it bypasses `sys.stderr`, which formats what handlers print and would format a log line twice.
    """

    def write(self, text: str) -> int:
        with contextlib.suppress(OSError):
            self._stream.write(text)
        return len(text)

    def flush(self) -> None:
        with contextlib.suppress(OSError):
            self._stream.flush()

    @property
    def _stream(self) -> TextIO:
        return sys.stderr if _worker_settings is None or sys.__stderr__ is None else sys.__stderr__


class LineFormatter(logging.Formatter):
    """Formats a standard log record like the peer's own events."""

    def __init__(self, log_format: LogFormat, *, has_priorities: bool = False) -> None:
        super().__init__()
        self._log_format = log_format
        self._has_priorities = has_priorities

    def format(self, record: logging.LogRecord) -> str:
        text = _get_formatter(self._log_format).format(record)
        return add_priority(text, record.levelname.lower()) if self._has_priorities else text


@functools.cache
def _get_formatter(log_format: LogFormat) -> logging.Formatter:
    from structlog import stdlib

    return stdlib.ProcessorFormatter(
        foreign_pre_chain=[*_shared_processors(), stdlib.add_logger_name, stdlib.ExtraAdder(), _tidy_extra_fields],
        processors=[stdlib.ProcessorFormatter.remove_processors_meta, *_renderers(log_format)],
    )


_worker_settings: LogSettings | None = None
"""The settings of this process if it is a worker, for configuring structlog on first use."""


EventListener = Callable[[str, "EventDict"], None]
structlog_listeners: list[EventListener] = []
"""Functions that receive the level and the fields of each structlog event, unless the application configured it."""


def configure_logging(settings: LogSettings) -> None:
    """Configure logging for a standalone peer. Call this once at startup."""
    for relay in relay_standard_streams(may_wait=False):
        relay.on_resumed = _log_dropped_lines
    _configure_structlog(settings)
    logging.basicConfig(level=max(logging.WARNING, _level(settings)), handlers=[_handler(settings)], force=True)
    atexit.register(_discard_unwritable_output)


def _log_dropped_lines(count: int) -> None:
    get_structured_logger("quorate.peer").warning("log_lines_dropped", count=count, hint="check the log collector")


def _discard_unwritable_output() -> None:
    """Redirect standard error if it is broken. Otherwise the interpreter's last flush changes the exit code to 120."""
    try:
        if sys.stderr is not None:
            sys.stderr.flush()
    except OSError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stderr.fileno())
    except ValueError:
        return  # The interpreter does not flush a closed stream.


def configure_worker_logging(settings: LogSettings) -> logging.Formatter:
    """Complete the logging configuration that the handler modules or their start hooks have made.

    A plain `logging.basicConfig(level=...)` keeps its level and gets the peer's format, which shows the task ID.

    Returns:
        The formatter for lines that handlers print.
    """
    global _worker_settings  # noqa: PLW0603 - logging is configured once for the whole process
    if _worker_settings is None:
        # A child that is forked while another thread imports structlog would wait for that import forever.
        register_at_fork(before=lambda: _get_formatter(settings.format))
    _worker_settings = settings
    if "structlog" in sys.modules:
        get_structured_logger("quorate.handler")
    root = logging.getLogger()
    if not root.handlers:
        root.addHandler(_handler(settings))
        if root.level == logging.WARNING:
            root.setLevel(_level(settings))
    for handler in root.handlers:
        if handler.formatter is not None and handler.formatter._fmt == logging.BASIC_FORMAT:
            has_priorities = settings.has_priorities and _is_console(handler)
            handler.setFormatter(LineFormatter(settings.format, has_priorities=has_priorities))
    # By default, `dictConfig` disables the loggers that already exist, which would hide failed attempts.
    logging.getLogger("quorate.worker").disabled = False
    return LineFormatter(settings.format)


def get_structured_logger(name: str) -> "BoundLogger":
    """Return a structlog logger. In a worker process, configure structlog first unless the application has."""
    import structlog

    if _worker_settings is not None and not structlog.is_configured():
        _configure_structlog(_worker_settings)
    return cast("BoundLogger", structlog.get_logger(name))


class LogRecordQueue:
    """Passes an embedded peer's records to the application's log handlers in a thread, because they may block."""

    RECORD_BYTES = 1024
    """The approximate size of a record without its message."""

    def __init__(self) -> None:
        self.dropped_lines = 0
        self.reset()

    def reset(self) -> None:
        self._records: deque[logging.LogRecord] = deque()
        self._size_bytes = 0
        self._reported_lines = self.dropped_lines
        self._lock = threading.RLock()
        self._thread: threading.Thread | None = None

    def put(self, record: logging.LogRecord) -> None:
        with self._lock:
            self._records.append(record)
            self._size_bytes += self.RECORD_BYTES + len(record.msg)
            while self._size_bytes > BUFFER_BYTES:
                self._pop()
                self.dropped_lines += 1
            if self._thread is None:
                with contextlib.suppress(RuntimeError):  # No thread is available. The next record tries again.
                    thread = threading.Thread(target=self._handle_records, name="log-writer", daemon=True)
                    thread.start()
                    self._thread = thread

    def drain(self) -> None:
        """Wait briefly until the queued records have been handled."""
        if (thread := self._thread) is not None:
            thread.join(EXIT_STALL_S)

    def _pop(self) -> logging.LogRecord:
        record = self._records.popleft()
        self._size_bytes -= self.RECORD_BYTES + len(record.msg)
        return record

    def _handle_records(self) -> None:
        while True:
            with self._lock:
                if not self._records and self.dropped_lines > self._reported_lines:
                    _log_dropped_lines(self.dropped_lines - self._reported_lines)
                    self._reported_lines = self.dropped_lines
                if not self._records:
                    self._thread = None
                    return
                record = self._pop()
            with contextlib.suppress(Exception):  # Log filters and handlers are user code.
                logging.getLogger(record.name).handle(record)


embedded_log_queue = LogRecordQueue()


class _QueuedLogger(logging.Logger):
    """Has the level of the application's logger of the same name, and queues its records for that logger."""

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.parent = logging.getLogger(name)

    def handle(self, record: logging.LogRecord) -> None:
        embedded_log_queue.put(record)


def configure_embedded_logging() -> None:
    """Route structlog events to `logging`, unless the application has configured structlog itself."""
    import structlog

    if structlog.is_configured():
        return
    atexit.register(embedded_log_queue.drain)
    register_at_fork(after_in_child=embedded_log_queue.reset)
    standard = structlog.stdlib.LoggerFactory([__name__])

    def create_logger(*args: str) -> logging.Logger:
        is_peer = args and args[0].startswith("quorate.") and args[0] != "quorate.handler"
        return _QueuedLogger(args[0]) if is_peer else standard(*args)

    text = _create_text_renderer(event_width=0, has_colors=False)
    structlog.configure(
        processors=[structlog.stdlib.filter_by_level, structlog.contextvars.merge_contextvars, text],
        wrapper_class=structlog.stdlib.BoundLogger,
        logger_factory=create_logger,
    )


def _level(settings: LogSettings) -> int:
    return logging.getLevelNamesMapping()[settings.level.upper()]


def _handler(settings: LogSettings) -> logging.Handler:
    handler = logging.StreamHandler(_SafeStderr())
    handler.setFormatter(LineFormatter(settings.format, has_priorities=settings.has_priorities))
    handler.addFilter(_is_missing_from_console)
    return handler


def _is_missing_from_console(record: logging.LogRecord) -> bool:
    """Return whether no handler of the application writes a record to standard output or standard error."""
    for handler in _list_handlers(logging.getLogger(record.name)):
        # The handler's filters get a copy, because they may change the record, and would then do so twice.
        if record.levelno >= handler.level and _is_console(handler) and handler.filter(copy.copy(record)):
            return False
    return True


def _list_handlers(logger: logging.Logger | None) -> Iterator[logging.Handler]:
    while logger is not None:
        yield from logger.handlers
        logger = logger.parent


def _is_console(handler: logging.Handler) -> bool:
    if isinstance(handler, logging.FileHandler):
        return handler.baseFilename in ("/dev/stdout", "/dev/stderr")
    consoles = (sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__)
    return isinstance(handler, logging.StreamHandler) and handler.stream in consoles


def _configure_structlog(settings: LogSettings) -> None:
    import structlog

    *formatters, render = _renderers(settings.format)

    def render_with_priority(logger: object, method: str, event: "EventDict") -> str:
        level = event["level"]  # Rendering removes it.
        return add_priority(str(render(logger, method, event)), level)

    renderer = render_with_priority if settings.has_priorities else render
    structlog.configure(
        processors=[*_shared_processors(), _notify_listeners, *formatters, renderer],
        wrapper_class=structlog.make_filtering_bound_logger(_level(settings)),
        logger_factory=structlog.WriteLoggerFactory(cast("TextIO", _SafeStderr())),
    )


def _shared_processors() -> list["Processor"]:
    import structlog

    return [
        structlog.contextvars.merge_contextvars,
        structlog.stdlib.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
    ]


def _notify_listeners(_logger: object, _method: str, event: "EventDict") -> "EventDict":
    for listener in structlog_listeners:
        listener(event["level"], event)
    return event


def _tidy_extra_fields(_logger: object, _method: str, event: "EventDict") -> "EventDict":
    # Another handler's formatter may have added these attributes to the record.
    event.pop("message", None)
    event.pop("asctime", None)
    for attribute, name in TASK_FIELDS.items():
        if value := event.pop(attribute, None):
            event[name] = value
    return event


def _renderers(log_format: LogFormat) -> list["Processor"]:
    import structlog

    if log_format == "json":
        return [structlog.processors.format_exc_info, structlog.processors.JSONRenderer(sort_keys=True)]
    return [_create_text_renderer(event_width=28, has_colors=sys.stderr.isatty())]


def _create_text_renderer(*, event_width: int, has_colors: bool) -> "Processor":
    from structlog.dev import ConsoleRenderer, plain_traceback

    # The width is positional, because structlog 25.5 has renamed its parameter.
    return ConsoleRenderer(event_width, colors=has_colors, exception_formatter=plain_traceback)
