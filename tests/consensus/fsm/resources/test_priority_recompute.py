"""What waits behind a task lends it importance, and takes it back."""

from collections import Counter
from typing import Any

import pytest
from hypothesis import given
from hypothesis import settings as of_hypothesis
from hypothesis import strategies as st

from quorate.consensus.fsm.resources import priority_recompute
from quorate.consensus.fsm.resources.priority import Urgency, effective_priority, urgency_of
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Cancel, SetPriority
from quorate.scheduling.model.task import Task
from tests.consensus.fsm.harness import LogHarness, check_invariants, id_of, new
from tests.consensus.fsm.store.test_ready_queue import head, open_peer

WHICH = st.integers(0, 5)
"""Counted back from the latest that lives."""
SUBMIT = st.tuples(st.just("submit"), st.lists(WHICH, max_size=2, unique=True), st.integers(-9, 9))
CANCEL = st.tuples(st.just("cancel"), WHICH)
PRIORITY = st.tuples(st.just("priority"), WHICH, st.integers(-9, 9))
STEPS = st.lists(st.one_of(SUBMIT, CANCEL, PRIORITY), min_size=6, max_size=16)


def expected_priority(number: int, own: dict[int, int], after: dict[int, list[int]]) -> int:
    """The highest priority of the task and of all that wait for it, directly or not."""
    return max(own[number], *(expected_priority(one, own, after) for one in own if number in after[one]), -100)


@given(STEPS)
@of_hypothesis(max_examples=60)
def test_a_task_is_as_important_as_the_most_important_that_still_waits_for_it(steps: list[Any]) -> None:
    log, own, after = LogHarness(), dict[int, int](), dict[int, list[int]]()
    open_peer(log)
    for number in range(1, 5):
        own[number], after[number] = number, [number - 1] if number > 1 else []
        log.submit(new(number, after=after[number], priority=number, run_after_failure=True))
    for number, (what, *more) in enumerate(steps, 5):
        living = [*own]
        if what == "submit":
            own[number], after[number] = more[1], [living[-1 - n] for n in more[0] if n < len(living)]
            log.submit(new(number, after=after[number], priority=more[1], run_after_failure=True))
        elif more[0] < len(living) and what == "priority":
            own[living[-1 - more[0]]] = more[1]
            log.done(SetPriority(id_of(living[-1 - more[0]]), more[1]))
        elif more[0] < len(living):
            del own[living[-1 - more[0]]]
            log.done(Cancel(id_of(living[-1 - more[0]]), ""))
        assert {n: effective_priority(log.task(n)) for n in own} == {n: expected_priority(n, own, after) for n in own}
    check_invariants(log.machine)


def test_the_deadline_of_what_was_cancelled_hurries_nobody() -> None:
    log = LogHarness()
    open_peer(log)
    soon = log.wall_ms + 60_000
    log.submit(new(1), new(2), new(3, after=(2,), deadline_ms=soon))
    assert head(log.machine) == [id_of(2), id_of(1)]
    log.done(Cancel(id_of(3), ""))
    assert head(log.machine) == [id_of(1), id_of(2)]


@pytest.fixture
def looked_at(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """How many `tasks` were asked how they press."""
    looks = Counter[str]()

    def counted(store: Store, task: Task) -> Urgency:
        looks["tasks"] += 1
        return urgency_of(store, task)

    monkeypatch.setattr(priority_recompute, "urgency_of", counted)
    return looks


def test_those_that_end_together_relieve_what_they_share_once(looked_at: Counter[str]) -> None:
    log = LogHarness()
    open_peer(log)
    log.submit(*[new(n) for n in range(1, 12)])
    shared = tuple(range(2, 12))
    log.submit(*[new(n, after=(1, *shared), priority=9) for n in range(20, 100)], new(100, after=shared, priority=3))
    log.claim(1)
    log.fail(1)
    assert len(log.machine.tasks) == len(shared) + 1
    assert {effective_priority(log.task(n)) for n in shared} == {3}
    assert looked_at["tasks"] <= 2 * len(shared)


def test_those_that_get_another_priority_together_as_well(looked_at: Counter[str]) -> None:
    log = LogHarness()
    shared = tuple(range(1, 11))
    log.submit(*[new(n) for n in shared])
    log.submit(*[new(n, after=shared, priority=9) for n in range(20, 100)])
    looked_at.clear()
    log.entry([log.op(SetPriority(id_of(n), 3)) for n in range(20, 100)])
    assert {effective_priority(log.task(n)) for n in shared} == {3}
    assert looked_at["tasks"] <= 80 * len(shared)


def test_cancelling_a_crowd_of_dependants_one_by_one_looks_at_few_of_them(looked_at: Counter[str]) -> None:
    log = LogHarness()
    open_peer(log)
    log.submit(new(1))
    log.submit(*[new(n, after=(1,), deadline_ms=log.wall_ms + 60_000 * n) for n in range(2, 802)])
    for n in range(2, 802):
        log.done(Cancel(id_of(n), ""))
    assert looked_at["tasks"] <= priority_recompute.MAX_DEPENDANTS**2
