"""Write and read the log files of one attempt.

A log consists of up to three segments with one JSON array per line. The first segment keeps the beginning of the
output. When it is full, the other two take turns to keep the end.

Invariants:
- A line is passed to the kernel before `write` returns, so it survives a crash of the worker or the peer. It is not
  flushed to the disk.
- The segments of an attempt never exceed `attempt_bytes` together.
- Lines are numbered without gaps, so a reader can tell how much was dropped.
"""

import bisect
import contextlib
import math
import os
import re
import threading
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

import msgspec

from quorate.consensus.protocol.config import LimitsConfig
from quorate.consensus.protocol.telemetry import MAX_SOURCE_CHARS, LineLevel, LogLine, LogPage
from quorate.conversion.text import strip_control_characters
from quorate.node.system.private_files import open_private
from quorate.scheduling.model.task import TaskId

DIRECTORY_NAME: Final = "task-logs"
SEGMENTS: Final = (0, 1, 2)
BLOCK_BYTES: Final = 4096
"""The disk space that the smallest file occupies."""
OFFLINE: Final = 0
"""The submission and attempt number of all attempts that started in a minority partition, which have no final ones."""
_FILE_NAME: Final = re.compile(r"([0-9A-Z]{26})-([0-9]{1,16})-([0-9]{1,16})(-copy)?\.[012]")

_encode = msgspec.json.Encoder().encode
_decode = msgspec.json.Decoder(LogLine).decode


class LogId(NamedTuple):
    """Identifies the log of an attempt. `seq` tells the task apart from a purged one with the same ID."""

    task: TaskId
    seq: int
    attempt: int
    is_copy: bool = False
    """Whether a temporary peer has sent the log. A copy has its own files, so it cannot alter a local attempt's log."""

    def path(self, directory: str, segment: int) -> str:
        """Return the path of a segment. Raise ValueError if the task ID could refer to another file."""
        name = f"{self.task}-{self.seq}-{self.attempt}{'-copy' if self.is_copy else ''}.{segment}"
        if not _FILE_NAME.fullmatch(name):
            raise ValueError(f"invalid name of a task log: {name[:100]!r}")
        return os.path.join(directory, name)


def parse_file_name(name: str) -> LogId | None:
    match = _FILE_NAME.fullmatch(name)
    return None if match is None else LogId(TaskId(match[1]), int(match[2]), int(match[3]), bool(match[4]))


