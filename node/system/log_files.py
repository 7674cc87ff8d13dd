"""Let several workers write to one rotating log file of the application.

The rotating handlers of `logging` and loguru assume a single process. Each worker would rotate the file again, which
deletes the archive that another worker has just made, or it would keep writing to a file that has been archived.

Invariants:
- A worker writes to the file that currently has the log's name, and only one worker rotates that file.
- A worker waits for another only during a rotation, so a frozen worker does not block ordinary records.
"""

import contextlib
import logging
import os
import sys
from collections.abc import Iterator
from logging.handlers import BaseRotatingHandler, TimedRotatingFileHandler
from typing import IO, Any

FILE_TIME_LAG_S = 0.05
"""File times come from a coarse clock, so a file that is created just after midnight can seem to be older."""


def coordinate_log_rotation() -> None:
    """Patch the rotating handlers of this process. A class with its own `emit` keeps its own coordination."""
    BaseRotatingHandler.emit = _emit  # type: ignore[assignment, method-assign]
    sink_class = getattr(sys.modules.get("loguru._file_sink"), "FileSink", None)
    # loguru has no public interface for this, so a release without these methods is left as it is.
    if all(hasattr(sink_class, name) for name in ("_terminate_file", "_close_file", "_create_path", "_create_file")):
        _patch_loguru(sink_class)


def close_if_replaced(handler: logging.FileHandler) -> None:
    """Make a handler open its file again for the next record, if another process has renamed or deleted the file."""
    if handler.stream is not None and _is_replaced(handler.stream, handler.baseFilename):
        handler.stream.close()
        handler.stream = None


def _is_replaced(stream: IO[Any], path: str) -> bool:
    if stream.closed or "w" in str(getattr(stream, "mode", "w")):
        return False  # Opening the file again in this mode would erase the records of the other workers.
    try:
        return not os.path.samestat(os.fstat(stream.fileno()), os.stat(path))
    except FileNotFoundError:
        return True


@contextlib.contextmanager
def _lock_directory(path: str) -> Iterator[None]:
    """Lock the directory of a log file, because the file itself is replaced during a rotation."""
    import fcntl

    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError):  # NFS cannot lock a directory.
            descriptor = os.open(os.path.dirname(path), os.O_RDONLY)
            stack.callback(os.close, descriptor)
            fcntl.flock(descriptor, fcntl.LOCK_EX)
            stack.callback(fcntl.flock, descriptor, fcntl.LOCK_UN)  # A child that was forked meanwhile has a copy.
        yield


# --- logging ---


def _emit(handler: Any, record: logging.LogRecord) -> None:
    try:
        _follow_handler(handler)
        if handler.shouldRollover(record):
            with _lock_directory(handler.baseFilename):
                if not _follow_handler(handler) or handler.shouldRollover(record):
                    handler.doRollover()
        logging.FileHandler.emit(handler, record)
    except Exception:  # noqa: BLE001 - as in `logging`, a failed record does not fail its caller
        handler.handleError(record)


def _follow_handler(handler: BaseRotatingHandler) -> bool:
    """Open the current file unless the handler has it open already, and return whether it was opened."""
    close_if_replaced(handler)
    if handler.stream is not None:
        return False
    handler.stream = handler._open()
    if isinstance(handler, TimedRotatingFileHandler):
        # The time of the next rotation belongs to the previous file. A new handler would compute it in the same way.
        written_at = int(os.fstat(handler.stream.fileno()).st_mtime + FILE_TIME_LAG_S)
        handler.rolloverAt = handler.computeRollover(written_at)
        if handler.rolloverAt <= written_at:  # The file was written in the very second of `atTime`.
            handler.rolloverAt += handler.interval
    return True


# --- loguru ---


def _patch_loguru(sink_class: Any) -> None:
    write = sink_class.write
    terminate_file = sink_class._terminate_file

    def write_to_current_file(sink: Any, message: str) -> None:
        if _is_rotated(sink):
            # If the new file appeared before the rotation has ended, `retention` would count it as an archive.
            with _lock_directory(sink._file_path):
                _reopen_sink(sink)
        write(sink, message)

    def rotate_once(sink: Any, *, is_rotating: bool = False) -> None:
        if not is_rotating:
            terminate_file(sink)
            return
        with _lock_directory(sink._file_path):
            if _is_rotated(sink):
                _reopen_sink(sink)
            else:
                terminate_file(sink, is_rotating=True)

    sink_class.write = write_to_current_file
    sink_class._terminate_file = rotate_once


def _is_rotated(sink: Any) -> bool:
    """Return whether another process has rotated the file that the sink has open."""
    return sink._rotation_function is not None and sink._file is not None and _is_replaced(sink._file, sink._file_path)


def _reopen_sink(sink: Any) -> None:
    sink._close_file()
    path = sink._create_path()
    os.makedirs(os.path.dirname(path), exist_ok=True)
    sink._create_file(path)
    for condition in getattr(sink._rotation_function, "_rotations", [sink._rotation_function]):
        if type(condition).__name__ == "RotationTime":
            condition._limit = None  # loguru then computes the time of the next rotation from the new file.
