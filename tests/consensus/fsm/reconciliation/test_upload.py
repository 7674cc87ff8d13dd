"""What the log makes of the deeds of islands."""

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
from tests.consensus.fsm.reconciliation.helpers import FAILED, episode, offline_result, outbox_task, upload, with_rule


def partitioned(**more: object) -> LogHarness:
    """Task 1 was granted to b, which the cluster then lost; a lives on."""
    log = LogHarness()
    log.open("a")
    log.open("b")
    log.submit(new(1, **more))
    log.claim(1, "b")
    for _ in range(3):
        log.wait(2_000)
        log.open("a")
    assert log.state(1) == "ready"
    return log


def test_what_the_cluster_has_never_heard_of_is_accepted_and_ended_with_the_islands_result() -> None:
    log = LogHarness()
    assert upload(log, offline_result(outbox_task(1, labels={"a": "1"}))) == ["taken"]
    (row,) = log.changes[-1].ended
    assert (row.state, row.result, row.attempt, row.peer, row.labels) == ("succeeded", b'"island"', 1, "b", {"a": "1"})
    assert row.fence == 1
    assert log.machine.by_key("default", "k1") == id_of(1)
    assert log.kinds() == ["submitted", "reconciled", "succeeded"]
    check_invariants(log.machine)


def test_it_is_taken_whatever_the_quota_says_and_the_account_says_so() -> None:
    log = LogHarness()
    log.done(SetNamespace("default", live=1))
    log.submit(new(9))
    assert upload(log, offline_result(outbox_task(1)), offline_result(outbox_task(2))) == ["taken", "taken"]
    (record,) = log.machine.reconciliation.episodes()
    assert (record.taken, record.over_quota) == (2, 2)


def test_a_task_that_nobody_runs_ends_with_the_islands_result_and_is_not_run_twice() -> None:
    log = partitioned()
    assert upload(log, offline_result(1, fence=1)) == ["joined"]
    (row,) = log.changes[-1].ended
    assert (row.result, row.attempt, row.peer) == (b'"island"', 1, "b")
    assert row.fence > 1
    check_invariants(log.machine)


@pytest.mark.parametrize("more", [{"held": True}, {"after": (8,)}, {"not_before_ms": 1 << 45}, {}])
def test_so_does_one_of_the_same_key_wherever_it_waits(more: dict[str, object]) -> None:
    log = LogHarness()
    log.submit(new(8), outbox_task(1, **more))
    assert upload(log, offline_result(outbox_task(2, key="k1"))) == ["joined"]
    assert log.state(1) == "succeeded"
    assert id_of(2) not in log.machine.tombstones
    check_invariants(log.machine)


def test_an_attempt_that_is_still_its_own_ends_as_if_there_had_been_no_cut() -> None:
    log = LogHarness()
    log.open("b")
    log.submit(new(1))
    fence = log.claim(1, "b")
    assert upload(log, offline_result(1, fence=fence)) == ["joined"]
    assert log.changes[-1].ended[0].fence == fence
    check_invariants(log.machine)


def test_dependants_hear_of_a_result_that_an_island_brought() -> None:
    log = partitioned()
    log.submit(new(2, after=(1,)))
    upload(log, offline_result(1, fence=1))
    assert log.state(2) == "ready"


def test_what_failed_there_counts_as_a_failed_attempt_and_is_tried_again_by_its_own_rule() -> None:
    log = partitioned(retry=Retry(max=3))
    failed = SetError(FAILED.error, 500)
    assert upload(log, offline_result(1, failed, fence=1, attempts=2)) == ["joined"]
    task = log.task(1)
    assert (task.state, task.attempt, task.failures) == ("scheduled", 2, 2)
    check_invariants(log.machine)
    log.wait(500)
    assert log.state(1) == "ready"


def test_what_an_island_staged_is_committed_with_its_result() -> None:
    log = partitioned()
    upload(log, offline_result(1, StageTasks((new(5),), log.machine.index), SetResult(b"1"), fence=1))
    assert log.state(5) == "ready"
    check_invariants(log.machine)


def test_or_not_at_all_and_then_the_attempt_has_failed() -> None:
    log = partitioned()
    upload(log, offline_result(1, StageTasks((new(5, after=(77,)),), log.machine.index), SetResult(b"1"), fence=1))
    (row,) = log.changes[-1].ended
    assert row.error is not None
    assert (row.state, row.error.type) == ("failed", "StagedRefused")


def test_a_repetition_changes_nothing_and_an_interrupted_branch_goes_on() -> None:
    log = LogHarness()
    deeds = [offline_result(outbox_task(number)) for number in (1, 2, 3)]
    assert upload(log, *deeds[:2], last=False) == ["taken", "taken"]
    before = content(log.machine)
    assert upload(log, *deeds[:2], last=False) == ["known", "known"]
    assert content(log.machine) == before
    assert upload(log, *deeds[1:], first=1) == ["known", "taken"]
    before = content(log.machine)
    assert upload(log, *deeds) == ["known"] * 3
    assert content(log.machine) == before
    log.rejected(Reconcile(episode(), 4, (), True, log.machine.index), "gap", "first")
    check_invariants(log.machine)