class LogWriter:
    """Appends the lines of one attempt. It is thread-safe and holds no file open between lines."""

    def __init__(
        self, directory: str, limits: LimitsConfig, log: LogId, on_growth: Callable[[LogId, int], None]
    ) -> None:
        """Create a writer. It calls `on_growth` with an upper bound of the log's size whenever that bound changes."""
        self._directory = directory
        self._log = log
        self._on_growth = on_growth
        attempt_bytes = min(limits.task_log_attempt_bytes, limits.task_log_total_bytes)
        self._limits = (attempt_bytes // 2, attempt_bytes // 4, attempt_bytes // 4)
        # A line must fit in a segment even if JSON escapes double its size.
        self._line_bytes = min(limits.task_log_line_bytes, attempt_bytes // 10)
        self._lock = threading.RLock()  # A signal handler or a finalizer may log during a write.
        self._paths: list[str] = []
        self._sizes = [0, 0, 0]
        self._segment = self._number = self._offset = self._reported_bytes = 0

    def write(self, at_ms: int, level: LineLevel, source: str, text: str) -> None:
        """Append each line of `text`. A line that cannot be written is dropped, and counted as such."""
        source = _clean(source[:MAX_SOURCE_CHARS].encode(errors="replace"))
        with self._lock, contextlib.suppress(OSError, ValueError):
            if not self._paths:
                self._resume()
            for whole in text.encode(errors="replace").split(b"\n"):
                kept = _clean(whole[: self._line_bytes])
                cut_bytes = max(0, len(whole) - self._line_bytes)
                self._number += 1
                line = LogLine(self._number, self._offset, at_ms, level, source, kept, cut_bytes)
                self._offset = end_offset(line)
                self._append(_encode(line) + b"\n")

    def extend(self, lines: Iterable[LogLine]) -> None:
        """Append another peer's lines within the local limits. Skip those that do not come after the last stored one.

        Raises OSError and ValueError.
        """
        with self._lock:
            self._resume()
            rows = bytearray()
            for line in lines:
                if line.number <= self._number or line.offset < self._offset:
                    continue
                whole = line.text.encode()
                kept = msgspec.structs.replace(
                    line,
                    source=strip_control_characters(line.source),
                    text=_clean(whole[: self._line_bytes]),
                    truncated_bytes=line.truncated_bytes + max(0, len(whole) - self._line_bytes),
                )
                self._number = kept.number
                self._offset = end_offset(kept)
                row = _encode(kept) + b"\n"
                if rows and self._sizes[self._segment] + len(rows) + len(row) > self._limits[self._segment]:
                    self._append(bytes(rows))
                    rows.clear()
                rows += row
            if rows:
                self._append(bytes(rows))

    def _resume(self) -> None:
        """Continue an existing log. An attempt in a minority partition can run several times under one ID."""
        self._paths = [self._log.path(self._directory, segment) for segment in SEGMENTS]
        if not os.path.exists(self._paths[0]):
            return
        for segment, path in enumerate(self._paths):
            rows = _read_rows(path)
            self._sizes[segment] = sum([len(row) + 1 for row in rows])
            if (last := _last_line(rows)) is not None and last.number > self._number:
                self._segment, self._number, self._offset = segment, last.number, end_offset(last)

    def _append(self, row: bytes) -> None:
        if self._sizes[self._segment] + len(row) > self._limits[self._segment]:
            self._segment = 2 if self._segment == 1 else 1
            # The kernel discards the unwritten pages of a deleted file, so a noisy handler causes little disk traffic.
            with contextlib.suppress(FileNotFoundError):
                os.unlink(self._paths[self._segment])
            self._sizes[self._segment] = 0
        descriptor = open_private(self._paths[self._segment], os.O_WRONLY | os.O_APPEND)
        try:
            os.write(descriptor, row)
            size = self._sizes[self._segment] = os.lseek(descriptor, 0, os.SEEK_CUR)
        finally:
            os.close(descriptor)
        # A new file is always reported, because the peer may have deleted the log to make room.
        if (bound := self._size_bound()) != self._reported_bytes or size == len(row):
            self._reported_bytes = bound
            self._on_growth(self._log, bound)

    def _size_bound(self) -> int:
        """Round the size up generously, so that the peer receives few reports however much the handler logs."""
        head = min(self._limits[0], max(BLOCK_BYTES, 1 << (self._sizes[0] - 1).bit_length()))
        return head + sum([self._limits[segment] for segment in SEGMENTS[1:] if self._sizes[segment]])


def end_offset(line: LogLine) -> int:
    return line.offset + len(line.text.encode()) + line.truncated_bytes


def read_page(directory: str, log: LogId, after: int, max_lines: int, max_bytes: int, *, from_end: bool) -> LogPage:
    """Read the first or last lines whose number is above `after`. Raises OSError and ValueError."""
    # The first segment is read last. Otherwise the writer could complete it in between, which would look like a gap.
    segments = [_read_rows(log.path(directory, segment)) for segment in reversed(SEGMENTS)]
    ordered = sorted([(line.number, rows) for rows in segments if (line := _last_line(rows)) is not None])
    rows = [row for _, segment in ordered for row in segment]
    start = bisect.bisect_right(rows, float(after), key=_sort_key)
    positions = range(start, len(rows))
    lines: list[LogLine] = []
    size_bytes = 0
    for position in reversed(positions) if from_end else positions:
        if len(lines) >= max_lines or size_bytes >= max_bytes:
            break
        if (line := _parse(rows[position])) is not None and line.number > after:
            lines.append(line)
            size_bytes += len(rows[position])
            start = position if from_end else start
    previous = _last_line(rows[:start])
    return LogPage(
        tuple(reversed(lines) if from_end else lines),
        (0, 0) if previous is None else (previous.number, end_offset(previous)),
        ordered[-1][0] if ordered else 0,
    )


def read_first_time_ms(path: str) -> int:
    """Return the time of a segment's first line, or 0 if there is none."""
    try:
        with open(path, "rb") as file:
            line = _parse(file.readline())
    except OSError:
        return 0
    return 0 if line is None else line.at_ms


def _clean(data: bytes) -> str:
    return strip_control_characters(data.decode(errors="ignore"))


def _read_rows(path: str) -> list[bytes]:
    try:
        with open(path, "rb") as file:
            return file.read().split(b"\n")[:-1]  # The last part is empty or still being written.
    except FileNotFoundError:
        return []


def _parse(row: bytes) -> LogLine | None:
    try:
        return _decode(row)
    except (msgspec.DecodeError, UnicodeDecodeError):
        return None  # A full disk or a power failure can damage a line.


def _sort_key(row: bytes) -> float:
    """Return the line number. A damaged row sorts last, so that a search never skips valid lines because of it."""
    line = _parse(row)
    return math.inf if line is None else line.number


def _last_line(rows: list[bytes]) -> LogLine | None:
    return next(filter(None, map(_parse, reversed(rows))), None)
