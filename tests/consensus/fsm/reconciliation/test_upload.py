"""Tests for uploading results that were produced in a minority partition."""

import msgspec
import pytest

from quorate.consensus.fsm.reconciliation import conflicts, episodes
from quorate.consensus.protocol.commands import (
    FinishOp,
    Reconcile,
    Requeue,
    ResolveConflict,
    RetryTask,
    SetError,
    SetNamespace,
    SetResult,
    SnoozeAttempt,
    StageTasks,
)
from quorate.scheduling.model.task import Retry, TaskOptions
from tests.consensus.fsm.harness import START_MS, LogHarness, check_invariants, content, id_of, new
from tests.consensus.fsm.reconciliation.builders import FAILED, episode, offline_result, outbox_task, upload, with_rule


def partitioned(**overrides: object) -> LogHarness:
    """Return a harness in which task 1 was requeued after peer b lost its session. Peer a is alive."""
    log = LogHarness()
    log.open("a")
    log.open("b")
    log.submit(new(1, **overrides))
    log.claim(1, "b")
    for _ in range(3):
        log.wait(2_000)
        log.open("a")
    assert log.state(1) == "ready"
    return log


def test_uploading_result_of_task_unknown_to_the_cluster_creates_the_task() -> None:
    log = LogHarness()
    assert upload(log, offline_result(outbox_task(1, labels={"a": "1"}))) == ["imported"]
    (row,) = log.changes[-1].ended
    assert (row.state, row.result, row.attempt, row.peer, row.labels) == ("succeeded", b'"island"', 1, "b", {"a": "1"})
    assert row.fence == 1
    assert log.machine.by_key("default", "k1") == id_of(1)
    assert log.kinds() == ["submitted", "reconciled", "succeeded"]
    check_invariants(log.machine)


def test_task_that_ran_in_minority_partition_is_imported_even_if_namespace_quota_is_full() -> None:
    log = LogHarness()
    log.done(SetNamespace("default", live=1))
    log.submit(new(9))
    assert upload(log, offline_result(outbox_task(1)), offline_result(outbox_task(2))) == ["imported", "imported"]
    (record,) = log.machine.reconciliation.episodes()
    assert (record.taken, record.over_quota) == (2, 2)


def test_result_from_minority_partition_completes_task_that_majority_had_requeued() -> None:
    log = partitioned()
    assert upload(log, offline_result(1, fence=1)) == ["adopted"]
    (row,) = log.changes[-1].ended
    assert (row.result, row.attempt, row.peer) == (b'"island"', 1, "b")
    assert row.fence > 1
    check_invariants(log.machine)


@pytest.mark.parametrize("overrides", [{"held": True}, {"after": (8,)}, {"not_before_ms": 1 << 45}, {}])
def test_result_from_minority_partition_completes_waiting_task_with_same_idempotency_key(
    overrides: dict[str, object],
) -> None:
    log = LogHarness()
    log.submit(new(8), outbox_task(1, **overrides))
    assert upload(log, offline_result(outbox_task(2, key="k1"))) == ["adopted"]
    assert log.state(1) == "succeeded"
    assert id_of(2) not in log.machine.tombstones
    check_invariants(log.machine)


def test_result_from_minority_partition_commits_normally_if_its_fencing_token_is_still_valid() -> None:
    log = LogHarness()
    log.open("b")
    log.submit(new(1))
    fence = log.claim(1, "b")
    assert upload(log, offline_result(1, fence=fence)) == ["adopted"]
    assert log.changes[-1].ended[0].fence == fence
    check_invariants(log.machine)


def test_result_from_minority_partition_unblocks_dependent_tasks() -> None:
    log = partitioned()
    log.submit(new(2, after=(1,)))
    upload(log, offline_result(1, fence=1))
    assert log.state(2) == "ready"


def test_task_that_failed_in_minority_partition_follows_its_retry_policy() -> None:
    log = partitioned(retry=Retry(max=3))
    failed = SetError(FAILED.error, 500)
    assert upload(log, offline_result(1, failed, fence=1, attempts=2)) == ["adopted"]
    task = log.task(1)
    assert (task.state, task.attempt, task.failures) == ("scheduled", 2, 2)
    check_invariants(log.machine)
    log.wait(500)
    assert log.state(1) == "ready"


