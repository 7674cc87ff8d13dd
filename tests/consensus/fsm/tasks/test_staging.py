"""Tasks that an attempt stages in batches are created if and only if its result commits."""

from collections.abc import Callable

import pytest

from quorate.consensus.fsm import housekeeping
from quorate.consensus.fsm.history.archive import RECENT_MS
from quorate.consensus.fsm.store import throttles
from quorate.consensus.protocol.commands import (
    Finish,
    FinishedDependency,
    Limits,
    OpenSession,
    PeerDescriptor,
    Requeue,
    SetLimits,
    SetNamespace,
    SetResult,
    StageBatch,
    StageTasks,
    Submit,
)
from quorate.scheduling.model.effects import PutValue
from quorate.scheduling.model.options import TaskOptions, Throttle
from quorate.scheduling.model.task import NewTask, State
from tests.consensus.fsm.harness import LogHarness, check_invariants, id_of, new

SESSION_MS = 10 * RECENT_MS
UNIQUE = TaskOptions(unique_key="u")
DEBOUNCED = TaskOptions(unique_key="u", debounce_ms=60_000)


@pytest.fixture
def log() -> LogHarness:
    """Return a log in which task 1 is running."""
    log = LogHarness()
    log.done(OpenSession("a", 1, SESSION_MS, PeerDescriptor("", 10, ("h",))), "a")
    log.submit(new(1))
    log.claim(1)
    return log


def batch(log: LogHarness, *tasks: NewTask, found: tuple[FinishedDependency, ...] = ()) -> StageBatch:
    return StageBatch(id_of(1), log.task(1).fence, StageTasks(tasks, log.machine.index, found))


def assert_settled(log: LogHarness) -> None:
    check_invariants(log.machine)
    assert not log.machine._store.staging.attempts.records
    assert not log.machine._store.staging.tasks.records


