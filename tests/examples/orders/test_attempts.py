"""Tests for the demo's attempt log."""

import os
from pathlib import Path

import pytest

from examples.orders.order import Step
from examples.orders.shop.attempts import AttemptLog, AttemptReader


def test_attempt_counts_as_running_until_its_end_is_logged(tmp_path: Path) -> None:
    log, reader = AttemptLog(tmp_path, "a"), AttemptReader(tmp_path)
    with log.attempt(Step.PAY, "1", 1, 5):
        reader.follow()
        assert (reader.running(os.getpid()), reader.done) == (1, set())
    reader.follow()
    assert (reader.running(os.getpid()), reader.done) == (0, {(Step.PAY, "1")})
    times = (reader.starts[0].at_ns - 1, reader.starts[0].at_ns, reader.ends[0].at_ns)
    assert [reader.running_at([os.getpid()], at_ns) for at_ns in times] == [0, 1, 0]
    log.close()


def test_attempt_that_raises_is_counted_as_neither_running_nor_done(tmp_path: Path) -> None:
    log, reader = AttemptLog(tmp_path, "a"), AttemptReader(tmp_path)
    with pytest.raises(RuntimeError), log.attempt(Step.PAY, "1", 1, 5):
        raise RuntimeError
    reader.follow()
    assert (reader.running(os.getpid()), reader.done) == (0, set())
    log.close()


def test_reader_ignores_partially_written_log_line_until_it_is_complete(tmp_path: Path) -> None:
    log, reader = AttemptLog(tmp_path, "a"), AttemptReader(tmp_path)
    with log.attempt(Step.PAY, "1", 1, 5):
        pass
    log.close()
    (path,) = tmp_path.glob("*.ndjson")
    whole = path.read_bytes()
    path.write_bytes(whole[:-10])
    reader.follow()
    assert reader.running(os.getpid()) == 1
    path.write_bytes(whole)
    reader.follow()
    assert reader.running(os.getpid()) == 0
