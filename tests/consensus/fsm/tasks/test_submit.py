"""Taking in new tasks."""

from time import process_time

import msgspec
import pytest

from quorate.consensus.protocol.commands import (
    Cancel,
    Finish,
    FinishedDependency,
    Limits,
    RetryTask,
    SetLimits,
    SetResult,
    StageTasks,
    Submit,
)
from quorate.scheduling.model.task import State, TaskId
from tests.consensus.fsm.harness import START_MS, LogHarness, check_invariants, id_of, new


def test_a_task_that_waits_for_nothing_is_ready_at_once() -> None:
    log = LogHarness()
    assert log.submit(new(1)) == [id_of(1)]
    assert log.state(1) == "ready"
    assert log.kinds() == ["submitted"]


def test_where_a_task_begins_follows_from_what_was_asked() -> None:
    log = LogHarness()
    log.submit(new(1, held=True), new(2, not_before_ms=START_MS + 60_000), new(3, after=(1,)), new(4))
    assert [log.state(number) for number in (1, 2, 3, 4)] == ["held", "scheduled", "blocked", "ready"]
    assert log.machine.counts() == {"default": {State.HELD: 1, State.SCHEDULED: 1, State.BLOCKED: 1, State.READY: 1}}
    check_invariants(log.machine)


def test_the_same_key_with_the_same_contents_is_the_first_task_also_after_it_has_ended() -> None:
    log = LogHarness()
    log.open()
    log.submit(new(1, key="k", digest=b"x"))
    assert log.submit(new(2, key="k", digest=b"x")) == [id_of(1)]
    log.run(1)
    assert log.submit(new(3, key="k", digest=b"x")) == [id_of(1)]
    assert log.machine.last_seq == 1


def test_the_same_key_with_other_contents_is_refused() -> None:
    log = LogHarness()
    log.submit(new(1, key="k", digest=b"x"))
    log.rejected(Submit((new(2, key="k", digest=b"y"),)), "key_reused", "key")


def test_a_key_belongs_to_its_namespace() -> None:
    log = LogHarness()
    log.submit(new(1, key="k", digest=b"x"))
    assert log.submit(new(2, key="k", digest=b"y", namespace="other")) == [id_of(2)]


def test_a_key_twice_in_one_request_is_one_task() -> None:
    log = LogHarness()
    assert log.submit(new(1, key="k"), new(2, key="k")) == [id_of(1), id_of(1)]
    assert list(log.machine.tasks) == [id_of(1)]


def test_who_depends_on_a_repetition_depends_on_the_first_and_is_handed_its_result() -> None:
    log = LogHarness()
    log.open()
    log.submit(new(1, key="k"))
    args = b'{"x":{"$result":"%s"}}'
    log.submit(new(2, key="k"), new(3, after=(2,), args=args % id_of(2).encode()))
    assert log.task(3).after == (id_of(1),)
    assert log.task(3).args == args % id_of(1).encode()
    log.run(1)
    assert log.machine.results_for(log.task(3)) == {id_of(1): b"1"}


def test_a_request_is_taken_whole_or_not_at_all() -> None:
    log = LogHarness()
    log.submit(new(1))
    log.rejected(Submit((new(2), new(1))), "duplicate_id", "id")
    log.rejected(Submit((new(2), new(3, after=(9,)))), "unknown_dependency", "after")
    log.rejected(Submit((new(2), new(2))), "duplicate_id", "id")


def test_an_id_that_has_ended_is_not_taken_again() -> None:
    log = LogHarness()
    log.submit(new(1))
    log.cancel(1)
    log.rejected(Submit((new(1),)), "duplicate_id", "id")


def test_tasks_that_wait_for_each_other_are_refused_and_the_cycle_is_named() -> None:
    log = LogHarness()
    refusal = log.rejected(Submit((new(1, after=(2,)), new(2, after=(3,)), new(3, after=(1,)))), "cycle", "after")
    assert f"{id_of(1)} -> {id_of(2)} -> {id_of(3)}" in refusal.detail
    log.rejected(Submit((new(1, after=(1,)),)), "cycle", "after")


def test_dependencies_may_stand_later_in_the_request() -> None:
    log = LogHarness()
    log.open()
    log.submit(new(1, after=(2,)), new(2))
    log.run(2)
    assert log.state(1) == "ready"