def test_side_effects_staged_during_network_partition_commit_with_uploaded_result() -> None:
    log = partitioned()
    upload(log, offline_result(1, StageTasks((new(5),), log.machine.index), SetResult(b"1"), fence=1))
    assert log.state(5) == "ready"
    check_invariants(log.machine)


def test_attempt_from_minority_partition_fails_if_cluster_rejects_its_side_effect() -> None:
    log = partitioned()
    upload(log, offline_result(1, StageTasks((new(5, after=(77,)),), log.machine.index), SetResult(b"1"), fence=1))
    (row,) = log.changes[-1].ended
    assert row.error is not None
    assert (row.state, row.error.type) == ("failed", "StagedRefused")


def test_upload_is_idempotent_and_resumable() -> None:
    log = LogHarness()
    results = [offline_result(outbox_task(number)) for number in (1, 2, 3)]
    assert upload(log, *results[:2], last=False) == ["imported", "imported"]
    before = content(log.machine)
    assert upload(log, *results[:2], last=False) == ["duplicate", "duplicate"]
    assert content(log.machine) == before
    assert upload(log, *results[1:], first=1) == ["duplicate", "imported"]
    before = content(log.machine)
    assert upload(log, *results) == ["duplicate"] * 3
    assert content(log.machine) == before
    log.rejected(Reconcile(episode(), 4, (), True, log.machine.index), "gap", "first")
    check_invariants(log.machine)


def test_result_uploaded_again_after_second_network_partition_is_recognized_as_duplicate() -> None:
    log = partitioned()
    results = offline_result(outbox_task(2)), offline_result(1, fence=1)
    assert upload(log, *results) == ["imported", "adopted"]
    assert upload(log, *results, of=episode(offset_ms=11)) == ["duplicate", "duplicate"]
    assert len(log.machine.tombstones) == 2


def test_uploading_result_already_committed_before_network_partition_reports_duplicate() -> None:
    log = LogHarness()
    log.open("b")
    log.submit(new(1))
    fence = log.claim(1, "b")
    log.succeed(1, b'"island"')
    assert upload(log, offline_result(1, fence=fence)) == ["duplicate"]


CAUSES = ("running", "ended", "cancelled", "deadline", "key_reused", "gone")


@pytest.mark.parametrize("cause", CAUSES)
def test_default_conflict_policy_keeps_majority_outcome_and_records_both_outcomes(cause: str) -> None:
    log = partitioned(deadline_ms=START_MS + 60_000, options=TaskOptions(at_deadline="cancel"))
    done = offline_result(1, fence=1)
    if cause == "deadline":
        log.wait(60_000)
    if cause in ("running", "ended"):
        log.claim(1, "a")
    if cause == "ended":
        log.succeed(1, b'"cluster"')
    elif cause == "cancelled":
        log.cancel(1)
    elif cause == "key_reused":
        log.submit(outbox_task(2, digest=b"other"))
        done = offline_result(outbox_task(3, key="k2"))
    elif cause == "gone":
        done = offline_result(9, fence=1)
    before = (
        log.machine.count_by_blocking_reason(),
        {tombstone.id: tombstone.result for tombstone in log.machine.tombstones.values()},
    )
    assert upload(log, done) == ["conflict"]
    assert (
        log.machine.count_by_blocking_reason(),
        {tombstone.id: tombstone.result for tombstone in log.machine.tombstones.values()},
    ) == before
    (conflict,) = log.machine.reconciliation.conflicts()
    if cause == "running":
        assert conflict.phase == "waiting", "the running attempt may still be lost"
        log.succeed(1)
    assert (conflict.cause, conflict.rule, conflict.outcome) == (cause, "keep_majority", "cluster")
    assert conflict.island.result == b'"island"'
    if cause == "ended":
        assert conflict.cluster is not None
        assert conflict.cluster.result == b'"cluster"'
    check_invariants(log.machine)


