"""Checks that a handler's side effects, such as key-value writes, commit atomically with the task's result."""

from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorate.consensus.fsm.coordination import barriers
from quorate.consensus.protocol.commands import (
    Arrive,
    ChangeValue,
    Done,
    Finish,
    FinishOp,
    Limits,
    Requeue,
    SaveCheckpoint,
    SetError,
    SetLimits,
    SetResult,
    StageTasks,
)
from quorate.scheduling.model.effects import Checkpoint, CustomEvent, DeleteValue, PutValue, StagedArrival, checksum_of
from quorate.scheduling.model.task import TaskError
from tests.consensus.fsm.harness import LogHarness, check_invariants, content, id_of, new
from tests.consensus.fsm.workflows.workflow_harness import WorkflowHarness
from tests.properties import examples


def checkpoint(state: bytes = b"[1]") -> Checkpoint:
    return Checkpoint(state, checksum_of(state))


GOOD: tuple[FinishOp, ...] = (
    StageTasks((new(50), new(51, after=(50,)))),
    PutValue("default", "fresh", b"1", 0),
    PutValue("shop", "any", b"2"),
    DeleteValue("default", "there"),
    DeleteValue("default", "nowhere"),
    checkpoint(),
    CustomEvent("paid", '{"cents":5}'),
    StagedArrival("default", "gate", "p", 2, 9_000, "break", "cyclic", 9_000),
    StagedArrival("default", "dock", "p", 2, 9_000, "shrink", "once", 9_000),
)
BAD: dict[str, FinishOp] = {
    "version_mismatch": PutValue("default", "there", b"1", 99),
    "value_too_large": PutValue("default", "large", b'"' + b"x" * 300 + b'"'),
    "too_many_values": PutValue("full", "one-more", b"1"),
    "checkpoint_too_large": checkpoint(b'"' + b"x" * 300 + b'"'),
    "checksum": Checkpoint(b"[1]", b"0" * 16),
    "duplicate_id": StageTasks((new(1),)),
    "key_reused": StageTasks((new(60, key="taken", digest=b"other"),)),
    "unknown_dependency": StageTasks((new(61, after=(999,)),)),
    "cycle": StageTasks((new(62, after=(63,)), new(63, after=(62,)))),
    "settings_mismatch": StagedArrival("default", "taken", "p", 3, 9_000, "break", "cyclic", 9_000),
    "too_many_tasks": StageTasks(tuple([new(100 + n) for n in range(60)])),
}
WORDS = {"version_mismatch": "value", "checksum": "checkpoint", "cycle": "submission", "settings_mismatch": "arrival"}


def started() -> LogHarness:
    """Return a harness with task 1 running, some key-value entries and low limits."""
    log = LogHarness()
    log.done(SetLimits(Limits(kv_value_bytes=200, kv_keys=5, checkpoint_bytes=200, live_tasks=50)))
    log.open()
    log.done(ChangeValue(PutValue("default", "there", b"0")))
    log.done(Arrive("default", "taken", "q", "k", "", 2, 9_000))
    for n in range(5):
        log.done(ChangeValue(PutValue("full", f"k{n}", b"0")))
    log.submit(new(1), new(2, key="taken", digest=b"d"))
    log.claim(1)
    return log


def finish(log: LogHarness, *staged: FinishOp) -> Finish:
    ops = [msg if not isinstance(msg, StageTasks) else StageTasks(msg.tasks, log.machine.index) for msg in staged]
    return Finish(id_of(1), log.task(1).fence, (*ops, SetResult(b"1")))


def untouched(log: LogHarness) -> object:
    """Return the tables that a handler's staged side effects can change, excluding the running task itself."""
    _, tables = content(log.machine)
    return {
        name: [row for row in rows if row[0] != id_of(1)]
        for name, rows in tables.items()
        if name in ("tasks", "tombstones", "values", "checkpoints")
    }


def test_all_staged_side_effects_commit_with_task_result() -> None:
    log = started()
    assert log.done(finish(log, *GOOD)) == []
    kv = log.machine.kv
    assert log.state(1) == "succeeded"
    assert (log.state(50), log.state(51)) == ("ready", "blocked")
    assert kv.value("default", "there") is None
    fresh, anywhere = kv.value("default", "fresh"), kv.value("shop", "any")
    assert fresh is not None
    assert anywhere is not None
    assert (fresh.value, anywhere.value, anywhere.task) == (b"1", b"2", id_of(1))
    saved = kv.checkpoints(id_of(1))
    assert saved is not None
    assert [entry.state for entry in saved.saved] == [b"[1]"]
    events = [event for event in log.changes[-1].events if event.kind == "event"]
    assert [getattr(event, "detail", "") for event in events] == ['paid {"cents":5}']
    check_invariants(log.machine)


