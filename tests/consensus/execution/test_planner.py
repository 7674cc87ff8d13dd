"""Tests for the planner, the component that chooses which ready tasks a peer claims."""

from collections.abc import Collection, Iterable, Sequence
from typing import Any

import pytest

from quorate.consensus.execution.placement import explain_placement
from quorate.consensus.execution.planner import Planner
from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.records.core import PeerSession
from quorate.consensus.protocol.commands import (
    FinishRollout,
    OpenSession,
    Pause,
    PeerDescriptor,
    SetRollout,
    Submit,
)
from quorate.consensus.protocol.ports import ISOLATED_TASK
from quorate.scheduling.model.options import Constraint, TaskOptions
from quorate.scheduling.model.runtime import TaskRuntime
from quorate.scheduling.model.task import Task, TaskId
from quorate.scheduling.placement.score import Candidate, PeerLoad, PlacementRequest, Weights
from quorate.scheduling.placement.strategies import PlacementPolicy, by_affinity
from tests.consensus.execution.support import make_planner
from tests.consensus.fsm.harness import TTL_MS, LogHarness, id_of, new

PATIENCE_S = 0.05
IN_EU = (Constraint("region", "=", ("eu",)),)


def cluster(**peers: dict[str, Any]) -> LogHarness:
    log = LogHarness()
    for peer, more in peers.items():
        log.done(OpenSession(peer, 1, TTL_MS, PeerDescriptor("", more.pop("slots", 10), ("h",), **more)), peer)
    return log


BUILT_IN = PlacementPolicy()


def chosen(machine: StateMachine, peer: str, policy: PlacementPolicy = BUILT_IN) -> list[TaskId]:
    """Return the tasks that the peer would claim if it had ten free worker slots."""
    return [task.id for task in make_planner(peer, PATIENCE_S, policy).choose(machine, (), 10, 0.0)]


def submit(log: LogHarness, count: int, **options: Any) -> list[TaskId]:
    ids = [id_of(n) for n in range(1, count + 1)]
    task_options = TaskOptions(**options) if options else None
    log.done(Submit(tuple([new(n, options=task_options) for n in range(1, count + 1)]), log.machine.index))
    return ids


def test_backlog_is_assigned_by_rendezvous_hash() -> None:
    log = cluster(a={}, b={}, c={})
    tasks = submit(log, 90)
    for peer in "abc":
        first_choice = [task for task in tasks if by_affinity(task, "abc")[0] == peer]
        assert chosen(log.machine, peer)[:5] == first_choice[:5]


