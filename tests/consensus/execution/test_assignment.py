"""Tests for the decisions that a planner makes about one ready task."""

from typing import Any

import pytest

from quorate.consensus.execution.assignment import (
    STICKY_RANKS,
    CapacityLedger,
    ObservedTask,
    SlotLedger,
    WorkerCheck,
    check_worker,
    find_claim_time,
    lacks_woken_room,
    list_eligible_peers,
    order_peers,
)
from quorate.consensus.protocol.commands import OpenSession, PeerDescriptor, Submit
from quorate.consensus.protocol.ports import ISOLATED_TASK
from quorate.scheduling.model.options import TaskOptions
from quorate.scheduling.model.runtime import TaskRuntime
from quorate.scheduling.model.task import Task
from tests.consensus.fsm.harness import TTL_MS, LogHarness, id_of, new

PEERS = ["a", "b", "c"]
SLOTS = 4


class Pass:
    """The start of a planning pass of peer a, with one ready task. Each peer has one GPU."""

    def __init__(self, **options: Any) -> None:
        log = LogHarness()
        for peer in PEERS:
            log.done(OpenSession(peer, 1, TTL_MS, PeerDescriptor("", SLOTS, ("h",), resources={"gpu": 1})), peer)
        log.done(Submit((new(1, options=TaskOptions(**options)),), log.machine.index))
        self.task: Task = log.machine.tasks[id_of(1)]
        self.slots = SlotLedger(log.machine, False, {})
        self.capacity = CapacityLedger(log.machine, "a", ())
        self.handlers = {peer: {"h"} for peer in PEERS}

    def list_eligible(self, sticky: str = "") -> list[str]:
        return list_eligible_peers(self.task, observe(sticky=sticky), self.slots, self.capacity, self.handlers)

    def check(self, taken: int, handler_slots: int = 8, isolated_slots: int = 2) -> WorkerCheck:
        slots_for = {"h": handler_slots, ISOLATED_TASK: isolated_slots}.__getitem__
        return check_worker(self.task, "a", self.slots, taken, slots_for)


def observe(*, spread: bool = True, sticky: str = "") -> ObservedTask:
    return ObservedTask(100.0, 0, tuple(PEERS), spread, sticky)


@pytest.mark.parametrize(("is_woken", "room", "expected"), [(True, 0, True), (True, 1, False), (False, 0, False)])
def test_only_a_woken_workflow_needs_room(
    monkeypatch: pytest.MonkeyPatch, is_woken: bool, room: int, expected: bool
) -> None:
    planning = Pass()
    monkeypatch.setattr(Task, "is_woken_by_timer", is_woken)
    planning.slots.woken_room = room
    assert lacks_woken_room(planning.task, planning.slots) is expected


def test_peer_without_the_handler_is_not_eligible() -> None:
    planning = Pass()
    planning.handlers["b"] = {"other"}
    assert planning.list_eligible() == ["a", "c"]


def test_full_peer_is_eligible_only_for_a_workflow_that_it_has_cached() -> None:
    planning = Pass()
    planning.slots.assign("b", SLOTS)
    assert planning.list_eligible() == ["a", "c"]
    assert planning.list_eligible(sticky="b") == PEERS


def test_peer_is_not_eligible_if_the_resources_are_held_or_reserved() -> None:
    planning = Pass(requires={"gpu": 1})
    planning.capacity.hold("a", {"gpu": 1})
    planning.capacity.reserve("c", {"gpu": 2})
    assert planning.list_eligible() == ["b"]


def test_load_reorders_only_a_hash_ranking() -> None:
    slots = Pass().slots
    slots.assign("a", 3)
    slots.balance(PEERS, tasks=1)
    assert order_peers(observe(), PEERS, slots) == ["b", "c", "a"]
    assert order_peers(observe(spread=False), PEERS, slots) == PEERS


def test_peer_that_has_cached_a_workflow_goes_first_despite_its_load() -> None:
    slots = Pass().slots
    slots.assign("c", 3)
    slots.balance(PEERS, tasks=1)
    assert order_peers(observe(sticky="c"), PEERS, slots) == ["c", "a", "b"]


@pytest.mark.parametrize(
    ("sticky", "ranks"),
    [("", [0, 1, 2]), ("a", [0, 1 + STICKY_RANKS, 2 + STICKY_RANKS]), ("ineligible", [0, 1, 2])],
)
def test_each_rank_waits_one_more_steal_delay(sticky: str, ranks: list[int]) -> None:
    times = [find_claim_time(peer, observe(sticky=sticky), PEERS, 0.5) for peer in PEERS]
    assert times == [100 + 0.5 * rank for rank in ranks]


def test_workers_are_busy_at_the_limit_of_the_handler() -> None:
    assert Pass().check(taken=7) is WorkerCheck.AVAILABLE
    assert Pass().check(taken=8) is WorkerCheck.BUSY


def test_task_is_passed_over_if_no_worker_can_run_its_handler() -> None:
    assert Pass().check(taken=0, handler_slots=0) is WorkerCheck.MISSING


def test_isolated_task_is_passed_over_at_the_limit_of_isolated_workers() -> None:
    planning = Pass()
    planning.task.runtime = TaskRuntime(group_size=1)
    assert planning.check(taken=1) is WorkerCheck.AVAILABLE
    assert planning.check(taken=2) is WorkerCheck.MISSING


@pytest.mark.parametrize(("expires_in_ms", "expected"), [(0, WorkerCheck.AVAILABLE), (60_000, WorkerCheck.BUSY)])
def test_task_that_can_expire_is_not_prefetched(expires_in_ms: int, expected: WorkerCheck) -> None:
    planning = Pass(expires_in_ms=expires_in_ms)
    assert planning.check(taken=0) is WorkerCheck.AVAILABLE
    planning.slots.assign("a", planning.slots.workers["a"])
    assert planning.check(taken=SLOTS) is expected