def test_live_tasks_and_bytes_are_limited() -> None:
    log = LogHarness()
    log.done(SetLimits(Limits(live_tasks=2, live_bytes=100)))
    log.submit(new(1))
    log.rejected(Submit((new(2), new(3))), "too_many_tasks")
    log.rejected(Submit((new(2, args=b"x" * 99),)), "too_many_bytes")
    log.submit(new(2, args=b"x" * 98))
    log.cancel(1)
    log.rejected(Submit((new(3, args=b"x"),)), "too_many_bytes")
    log.wait(16_000)
    log.submit(new(3, args=b"x"))
    check_invariants(log.machine)


def ended_long_ago(number: int = 1, **more: object) -> LogHarness:
    """A log in which a task has ended and its stub is gone."""
    log = LogHarness()
    log.open()
    log.submit(new(number, **more))
    log.run(number)
    log.wait(16_000)
    assert not log.machine.tombstones
    return log


def test_who_looked_into_history_before_a_stub_left_has_to_look_again() -> None:
    log = ended_long_ago(key="k")
    floor = log.machine.lookup_floor
    assert 0 < floor < log.machine.index
    log.rejected(Submit((new(2, key="k"),), floor - 1), "stale_lookup")
    log.rejected(Submit((new(2, after=(1,)),), floor - 1), "stale_lookup")
    log.done(Submit((new(2, key="k"),), floor))


def test_who_looks_nothing_up_needs_no_history() -> None:
    log = ended_long_ago()
    log.done(Submit((new(2), new(3, after=(2,))), 0))


def test_a_dependency_found_in_history_counts_as_ended_and_its_result_is_kept() -> None:
    log = ended_long_ago()
    found = (FinishedDependency(id_of(1), State.SUCCEEDED, b"41"),)
    log.done(Submit((new(2, after=(1,)),), log.machine.index, found))
    assert log.state(2) == "ready"
    check_invariants(log.machine)
    log.wait(60_000)
    assert log.machine.results_for(log.task(2)) == {id_of(1): b"41"}
    log.cancel(2)
    assert id_of(1) not in log.machine.tombstones
    log.rejected(Submit((new(3, after=(4,)),), log.machine.index, found), "unknown_dependency", "after")


def test_a_failed_dependency_found_in_history_fails_its_dependant_at_once() -> None:
    log = ended_long_ago()
    found = (FinishedDependency(id_of(1), State.FAILED, None),)
    log.done(Submit((new(2, after=(1,)), new(3, after=(1,), run_after_failure=True)), log.machine.index, found))
    assert [log.state(2), log.state(3)] == ["failed", "ready"]
    assert log.kinds() == ["submitted", "submitted", "failed"]
    check_invariants(log.machine)


def test_a_dependency_that_is_found_but_lives_is_not_found() -> None:
    log = LogHarness()
    log.rejected(
        Submit((new(2, after=(1,)),), 1, (FinishedDependency(id_of(1), State.RUNNING, None),)),
        "unknown_dependency",
        "after",
    )


def test_an_empty_request_is_done() -> None:
    log = LogHarness()
    assert log.done(Submit(())) == []


# --- staged ---------------------------------------------------------------------------------------------------------
def test_what_an_attempt_staged_comes_with_its_result() -> None:
    log = LogHarness()
    log.open()
    log.submit(new(1))
    fence = log.claim(1)
    ops = (StageTasks((new(2), new(3, after=(1, 2)))), SetResult(b"7"))
    assert log.done(Finish(id_of(1), fence, ops)) == []
    assert [log.state(number) for number in (1, 2, 3)] == ["succeeded", "ready", "blocked"]
    log.run(2)
    assert log.machine.results_for(log.task(3)) == {id_of(1): b"7", id_of(2): b"1"}
    check_invariants(log.machine)


def test_if_something_staged_is_refused_nothing_of_it_happens_and_the_attempt_fails_naming_it() -> None:
    log = LogHarness()
    log.open()
    log.submit(new(1))
    fence = log.claim(1)
    ops = (StageTasks((new(2),)), StageTasks((new(3, after=(9,)),)), SetResult(b"7"))
    assert log.done(Finish(id_of(1), fence, ops)) == ["staged_refused", "unknown_dependency"]
    record = log.machine.tombstones[id_of(1)].record
    assert record is not None
    assert record.error is not None
    assert (record.state, record.error.type, record.error.code) == ("failed", "StagedRefused", "unknown_dependency")
    assert record.result is None
    assert not log.machine.tasks


def test_a_stale_lookup_of_what_was_staged_leaves_the_attempt_running() -> None:
    log = ended_long_ago()
    log.open()
    log.submit(new(2))
    fence = log.claim(2)
    log.rejected(Finish(id_of(2), fence, (StageTasks((new(3, key="k"),)), SetResult(b"1"))), "stale_lookup")
    log.done(Finish(id_of(2), fence, (StageTasks((new(3, key="k"),), log.machine.index), SetResult(b"1"))))


