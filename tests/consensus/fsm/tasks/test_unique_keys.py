"""Tests for keys that are unique only while their task is unfinished."""

from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from quorate.consensus.fsm.history.tombstones import TOMBSTONE_MS
from quorate.consensus.protocol.commands import (
    Finish,
    Limits,
    RetryTask,
    SetLimits,
    SetResult,
    StageTasks,
    Submit,
)
from quorate.scheduling.model.task import NewTask, Retry, TaskOptions
from tests.consensus.fsm.harness import LogHarness, check_invariants, copy_of, id_of, new


def unique(number: int, unique_key: str = "u", **overrides: Any) -> NewTask:
    return new(number, options=TaskOptions(unique_key=unique_key), **overrides)


@pytest.mark.parametrize("waiting", [{}, {"held": True}, {"delay_ms": 60_000}, {"after": (9,)}])
def test_waiting_task_is_returned_unchanged_for_different_arguments(log: LogHarness, waiting: dict[str, Any]) -> None:
    log.submit(new(9), unique(1, args=b"[1]", **waiting))
    assert log.submit(unique(2, args=b"[2]", priority=9)) == [id_of(1)]
    assert (log.task(1).args, log.task(1).priority, log.kinds()) == (b"[1]", 0, [])
    check_invariants(log.machine)


def test_key_stays_taken_while_the_task_runs_and_waits_for_a_retry(log: LogHarness) -> None:
    log.submit(unique(1, retry=Retry(max=1)))
    log.claim(1)
    assert log.submit(unique(2)) == [id_of(1)]
    log.fail(1, retry_ms=1_000)
    assert log.submit(unique(3)) == [id_of(1)]


@pytest.mark.parametrize("end", [LogHarness.succeed, LogHarness.fail, LogHarness.cancel])
def test_key_is_free_after_any_outcome(log: LogHarness, end: Any) -> None:
    log.submit(unique(1))
    log.claim(1)
    end(log, 1)
    assert log.submit(unique(2)) == [id_of(2)]
    check_invariants(log.machine)


def test_key_is_scoped_to_namespace_and_handler_and_distinct_from_idempotency_keys(log: LogHarness) -> None:
    tasks = (unique(1), unique(2, namespace="other"), unique(3, handler="g"), unique(4, "v"), new(5, key="u"))
    assert log.submit(*tasks) == [task.id for task in tasks]


def test_retry_of_a_duplicate_returns_the_same_task_after_it_has_ended(log: LogHarness) -> None:
    log.submit(unique(1, key="first", digest=b"1"))
    log.submit(unique(2, key="second", digest=b"2"))
    log.run(1)
    log.submit(unique(3))
    log.machine = copy_of(log.machine)
    assert log.submit(unique(4, key="second", digest=b"2")) == [id_of(1)]
    log.rejected(Submit((unique(5, key="second", digest=b"other"),), log.machine.index), "key_reused", "key")
    log.rejected(Submit((new(6, key="second"),), log.machine.index), "key_reused", "key")
    log.wait(2 * TOMBSTONE_MS)
    log.rejected(Submit((unique(7, key="second", digest=b"2"),), 1), "stale_lookup")


def test_outdated_history_lookup_is_rejected_before_the_unique_key_is_consulted(log: LogHarness) -> None:
    log.submit(unique(1, key="first"))
    looked_up = log.machine.index
    log.run(1)
    log.submit(unique(2))
    log.wait(2 * TOMBSTONE_MS)
    log.rejected(Submit((unique(3, key="first"),), looked_up), "stale_lookup")


def test_duplicates_in_a_batch_share_the_first_task_and_dependents_follow_it(log: LogHarness) -> None:
    reference = msgspec.json.encode([{"$result": id_of(2)}])
    ids = log.submit(unique(1), unique(2, key="k"), new(3, after=(2,), args=reference))
    assert ids == [id_of(1), id_of(1), id_of(3)]
    assert log.task(3).after == (id_of(1),)
    assert msgspec.json.decode(log.task(3).args) == [{"$result": id_of(1)}]
    log.run(1)
    assert log.submit(unique(4, key="k")) == [id_of(1)]


def test_rejected_batch_does_not_record_its_duplicates(log: LogHarness) -> None:
    log.submit(unique(1))
    log.rejected(Submit((unique(2, key="k"), new(3, after=(8,))), log.machine.index), "unknown_dependency", "after")


def test_duplicate_does_not_count_towards_limits(log: LogHarness) -> None:
    log.done(SetLimits(Limits(live_tasks=1)))
    log.submit(unique(1))
    assert log.submit(unique(2)) == [id_of(1)]


def test_manual_retry_takes_the_key_after_its_holder(log: LogHarness) -> None:
    log.submit(unique(1))
    log.claim(1)
    log.fail(1)
    log.submit(unique(2))
    log.done(RetryTask(id_of(1)))
    assert log.machine.blocking_reason(log.task(1)) == "unique_key"
    log.run(2)
    assert log.submit(unique(3)) == [id_of(1)]
    log.run(1)


def test_manual_retry_does_not_wait_for_a_holder_that_would_wait_for_it(log: LogHarness) -> None:
    log.submit(unique(1), new(2))
    log.claim(1)
    log.fail(1)
    log.submit(replace(unique(3), after=(id_of(1), id_of(2)), run_after_failure=True))
    log.rejected(RetryTask(id_of(1)), "unique_key_taken")


def test_handler_can_resubmit_its_own_key_but_not_that_of_another_task(log: LogHarness) -> None:
    log.submit(unique(1), unique(2, "v"))
    staged = StageTasks((unique(3), unique(4), unique(5, "v")), log.machine.index)
    log.done(Finish(id_of(1), log.claim(1), (staged, SetResult(b"1"))))
    assert set(log.machine.tasks) == {id_of(2), id_of(3)}
    assert log.submit(unique(6)) == [id_of(3)]
    check_invariants(log.machine)
