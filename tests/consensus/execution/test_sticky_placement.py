"""Tests that the planners leave a workflow to the peer that has cached it."""

from collections.abc import Callable

import pytest

from quorate.consensus.execution.placement import explain_placement
from quorate.consensus.execution.planner import find_woken
from quorate.consensus.protocol.commands import Claim, CloseSession, Pause, UpdateSession
from quorate.scheduling.model.journal import Tick
from quorate.scheduling.model.task import Task
from tests.consensus.execution.support import BUILT_IN, make_planner
from tests.consensus.fsm.harness import id_of, new
from tests.consensus.fsm.workflows.workflow_harness import WorkflowHarness

STEAL_DELAY_S = 0.05
PATIENCE_S = 0.25
COUNT = 6


def woken_workflows(*, is_cached: bool = True) -> WorkflowHarness:
    """Return a log in which `COUNT` workflows have run on peer `a` and are ready again, while peer `b` is idle."""
    log = WorkflowHarness()
    log.open("b")
    for number in range(1, COUNT + 1):
        log.start(number)
        log.suspend(number, is_cached=is_cached)
        log.signal(number)
    return log


def count_chosen(log: WorkflowHarness, peer: str) -> int:
    return len(make_planner(peer, STEAL_DELAY_S).choose(log.machine, (), 10, 0.0))


@pytest.mark.parametrize(("is_cached", "expected"), [(True, [COUNT, 0]), (False, [COUNT // 2, COUNT // 2])])
def test_only_cached_workflows_stay_on_their_peer(is_cached: bool, expected: list[int]) -> None:
    log = woken_workflows(is_cached=is_cached)
    assert [count_chosen(log, peer) for peer in "ab"] == expected


@pytest.mark.parametrize(("has_session", "expected"), [(True, ["a"]), (False, [])])
def test_only_a_peer_with_a_session_claims_with_a_signal(has_session: bool, expected: list[str]) -> None:
    log = WorkflowHarness()
    log.start(1)
    log.suspend(1, is_cached=True)
    if has_session:
        log.open("b")
    woken = find_woken(log.machine, id_of(1))
    assert woken
    assert list(make_planner("b", STEAL_DELAY_S).place_successors(log.machine, woken, ["a"], 0)) == expected


def test_full_caching_peer_has_a_moment_to_free_a_slot() -> None:
    log = woken_workflows()
    for number in range(101, 111):
        log.submit(new(number))
        log.claim(number)
    planner = make_planner("b", STEAL_DELAY_S)
    assert planner.choose(log.machine, (), 10, 0.0) == []
    assert planner.due == PATIENCE_S
    assert len(planner.choose(log.machine, (), 10, PATIENCE_S)) == COUNT


@pytest.mark.parametrize(
    "change",
    [
        lambda log: log.done(Pause("peer", "a", drain_ms=0)),
        lambda log: log.done(CloseSession("a", 1), "a"),
        lambda log: log.done(UpdateSession("a", 1, 0), "a"),
        lambda log: log.open("a", versions=("2",)),
    ],
    ids=["draining", "gone", "without workers", "without the version"],
)
def test_caching_peer_that_cannot_run_the_workflow_causes_no_delay(change: Callable[[WorkflowHarness], object]) -> None:
    log = woken_workflows()
    change(log)
    assert count_chosen(log, "b") == COUNT


def test_new_incarnation_is_not_preferred() -> None:
    log = woken_workflows()
    log.open("a", incarnation=2)
    assert count_chosen(log, "b") == COUNT // 2


def test_steal_delay_starts_again_for_each_wakeup() -> None:
    """A busy peer does not plan after every log entry, so it can miss the attempt between two wake-ups."""
    log = woken_workflows()
    planner = make_planner("b", STEAL_DELAY_S)
    assert planner.choose(log.machine, (), 10, 0.0) == []
    log.claim(1)
    log.suspend(1, wake_at_ms=0, is_cached=True)
    chosen = [task.id for task in planner.choose(log.machine, (), 10, PATIENCE_S)]
    assert chosen == [id_of(number) for number in range(2, COUNT + 1)]


def test_placement_advice_lists_the_caching_peer_first() -> None:
    log = woken_workflows()
    log.claim(1)
    advice = explain_placement(log.machine, log.task(2), BUILT_IN, {})
    assert [peer.eligibility.peer for peer in advice.recommended] == ["a", "b"]


def test_slot_stays_reserved_until_the_last_claim_for_a_task_is_resolved() -> None:
    planner = make_planner("a", STEAL_DELAY_S)
    for _ in range(2):
        planner.on_claim_sent(id_of(1), "a", False)
    for expected in (1, 0):
        planner.on_claim_resolved(id_of(1))
        assert planner.claiming == expected


def storm_of_timers() -> WorkflowHarness:
    """Return a log in which 120 workflows are due for a peer with 100 slots."""
    log = WorkflowHarness()
    log.open(slots=100)
    wake_at_ms = log.wall_ms + 1_000
    for number in range(1, 121):
        log.start(number)
        log.suspend(number, wake_at_ms, is_cached=True)
    log.wait(1_000)
    return log


def claim_next(log: WorkflowHarness) -> list[Task]:
    held = [task.id for task in log.machine.running_on("a")]
    chosen = make_planner("a", STEAL_DELAY_S).choose(log.machine, held, 100 - len(held), 0.0)
    log.done(Claim("a", 1, tuple([(task.id, task.attempt) for task in chosen])), "a")
    return chosen


def test_storm_of_timers_is_claimed_as_fast_as_it_wakes_and_leaves_slots_for_new_tasks() -> None:
    log = storm_of_timers()
    numbers = {id_of(number): number for number in range(1, 121)}
    for expected in (32, 32, 26):
        claimed = claim_next(log)
        assert (len(claimed), claim_next(log)) == (expected, [])
        for task in claimed:
            log.done(log.writing(numbers[task.id], Tick()))
    assert claim_next(log) == []
    log.submit(*map(new, range(201, 221)))
    assert [task.id for task in claim_next(log)] == list(map(id_of, range(201, 211)))


def test_woken_workflows_get_slots_of_a_peer_that_other_tasks_keep_full() -> None:
    log = storm_of_timers()
    log.submit(*map(new, range(201, 321)))
    for number in range(201, 299):
        log.claim(number)
    assert sorted(task.handler for task in claim_next(log)) == ["flow", "h"]