def test_deeds_told_again_after_their_branch_was_forgotten_are_known_by_themselves() -> None:
    log = partitioned()
    deeds = offline_result(outbox_task(2)), offline_result(1, fence=1)
    assert upload(log, *deeds) == ["taken", "joined"]
    assert upload(log, *deeds, of=episode(cut=11)) == ["known", "known"]
    assert len(log.machine.tombstones) == 2


def test_a_result_that_was_committed_before_the_cut_is_known() -> None:
    log = LogHarness()
    log.open("b")
    log.submit(new(1))
    fence = log.claim(1, "b")
    log.succeed(1, b'"island"')
    assert upload(log, offline_result(1, fence=fence)) == ["known"]


CAUSES = ("running", "ended", "cancelled", "deadline", "key_reused", "gone")


@pytest.mark.parametrize("cause", CAUSES)
def test_whatever_the_cluster_has_said_of_it_stands_by_the_first_rule_and_both_sides_are_on_record(cause: str) -> None:
    log = partitioned(deadline_ms=START_MS + 60_000, terms=TaskOptions(at_deadline="cancel"))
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
    before = log.machine.count_by_blocking_reason(), {stub.id: stub.result for stub in log.machine.tombstones.values()}
    assert upload(log, done) == ["conflict"]
    assert (
        log.machine.count_by_blocking_reason(),
        {stub.id: stub.result for stub in log.machine.tombstones.values()},
    ) == before
    (conflict,) = log.machine.reconciliation.conflicts()
    if cause == "running":
        assert conflict.phase == "waiting", "that attempt may come to nothing"
        log.succeed(1)
    assert (conflict.cause, conflict.rule, conflict.outcome) == (cause, "keep_majority", "cluster")
    assert conflict.island.result == b'"island"'
    if cause == "ended":
        assert conflict.cluster is not None
        assert conflict.cluster.result == b'"cluster"'
    check_invariants(log.machine)


def test_of_a_task_that_only_history_knows_the_record_is_brought_along() -> None:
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
def test_a_deed_that_says_no_end_is_refused_with_all_that_came_with_it(ops: tuple[FinishOp, ...]) -> None:
    log = partitioned()
    deeds = offline_result(outbox_task(2)), offline_result(1, *ops, fence=1)
    log.rejected(Reconcile(episode(), 0, deeds, True, log.machine.index), "malformed", "deeds")


def test_a_deed_of_another_task_than_it_brings_along_is_refused() -> None:
    log = partitioned()
    wrong = msgspec.structs.replace(offline_result(outbox_task(1)), task=id_of(9))
    log.rejected(Reconcile(episode(), 0, (wrong,), True, log.machine.index), "malformed", "deeds")


def test_each_attempt_of_an_island_has_a_fence_so_that_its_task_can_be_tried_again_from_history() -> None:
    log = LogHarness()
    upload(log, offline_result(outbox_task(1), FAILED, attempts=5))
    row = log.changes[-1].ended[0]
    assert (row.attempt, row.fence) == (5, 5)
    log.wait(60_000)
    assert log.done(RetryTask(id_of(1), msgspec.msgpack.encode(row), log.machine.index)) == [id_of(1)]
    assert log.state(1) == "ready"


def test_more_attempts_than_can_be_counted_are_refused() -> None:
    log = LogHarness()
    log.open()
    log.submit(new(1))
    log.claim(1)
    log.rejected(Reconcile(episode(), 0, (offline_result(1, attempts=1 << 48),), True, log.machine.index), "malformed")


def test_a_branch_that_seemed_over_is_kept_while_something_of_it_is_open() -> None:
    log = LogHarness()
    log.open()
    terms = with_rule("ask")
    log.submit(outbox_task(2, terms=terms))
    log.run(2)
    assert upload(log, offline_result(outbox_task(1))) == ["taken"]
    assert upload(log, offline_result(outbox_task(3, key="k2", terms=terms)), first=1) == ["conflict"]
    log.wait(log.machine.limits.history_ms)
    (account,) = log.machine.reconciliation.episodes()
    assert (account.open, account.settled_stamp) == (1, 0)
    check_invariants(log.machine)
    log.done(ResolveConflict(log.machine.reconciliation.conflicts()[0].number, "cluster"))
    assert account.settled_stamp
    log.wait(log.machine.limits.history_ms)
    assert not log.machine.reconciliation.episodes()


def test_settled_conflicts_and_branches_go_with_the_history_or_when_there_are_too_many(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(conflicts, "CONFLICTS_MAX", 2)
    monkeypatch.setattr(episodes, "MAX_EPISODES", 2)
    log = LogHarness()
    for cut in range(4):
        upload(log, offline_result(cut + 1, fence=1), of=episode(cut=cut))
    assert [one.task for one in log.machine.reconciliation.conflicts()] == [id_of(4), id_of(3)]
    assert len(log.machine.reconciliation.episodes()) == 2
    check_invariants(log.machine)
    log.wait(log.machine.limits.history_ms)
    assert not log.machine.reconciliation.conflicts()
    assert not log.machine.reconciliation.episodes()
