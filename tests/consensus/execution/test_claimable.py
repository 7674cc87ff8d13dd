"""Tests for the index of claimable tasks, and for the claims in advance that it allows."""

from typing import Any

import pytest
from msgspec.structs import replace

from quorate.consensus.execution.planner import find_successors, find_woken
from quorate.consensus.fsm.queries import claimable, reservations
from quorate.consensus.fsm.store.capacity import SlotPool
from quorate.consensus.fsm.tasks.eligibility import class_blocking_reason
from quorate.consensus.protocol.commands import (
    CloseSession,
    FinishRollout,
    OpenSession,
    Pause,
    PeerDescriptor,
    Resume,
    SetLimits,
    SetNamespace,
    SetRollout,
)
from quorate.consensus.protocol.commands.cluster import Limits
from quorate.netsim.world.workers import SLOTS, HandlerBehavior
from quorate.scheduling.model.breaker import BreakerRule
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.model.options import TaskOptions
from quorate.scheduling.model.rollout import FULL_SHARE
from tests.consensus.execution.support import make_planner
from tests.consensus.fsm.harness import LogHarness, check_claimable, check_invariants, id_of, new
from tests.consensus.fsm.workflows.workflow_harness import WorkflowHarness
from tests.mutation.scenarios.harness import ScenarioCluster

FOR_EVER_MS = 1 << 40
ON_A = SlotPool("a", is_async=False)
NEEDS_GPU = TaskOptions(requires={"gpu": 1_000})


def open_peer(log: LogHarness, peer: str = "a", handlers: tuple[str, ...] = ("h",), **fields: Any) -> LogHarness:
    log.done(OpenSession(peer, 1, FOR_EVER_MS, PeerDescriptor("", 10, handlers, **fields)), peer)
    return log


def counts_of(log: LogHarness) -> dict[SlotPool, int]:
    check_claimable(log.machine)
    return log.machine.claimable.counts


def test_counts_follow_pauses_and_sessions() -> None:
    log = open_peer(LogHarness())
    log.submit(new(1), new(2, queue="other"), new(3, handler="g"))
    assert counts_of(log) == {ON_A: 2}
    log.done(Pause("queue", "default/other"))
    assert counts_of(log) == {ON_A: 1}
    open_peer(log, "b", ("h", "g"))
    log.done(Pause("peer", "a"))
    assert counts_of(log) == {SlotPool("b", is_async=False): 2}
    log.done(CloseSession("b", 1), "b")
    assert counts_of(log) == {}
    log.done(Resume("peer", "a"))
    open_peer(log, "a", ("h", "g"))
    assert counts_of(log) == {ON_A: 2}


def test_counts_follow_the_probes_of_a_breaker() -> None:
    log = open_peer(LogHarness())
    log.done(SetLimits(Limits(handler_breaker=BreakerRule(failures=1, open_ms=100, probes=2))))
    log.submit(*[new(number) for number in range(1, 6)])
    log.claim(1)
    log.fail(1)
    assert counts_of(log) == {}
    log.wait(100)
    log.claim(2)
    assert counts_of(log) == {ON_A: 3}
    log.claim(3)
    log.succeed(2)
    assert counts_of(log) == {}
    log.succeed(3)
    assert counts_of(log) == {ON_A: 2}


def test_versions_are_checked_in_bounded_steps_and_again_after_a_rollback() -> None:
    log = open_peer(LogHarness())
    log.done(SetRollout("h", "handler", "1", "2", FULL_SHARE))
    log.submit(*[new(number) for number in range(1, 401)])
    log.machine.claimable.check_code()
    assert 0 < log.machine.claimable.counts[ON_A] < 400
    log.cancel(1)
    log.cancel(400)
    assert counts_of(log) == {}
    log.done(FinishRollout("h", "rolled_back"))
    assert counts_of(log) == {ON_A: 398}


def test_workflow_whose_version_is_gone_does_not_delay_others_of_its_handler() -> None:
    log = WorkflowHarness()
    log.start(1)
    log.suspend(1)
    log.signal(1)
    (handler,) = {task.handler for task in log.machine.tasks.values()}
    open_peer(log, "a", (handler,), declared=(Declaration(handler, is_workflow=True),), versions={handler: ("2",)})
    assert counts_of(log) == {}
    log.start(2)
    log.suspend(2, is_cached=True)
    woken = find_woken(log.machine, id_of(2))
    assert list(make_planner("a", 0.0).place_successors(log.machine, woken, ["a"], 0)) == ["a"]


