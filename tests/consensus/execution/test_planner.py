"""Which ready tasks a peer claims: its own by strategy, others' after patience, none that it may not or cannot hold."""

from collections.abc import Iterable, Sequence
from typing import Any

import pytest

from quorate.consensus.execution.placement import explain_placement
from quorate.consensus.execution.planner import Planner
from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.records.core import PeerSession
from quorate.consensus.protocol.commands import FinishRollout, OpenSession, PeerDescriptor, SetRollout, Submit
from quorate.scheduling.model.options import Constraint, TaskOptions
from quorate.scheduling.model.task import Task, TaskId
from quorate.scheduling.placement.affinity import by_affinity
from quorate.scheduling.placement.candidate import Candidate, PlacementRequest
from quorate.scheduling.placement.score import Weights
from quorate.scheduling.placement.strategies import PlacementPolicy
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


def chosen(machine: StateMachine, peer: str, placing: PlacementPolicy = BUILT_IN) -> list[TaskId]:
    """By a peer with ten free places that sees the tasks for the first time."""
    return [task.id for task in make_planner(peer, PATIENCE_S, placing).choose(machine, (), 10, 0.0)]


def submit(log: LogHarness, count: int, **terms: Any) -> list[TaskId]:
    ids = [id_of(n) for n in range(1, count + 1)]
    made = TaskOptions(**terms) if terms else None
    log.done(Submit(tuple([new(n, terms=made) for n in range(1, count + 1)]), log.machine.index))
    return ids


def test_plain_tasks_are_dealt_by_affinity_each_to_one_peer() -> None:
    log = cluster(a={}, b={}, c={})
    tasks = submit(log, 12)
    dealt = {peer: chosen(log.machine, peer) for peer in "abc"}
    assert sorted(task for some in dealt.values() for task in some) == sorted(tasks)
    for peer, some in dealt.items():
        assert some == [task for task in tasks if by_affinity(task, "abc")[0] == peer]


def test_only_peers_that_may_run_a_task_claim_it_however_long_it_waits() -> None:
    log = cluster(a={"region": "us"}, b={"region": "eu"})
    tasks = submit(log, 4, where=IN_EU)
    planner = make_planner("a", PATIENCE_S)
    assert [planner.choose(log.machine, (), 10, now) for now in (0.0, 1.0, 60.0)] == [[], [], []]
    assert chosen(log.machine, "b") == tasks


def test_a_peer_claims_no_more_than_it_has_free() -> None:
    log = cluster(a={"resources": {"cpu": 4_000}})
    tasks = submit(log, 5, requires={"cpu": 1_500})
    planner = make_planner("a", PATIENCE_S)
    first = planner.choose(log.machine, (), 10, 0.0)
    assert [task.id for task in first] == tasks[:2]
    for task in first:
        planner.on_claim_sent(task.id)
    assert planner.choose(log.machine, (), 8, 0.0) == [], "what is being claimed is promised already"
    planner.on_claim_resolved(first[0].id)
    assert [task.id for task in planner.choose(log.machine, (), 9, 0.0)] == tasks[:1], "that claim was not granted"


def test_what_needs_too_much_hides_nothing_behind_it() -> None:
    log = cluster(a={"resources": {"cpu": 1_000}})
    big = [new(n, terms=TaskOptions(requires={"cpu": 1_000})) for n in range(1, 200)]
    log.submit(*big, new(200))
    log.claim(1)
    assert chosen(log.machine, "a") == [id_of(200)]


def test_the_cheapest_peer_comes_first_and_the_others_after_patience() -> None:
    log = cluster(a={"cost": 5_000}, b={"cost": 1_000}, c={"cost": 9_000})
    tasks = submit(log, 3, strategy="cost")
    assert chosen(log.machine, "b") == tasks
    for peer, patience in (("a", 1), ("c", 2)):
        planner = make_planner(peer, PATIENCE_S)
        assert planner.choose(log.machine, (), 10, 0.0) == []
        assert planner.choose(log.machine, (), 10, (patience - 0.1) * PATIENCE_S) == []
        assert [task.id for task in planner.choose(log.machine, (), 10, patience * PATIENCE_S)] == tasks


def test_nothing_is_claimed_ahead_of_the_threads_but_what_will_soon_find_one() -> None:
    """Ten places are free for short tasks, two threads for the long ones: what is long stands in nobody's way here."""
    log = cluster(a={})
    places = {"h": 10}
    planner = Planner("a", PATIENCE_S, PlacementPolicy(), lambda handler: places[handler])
    tasks = submit(log, 12)
    assert [task.id for task in planner.choose(log.machine, (), 10, 0.0)] == tasks[:10]
    places["h"] = 2
    assert [task.id for task in planner.choose(log.machine, (), 9, 0.0)] == tasks[:2]
    planner.on_claim_sent(tasks[0])
    assert [task.id for task in planner.choose(log.machine, (), 8, 0.0)] == tasks[1:2]
    assert planner.choose(log.machine, (tasks[0], tasks[1]), 8, 0.0) == []


def test_each_task_opens_when_its_own_patience_ends_and_the_planner_wakes_then() -> None:
    log = cluster(a={"cost": 5_000}, b={"cost": 1_000})
    terms = TaskOptions(strategy="cost")
    log.submit(new(1, terms=terms))
    planner = make_planner("a", PATIENCE_S)
    assert planner.choose(log.machine, (), 10, 0.0) == []
    log.submit(new(2, terms=terms))
    assert planner.choose(log.machine, (), 10, 0.6 * PATIENCE_S) == []
    assert planner.due == PATIENCE_S
    assert [task.id for task in planner.choose(log.machine, (), 10, planner.due)] == [id_of(1)]
    assert planner.due == 0.6 * PATIENCE_S + PATIENCE_S


