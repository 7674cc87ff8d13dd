"""Tests for the policies that resolve conflicts after a network partition.

A conflict arises when an offline result (one produced on the minority side) competes with the majority's state of the
same task.
"""

from itertools import permutations

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from quorate.consensus.fsm.history.retention import purge_target
from quorate.consensus.fsm.reconciliation import conflicts
from quorate.consensus.fsm.records.conflicts import ConflictRecord
from quorate.consensus.protocol.commands import (
    Claim,
    Finish,
    OpenSession,
    PeerDescriptor,
    PurgedTask,
    PurgeTasks,
    Reconcile,
    ResolveConflict,
    RetryTask,
    SetError,
    SetResult,
)
from quorate.scheduling.model.footprint import Footprint
from quorate.scheduling.model.options import Compensation, HandlerCall
from quorate.scheduling.model.task import Task, TaskError, TaskId, TaskOptions
from quorate.scheduling.policy.graph import fill_results
from tests.consensus.fsm.harness import LogHarness, check_invariants, id_of, new
from tests.consensus.fsm.reconciliation.builders import FAILED, episode, offline_result, outbox_task, upload, with_rule
from tests.properties import examples

ISLAND, CLUSTER = b'"island"', b'"cluster"'
UNDO = Compensation("compensate", b'{"of":{"$result":"%s","or":null}}' % id_of(1).encode(), retries=0)
EARLY, LATE = 1, 10_000_000


def with_task(options: TaskOptions, state: str) -> LogHarness:
    """Return a harness in which task 1 has the given state."""
    log = LogHarness()
    log.open("a")
    log.submit(outbox_task(1, options=options))
    if state != "cancelled":
        log.claim(1, "a")
    if state == "succeeded":
        log.succeed(1, CLUSTER)
    elif state == "failed":
        log.fail(1)
    elif state == "cancelled":
        log.cancel(1)
    return log


def heal(log: LogHarness, options: TaskOptions, *ops: object, ended: int = EARLY) -> ConflictRecord:
    """Upload a competing result for task 1 from a minority partition, and return the conflict that this creates."""
    new_task = outbox_task(2, key="k1", options=options)
    assert upload(log, offline_result(new_task, *ops, ended=ended)) == ["conflict"]  # type: ignore[arg-type]
    check_invariants(log.machine)
    return only_conflict(log)


def only_conflict(log: LogHarness) -> ConflictRecord:
    (conflict,) = log.machine.reconciliation.conflicts()
    return conflict


def result(log: LogHarness, number: int = 1) -> bytes | None:
    return log.machine.tombstones[id_of(number)].result


def resolution_task(log: LogHarness) -> Task:
    """Return the merge or compensation task that was created to resolve the test's single conflict."""
    return log.machine.tasks[only_conflict(log).awaits]


def finish(log: LogHarness, task: TaskId, outcome: SetResult | SetError) -> None:
    log.done(OpenSession("a", 1, 5_000, PeerDescriptor("", 10, ("h", "compensate", "merge"))), "a")
    (fence,) = log.done(Claim("a", 1, ((task, log.machine.tasks[task].attempt),)), "a")
    log.done(Finish(task, int(fence), (outcome,)))
    check_invariants(log.machine)


@pytest.mark.parametrize("state", ["succeeded", "failed", "cancelled", "running"])
@pytest.mark.parametrize("rule", ["keep_first", "keep_latest"])
@pytest.mark.parametrize("ended", [EARLY, LATE])
def test_keep_first_and_keep_latest_policies_choose_result_by_success_and_then_by_end_time(
    rule: str, ended: int, state: str
) -> None:
    options = with_rule(rule)  # type: ignore[arg-type]
    log = with_task(options, state)
    conflict = heal(log, options, ended=ended)
    if state == "running" and rule == "keep_latest":
        assert conflict.phase == "waiting"
        log.succeed(1, CLUSTER)
        conflict = only_conflict(log)
        assert conflict.cluster is not None
        assert conflict.cluster.result == CLUSTER
    is_first = ended == EARLY or state == "running"
    wins = state == "failed" or (is_first if rule == "keep_first" else ended == LATE)
    assert (conflict.phase, conflict.outcome) == ("settled", "island" if wins else "cluster")
    assert result(log) == (ISLAND if wins else None if state == "cancelled" else CLUSTER)
    check_invariants(log.machine)