@pytest.mark.parametrize(("is_paused", "expected"), [(True, ["a"]), (False, [])])
def test_signalled_workflow_is_claimed_in_advance_unless_a_task_can_run(is_paused: bool, expected: list[str]) -> None:
    log = WorkflowHarness()
    log.start(1)
    log.suspend(1, is_cached=True)
    log.submit(new(2, queue="other"))
    if is_paused:
        log.done(Pause("queue", "default/other"))
    woken = find_woken(log.machine, id_of(1))
    assert list(make_planner("a", 0.0).place_successors(log.machine, woken, ["a"], 0)) == expected


@pytest.mark.parametrize(("async_slots", "expected"), [(5, ["a"]), (0, [])])
def test_sync_backlog_holds_back_async_tasks_only_if_they_share_slots(async_slots: int, expected: list[str]) -> None:
    declared = (Declaration("g", is_async=True),)
    log = open_peer(LogHarness(), "a", ("h", "g"), declared=declared, async_slots=async_slots)
    log.submit(new(1))
    planner = make_planner("a", 0.0)
    assert list(planner.place_new(log.machine, [new(2, handler="g")], [], 0, 10)) == expected
    assert not planner.place_new(log.machine, [new(3)], [], 0, 10)


def test_claim_for_another_task_does_not_hide_a_claimable_task() -> None:
    log = open_peer(LogHarness())
    log.done(Pause("queue", "default/other"))
    log.submit(new(1), new(2, queue="other"))
    planner = make_planner("a", 0.0)
    planner.on_claim_sent(id_of(2), "a", False)
    planner.on_claim_sent(id_of(3), "a", False)
    assert planner.has_backlog(log.machine, "a", "h")
    planner.on_claim_sent(id_of(1), "a", False)
    assert not planner.has_backlog(log.machine, "a", "h")


@pytest.mark.parametrize("shared", [{"namespace": "limited"}, {"options": NEEDS_GPU}])
def test_successor_is_not_claimed_if_the_result_lets_an_earlier_task_start(shared: dict[str, Any]) -> None:
    log = open_peer(LogHarness(), resources={"gpu": 1_000})
    log.done(SetNamespace("limited", running=1))
    log.submit(new(1, **shared))
    log.claim(1)
    assert find_successors(log.machine, id_of(1), [new(3)]) == [new(3)]
    log.submit(new(2, **shared))
    assert counts_of(log) == {}
    assert find_successors(log.machine, id_of(1), [new(3)]) == []
    log.succeed(1)
    assert counts_of(log) == {ON_A: 1}


def test_only_entries_that_change_the_claimable_tasks_are_news() -> None:
    log = open_peer(open_peer(LogHarness()), "b", ("g",))
    news = []
    for task in (new(1, handler="g"), new(2, handler="missing"), new(3)):
        log.submit(task)
        news.append(log.machine.claimable.has_news)
    log.claim(3)
    assert [*news, log.machine.claimable.has_news] == [True, False, True, False]


@pytest.mark.parametrize("scope", ["namespace", "queue"])
def test_call_examines_no_class_that_cannot_run(scope: str, monkeypatch: pytest.MonkeyPatch) -> None:
    log = open_peer(LogHarness())
    options = TaskOptions(requires={"missing": 1})
    log.submit(*[new(number, options=options, **{scope: f"stuck{number}"}) for number in range(2, 302)])
    examined = []

    def watched(store: Any, task: Any, session: Any) -> str:
        examined.append(task.id)
        return class_blocking_reason(store, task, session)

    for module in (claimable, reservations):
        monkeypatch.setattr(module, "class_blocking_reason", watched)
    log.submit(new(1))
    assert [task.id for task in make_planner("a", 0.0).choose(log.machine, (), 10, 0.0)] == [id_of(1)]
    log.run(1)
    assert set(examined) == {id_of(1)}
    check_invariants(log.machine)


class UnobservedCluster(ScenarioCluster):
    """Has no checkers, because their waits for tasks keep the leader from deferring updates."""

    def _install_checkers(self) -> None:
        pass


def test_follower_with_a_backlog_refills_its_workers_without_waiting_for_a_heartbeat() -> None:
    """A task that can expire is not prefetched, so its claim needs the commit of an earlier result."""
    cluster, rounds, run_s = UnobservedCluster(1), 5, 0.33
    leader = cluster.peer(cluster.leader())
    for peer in (leader.id, cluster.others(leader.id)[0]):
        leader.propose(Pause("peer", peer), leader.now() + 5, lambda _outcome, _index: None)
    cluster.run(1.0)
    args, options = HandlerBehavior(run_s, 0).encode(), TaskOptions(expires_in_ms=600_000)
    tasks = [replace(cluster.new_task(leader.id), args=args, options=options) for _ in range(rounds * SLOTS)]
    cluster.run_until(cluster.submit(leader.id, tasks).answered, 1.0, "the tasks are submitted")
    cluster.run_until(lambda: not leader.machine.tasks, rounds * (run_s + 0.02), "all tasks have ended")