# --- again ----------------------------------------------------------------------------------------------------------
def failed_once() -> LogHarness:
    log = LogHarness()
    log.open()
    log.submit(new(1, key="k"))
    log.claim(1)
    log.fail(1)
    return log


def test_a_failed_task_gets_a_fresh_round_with_its_id_its_place_and_its_count_of_attempts() -> None:
    log = failed_once()
    log.done(RetryTask(id_of(1)))
    task = log.task(1)
    assert (task.state, task.seq, task.attempt, task.failures, task.error) == ("ready", 1, 1, 0, None)
    check_invariants(log.machine)
    log.run(1)
    assert log.machine.tombstones[id_of(1)].state == "succeeded"
    check_invariants(log.machine)


def test_a_fresh_round_is_also_given_from_the_record_in_history() -> None:
    log = failed_once()
    record = msgspec.msgpack.encode(log.changes[-1].ended[0])
    log.wait(16_000)
    log.rejected(RetryTask(id_of(1)), "not_found")
    log.rejected(RetryTask(id_of(1), record, log.machine.lookup_floor - 1), "stale_lookup")
    log.done(RetryTask(id_of(1), record, log.machine.index))
    assert log.state(1) == "ready"
    assert log.machine.by_key("default", "k") == id_of(1)
    check_invariants(log.machine)


@pytest.mark.parametrize(
    "change", [{"id": id_of(2)}, {"seq": 99}, {"seq": 0}, {"fence": 99}, {"attempt": 9}, {"moments": 1 << 40}]
)
def test_a_record_that_cannot_be_ours_is_refused(change: dict[str, object]) -> None:
    log = failed_once()
    record = log.changes[-1].ended[0]
    log.wait(16_000)
    for name, value in change.items():
        setattr(record, name, value)
    log.rejected(RetryTask(id_of(1), msgspec.msgpack.encode(record), log.machine.index), "malformed", "record")
    log.rejected(RetryTask(id_of(1), b"\x91" * 5_000, log.machine.index), "malformed", "record")


def test_only_what_failed_gets_another_round() -> None:
    log = LogHarness()
    log.open()
    log.submit(new(1), new(2))
    log.rejected(RetryTask(id_of(1)), "not_ended")
    log.run(1)
    log.rejected(RetryTask(id_of(1)), "not_failed")
    log.done(Cancel(id_of(2)))
    log.rejected(RetryTask(id_of(2)), "not_failed")
    log.rejected(RetryTask(TaskId("nobody")), "not_found")


def test_those_that_wait_on_wait_for_the_fresh_round_too() -> None:
    log = LogHarness()
    log.open()
    log.submit(new(1), new(2), new(3, after=(1, 2), run_after_failure=True))
    log.claim(1)
    log.fail(1)
    assert log.task(3).pending_dependencies == 1
    log.done(RetryTask(id_of(1)))
    assert log.task(3).pending_dependencies == 2
    log.run(1)
    assert log.state(3) == "blocked"
    log.run(2)
    assert log.state(3) == "ready"
    check_invariants(log.machine)


def test_a_task_that_failed_with_its_dependency_waits_for_the_fresh_round_of_both() -> None:
    log = LogHarness()
    log.open()
    log.submit(new(1), new(2, after=(1,)))
    log.claim(1)
    log.fail(1)
    assert log.state(2) == "failed"
    log.done(RetryTask(id_of(1)))
    log.done(RetryTask(id_of(2)))
    assert log.state(2) == "blocked"
    log.run(1)
    assert log.state(2) == "ready"
    check_invariants(log.machine)


def test_a_request_half_of_which_repeats_keys_costs_what_its_dependencies_cost() -> None:
    """Not tasks times repetitions: that once stopped a peer for seconds."""
    log = LogHarness()
    count = 2_000
    log.submit(*[new(n, key=f"k{n}", digest=b"d") for n in range(1, count + 1)])
    again = [new(10_000 + n, key=f"k{n}", digest=b"d") for n in range(1, count + 1)]
    args = msgspec.json.encode({"x": {"$result": id_of(10_001)}, "y": "y" * 1_000})
    waiting = [new(20_000 + n, after=(10_001,), args=args) for n in range(1, count + 1)]
    began = process_time()
    log.submit(*again, *waiting)
    assert process_time() - began < 3
    assert id_of(1).encode() in log.task(20_001).args
    assert log.task(20_001).after == (id_of(1),)