def test_running_attempt_cannot_commit_after_keep_first_policy_adopts_minority_result() -> None:
    options = with_rule("keep_first")
    log = with_task(options, "running")
    fence = log.task(1).fence
    heal(log, options)
    log.rejected(Finish(id_of(1), fence, (SetResult(CLUSTER),)), "stale_fence", "fence")


def test_task_outcome_is_purged_from_history_when_minority_partition_result_replaces_it() -> None:
    options = with_rule("keep_first")
    log = with_task(options, "succeeded")
    first = log.machine.tombstones[id_of(1)].end_seq
    heal(log, options)
    assert log.changes[-1].purged == [first]
    assert log.changes[-1].ended[0].end_seq > first


def test_purge_removes_both_results_from_a_settled_conflict() -> None:
    options = with_rule("keep_first")
    log = with_task(options, "succeeded")
    assert heal(log, options).island.result is not None
    log.done(PurgeTasks((purge_target(log.changes[-1].ended[0]),), log.machine.index))
    assert (only_conflict(log).island.result, only_conflict(log).cluster) == (None, None)
    check_invariants(log.machine)


def test_merge_handler_combines_both_results() -> None:
    options = with_rule("merge", merge="merge")
    log = with_task(options, "succeeded")
    assert heal(log, options).phase == "merging"
    task = resolution_task(log)
    inputs = log.machine.results_for(task)
    results = {str(name): msgspec.json.decode(value) for name, value in inputs.items()}
    assert fill_results(msgspec.json.decode(task.args), results) == {"cluster": "cluster", "island": "island"}
    assert task.handler == "merge"
    assert result(log) == CLUSTER
    finish(log, task.id, SetResult(b'"both"'))
    assert (only_conflict(log).outcome, result(log)) == ("merged", b'"both"')


def test_merging_conflicting_results_waits_until_running_attempt_finishes() -> None:
    options = with_rule("merge", merge="merge")
    log = with_task(options, "running")
    assert heal(log, options).phase == "waiting"
    log.succeed(1, CLUSTER)
    assert only_conflict(log).phase == "merging"
    check_invariants(log.machine)


def test_conflict_is_resolved_if_its_task_finishes_and_is_purged_in_one_log_entry() -> None:
    """A conflict waits for its task to finish, so it must also stop waiting if the task is deleted.

    Otherwise the state machine would recheck the conflict forever and never get to its other cleanup work.
    """
    options = with_rule("keep_latest")
    log = with_task(options, "running")
    heal(log, options)
    end = Finish(id_of(1), log.task(1).fence, (SetResult(CLUSTER),))
    row = Footprint(log.machine.end_seq + 1, log.machine.end_seq + 1, "default", False, 500, tasks=1)
    log.entry([log.op(end), log.op(PurgeTasks((PurgedTask(id_of(1), (row,)),), log.machine.index))])
    assert (only_conflict(log).phase, only_conflict(log).outcome) == ("settled", "cluster")
    assert log.machine.next_due()[0] != 0
    check_invariants(log.machine)


def test_merge_handler_runs_again_if_stored_task_result_changed_while_it_was_merging() -> None:
    options = with_rule("merge", merge="merge")
    log = with_task(options, "succeeded")
    for number in (2, 3):
        new_task = outbox_task(number, key="k1", options=options)
        assert upload(log, offline_result(new_task, SetResult(b"%d" % number)), of=episode(offset_ms=number)) == [
            "conflict"
        ]
    second, first = log.machine.reconciliation.conflicts()
    finish(log, first.awaits, SetResult(b'"cluster+2"'))
    finish(log, second.awaits, SetResult(b'"cluster+3"'))
    assert result(log) == b'"cluster+2"'
    assert second.phase == "merging"
    assert b'"cluster+2"' in log.machine.results_for(log.machine.tasks[second.awaits]).values()
    finish(log, second.awaits, SetResult(b'"all"'))
    assert (result(log), second.outcome) == (b'"all"', "merged")


@pytest.mark.parametrize("state", ["succeeded", "failed", "cancelled", "running"])
def test_compensation_task_receives_result_from_minority_partition_as_input(state: str) -> None:
    options = with_rule("compensate", compensation=UNDO)
    log = with_task(options, state)
    args = UNDO.args.replace(id_of(1).encode(), id_of(2).encode())
    compensation = Compensation("compensate", args, retries=0)
    new_task = outbox_task(2, key="k1", options=with_rule("compensate", compensation=compensation))
    assert upload(log, offline_result(new_task)) == ["conflict"]
    task = resolution_task(log)
    ((name, inputs),) = log.machine.results_for(task).items()
    assert inputs == ISLAND
    assert name.encode() in task.args
    finish(log, task.id, SetResult(b"null"))
    assert only_conflict(log).outcome == "compensated"


