"""Tests that verification compares the history in a backup with its state."""

from io import BytesIO

import pytest

from quorate.consensus.admin.backup import BackupContents, verify_backup
from quorate.consensus.protocol.commands import AddBlobs, Limits, SetLimits
from quorate.consensus.storage.backup_format import InvalidBackupError
from quorate.conversion.blobs import identify
from quorate.scheduling.model.history import HistoryRow
from tests.consensus.fsm.harness import LogHarness, new
from tests.consensus.fsm.workflows.workflow_harness import WorkflowHarness
from tests.formats.files import list_rows, write_backup


def verify(log: LogHarness, rows: list[HistoryRow]) -> BackupContents:
    return verify_backup(BytesIO(b"".join(write_backup(log.machine, rows, "1"))))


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
        with pytest.raises(InvalidBackupError, match="lacks"):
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
    log.wait(first.ended_age + Limits().history_ms - log.machine.age - 10)
    with pytest.raises(InvalidBackupError, match="lacks 1 of the finished tasks"):
        verify(log, [second, third])
    log.wait(10)
    assert verify(log, [second, third]).ended_tasks == 2
    with pytest.raises(InvalidBackupError, match="lacks 1 of the finished tasks"):
        verify(log, [second])


def test_new_rows_are_compared_after_the_retention_period_was_shortened() -> None:
    log = LogHarness()
    finish(log, 1)
    log.done(SetLimits(Limits(history_ms=60_000)))
    log.wait(70_000)
    finish(log, 2)
    with pytest.raises(InvalidBackupError, match="lacks 1 of the finished tasks"):
        verify(log, [])


def test_backup_that_lacks_a_large_value_is_rejected() -> None:
    log = LogHarness()
    blob = identify("default", b"large")
    log.done(AddBlobs("a", "disk", (blob,), {"a": "disk"}))
    log.submit(new(1, args=b'{"data":{"$quorate":"blob","id":"%b"}}' % blob.encode()))
    with pytest.raises(InvalidBackupError, match="lacks 1 of the large values"):
        verify(log, [])
