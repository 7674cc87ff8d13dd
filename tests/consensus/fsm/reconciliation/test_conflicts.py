"""Conflicts between an island and the cluster, by every rule."""

from itertools import permutations

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorate.consensus.fsm.reconciliation import conflicts
from quorate.consensus.fsm.records.conflicts import ConflictRecord
from quorate.consensus.protocol.commands import (
    Claim,
    Finish,
    OpenSession,
    PeerDescriptor,
    PurgeTasks,
    Reconcile,
    ResolveConflict,
    SetError,
    SetResult,
)
from quorate.scheduling.model.options import Compensation
from quorate.scheduling.model.task import Task, TaskError, TaskId, TaskOptions
from quorate.scheduling.policy.graph import fill_results
from tests.consensus.fsm.harness import LogHarness, check_invariants, id_of
from tests.consensus.fsm.reconciliation.helpers import FAILED, episode, offline_result, outbox_task, upload, with_rule

ISLAND, CLUSTER = b'"island"', b'"cluster"'
UNDO = Compensation("undo", b'{"of":{"$result":"%s","or":null}}' % id_of(1).encode(), (id_of(1),), retries=0)
EARLY, LATE = 1, 10_000_000


def with_task(terms: TaskOptions, state: str) -> LogHarness:
    """Task 1 in that state, by the cluster."""
    log = LogHarness()
    log.open("a")
    log.submit(outbox_task(1, terms=terms))
    if state != "cancelled":
        log.claim(1, "a")
    if state == "succeeded":
        log.succeed(1, CLUSTER)
    elif state == "failed":
        log.fail(1)
    elif state == "cancelled":
        log.cancel(1)
    return log


def heal(log: LogHarness, terms: TaskOptions, *ops: object, ended: int = EARLY) -> ConflictRecord:
    """An island has done it as well, under its key."""
    asked = outbox_task(2, key="k1", terms=terms)
    assert upload(log, offline_result(asked, *ops, ended=ended)) == ["conflict"]  # type: ignore[arg-type]
    check_invariants(log.machine)
    return only_conflict(log)


def only_conflict(log: LogHarness) -> ConflictRecord:
    (conflict,) = log.machine.reconciliation.conflicts()
    return conflict


def result(log: LogHarness, number: int = 1) -> bytes | None:
    return log.machine.tombstones[id_of(number)].result


def resolution_task(log: LogHarness) -> Task:
    """The task that is to settle the conflict."""
    return log.machine.tasks[only_conflict(log).awaits]


def finish(log: LogHarness, task: TaskId, ending: SetResult | SetError) -> None:
    log.done(OpenSession("a", 1, 5_000, PeerDescriptor("", 10, ("h", "undo", "merge"))), "a")
    (fence,) = log.done(Claim("a", 1, ((task, log.machine.tasks[task].attempt),)), "a")
    log.done(Finish(task, int(fence), (ending,)))
    check_invariants(log.machine)


@pytest.mark.parametrize("state", ["succeeded", "failed", "cancelled", "running"])
@pytest.mark.parametrize("rule", ["keep_first", "keep_latest"])
@pytest.mark.parametrize("ended", [EARLY, LATE])
def test_the_first_or_latest_end_stands_and_a_failure_never_does(rule: str, ended: int, state: str) -> None:
    terms = with_rule(rule)  # type: ignore[arg-type]
    log = with_task(terms, state)
    conflict = heal(log, terms, ended=ended)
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


def test_who_still_runs_what_an_island_has_done_first_finds_its_fence_stale() -> None:
    terms = with_rule("keep_first")
    log = with_task(terms, "running")
    fence = log.task(1).fence
    heal(log, terms)
    log.rejected(Finish(id_of(1), fence, (SetResult(CLUSTER),)), "stale_fence", "fence")


def test_an_end_that_was_overruled_is_forgotten_by_every_history() -> None:
    terms = with_rule("keep_first")
    log = with_task(terms, "succeeded")
    first = log.machine.tombstones[id_of(1)].end_seq
    heal(log, terms)
    assert log.changes[-1].purged == [first]
    assert log.changes[-1].ended[0].end_seq > first


def test_a_handler_makes_one_result_of_two() -> None:
    terms = with_rule("merge", merge="merge")
    log = with_task(terms, "succeeded")
    assert heal(log, terms).phase == "merging"
    task = resolution_task(log)
    handed = log.machine.results_for(task)
    results = {str(name): msgspec.json.decode(value) for name, value in handed.items()}
    assert fill_results(msgspec.json.decode(task.args), results) == {"cluster": "cluster", "island": "island"}
    assert task.handler == "merge"
    assert result(log) == CLUSTER
    finish(log, task.id, SetResult(b'"both"'))
    assert (only_conflict(log).outcome, result(log)) == ("merged", b'"both"')


