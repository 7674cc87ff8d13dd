"""Writing and reading the log of one attempt."""

import os
import stat
from itertools import pairwise
from pathlib import Path

import pytest

from quorate.consensus.protocol.config import LimitsConfig
from quorate.consensus.protocol.telemetry import LogPage
from quorate.node.task_logs.files import LogId, LogWriter, read_page
from quorate.scheduling.model.task import TaskId

LOG = LogId(TaskId("01JD2X5Q8ZK4M7N9P3R6T1V0WB"), 7, 1)
ATTEMPT_BYTES = 16 * 1024


def open_writer(directory: Path, reports: list[int] | None = None) -> LogWriter:
    sizes = [] if reports is None else reports
    return LogWriter(
        str(directory), LimitsConfig(task_log_attempt_bytes=ATTEMPT_BYTES), LOG, lambda _, n: sizes.append(n)
    )


def read(directory: Path, after: int = 0, lines: int = 1_000, *, from_end: bool = False) -> LogPage:
    return read_page(str(directory), LOG, after, lines, 1 << 20, from_end=from_end)


def test_long_log_keeps_its_beginning_and_end_within_the_limit(tmp_path: Path) -> None:
    reports: list[int] = []
    writer = open_writer(tmp_path, reports)
    for number in range(1, 2_001):
        writer.write(1, "info", "stdout", f"line {number:04}")
        assert sum(path.stat().st_size for path in tmp_path.iterdir()) <= reports[-1] <= ATTEMPT_BYTES
    lines = read(tmp_path).lines
    assert (lines[0].text, lines[-1].text) == ("line 0001", "line 2000")
    assert sum(later.number != earlier.number + 1 for earlier, later in pairwise(lines)) == 1
    assert all(line.offset == 9 * (line.number - 1) for line in lines)
    assert len(reports) < 50


@pytest.mark.parametrize("character", ["x", '"', "\t", "\x01", "\N{SNOWMAN}", "\ud800"])
def test_huge_lines_are_truncated_and_stay_within_the_limit(tmp_path: Path, character: str) -> None:
    writer = open_writer(tmp_path)
    for _ in range(20):
        writer.write(1, "info", character * 1_000, character * 100_000)
    assert sum(path.stat().st_size for path in tmp_path.iterdir()) <= ATTEMPT_BYTES
    last = read(tmp_path).lines[-1]
    assert last.number == 20
    assert len(last.text.encode()) <= ATTEMPT_BYTES // 10 < last.truncated_bytes


def test_escape_sequences_are_removed_and_line_breaks_split_lines(tmp_path: Path) -> None:
    open_writer(tmp_path).write(1, "info", "a\x1bb", "\x1b[31mred\x1b[0m\x1b]0;title\x07\n\x9b2J\r\u202e\tend")
    assert [(line.source, line.text) for line in read(tmp_path).lines] == [("a b", "red"), ("a b", " 2J  \tend")]


def test_pages_start_after_a_line_or_at_the_end(tmp_path: Path) -> None:
    open_writer(tmp_path).write(1, "info", "stdout", "a\nb\nc\nd")
    middle, tail = read(tmp_path, 1, 2), read(tmp_path, lines=2, from_end=True)
    assert ([line.text for line in middle.lines], middle.previous, middle.last_number) == (["b", "c"], (1, 1), 4)
    assert ([line.text for line in tail.lines], tail.previous) == (["c", "d"], (2, 2))
    assert [line.text for line in read_page(str(tmp_path), LOG, 0, 10, 1, from_end=False).lines] == ["a"]


def test_second_writer_continues_the_numbering_after_a_damaged_line(tmp_path: Path) -> None:
    open_writer(tmp_path).write(1, "info", "stdout", "first")
    with open(LOG.path(str(tmp_path), 0), "ab") as file:
        file.write(b"\xff\x00[2,\n")
    open_writer(tmp_path).write(2, "info", "stdout", "second")
    assert [(line.number, line.text) for line in read(tmp_path).lines] == [(1, "first"), (2, "second")]


def test_lines_that_cannot_be_written_leave_a_gap(tmp_path: Path) -> None:
    directory = tmp_path / "missing"
    writer = open_writer(directory)
    writer.write(1, "info", "stdout", "lost")
    directory.mkdir()
    writer.write(1, "info", "stdout", "kept")
    assert [(line.number, line.offset, line.text) for line in read(directory).lines] == [(2, 4, "kept")]


def test_files_are_private_whatever_the_umask(tmp_path: Path) -> None:
    previous = os.umask(0)
    try:
        open_writer(tmp_path).write(1, "info", "stdout", "secret\n" * 1_000)
    finally:
        os.umask(previous)
    assert [stat.S_IMODE(path.stat().st_mode) for path in tmp_path.iterdir()] == [0o600] * 3