def test_tasks_are_created_in_order_and_within_the_budget_after_the_result(
    log: LogHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(housekeeping, "BUDGET", 2)
    first = batch(log, new(12), new(11), new(10))
    log.done(first)
    log.done(first)  # The outcome of a proposal can be unknown.
    log.done(batch(log, new(13, after=(12,))))
    assert list(log.machine.tasks) == [id_of(1)]
    check_invariants(log.machine)
    log.succeed(1)
    assert log.tasks_of("submitted") == [id_of(12), id_of(11)]
    assert log.machine.is_being_created(id_of(10))
    check_invariants(log.machine)
    log.wait(1)
    assert log.tasks_of("submitted") == [id_of(10), id_of(13)]
    assert log.state(13) == "blocked"
    log.wait(1)
    assert_settled(log)


ENDINGS: dict[str, Callable[[LogHarness], object]] = {
    "error": lambda log: log.fail(1, 0),
    "cancellation": lambda log: log.cancel(1),
    "requeue": lambda log: log.done(Finish(id_of(1), log.task(1).fence, (Requeue("stopping"),))),
    "lost_peer": lambda log: log.wait(2 * SESSION_MS),
    "rejected_effect": lambda log: log.done(
        Finish(id_of(1), log.task(1).fence, (PutValue("default", "k", b"1", 99), SetResult(b"1")))
    ),
}


@pytest.mark.parametrize("ending", ENDINGS)
def test_attempt_that_does_not_commit_leaves_no_trace(log: LogHarness, ending: str) -> None:
    log.submit(new(2, args=b'{"n":1}', options=DEBOUNCED))
    log.done(batch(log, new(10, key="k", digest=b"a"), new(11, args=b'{"n":2}', options=DEBOUNCED)))
    ENDINGS[ending](log)
    assert_settled(log)
    assert (log.machine.last_seq, log.task(2).args) == (2, b'{"n":1}')
    assert log.submit(new(10, key="k", digest=b"b")) == [id_of(10)]


def test_next_attempt_waits_for_the_discarded_tasks_and_creates_only_its_own(
    log: LogHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    log.done(batch(log, new(10, args=b'{"n":1}'), new(11)))
    with monkeypatch.context() as patch:
        patch.setattr(housekeeping, "BUDGET", 0)
        ENDINGS["requeue"](log)
        log.claim(1)
        log.rejected(batch(log, new(10)), "overloaded")
    log.wait(1)
    log.done(batch(log, new(10, args=b'{"n":2}')))
    log.succeed(1)
    assert [(task.id, task.args) for task in log.machine.tasks.values()] == [(id_of(10), b'{"n":2}')]


def test_result_of_the_next_attempt_does_not_commit_discarded_tasks(
    log: LogHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    log.done(batch(log, new(10)))
    with monkeypatch.context() as patch:
        patch.setattr(housekeeping, "BUDGET", 0)
        ENDINGS["requeue"](log)
        log.run(1)
    log.wait(1)
    assert_settled(log)
    assert not log.machine.tasks


def test_debouncing_takes_effect_with_the_result(log: LogHarness) -> None:
    log.submit(new(2, args=b'{"n":1}', options=DEBOUNCED))
    log.done(batch(log, new(10, args=b'{"n":2}', options=DEBOUNCED)))
    assert log.task(2).args == b'{"n":1}'
    log.succeed(1)
    assert log.task(2).args == b'{"n":2}'


def test_submission_with_a_staged_key_gets_its_own_task_which_is_not_repeated(log: LogHarness) -> None:
    log.done(batch(log, new(10, key="k", digest=b"a")))
    log.done(batch(log, new(11, after=(10,), args=id_of(10).encode())))
    log.rejected(Submit((new(2, key="k", digest=b"b"),), log.machine.index), "key_reused", "key")
    assert log.submit(new(2, key="k", digest=b"a")) == [id_of(2)]
    log.run(2)
    log.wait(3 * RECENT_MS)
    log.succeed(1)
    assert list(log.machine.tasks) == [id_of(11)]
    assert (log.state(11), log.task(11).after, log.task(11).args) == ("ready", (id_of(2),), id_of(2).encode())
    assert_settled(log)


def test_staged_key_that_a_duplicate_has_used_meanwhile_creates_no_task(log: LogHarness) -> None:
    log.submit(new(2, options=UNIQUE))
    log.done(batch(log, new(10, key="k", digest=b"a", options=UNIQUE)))
    assert log.submit(new(3, key="k", digest=b"a", options=UNIQUE)) == [id_of(2)]
    log.run(2)
    log.wait(3 * RECENT_MS)
    log.succeed(1)
    assert not log.machine.tasks
    log.wait(3 * RECENT_MS)
    assert not log.machine.recent_records


@pytest.mark.parametrize("commits", [True, False])
def test_finished_dependencies_are_kept_until_the_attempt_ends(log: LogHarness, commits: bool) -> None:
    log.submit(new(2))
    log.done(batch(log, new(10, after=(2, 3)), found=(FinishedDependency(id_of(3), State.SUCCEEDED, b"3"),)))
    log.run(2)
    log.wait(3 * RECENT_MS)
    assert log.purge(2) == ["needed"]
    check_invariants(log.machine)
    if commits:
        log.succeed(1)
        assert log.machine.results_for(log.task(10)) == {id_of(2): b"1", id_of(3): b"3"}
    else:
        log.fail(1)
        assert list(log.machine.tombstones) == [id_of(1)]


@pytest.mark.parametrize(
    ("limit", "reason", "field"),
    [
        (SetLimits(Limits(live_tasks=3)), "too_many_tasks", ""),
        (SetLimits(Limits(live_bytes=7)), "too_many_bytes", ""),
        (SetNamespace("default", live=3), "quota", "namespace"),
    ],
)
def test_staged_tasks_reserve_their_room(
    log: LogHarness, limit: SetLimits | SetNamespace, reason: str, field: str
) -> None:
    log.done(limit)
    log.done(batch(log, new(10), new(11)))
    log.rejected(batch(log, new(12)), reason, field)
    log.rejected(Submit((new(2),)), reason, field)
    log.done(SetLimits(Limits(live_tasks=1)))
    log.succeed(1)
    assert list(log.machine.tasks) == [id_of(10), id_of(11)]


def test_staged_tasks_reserve_their_throttles(log: LogHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(throttles, "THROTTLES_MAX", 1)
    first, second = (TaskOptions(throttle=Throttle(key, 1)) for key in "ab")
    log.done(batch(log, new(10, options=first)))
    log.done(batch(log, new(11, options=first)))
    log.rejected(batch(log, new(12, options=second)), "too_many_throttles", "throttle")


def test_task_fails_visibly_if_the_original_of_its_dependency_has_left_the_state(log: LogHarness) -> None:
    log.submit(new(2, options=UNIQUE))
    log.done(batch(log, new(10, key="k", digest=b"a", options=UNIQUE), new(11, after=(10,))))
    log.submit(new(3, key="k", digest=b"a", options=UNIQUE))
    log.run(2)
    log.wait(3 * RECENT_MS)
    log.succeed(1)
    error = log.row(11).error
    assert error is not None
    assert (error.type, error.code) == ("StagedRefused", "unknown_dependency")
    assert_settled(log)