def test_of_an_attempt_that_runs_the_result_is_awaited_before_both_are_merged() -> None:
    terms = with_rule("merge", merge="merge")
    log = with_task(terms, "running")
    assert heal(log, terms).phase == "waiting"
    log.succeed(1, CLUSTER)
    assert only_conflict(log).phase == "merging"
    check_invariants(log.machine)


def test_a_result_that_is_forgotten_in_the_entry_that_brings_it_is_awaited_no_longer() -> None:
    """Otherwise the conflict would be due for ever, and no other derived work would be done."""
    terms = with_rule("keep_latest")
    log = with_task(terms, "running")
    heal(log, terms)
    end = Finish(id_of(1), log.task(1).fence, (SetResult(CLUSTER),))
    log.entry([log.op(end), log.op(PurgeTasks(((id_of(1), log.machine.end_seq + 1),), log.machine.index))])
    assert (only_conflict(log).phase, only_conflict(log).outcome) == ("settled", "cluster")
    assert log.machine.next_due()[0] != 0
    check_invariants(log.machine)


def test_a_merged_result_replaces_only_the_one_that_it_was_made_from() -> None:
    terms = with_rule("merge", merge="merge")
    log = with_task(terms, "succeeded")
    for number in (2, 3):
        asked = outbox_task(number, key="k1", terms=terms)
        assert upload(log, offline_result(asked, SetResult(b"%d" % number)), of=episode(cut=number)) == ["conflict"]
    second, first = log.machine.reconciliation.conflicts()
    finish(log, first.awaits, SetResult(b'"cluster+2"'))
    finish(log, second.awaits, SetResult(b'"cluster+3"'))
    assert result(log) == b'"cluster+2"'
    assert second.phase == "merging"
    assert b'"cluster+2"' in log.machine.results_for(log.machine.tasks[second.awaits]).values()
    finish(log, second.awaits, SetResult(b'"all"'))
    assert (result(log), second.outcome) == (b'"all"', "merged")


@pytest.mark.parametrize("state", ["succeeded", "failed", "cancelled", "running"])
def test_what_an_island_did_is_undone_and_its_compensation_is_handed_its_result(state: str) -> None:
    terms = with_rule("compensate", undo=UNDO)
    log = with_task(terms, state)
    asked = outbox_task(2, key="k1", terms=with_rule("compensate", undo=Compensation("undo", UNDO.args.replace(
        id_of(1).encode(), id_of(2).encode()), (id_of(2),), retries=0)))  # fmt: skip
    assert upload(log, offline_result(asked)) == ["conflict"]
    task = resolution_task(log)
    ((name, handed),) = log.machine.results_for(task).items()
    assert handed == ISLAND
    assert name.encode() in task.args
    finish(log, task.id, SetResult(b"null"))
    assert only_conflict(log).outcome == "undone"


def test_a_compensation_that_fails_for_good_is_left_to_a_person_who_may_try_it_again() -> None:
    terms = with_rule("compensate", undo=UNDO)
    log = with_task(terms, "succeeded")
    heal(log, terms)
    finish(log, resolution_task(log).id, SetError(TaskError("Down", "no connection"), None))
    assert only_conflict(log).phase == "asked"
    assert "no connection" in only_conflict(log).detail
    assert log.done(ResolveConflict(only_conflict(log).number, "undo", "ann")) == ["undoing", ""]
    finish(log, resolution_task(log).id, SetResult(b"null"))
    assert (only_conflict(log).outcome, only_conflict(log).by) == ("undone", "ann")


@pytest.mark.parametrize("state", ["succeeded", "failed", "cancelled", "running"])
@pytest.mark.parametrize("verdict", ["cluster", "island"])
def test_a_person_decides_and_may_say_so_twice(state: str, verdict: str) -> None:
    terms = with_rule("ask")
    log = with_task(terms, state)
    number = heal(log, terms).number
    log.wait(60_000)
    assert log.done(ResolveConflict(number, verdict)) == ["settled", verdict]  # type: ignore[arg-type]
    assert log.done(ResolveConflict(number, verdict)) == ["settled", verdict]  # type: ignore[arg-type]
    other = "island" if verdict == "cluster" else "cluster"
    log.rejected(ResolveConflict(number, other), "already_settled", "verdict")  # type: ignore[arg-type]
    if verdict == "island":
        assert result(log) == ISLAND
    check_invariants(log.machine)