def test_operator_can_retry_failed_compensation() -> None:
    options = with_rule("compensate", compensation=UNDO)
    log = with_task(options, "succeeded")
    heal(log, options)
    finish(log, resolution_task(log).id, SetError(TaskError("Down", "no connection"), None))
    assert only_conflict(log).phase == "needs_intervention"
    assert "no connection" in str(only_conflict(log).detail)
    assert log.done(ResolveConflict(only_conflict(log).number, "compensate", "ann")) == ["compensating", ""]
    finish(log, resolution_task(log).id, SetResult(b"null"))
    assert (only_conflict(log).outcome, only_conflict(log).by) == ("compensated", "ann")


@pytest.mark.parametrize("state", ["succeeded", "failed", "cancelled", "running"])
@pytest.mark.parametrize("resolution", ["cluster", "island"])
def test_manual_resolution_is_idempotent(state: str, resolution: str) -> None:
    options = with_rule("ask")
    log = with_task(options, state)
    number = heal(log, options).number
    log.wait(60_000)
    assert log.done(ResolveConflict(number, resolution)) == ["settled", resolution]  # type: ignore[arg-type]
    assert log.done(ResolveConflict(number, resolution)) == ["settled", resolution]  # type: ignore[arg-type]
    other = "island" if resolution == "cluster" else "cluster"
    log.rejected(ResolveConflict(number, other), "already_settled", "keep")  # type: ignore[arg-type]
    if resolution == "island":
        assert result(log) == ISLAND
    check_invariants(log.machine)


def test_manual_resolution_is_rejected_if_it_cannot_be_applied_to_the_conflict() -> None:
    options = with_rule("ask")
    log = with_task(options, "succeeded")
    number = heal(log, options).number
    log.rejected(ResolveConflict(number + 9, "cluster"), "not_found")
    log.rejected(ResolveConflict(number, "compensate"), "impossible", "keep")
    log.rejected(ResolveConflict(number, "merge"), "impossible", "keep")
    log.wait(60_000)
    log.purge(1)
    log.rejected(ResolveConflict(number, "island"), "impossible", "keep")


def test_failure_can_replace_the_outcome_of_a_task_whose_dependency_has_left_the_state() -> None:
    log = LogHarness()
    log.open("a")
    log.submit(new(2), new(1, after=(2,), options=with_rule("ask")))
    log.run(2)
    log.run(1)
    log.wait(60_000)
    assert id_of(2) not in log.machine.tombstones
    record = msgspec.msgpack.encode(log.row(1))
    timed_out = offline_result(1, SetError(TaskError("TimeoutError", "too slow"), None), fence=1)
    assert upload(log, msgspec.structs.replace(timed_out, record=record)) == ["conflict"]
    log.done(ResolveConflict(only_conflict(log).number, "island"))
    assert log.state(1) == "failed"
    check_invariants(log.machine)


def test_attempt_that_failed_in_minority_partition_does_not_replace_cluster_outcome() -> None:
    for rule in ("keep_first", "keep_latest", "ask", "compensate"):
        options = with_rule(rule, compensation=UNDO)
        log = with_task(options, "succeeded")
        assert heal(log, options, FAILED).outcome == "cluster"


def test_compensation_runs_for_attempt_that_timed_out_in_minority_partition() -> None:
    options = with_rule("compensate", compensation=UNDO)
    log = with_task(options, "succeeded")
    assert heal(log, options, SetError(TaskError("TimeoutError", "too slow"), None)).phase == "compensating"