@pytest.mark.parametrize("reason", BAD)
def test_attempt_fails_without_changing_data_if_a_staged_side_effect_is_invalid(reason: str) -> None:
    log = started()
    before = untouched(log)
    assert log.done(finish(log, *GOOD, BAD[reason])) == ["staged_refused", reason]
    assert untouched(log) == before
    error = log.machine.tombstones[id_of(1)].record.error  # type: ignore[union-attr]
    assert error is not None
    assert (error.type, error.code) == ("StagedRefused", reason)
    assert f"a staged {WORDS.get(reason, '')}" in error.text
    assert not [event for event in log.changes[-1].events if event.kind in ("event", "submitted")]
    check_invariants(log.machine)


@settings(max_examples=examples(200), deadline=None)
@given(
    st.permutations(GOOD).flatmap(lambda order: st.integers(0, len(GOOD)).map(lambda many: order[:many])),
    st.sampled_from(sorted(BAD)),
    st.integers(0, 100),
)
def test_no_staged_side_effect_is_applied_if_any_one_is_invalid(good: list[FinishOp], bad: str, seed: int) -> None:
    log = started()
    staged = list(good)
    staged.insert(Random(seed).randrange(len(staged) + 1), BAD[bad])
    before = untouched(log)
    assert log.done(finish(log, *staged))[0] == "staged_refused"
    assert untouched(log) == before


def test_task_result_is_rejected_if_idempotency_key_lookup_for_its_child_task_is_outdated() -> None:
    log = started()
    log.run(2)
    log.wait(60_000)
    log.submit(new(3))
    assert log.machine.lookup_floor > 1
    log.open(incarnation=2)
    log.claim(1, incarnation=2)
    staged = Finish(id_of(1), log.task(1).fence, (StageTasks((new(60, key="k"),), 1), GOOD[1], SetResult(b"1")))
    log.rejected(staged, "stale_lookup")


@pytest.mark.parametrize("outcome", [SetError(TaskError("Broken", "it broke"), None), Requeue("full")])
def test_staged_side_effects_require_successful_attempt(outcome: FinishOp) -> None:
    log = started()
    log.rejected(Finish(id_of(1), log.task(1).fence, (GOOD[1], outcome)), "malformed", "ops")


def test_attempt_with_stale_fencing_token_commits_no_side_effects() -> None:
    log = started()
    log.rejected(Finish(id_of(1), log.task(1).fence - 1, (*GOOD, SetResult(b"1"))), "stale_fence", "fence")


def test_two_conditional_writes_to_one_key_in_one_commit_can_expect_the_same_version() -> None:
    log = started()
    existing = log.machine.kv.value("default", "there")
    assert existing is not None
    version = existing.version
    twice = (PutValue("default", "there", b"1", version), PutValue("default", "there", b"2", version))
    assert log.done(finish(log, *twice)) == []
    after = log.machine.kv.value("default", "there")
    assert after is not None
    assert (after.value, after.version > version) == (b"2", True)


@pytest.mark.parametrize(
    ("limit", "reason"), [("MAX_ARRIVALS", "too_many_arrivals"), ("MAX_GENERATIONS", "too_many_barriers")]
)
def test_staged_arrivals_count_against_the_limits_together(
    limit: str, reason: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = started()
    monkeypatch.setattr(barriers, limit, 2)  # There is room for one of the two arrivals.
    assert log.done(finish(log, *GOOD)) == ["staged_refused", reason]


def test_exit_phase_of_a_staged_arrival_counts_against_the_limit_of_barriers(monkeypatch: pytest.MonkeyPatch) -> None:
    log = started()
    monkeypatch.setattr(barriers, "MAX_GENERATIONS", len(log.machine.coordination.generations) + 2)
    passing = StagedArrival("default", "first", "p", 1, 9_000, "break", "double", 9_000)
    waiting = StagedArrival("default", "second", "p", 2, 9_000, "break", "once", 9_000)
    assert log.done(finish(log, passing, waiting)) == ["staged_refused", "too_many_barriers"]


def test_each_step_of_a_workflow_attempt_arrives_at_a_barrier() -> None:
    log = WorkflowHarness()
    log.start()
    arrival = StagedArrival("default", "gate", "workflow", 2, 9_000, "break", "cyclic", 9_000)
    for key in ("first round", "second round"):
        log.done(log.writing(1, effects=(arrival,)))
        assert log.done(Arrive("default", "gate", "client", key, "", 2, 9_000))[1] == "passed"


def test_checkpoint_saved_during_attempt_is_kept_when_final_commit_is_rejected() -> None:
    log = started()
    assert log.done(SaveCheckpoint(id_of(1), log.task(1).fence, checkpoint())) == ["1"]
    log.done(finish(log, *GOOD, BAD["version_mismatch"]))
    assert [saved.number for saved in log.machine.kv.resume_candidates(id_of(1))] == [1]
    assert isinstance(log.changes[-1].results[0][3], Done)
