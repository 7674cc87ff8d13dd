"""Tests for named records, and for the archives with which ended tasks leave the replicated state and return to it."""

import pytest
from msgspec.structs import replace

from quorate.consensus.fsm.history import archive
from quorate.consensus.fsm.history.archive import PART_BYTES, RECENT_MS, RESTORED_MS
from quorate.consensus.protocol.commands import Done, Finish, Limits, RetryTask, SetLimits, SetResult
from quorate.scheduling.model.journal import AcceptCancel, Retried
from tests.consensus.fsm.harness import check_invariants, copy_of, encode, id_of, new
from tests.consensus.fsm.workflows.workflow_harness import WorkflowHarness

DAY_MS = 24 * 3_600_000
VALUE = b"1" * 60_000
RETRIED = Done()


@pytest.fixture
def log() -> WorkflowHarness:
    return WorkflowHarness()


def fail_workflow(log: WorkflowHarness, *, parts: int = 3) -> None:
    """Fail workflow 1 with an archive of that many parts, and let it leave the replicated state."""
    log.start()
    for _ in range((parts - 1) * PART_BYTES // len(VALUE) + 1):
        log.signal(1, VALUE)
    log.raise_error()
    log.wait(2 * RECENT_MS)


def test_failed_workflow_takes_no_memory_until_it_is_retried(log: WorkflowHarness) -> None:
    log.start()
    log.signal(1, VALUE)
    log.raise_error()
    journal = log.events()
    log.wait(29 * DAY_MS)
    assert len(log.machine.dump()) < len(VALUE) // 10
    assert log.retry_from_history(1) == RETRIED
    log.wait(2 * RESTORED_MS)
    assert log.events() == [*journal, Retried()]
    assert log.machine.history.failures.size_bytes == 0
    check_invariants(log.machine)


def test_retry_is_repeated_until_every_part_is_restored(log: WorkflowHarness) -> None:
    fail_workflow(log)
    for command in log.restore_commands(log.row(1)):
        log.rejected(RetryTask(id_of(1), encode(log.row(1)), log.machine.index), "stale_lookup")
        log.done(command)
        check_invariants(log.machine)
        log.machine = copy_of(log.machine)
    assert log.do(RetryTask(id_of(1), encode(log.row(1)), log.machine.index)) == RETRIED


def test_peers_can_restore_one_archive_at_the_same_time(log: WorkflowHarness) -> None:
    fail_workflow(log)
    first, second, third = log.restore_commands(log.row(1))
    for command in (second, first, first, third, second, first, third, first):
        log.done(command)
    assert not log.machine.needs_restore(log.row(1))
    check_invariants(log.machine)


def test_abandoned_restore_frees_its_memory(log: WorkflowHarness) -> None:
    fail_workflow(log)
    log.done(log.restore_commands(log.row(1))[0])
    assert log.machine.live_bytes == PART_BYTES
    log.wait(2 * RESTORED_MS)
    assert len(log.machine.dump()) < len(VALUE)
    assert log.retry_from_history(1) == RETRIED


@pytest.mark.parametrize("action", ["purge", "retry"])
def test_late_restore_does_not_bring_back_an_obsolete_journal(log: WorkflowHarness, action: str) -> None:
    fail_workflow(log, parts=1)
    [late] = log.restore_commands(log.row(1))
    if action == "retry":
        log.retry_from_history(1)
        log.run(1)
        log.wait(2 * RECENT_MS)
    else:
        log.purge(1)
    log.done(late)
    assert log.events() == []


def test_damaged_or_foreign_archive_is_rejected(log: WorkflowHarness) -> None:
    fail_workflow(log, parts=1)
    [command] = log.restore_commands(log.row(1))
    log.rejected(replace(command, data=command.data[:-1]), "malformed", "data")
    log.rejected(replace(command, task=id_of(2)), "malformed", "data")


def test_restore_respects_the_memory_limit(log: WorkflowHarness) -> None:
    fail_workflow(log)
    log.done(SetLimits(Limits(live_bytes=PART_BYTES + 1)))
    first, second, _ = log.restore_commands(log.row(1))
    log.done(first)
    log.rejected(second, "too_many_bytes")


def test_large_result_of_a_dependency_is_kept_for_the_retry_of_its_dependent(log: WorkflowHarness) -> None:
    log.submit(new(2), new(1, after=(2,)))
    log.claim(2)
    log.succeed(2, VALUE)
    log.claim(1)
    log.fail(1)
    log.wait(20 * DAY_MS)
    assert log.retry_from_history(1) == RETRIED
    assert log.machine.results_for(log.task(1)) == {id_of(2): VALUE}


def test_dependency_that_succeeds_after_its_dependent_was_skipped_is_kept_as_a_failure(log: WorkflowHarness) -> None:
    log.submit(new(1), new(2), new(3, after=(1, 2)), new(4))
    log.claim(1)
    log.fail(1)
    log.done(RetryTask(id_of(1)))
    for number in (1, 2, 4):
        log.run(number)
    assert [log.row(number).is_failure for number in (1, 2, 3, 4)] == [True, True, True, False]


def test_call_that_succeeds_after_its_workflow_has_failed_is_kept_as_a_failure(log: WorkflowHarness) -> None:
    log.start()
    log.call(1, new(2), new(3))
    log.run(3)
    log.claim(2)
    log.raise_error_before(Finish(id_of(2), log.task(2).fence, (SetResult(b"1"),)))
    assert [log.row(number).is_failure for number in (2, 3)] == [True, False]


def test_cancelled_child_workflow_is_kept_as_a_failure(log: WorkflowHarness) -> None:
    log.start()
    log.call(1, new(2, handler="flow"), new(3))
    log.claim(2)
    log.suspend(2)
    log.raise_error()
    log.claim(2)
    log.end(2, AcceptCancel())
    assert [(log.state(number), log.row(number).is_failure) for number in (2, 3)] == [
        ("cancelled", True),
        ("cancelled", False),
    ]


def test_removal_of_a_named_record_invalidates_earlier_lookups(log: WorkflowHarness) -> None:
    log.entry([])
    log.machine._store.counters.touch("")
    for data in (b"old", b"new"):
        archive.put(log.machine._store, "name", "default", id_of(1), data)
    index = log.machine.index
    found = copy_of(log.machine).find_recent("name")
    assert found is not None
    assert found.data == b"new"
    log.wait(2 * RECENT_MS)
    assert (log.machine.find_recent("name"), log.machine.lookup_floor) == (None, index)
