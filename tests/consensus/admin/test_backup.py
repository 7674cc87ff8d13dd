"""Tests that verification compares the history in a backup with its state."""

from io import BytesIO

import pytest

from quorate.consensus.admin.backup import BackupContents, MissingRowsError, verify_backup
from quorate.consensus.protocol.commands import Limits
from quorate.consensus.storage.backup_format import InvalidBackupError
from quorate.scheduling.model.history import HistoryRow
from tests.consensus.fsm.harness import LogHarness, new
from tests.consensus.fsm.workflows.workflow_harness import WorkflowHarness
from tests.formats.files import list_rows, write_backup


def verify(log: LogHarness, rows: list[HistoryRow], age: int = 0) -> BackupContents:
    return verify_backup(BytesIO(b"".join(write_backup(log.machine, rows, "1", age))))


def finish(log: LogHarness, *numbers: int) -> None:
    for number in numbers:
        log.submit(new(number))
        log.cancel(number)


def test_backup_that_lacks_any_one_row_is_rejected() -> None:
    log = WorkflowHarness()
    log.start()
    log.raise_error()
    finish(log, 11, 12, 13)
    log.purge(12)
    rows = list_rows(log.entries)
    assert {(type(row).__name__, row.is_failure) for row in rows} >= {("Task", False), ("ArchivedRecord", True)}
    assert verify(log, rows).ended_tasks == 3
    for missing in rows:
        with pytest.raises(MissingRowsError):
            verify(log, [row for row in rows if row is not missing])


def test_backup_with_a_row_from_another_moment_is_rejected() -> None:
    log = LogHarness()
    later = LogHarness()
    finish(log, 1, 2)
    finish(later, 1, 2, 3)
    log.purge(1)
    purged, kept, newer = list_rows(later.entries)
    assert verify(log, [kept]).ended_tasks == 1
    for rows in ([purged, kept], [kept, newer], [kept, kept]):
        with pytest.raises(InvalidBackupError, match="does not belong to the state"):
            verify(log, rows)


def test_backup_may_lack_only_the_rows_of_a_block_that_has_begun_to_expire() -> None:
    log = LogHarness()
    finish(log, 1)
    log.wait(60_000)
    finish(log, 2)
    log.wait(Limits().history_ms // 2)
    finish(log, 3)
    first, second, third = list_rows(log.entries)
    age = first.ended_age + Limits().history_ms  # The cluster has been idle since the last entry.
    assert verify(log, [second, third], age).ended_tasks == 2
    for rows, at_age in (([second, third], age - 30_000), ([second], age)):
        with pytest.raises(MissingRowsError, match="lacks 1 of the finished tasks"):
            verify(log, rows, at_age)
