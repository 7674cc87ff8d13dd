"""Tests of the blob registry: what keeps a blob, and when it is deleted."""

import pytest
from msgspec.structs import replace

from quorate.consensus.fsm.resources.blobs import UPLOAD_MS
from quorate.consensus.protocol.commands import (
    AddBlobs,
    Limits,
    ReportBlobs,
    SaveCheckpoint,
    SendSignal,
    SetLimits,
    Submit,
)
from quorate.conversion.blobs import find_blobs, identify
from quorate.scheduling.model.effects import Checkpoint, checksum_of
from quorate.scheduling.model.options import HandlerCall, TaskOptions
from tests.consensus.fsm.harness import LogHarness, check_invariants, encode, id_of, new
from tests.consensus.fsm.reconciliation import builders as islands
from tests.consensus.fsm.workflows.workflow_harness import WorkflowHarness

BLOBS = [identify("default", bytes([number]) * 1_000) for number in range(6)]


def refer(number: int) -> bytes:
    return b'[{"$quorate":"blob","id":"%b"}]' % BLOBS[number].encode()


def upload(log: LogHarness, *numbers: int) -> None:
    log.done(AddBlobs("a", "disk", tuple(BLOBS[number] for number in numbers)))


def stored(log: LogHarness) -> list[int]:
    check_invariants(log.machine)
    return sorted(map(BLOBS.index, log.machine.blobs.records))


def purge(log: LogHarness, number: int, end_seq: int) -> None:
    assert log.purge(number) == [""]


def test_abandoned_upload_expires(log: LogHarness) -> None:
    upload(log, 0)
    log.wait(UPLOAD_MS - 1_000)
    assert stored(log) == [0]
    log.wait(1_000)
    assert stored(log) == []
    log.rejected(Submit((new(1, args=refer(0)),)), "unknown_blob")
    log.done(ReportBlobs("b", "disk", {BLOBS[0]: True}))
    assert stored(log) == []


def test_blobs_of_a_finished_task_expire_with_the_history(log: LogHarness) -> None:
    upload(log, 0, 1, 2)
    log.submit(new(1, args=refer(0), options=TaskOptions(on_failure=HandlerCall("undo", refer(1)))))
    log.claim(1)
    log.succeed(1, refer(2))
    log.wait(Limits().history_ms - 1_000)
    assert stored(log) == [0, 1, 2]
    assert log.machine.next_due()[0] == pytest.approx(log.machine.elapsed + 1_000, abs=100)
    log.wait(1_000)
    assert stored(log) == []


def test_conflict_does_not_keep_a_task_whose_blob_has_left_the_history(log: LogHarness) -> None:
    log.done(SetLimits(Limits(history_rows=1)))
    upload(log, 0)
    log.submit(new(1, args=refer(0)), new(2), new(3))
    for number in (1, 2, 3):
        log.run(number)
    assert stored(log) == []
    islands.upload(log, replace(islands.offline_result(1), record=encode(log.row(1))))
    (conflict,) = log.machine.reconciliation.conflicts()
    assert (conflict.cause, find_blobs(conflict.values)) == ("gone", [])


def test_purge_keeps_a_blob_that_was_uploaded_again(log: LogHarness) -> None:
    upload(log, 0, 1)
    log.submit(new(1, args=refer(0) + refer(1)))
    log.cancel(1)
    upload(log, 0)
    purge(log, 1, 1)
    assert stored(log) == [0]


def test_result_outlives_the_history_while_a_task_depends_on_it(log: LogHarness) -> None:
    upload(log, 0)
    log.submit(new(1), new(2, after=(1,), held=True))
    log.claim(1)
    log.succeed(1, refer(0))
    log.wait(2 * Limits().history_ms)
    assert stored(log) == [0]
    log.cancel(2)
    assert stored(log) == []


def test_replaced_checkpoints_release_their_blobs(log: LogHarness) -> None:
    log.submit(new(1))
    fence = log.claim(1)
    for number in range(5):
        upload(log, number)
        log.done(SaveCheckpoint(id_of(1), fence, Checkpoint(refer(number), checksum_of(refer(number)))))
    assert stored(log) == [2, 3, 4]
    log.fail(1)
    purge(log, 1, 1)
    assert stored(log) == []


def test_full_store_refuses_only_new_content(log: LogHarness) -> None:
    log.done(SetLimits(Limits(blob_bytes=2_500)))
    upload(log, 0, 1)
    log.rejected(AddBlobs("a", "disk", (BLOBS[2],)), "blobs_full")
    upload(log, 1)


def test_oldest_finished_tasks_expire_before_their_blobs_fill_the_store(log: LogHarness) -> None:
    log.done(SetLimits(Limits(blob_bytes=4_000)))
    for number in range(6):
        upload(log, number)
        log.submit(new(number, args=refer(number)))
        log.cancel(number)
    assert stored(log) == [4, 5]
    assert log.machine.purged_spans() == [(1, 4)]
    assert log.machine.history_expired_early == 4


@pytest.mark.parametrize(
    "limits", [Limits(blob_bytes=4_000), Limits(failure_bytes=3_000)], ids=["blob_bytes", "failure_bytes"]
)
@pytest.mark.parametrize("holder", ["journal", "checkpoint"])
def test_blobs_of_journals_and_checkpoints_leave_with_their_task(limits: Limits, holder: str) -> None:
    log = WorkflowHarness()
    log.done(SetLimits(limits))
    for number in range(6):
        upload(log, number)
        log.submit(new(number, handler="flow") if holder == "journal" else new(number))
        fence, value = log.claim(number), refer(number)
        if holder == "journal":
            log.done(SendSignal(id_of(number), "go", value))
        else:
            log.done(SaveCheckpoint(id_of(number), fence, Checkpoint(value, checksum_of(value))))
        log.fail(number)
    log.wait(60_000)
    assert stored(log) == [4, 5]