def test_upload_of_minority_partition_results_pauses_when_too_many_conflicts_are_unresolved(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(conflicts, "CONFLICTS_MAX", 2)
    options = with_rule("ask")
    log = LogHarness()
    log.open("a")
    for number in (1, 2, 3):
        log.submit(outbox_task(number, options=options))
        log.run(number)
    results = [offline_result(outbox_task(10 + number, key=f"k{number}", options=options)) for number in (1, 2, 3)]
    assert upload(log, *results) == ["conflict", "conflict"]
    log.rejected(Reconcile(episode(), 2, (results[2],), True, log.machine.index), "too_many_conflicts")
    log.done(ResolveConflict(log.machine.reconciliation.conflicts()[0].number, "cluster"))
    assert upload(log, results[2], first=2) == ["conflict"]
    (record,) = log.machine.reconciliation.episodes()
    assert (record.uploaded, record.conflicts, record.open, record.settled_stamp) == (3, 3, 2, 0)
    check_invariants(log.machine)


SIDES = st.lists(st.tuples(st.sampled_from("abcd"), st.integers(1, 5), st.booleans()), min_size=2, max_size=3)


@settings(max_examples=examples(40), deadline=None)
@given(
    SIDES,
    st.sampled_from(["keep_majority", "keep_first", "keep_latest", "merge"]),
    st.sampled_from(["", "ready", "succeeded"]),
)
def test_result_is_independent_of_partition_healing_order(
    sides: list[tuple[str, int, bool]], rule: str, state: str
) -> None:
    """Several disconnected peers run the same task and upload their results in every possible order.

    Each item of `sides` describes one run as (peer, end time, success). The merge handler sums the results.
    """
    options = with_rule(rule, merge="merge" if rule == "merge" else "")  # type: ignore[arg-type]
    done = {(peer, ended): (n, ok) for n, (peer, ended, ok) in enumerate(sides)}
    outcomes = set()
    for order in permutations(done.items()):
        log = LogHarness()
        log.open("a")
        if state:
            log.submit(outbox_task(1, key="k", options=options))
        if state == "succeeded":
            log.run(1)
        for (peer, ended), (n, ok) in order:
            new_task = outbox_task(10 + n, key="k", options=options)
            ops = (SetResult(b"%d" % (10 + n)),) if ok else (FAILED,)
            upload(log, offline_result(new_task, *ops, peer=peer, ended=ended), of=episode(peer, n))
        while merges := [task for task in log.machine.tasks.values() if task.handler == "merge"]:
            inputs = [msgspec.json.decode(encoded) for encoded in log.machine.results_for(merges[-1]).values()]
            finish(log, merges[-1].id, SetResult(msgspec.json.encode(sum(inputs))))
        task = log.machine.by_key("default", "k")
        assert task is not None
        tombstone = log.machine.tombstones[task]
        outcomes.add((tombstone.state, tombstone.result))
    assert len(outcomes) == 1
    if rule == "merge" and any(ok for _, ok in done.values()):
        own = 1 if state == "succeeded" else 0
        assert outcomes == {("succeeded", b"%d" % (own + sum([10 + n for n, ok in done.values() if ok])))}


@pytest.mark.parametrize("rule", ["ask", "merge"])
def test_second_conflict_on_task_can_be_resolved_after_finished_task_is_dropped_from_memory(rule: str) -> None:
    options = with_rule(rule, merge="merge")  # type: ignore[arg-type]
    log = with_task(options, "succeeded")
    for number in (2, 3):
        new_task = outbox_task(number, key="k1", options=options)
        assert upload(log, offline_result(new_task, SetResult(b"%d" % number)), of=episode(offset_ms=number)) == [
            "conflict"
        ]
    second, first = log.machine.reconciliation.conflicts()
    for conflict in (first, second):
        if rule == "ask":
            assert log.done(ResolveConflict(conflict.number, "island")) == ["settled", "island"]
        else:
            finish(log, conflict.awaits, SetResult(b"4"))
        for _ in range(30):
            log.open("a")
            log.wait(2_000)
        assert id_of(1) not in log.machine.tombstones
        check_invariants(log.machine)
    if rule == "ask":
        assert (second.cluster and second.cluster.result, second.outcome) == (b"2", "island")
    else:
        assert second.phase == "merging", "the merge must run again on the current result"


def test_offline_result_replaces_the_failure_of_a_retry_that_waits_for_its_unique_key() -> None:
    options = replace(with_rule("keep_first"), unique_key="u", total_timeout_ms=500, on_failure=HandlerCall("h", b"{}"))
    log = LogHarness()
    log.open()
    log.submit(new(1, options=options))
    fence = log.claim(1)
    log.fail(1)
    log.run(1)
    log.submit(new(2, options=TaskOptions(unique_key="u")))
    log.done(RetryTask(id_of(1)))
    log.wait(500)
    assert (log.task(1).is_in_failure_handler, log.task(1).key_turn > 0) == (True, True)
    upload(log, offline_result(1, fence=fence))
    assert log.state(1) == "succeeded"
    log.run(2)
    check_invariants(log.machine)
