"""Tests for recomputing inherited priority when dependents end or change."""

from collections import Counter
from typing import Any

import pytest
from hypothesis import given
from hypothesis import settings as of_hypothesis
from hypothesis import strategies as st

from quorate.consensus.fsm.records.sort_keys import effective_priority
from quorate.consensus.fsm.resources import priority_recompute
from quorate.consensus.fsm.resources.priority import Urgency, urgency_of
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Cancel, RetryTask, SetPriority
from quorate.scheduling.model.task import Task
from tests.consensus.fsm.harness import LogHarness, check_invariants, id_of, new
from tests.consensus.fsm.store.test_ready_queue import head, open_peer
from tests.properties import examples

WHICH = st.integers(0, 5)
"""Selects an unfinished task by its position, counting back from the most recently submitted task."""
SUBMIT = st.tuples(st.just("submit"), st.lists(WHICH, max_size=2, unique=True), st.integers(-9, 9))
CANCEL = st.tuples(st.just("cancel"), WHICH)
PRIORITY = st.tuples(st.just("priority"), WHICH, st.integers(-9, 9))
STEPS = st.lists(st.one_of(SUBMIT, CANCEL, PRIORITY), min_size=6, max_size=16)


def expected_priority(number: int, own: dict[int, int], after: dict[int, list[int]]) -> int:
    """Return the highest priority among a task and its direct and indirect dependents."""
    return max(own[number], *(expected_priority(other, own, after) for other in own if number in after[other]), -100)


@given(STEPS)
@of_hypothesis(max_examples=examples(60))
def test_task_inherits_highest_priority_among_its_unfinished_dependents(steps: list[Any]) -> None:
    log, own, after = LogHarness(), dict[int, int](), dict[int, list[int]]()
    open_peer(log)
    for number in range(1, 5):
        own[number], after[number] = number, [number - 1] if number > 1 else []
        log.submit(new(number, after=after[number], priority=number, run_after_failure=True))
    for number, (action, *args) in enumerate(steps, 5):
        live = [*own]
        if action == "submit":
            own[number], after[number] = args[1], [live[-1 - n] for n in args[0] if n < len(live)]
            log.submit(new(number, after=after[number], priority=args[1], run_after_failure=True))
        elif args[0] < len(live) and action == "priority":
            own[live[-1 - args[0]]] = args[1]
            log.done(SetPriority(id_of(live[-1 - args[0]]), args[1]))
        elif args[0] < len(live):
            del own[live[-1 - args[0]]]
            log.done(Cancel(id_of(live[-1 - args[0]]), ""))
        assert {n: effective_priority(log.task(n)) for n in own} == {n: expected_priority(n, own, after) for n in own}
    check_invariants(log.machine)


def test_cancelling_task_removes_deadline_that_its_dependency_inherited() -> None:
    log = LogHarness()
    open_peer(log)
    soon = log.wall_ms + 60_000
    log.submit(new(1), new(2), new(3, after=(2,), deadline_ms=soon))
    assert head(log.machine) == [id_of(2), id_of(1)]
    log.done(Cancel(id_of(3), ""))
    assert head(log.machine) == [id_of(1), id_of(2)]


@pytest.fixture
def visits(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Count the tasks that the state machine visits while it recomputes inherited priorities."""
    visits = Counter[str]()

    def counted(store: Store, task: Task) -> Urgency:
        visits["tasks"] += 1
        return urgency_of(store, task)

    monkeypatch.setattr(priority_recompute, "urgency_of", counted)
    return visits


def test_priority_of_dependency_is_recomputed_only_once_when_many_dependents_end_together(visits: Counter[str]) -> None:
    log = LogHarness()
    open_peer(log)
    log.submit(*[new(n) for n in range(1, 12)])
    shared = tuple(range(2, 12))
    log.submit(*[new(n, after=(1, *shared), priority=9) for n in range(20, 100)], new(100, after=shared, priority=3))
    log.claim(1)
    log.fail(1)
    assert len(log.machine.tasks) == len(shared) + 1
    assert {effective_priority(log.task(n)) for n in shared} == {3}
    assert visits["tasks"] <= 2 * len(shared)


def test_priority_of_shared_dependency_is_recomputed_once_when_dependents_change_priority(visits: Counter[str]) -> None:
    log = LogHarness()
    shared = tuple(range(1, 11))
    log.submit(*[new(n) for n in shared])
    log.submit(*[new(n, after=shared, priority=9) for n in range(20, 100)])
    visits.clear()
    log.entry([log.op(SetPriority(id_of(n), 3)) for n in range(20, 100)])
    assert {effective_priority(log.task(n)) for n in shared} == {3}
    assert visits["tasks"] <= 80 * len(shared)


def test_cancelling_many_dependents_takes_bounded_work(visits: Counter[str]) -> None:
    log = LogHarness()
    open_peer(log)
    log.submit(new(1))
    log.submit(*[new(n, after=(1,), deadline_ms=log.wall_ms + 60_000 * n) for n in range(2, 802)])
    for n in range(2, 802):
        log.done(Cancel(id_of(n), ""))
    assert visits["tasks"] <= priority_recompute.MAX_DEPENDENTS**2


def test_retried_task_loses_the_priority_of_a_dependent_that_has_ended(log: LogHarness) -> None:
    log.submit(new(1), new(2, after=(1,), priority=9))
    log.claim(1)
    log.fail(1)
    log.done(RetryTask(id_of(1)))
    assert effective_priority(log.task(1)) == 0