def test_uploaded_result_conflicts_with_finished_task_that_is_already_archived() -> None:
    log = partitioned()
    log.claim(1, "a")
    log.succeed(1, b'"cluster"')
    row = log.changes[-1].ended[0]
    log.wait(60_000)
    assert id_of(1) not in log.machine.tombstones
    found = offline_result(1, fence=1)
    found = msgspec.structs.replace(found, record=msgspec.msgpack.encode(row))
    log.rejected(Reconcile(episode(), 0, (found,), True, 0), "stale_lookup")
    assert upload(log, found) == ["conflict"]
    (conflict,) = log.machine.reconciliation.conflicts()
    assert (conflict.cause, conflict.cluster and conflict.cluster.result) == ("ended", b'"cluster"')


@pytest.mark.parametrize(
    "ops",
    [
        (Requeue("x"),),
        (SnoozeAttempt(1),),
        (SetResult(b"1"), SetResult(b"1")),
        (StageTasks(()), FAILED),
        (StageTasks(()),),
    ],
)
def test_whole_upload_is_rejected_if_one_result_has_no_valid_outcome(ops: tuple[FinishOp, ...]) -> None:
    log = partitioned()
    results = offline_result(outbox_task(2)), offline_result(1, *ops, fence=1)
    log.rejected(Reconcile(episode(), 0, results, True, log.machine.index), "malformed", "results")


def test_result_with_mismatched_task_id_is_rejected() -> None:
    log = partitioned()
    wrong = msgspec.structs.replace(offline_result(outbox_task(1)), task=id_of(9))
    log.rejected(Reconcile(episode(), 0, (wrong,), True, log.machine.index), "malformed", "results")


def test_archived_task_that_failed_repeatedly_in_minority_partition_can_be_retried() -> None:
    log = LogHarness()
    upload(log, offline_result(outbox_task(1), FAILED, attempts=5))
    row = log.changes[-1].ended[0]
    assert (row.attempt, row.fence) == (5, 5)
    log.wait(60_000)
    log.done(RetryTask(id_of(1), msgspec.msgpack.encode(row), log.machine.index))
    assert log.state(1) == "ready"


def test_out_of_range_attempt_count_is_rejected(log: LogHarness) -> None:
    log.submit(new(1))
    log.claim(1)
    log.rejected(Reconcile(episode(), 0, (offline_result(1, attempts=1 << 48),), True, log.machine.index), "malformed")


def test_record_of_network_partition_does_not_expire_while_it_has_an_unresolved_conflict(log: LogHarness) -> None:
    options = with_rule("ask")
    log.submit(outbox_task(2, options=options))
    log.run(2)
    assert upload(log, offline_result(outbox_task(1))) == ["imported"]
    assert upload(log, offline_result(outbox_task(3, key="k2", options=options)), first=1) == ["conflict"]
    log.wait(log.machine.limits.history_ms)
    (record,) = log.machine.reconciliation.episodes()
    assert (record.open, record.settled_stamp) == (1, 0)
    check_invariants(log.machine)
    log.done(ResolveConflict(log.machine.reconciliation.conflicts()[0].number, "cluster"))
    assert record.settled_stamp
    log.wait(log.machine.limits.history_ms)
    assert not log.machine.reconciliation.episodes()


def test_records_of_resolved_conflicts_and_network_partitions_expire_by_age_and_count(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(conflicts, "CONFLICTS_MAX", 2)
    monkeypatch.setattr(episodes, "MAX_EPISODES", 2)
    log = LogHarness()
    for offset_ms in range(4):
        upload(log, offline_result(offset_ms + 1, fence=1), of=episode(offset_ms=offset_ms))
    assert [conflict.task for conflict in log.machine.reconciliation.conflicts()] == [id_of(4), id_of(3)]
    assert len(log.machine.reconciliation.episodes()) == 2
    check_invariants(log.machine)
    log.wait(log.machine.limits.history_ms)
    assert not log.machine.reconciliation.conflicts()
    assert not log.machine.reconciliation.episodes()
    assert log.machine.conflicts_expired_early == 2
