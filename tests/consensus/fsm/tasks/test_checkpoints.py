"""Tests for saving, selecting and retaining checkpoints."""

import pytest

from quorate.consensus.protocol.commands import (
    Done,
    Finish,
    Limits,
    RejectCheckpoint,
    RestoreCheckpoint,
    RetryTask,
    SaveCheckpoint,
    SetLimits,
    SetResult,
)
from quorate.scheduling.model.effects import Checkpoint, checksum_of
from quorate.scheduling.model.task import Retry
from tests.consensus.fsm.harness import LogHarness, check_invariants, id_of, new


def checkpoint(n: int, size: int = 0) -> Checkpoint:
    state = b"%d" % n + b" " * size
    return Checkpoint(state, checksum_of(state))


def running(**overrides: object) -> LogHarness:
    log = LogHarness()
    log.open()
    log.submit(new(1, retry=Retry(max=9), **overrides))
    log.claim(1)
    return log


def save(log: LogHarness, n: int, number: int = 1) -> int:
    (saved_number,) = log.done(SaveCheckpoint(id_of(number), log.task(number).fence, checkpoint(n)))
    return int(saved_number)


def resume_candidates(log: LogHarness, number: int = 1) -> list[int]:
    return [saved.number for saved in log.machine.kv.resume_candidates(id_of(number))]


def next_attempt(log: LogHarness) -> None:
    log.fail(1, retry_ms=0)
    log.wait(1)
    log.claim(1)


def test_checkpoints_to_resume_from_are_listed_newest_first() -> None:
    log = running()
    assert [save(log, n) for n in range(5)] == [1, 2, 3, 4, 5]
    assert resume_candidates(log) == [5, 4, 3]
    next_attempt(log)
    assert resume_candidates(log) == [5, 4, 3]
    check_invariants(log.machine)


def test_checkpoint_commands_reject_stale_fencing_token() -> None:
    log = running()
    save(log, 1)
    old = log.task(1).fence
    next_attempt(log)
    log.rejected(SaveCheckpoint(id_of(1), old, checkpoint(2)), "stale_fence", "fence")
    log.rejected(RejectCheckpoint(id_of(1), old, 1, "checksum"), "stale_fence", "fence")


def test_task_does_not_resume_from_checkpoint_reported_as_corrupt() -> None:
    log = running()
    save(log, 1)
    save(log, 2)
    log.done(RejectCheckpoint(id_of(1), log.task(1).fence, 2, "checksum"))
    assert log.tasks_of("checkpoint_rejected") == [id_of(1)]
    assert resume_candidates(log) == [1]
    next_attempt(log)
    assert resume_candidates(log) == [1]


def test_task_start_event_reports_which_checkpoint_the_attempt_resumes_from() -> None:
    log = running()
    save(log, 1)
    log.fail(1, retry_ms=0)
    log.wait(1)
    log.claim(1)
    details = [getattr(event, "detail", "") for event in log.changes[-1].events if event.kind == "running"]
    assert list(map(str, details)) == ["from checkpoint 1"]


def test_next_attempt_resumes_from_manually_selected_checkpoint_even_if_newer_ones_exist() -> None:
    log = running()
    for n in range(3):
        save(log, n)
    log.done(RestoreCheckpoint(id_of(1), 2))
    save(log, 9)
    assert resume_candidates(log) == [2]
    next_attempt(log)
    assert resume_candidates(log) == [2]
    assert save(log, 10) == 5
    assert resume_candidates(log) == [5, 2]
    check_invariants(log.machine)


def test_error_for_unknown_checkpoint_lists_the_available_checkpoints() -> None:
    log = running()
    rejection = log.rejected(RestoreCheckpoint(id_of(1), 7), "unknown_checkpoint", "checkpoint")
    assert "available: []" in rejection.detail
    save(log, 1)
    save(log, 2)
    rejection = log.rejected(RestoreCheckpoint(id_of(1), 7), "unknown_checkpoint", "checkpoint")
    assert "available: [1, 2]" in rejection.detail


def test_manual_retry_resumes_from_last_checkpoint() -> None:
    log = running()
    save(log, 1)
    log.fail(1)
    assert resume_candidates(log) == [1]
    log.done(RetryTask(id_of(1), lookup_index=log.machine.index))
    log.claim(1)
    assert resume_candidates(log) == [1]
    check_invariants(log.machine)


def test_checkpoints_of_failed_task_no_longer_expire_once_it_is_retried_manually() -> None:
    log = running(timeout_ms=0)
    log.done(SetLimits(Limits(history_ms=60_000)))
    save(log, 1)
    log.fail(1)
    log.done(RetryTask(id_of(1), lookup_index=log.machine.index))
    log.wait(120_000)
    assert resume_candidates(log) == [1]
    check_invariants(log.machine)


def test_checkpoints_of_failed_task_leave_the_state_and_return_for_a_retry() -> None:
    log = running()
    save(log, 1)
    log.fail(1)
    log.wait(60_000)
    assert log.machine.kv.checkpoints(id_of(1)) is None
    assert log.retry_from_history(1) == Done()
    log.wait(120_000)
    assert resume_candidates(log) == [1]
    assert log.machine.checkpoint_bytes > 0
    check_invariants(log.machine)


def test_choice_of_a_checkpoint_lasts_until_the_failed_task_is_retried() -> None:
    log = running()
    save(log, 1)
    save(log, 2)
    log.fail(1)
    log.done(RestoreCheckpoint(id_of(1), 1))
    log.wait(20 * 24 * 3_600_000)
    assert log.retry_from_history(1) == Done()
    assert resume_candidates(log) == [1]


def test_successful_task_keeps_only_final_checkpoint() -> None:
    log = running()
    save(log, 1)
    log.done(Finish(id_of(1), log.task(1).fence, (checkpoint(2), SetResult(b"1"))))
    record = log.machine.kv.checkpoints(id_of(1))
    assert record is not None
    assert [saved.number for saved in record.saved] == [2]
    log.rejected(RestoreCheckpoint(id_of(1), 2), "already_ended")
    check_invariants(log.machine)


@pytest.mark.parametrize("method", ["succeed", "cancel"])
def test_success_and_cancellation_delete_interim_checkpoints(method: str) -> None:
    log = running()
    save(log, 1)
    getattr(log, method)(1)
    assert log.machine.kv.checkpoints(id_of(1)) is None
    check_invariants(log.machine)


def test_checkpoints_of_ended_tasks_do_not_count_against_the_limit() -> None:
    log = LogHarness()
    log.done(SetLimits(Limits(checkpoint_total_bytes=30)))
    log.open()
    log.submit(*[new(n) for n in (1, 2, 3)])
    for n in (1, 2):
        log.claim(n)
        log.done(SaveCheckpoint(id_of(n), log.task(n).fence, checkpoint(n, 11)))
        log.fail(n)
    log.claim(3)
    log.done(SaveCheckpoint(id_of(3), log.task(3).fence, checkpoint(3, 11)))
    log.rejected(SaveCheckpoint(id_of(3), log.task(3).fence, checkpoint(4, 29)), "too_many_bytes", "state")


def test_save_rejects_checksum_mismatch() -> None:
    log = running()
    damaged = Checkpoint(b"[1]", checksum_of(b"[2]"))
    log.rejected(SaveCheckpoint(id_of(1), log.task(1).fence, damaged), "checksum", "state")