def test_nothing_is_dealt_again_before_state_places_or_time_have_changed(monkeypatch: pytest.MonkeyPatch) -> None:
    log = cluster(a={"cost": 5_000}, b={"cost": 1_000})
    submit(log, 2, strategy="cost")
    looks: list[int] = []
    ready = log.machine.assignment_candidates

    def watched(session: PeerSession, limit: int) -> list[Task]:
        looks.append(limit)
        return ready(session, limit)

    monkeypatch.setattr(log.machine, "assignment_candidates", watched)
    planner = make_planner("a", PATIENCE_S)
    for free, now, looked in ((10, 0.0, 1), (10, 0.01, 1), (9, 0.01, 2), (9, 0.02, 2), (0, 0.02, 2), (9, 0.02, 3)):
        assert planner.choose(log.machine, (), free, now) == []
        assert len(looks) == looked
    planner.on_claim_resolved(id_of(3))
    assert planner.choose(log.machine, (), 9, 0.02) == []
    log.submit(new(4, terms=TaskOptions(strategy="cost")))
    assert planner.choose(log.machine, (), 9, 0.02) == []
    assert len(looks) == 5
    assert [task.id for task in planner.choose(log.machine, (), 9, PATIENCE_S)][:2] == [id_of(1), id_of(2)]


def test_when_the_favourite_is_full_the_next_takes_it_at_once() -> None:
    log = cluster(a={"cost": 5_000}, b={"cost": 1_000, "slots": 0})
    tasks = submit(log, 2, strategy="cost")
    assert chosen(log.machine, "a") == tasks


@pytest.mark.parametrize("strategy", PlacementPolicy().names)
def test_by_every_strategy_each_task_has_one_favourite(strategy: str) -> None:
    log = cluster(a={"cost": 1_000, "region": "eu"}, b={"cost": 2_000, "region": "us"}, c={"region": "eu"})
    tasks = submit(log, 12, strategy=strategy, origin="eu")
    dealt = [task for peer in "abc" for task in chosen(log.machine, peer)]
    assert sorted(dealt) == sorted(tasks)


def reversed_names(_wanted: PlacementRequest, candidates: Sequence[Candidate], _weights: Weights) -> Iterable[str]:
    return sorted((candidate.peer for candidate in candidates), reverse=True)


def test_the_default_strategy_holds_for_plain_tasks_too_and_nobody_takes_its_own_at_once() -> None:
    log = cluster(a={}, b={})
    placing = PlacementPolicy("last", plugins={"last": reversed_names})
    tasks = submit(log, 4)
    assert chosen(log.machine, "b", placing) == tasks
    assert chosen(log.machine, "a", placing) == []
    assert not make_planner("a", PATIENCE_S, placing).can_claim_immediately(new(9), log.machine)
    assert make_planner("a", PATIENCE_S).can_claim_immediately(new(9), log.machine)
    assert not make_planner("a", PATIENCE_S).can_claim_immediately(new(9, terms=TaskOptions(where=IN_EU)), log.machine)


def test_a_strategy_that_is_rolled_out_ranks_the_peers_for_its_share_of_the_tasks_until_it_is_taken_back() -> None:
    log = cluster(a={"cost": 5_000}, b={"cost": 1_000})
    tasks = submit(log, 10)
    by_affinity_a = chosen(log.machine, "a")
    assert 0 < len(by_affinity_a) < 10
    log.done(SetRollout("cheap", "strategy", "", "cost", 10_000))
    assert (chosen(log.machine, "a"), chosen(log.machine, "b")) == ([], tasks)
    assert explain_placement(log.machine, log.task(1), PlacementPolicy()).strategy == "cost"
    assert not make_planner("a", PATIENCE_S).can_claim_immediately(new(11), log.machine)
    log.done(SetRollout("cheap", "strategy", "", "cost", 3_000))
    assert len(chosen(log.machine, "a")) < len(by_affinity_a)
    log.done(FinishRollout("cheap", "rolled_back"))
    assert chosen(log.machine, "a") == by_affinity_a


def test_peers_with_different_strategies_claim_the_same_task_and_one_gets_it() -> None:
    log = cluster(a={}, b={})
    submit(log, 1)
    first = PlacementPolicy("first", plugins={"first": lambda _w, _c, _weights: ["a"]})
    last = PlacementPolicy("last", plugins={"last": reversed_names})
    assert chosen(log.machine, "a", first) == chosen(log.machine, "b", last) == [id_of(1)]
    assert log.claim(1, "a")
    assert log.task(1).peer == "a"


def test_placement_recommends_in_the_planners_order_and_says_what_others_lack() -> None:
    log = cluster(
        a={"cost": 2_000, "resources": {"gpu": 1_000}, "region": "eu"},
        b={"cost": 1_000, "resources": {"gpu": 2_000}, "region": "eu"},
        c={"resources": {"gpu": 500}, "region": "us"},
    )
    submit(log, 1, strategy="cost", requires={"gpu": 1_000}, where=IN_EU)
    found = explain_placement(log.machine, log.task(1), PlacementPolicy())
    assert [one.peer for one in found.recommended] == ["b", "a"]
    assert found.strategy == "cost"
    assert [(one.peer, one.missing) for one in found.unsuitable] == [("c", ("region = eu", "gpu 1: it has 0.5"))]
    assert (found.ahead, found.starts_in_ms) == (0, 0)


def test_placement_of_a_task_for_nobody_recommends_nobody_and_promises_no_start() -> None:
    log = cluster(a={})
    log.submit(new(1, handler="other"))
    found = explain_placement(log.machine, log.task(1), PlacementPolicy())
    assert found.recommended == ()
    assert found.starts_in_ms is None
    assert [one.missing for one in found.unsuitable] == [("handler other",)]
