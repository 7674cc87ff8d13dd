"""Helpers for the history tests."""

import asyncio
from collections.abc import Sequence
from pathlib import Path

from quorate.node.history import FILE_NAME, HistoryError, SqliteHistory
from quorate.scheduling.model.history import HistoryRow, RetentionFloor
from tests.polling import wait_until

NO_FLOOR = RetentionFloor(0, 0)


def floor_at(end_seq: int = 0, age: int = 0) -> RetentionFloor:
    """Return a floor for the ordinary rows of the default namespace."""
    return RetentionFloor(age, age, {(False, "default"): end_seq})


class HistoryHarness:
    """Opens and reopens a history database in one directory, and records its failures."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.failures: list[HistoryError] = []
        self.opened: list[SqliteHistory] = []

    @property
    def file(self) -> Path:
        return self.directory / FILE_NAME

    def open(self, *, has_other_copies: bool = False) -> SqliteHistory:
        history = SqliteHistory(
            self.directory, asyncio.get_running_loop(), self.failures.append, has_other_copies=has_other_copies
        )
        self.opened.append(history)
        return history

    async def reopen(self) -> SqliteHistory:
        self.opened[-1].close()
        return self.open()


async def wait_until_durable(history: SqliteHistory) -> None:
    await wait_until(lambda: history.backlog() == 0)


def end_seqs(rows: Sequence[HistoryRow]) -> list[int]:
    return [row.end_seq for row in rows]