def test_what_cannot_be_is_refused_with_the_reason() -> None:
    terms = with_rule("ask")
    log = with_task(terms, "succeeded")
    number = heal(log, terms).number
    log.rejected(ResolveConflict(number + 9, "cluster"), "not_found")
    log.rejected(ResolveConflict(number, "undo"), "impossible", "verdict")
    log.rejected(ResolveConflict(number, "merge"), "impossible", "verdict")
    end_seq = log.machine.tombstones[id_of(1)].end_seq
    log.wait(60_000)
    log.done(PurgeTasks(((id_of(1), end_seq),), log.machine.index))
    log.rejected(ResolveConflict(number, "island"), "impossible", "verdict")


def test_what_has_failed_on_an_island_claims_nothing() -> None:
    for rule in ("keep_first", "keep_latest", "ask", "compensate"):
        terms = with_rule(rule, undo=UNDO)
        log = with_task(terms, "succeeded")
        assert heal(log, terms, FAILED).outcome == "cluster"


def test_unless_nobody_can_say_what_it_left_behind() -> None:
    terms = with_rule("compensate", undo=UNDO)
    log = with_task(terms, "succeeded")
    assert heal(log, terms, SetError(TaskError("TimeoutError", "too slow"), None)).phase == "undoing"


def test_open_conflicts_are_never_dropped_and_at_the_limit_a_branch_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(conflicts, "CONFLICTS_MAX", 2)
    terms = with_rule("ask")
    log = LogHarness()
    log.open("a")
    for number in (1, 2, 3):
        log.submit(outbox_task(number, terms=terms))
        log.run(number)
    deeds = [offline_result(outbox_task(10 + number, key=f"k{number}", terms=terms)) for number in (1, 2, 3)]
    assert upload(log, *deeds) == ["conflict", "conflict"]
    log.rejected(Reconcile(episode(), 2, (deeds[2],), True, log.machine.index), "too_many_conflicts")
    log.done(ResolveConflict(log.machine.reconciliation.conflicts()[0].number, "cluster"))
    assert upload(log, deeds[2], first=2) == ["conflict"]
    (account,) = log.machine.reconciliation.episodes()
    assert (account.uploaded, account.conflicts, account.open, account.settled_stamp) == (3, 3, 2, 0)
    check_invariants(log.machine)


SIDES = st.lists(st.tuples(st.sampled_from("abcd"), st.integers(1, 5), st.booleans()), min_size=2, max_size=3)


@settings(max_examples=40, deadline=None)
@given(
    SIDES,
    st.sampled_from(["keep_majority", "keep_first", "keep_latest", "merge"]),
    st.sampled_from(["", "ready", "succeeded"]),
)
def test_whatever_order_islands_heal_in_the_same_result_stands(
    sides: list[tuple[str, int, bool]], rule: str, state: str
) -> None:
    """Each has done the task of one key: (peer, when it ended, whether well). The handler that merges adds up."""
    terms = with_rule(rule, merge="merge" if rule == "merge" else "")  # type: ignore[arg-type]
    done = {(peer, ended): (n, well) for n, (peer, ended, well) in enumerate(sides)}
    stands = set()
    for order in permutations(done.items()):
        log = LogHarness()
        log.open("a")
        if state:
            log.submit(outbox_task(1, key="k", terms=terms))
        if state == "succeeded":
            log.run(1)
        for (peer, ended), (n, well) in order:
            asked = outbox_task(10 + n, key="k", terms=terms)
            ops = (SetResult(b"%d" % (10 + n)),) if well else (FAILED,)
            upload(log, offline_result(asked, *ops, peer=peer, ended=ended), of=episode(peer, n))
        while errands := [task for task in log.machine.tasks.values() if task.handler == "merge"]:
            handed = [msgspec.json.decode(one) for one in log.machine.results_for(errands[-1]).values()]
            finish(log, errands[-1].id, SetResult(msgspec.json.encode(sum(handed))))
        task = log.machine.by_key("default", "k")
        assert task is not None
        stub = log.machine.tombstones[task]
        stands.add((stub.state, stub.result))
    assert len(stands) == 1
    if rule == "merge" and any(well for _, well in done.values()):
        own = 1 if state == "succeeded" else 0
        assert stands == {("succeeded", b"%d" % (own + sum([10 + n for n, well in done.values() if well])))}


@pytest.mark.parametrize("rule", ["ask", "merge"])
def test_of_two_islands_that_did_the_same_the_second_is_decided_long_after_the_first(rule: str) -> None:
    """The task has another end by then, and its stub is gone."""
    terms = with_rule(rule, merge="merge")  # type: ignore[arg-type]
    log = with_task(terms, "succeeded")
    for number in (2, 3):
        asked = outbox_task(number, key="k1", terms=terms)
        assert upload(log, offline_result(asked, SetResult(b"%d" % number)), of=episode(cut=number)) == ["conflict"]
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
        assert second.phase == "merging", "made anew of the result that stands by now"