@pytest.mark.parametrize("count", [3, 12, 27])
def test_tasks_that_fit_in_the_free_slots_are_divided_evenly(count: int) -> None:
    log = cluster(a={}, b={}, c={})
    tasks = submit(log, count)
    assigned = [chosen(log.machine, peer) for peer in "abc"]
    assert sorted(task for ids in assigned for task in ids) == sorted(tasks)
    assert [len(ids) for ids in assigned] == [count // 3] * 3


def test_ready_tasks_go_to_the_least_loaded_peers() -> None:
    log = cluster(a={}, b={}, c={})
    submit(log, 12)
    for number, peer in enumerate("aaaaabb", 1):
        log.claim(number, peer)
    assert [len(chosen(log.machine, peer)) for peer in "abc"] in ([0, 1, 4], [0, 2, 3])


def test_load_is_relative_to_threads_and_ignores_prefetch_slots() -> None:
    log = cluster(a={"threads": 2, "slots": 500}, b={"threads": 8})
    submit(log, 10)
    assert [len(chosen(log.machine, peer)) for peer in "ab"] == [2, 8]


def test_paused_peer_does_not_delay_tasks_although_it_is_the_least_loaded() -> None:
    log = cluster(a={}, b={}, c={})
    log.done(Pause("peer", "c"))
    submit(log, 12)
    assert [len(chosen(log.machine, peer)) for peer in "abc"] == [6, 6, 0]


def test_distant_peer_gets_only_the_tasks_that_hash_to_it() -> None:
    log = cluster(a={}, b={}, c={})
    loads = {"c": PeerLoad(leader_rtt_ms=80)}
    tasks = submit(log, 16)
    for number, peer in enumerate("aaaaabbbbb", 1):
        log.claim(number, peer)
    claimed = {
        peer: [task.id for task in make_planner(peer, PATIENCE_S, loads=loads).choose(log.machine, (), 10, 0.0)]
        for peer in "abc"
    }
    assert claimed["c"] == [task for task in tasks[10:] if by_affinity(task, "abc")[0] == "c"]
    assert sum(map(len, claimed.values())) == 6


def test_assignment_is_unchanged_after_one_peer_has_claimed_its_share() -> None:
    log = cluster(a={}, b={}, c={})
    tasks = submit(log, 12)
    before = {peer: chosen(log.machine, peer) for peer in "abc"}
    for task in before["a"]:
        log.claim(tasks.index(task) + 1, "a")
    assert {peer: chosen(log.machine, peer) for peer in "abc"} == before | {"a": []}


def test_peer_never_claims_task_whose_requirements_it_does_not_meet() -> None:
    log = cluster(a={"region": "us"}, b={"region": "eu"})
    tasks = submit(log, 4, where=IN_EU)
    planner = make_planner("a", PATIENCE_S)
    assert [planner.choose(log.machine, (), 10, now) for now in (0.0, 1.0, 60.0)] == [[], [], []]
    assert chosen(log.machine, "b") == tasks


def test_peer_claims_only_as_many_tasks_as_its_free_resources_allow() -> None:
    log = cluster(a={"resources": {"cpu": 4_000}})
    tasks = submit(log, 5, requires={"cpu": 1_500})
    planner = make_planner("a", PATIENCE_S)
    first = planner.choose(log.machine, (), 10, 0.0)
    assert [task.id for task in first] == tasks[:2]
    for task in first:
        planner.on_claim_sent(task.id, "a", False)
    assert planner.choose(log.machine, (), 8, 0.0) == [], "pending claims already hold the resources"
    planner.on_claim_resolved(first[0].id)
    assert [task.id for task in planner.choose(log.machine, (), 9, 0.0)] == tasks[:1], "that claim was not granted"


def test_tasks_that_exceed_free_resources_do_not_block_later_tasks() -> None:
    log = cluster(a={"resources": {"cpu": 1_000}})
    big = [new(n, options=TaskOptions(requires={"cpu": 1_000})) for n in range(1, 200)]
    log.submit(*big, new(200))
    log.claim(1)
    assert chosen(log.machine, "a") == [id_of(200)]


def test_cheapest_peer_claims_task_first_and_other_peers_only_after_a_delay() -> None:
    log = cluster(a={"cost": 5_000}, b={"cost": 1_000}, c={"cost": 9_000})
    tasks = submit(log, 3, strategy="cost")
    assert chosen(log.machine, "b") == tasks
    for peer, rank in (("a", 1), ("c", 2)):
        planner = make_planner(peer, PATIENCE_S)
        assert planner.choose(log.machine, (), 10, 0.0) == []
        assert planner.choose(log.machine, (), 10, (rank - 0.1) * PATIENCE_S) == []
        assert [task.id for task in planner.choose(log.machine, (), 10, rank * PATIENCE_S)] == tasks


def test_peer_claims_no_more_tasks_for_a_handler_than_it_has_worker_slots_for_that_handler() -> None:
    log = cluster(a={})
    slots = {"h": 10}
    planner = Planner("a", PATIENCE_S, PlacementPolicy(), lambda handler: slots[handler], {})
    tasks = submit(log, 12)
    assert [task.id for task in planner.choose(log.machine, (), 10, 0.0)] == tasks[:10]
    slots["h"] = 2
    assert [task.id for task in planner.choose(log.machine, (), 9, 0.0)] == tasks[:2]
    planner.on_claim_sent(tasks[0], "a", False)
    assert [task.id for task in planner.choose(log.machine, (), 8, 0.0)] == tasks[1:2]
    assert planner.choose(log.machine, (tasks[0], tasks[1]), 8, 0.0) == []


def test_peer_claims_no_more_suspects_than_it_can_isolate_and_fills_its_other_slots() -> None:
    log = cluster(a={})
    planner = Planner("a", PATIENCE_S, PlacementPolicy(), {"h": 10, ISOLATED_TASK: 2}.__getitem__, {})
    tasks = submit(log, 8)
    for number in range(1, 7):
        log.task(number).runtime = TaskRuntime(group_size=1)
    assert [task.id for task in planner.choose(log.machine, (), 10, 0.0)] == tasks[:2] + tasks[6:]


def test_planner_wakes_up_when_it_may_steal_a_task_assigned_to_another_peer() -> None:
    log = cluster(a={"cost": 5_000}, b={"cost": 1_000})
    options = TaskOptions(strategy="cost")
    log.submit(new(1, options=options))
    planner = make_planner("a", PATIENCE_S)
    assert planner.choose(log.machine, (), 10, 0.0) == []
    log.submit(new(2, options=options))
    assert planner.choose(log.machine, (), 10, 0.6 * PATIENCE_S) == []
    assert planner.due == PATIENCE_S
    assert [task.id for task in planner.choose(log.machine, (), 10, planner.due)] == [id_of(1)]
    assert planner.due == 0.6 * PATIENCE_S + PATIENCE_S


def test_planner_does_not_plan_again_when_its_inputs_are_unchanged(monkeypatch: pytest.MonkeyPatch) -> None:
    log = cluster(a={"cost": 5_000}, b={"cost": 1_000})
    submit(log, 2, strategy="cost")
    scans: list[int] = []
    ready = log.machine.assignment_candidates

    def watched(session: PeerSession, handlers: Collection[str], limit: int, woken_limit: int) -> list[Task]:
        scans.append(limit)
        return ready(session, handlers, limit, woken_limit)

    monkeypatch.setattr(log.machine, "assignment_candidates", watched)
    planner = make_planner("a", PATIENCE_S)
    for free, now, expected_scans in (
        (10, 0.0, 1),
        (10, 0.01, 1),
        (9, 0.01, 2),
        (9, 0.02, 2),
        (0, 0.02, 2),
        (9, 0.02, 3),
    ):
        assert planner.choose(log.machine, (), free, now) == []
        assert len(scans) == expected_scans
    planner.on_claim_resolved(id_of(3))
    assert planner.choose(log.machine, (), 9, 0.02) == []
    log.submit(new(4, options=TaskOptions(strategy="cost")))
    assert planner.choose(log.machine, (), 9, 0.02) == []
    assert len(scans) == 5
    assert [task.id for task in planner.choose(log.machine, (), 9, PATIENCE_S)][:2] == [id_of(1), id_of(2)]


def test_second_ranked_peer_claims_task_immediately_when_first_ranked_peer_is_full() -> None:
    log = cluster(a={"cost": 5_000}, b={"cost": 1_000, "slots": 0})
    tasks = submit(log, 2, strategy="cost")
    assert chosen(log.machine, "a") == tasks


@pytest.mark.parametrize("strategy", PlacementPolicy().names)
def test_every_strategy_assigns_each_task_to_one_peer(strategy: str) -> None:
    log = cluster(a={"cost": 1_000, "region": "eu"}, b={"cost": 2_000, "region": "us"}, c={"region": "eu"})
    tasks = submit(log, 12, strategy=strategy, origin="eu")
    assigned = [task for peer in "abc" for task in chosen(log.machine, peer)]
    assert sorted(assigned) == sorted(tasks)


def reversed_names(_wanted: PlacementRequest, candidates: Sequence[Candidate], _weights: Weights) -> Iterable[str]:
    return sorted((candidate.peer for candidate in candidates), reverse=True)


def test_custom_default_placement_strategy_decides_which_peer_claims_each_task() -> None:
    log = cluster(a={}, b={})
    policy = PlacementPolicy("last", plugins={"last": reversed_names})
    tasks = submit(log, 4)
    assert chosen(log.machine, "b", policy) == tasks
    assert chosen(log.machine, "a", policy) == []
    assert not make_planner("a", PATIENCE_S, policy).can_claim_immediately(new(9), log.machine)
    assert make_planner("a", PATIENCE_S).can_claim_immediately(new(9), log.machine)
    assert not make_planner("a", PATIENCE_S).can_claim_immediately(
        new(9, options=TaskOptions(where=IN_EU)), log.machine
    )


def test_new_placement_strategy_applies_to_rollout_percentage_of_tasks_until_rollback() -> None:
    log = cluster(a={"cost": 5_000}, b={"cost": 1_000})
    tasks = submit(log, 10)
    by_affinity_a = chosen(log.machine, "a")
    assert 0 < len(by_affinity_a) < 10
    log.done(SetRollout("cheap", "strategy", "", "cost", 10_000))
    assert (chosen(log.machine, "a"), chosen(log.machine, "b")) == ([], tasks)
    assert explain_placement(log.machine, log.task(1), PlacementPolicy(), {}).strategy == "cost"
    assert not make_planner("a", PATIENCE_S).can_claim_immediately(new(11), log.machine)
    log.done(SetRollout("cheap", "strategy", "", "cost", 7_000))
    assert 0 < len(chosen(log.machine, "a")) < len(by_affinity_a)
    log.done(FinishRollout("cheap", "rolled_back"))
    assert chosen(log.machine, "a") == by_affinity_a


def test_task_chosen_by_two_peers_goes_to_the_peer_that_claims_it_first() -> None:
    log = cluster(a={}, b={})
    submit(log, 1)
    first = PlacementPolicy("first", plugins={"first": lambda _w, _c, _weights: ["a"]})
    last = PlacementPolicy("last", plugins={"last": reversed_names})
    assert chosen(log.machine, "a", first) == chosen(log.machine, "b", last) == [id_of(1)]
    assert log.claim(1, "a")
    assert log.task(1).peer == "a"


def test_placement_ranks_peers_and_lists_unmet_requirements() -> None:
    log = cluster(
        a={"cost": 2_000, "resources": {"gpu": 1_000}, "region": "eu"},
        b={"cost": 1_000, "resources": {"gpu": 2_000}, "region": "eu"},
        c={"resources": {"gpu": 500}, "region": "us"},
    )
    submit(log, 1, strategy="cost", requires={"gpu": 1_000}, where=IN_EU)
    advice = explain_placement(log.machine, log.task(1), PlacementPolicy(), {})
    assert [item.eligibility.peer for item in advice.recommended] == ["b", "a"]
    assert advice.strategy == "cost"
    assert [(item.peer, item.missing) for item in advice.unsuitable] == [
        ("c", ("region = eu", "gpu 1: the peer has 0.5"))
    ]
    assert (advice.ahead, advice.starts_in_ms) == (0, 0)


def test_task_has_no_estimated_start_time_if_no_peer_can_run_it() -> None:
    log = cluster(a={})
    log.submit(new(1, handler="other"))
    advice = explain_placement(log.machine, log.task(1), PlacementPolicy(), {})
    assert advice.recommended == ()
    assert advice.starts_in_ms is None
    assert [item.missing for item in advice.unsuitable] == [("handler other",)]
