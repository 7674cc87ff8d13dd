"""Tests that ready tasks which cannot run add no log entries, messages or planning to other calls."""

from collections.abc import Callable
from typing import Any, NamedTuple

import pytest
from msgspec.structs import replace

from quorate.consensus.execution.planner import Planner
from quorate.consensus.protocol.commands import Done, Pause, Resume, SetLimits, SetNamespace, SetRollout
from quorate.netsim.world.workers import HANDLER, SLOTS
from quorate.netsim.world.world import World
from quorate.scheduling.model.breaker import BreakerRule
from quorate.scheduling.model.declaration import Declaration, Signature
from quorate.scheduling.model.options import Constraint, TaskOptions, Throttle
from quorate.scheduling.model.rollout import FULL_SHARE
from quorate.scheduling.model.task import NewTask, State, TaskId
from tests.netsim.cluster import ReplyRecorder, commit, leader_id, others, running, wait_for_reply
from tests.netsim.integration.test_round_trips import count_appends, quiet_cluster
from tests.netsim.integration.test_spreading import QUICK, keep_short_tasks, run_task

OTHER = "other.work"
ENDLESS = b'{"run_s":1000.0,"failures":0}'
FAILING = b'{"run_s":0.001,"failures":1}'
STUCK = 20
CALLS = 20
LINKS = 10


def submit_tasks(world: World, count: int, handler: str = HANDLER, args: bytes = QUICK, **fields: Any) -> list[TaskId]:
    peer = running(world, leader_id(world))
    return submit_all(world, [NewTask(peer.new_id(), handler, args, **fields) for _ in range(count)])


def submit_all(world: World, tasks: list[NewTask]) -> list[TaskId]:
    peer, reply = running(world, leader_id(world)), ReplyRecorder()
    peer.submit(tasks, peer.now() + 10.0, reply)
    world.wake(peer.id)
    assert wait_for_reply(world, reply)
    assert isinstance(reply.outcome, Done), reply.outcome
    return [task.id for task in tasks]


def add_handler(world: World, peers: list[str], **fields: Any) -> None:
    for peer in peers:
        info = world.info_of(peer)
        running(world, peer).describe(replace(info, handlers=(*info.handlers, OTHER), **fields))
        world.wake(peer)
    world.run(0.5)


def last_follower(world: World) -> str:
    return others(world, leader_id(world))[-1]


def pause_queue(world: World) -> None:
    commit(world, leader_id(world), Pause("queue", "default/stuck"))
    submit_tasks(world, STUCK, queue="stuck")


def pause_namespace(world: World) -> None:
    commit(world, leader_id(world), Pause("namespace", "stuck"))
    submit_tasks(world, STUCK, namespace="stuck")


def pause_handler(world: World) -> None:
    add_handler(world, list(world.ids))
    commit(world, leader_id(world), Pause("handler", OTHER))
    submit_tasks(world, STUCK, OTHER)


def pause_only_peer(world: World) -> None:
    add_handler(world, [last_follower(world)])
    commit(world, leader_id(world), Pause("peer", last_follower(world)))
    submit_tasks(world, STUCK, OTHER)


def lack_handler(world: World) -> None:
    submit_tasks(world, STUCK, OTHER)


def fill_quota(world: World) -> None:
    commit(world, leader_id(world), SetNamespace("stuck", running=1))
    submit_tasks(world, 1 + STUCK, args=ENDLESS, namespace="stuck")


def fill_concurrency_limit(world: World) -> None:
    submit_tasks(world, 1 + STUCK, args=ENDLESS, options=TaskOptions(throttle=Throttle("key", running=1)))


def fill_rate_limit(world: World) -> None:
    submit_tasks(world, 1 + STUCK, options=TaskOptions(throttle=Throttle("key", starts=1, per_ms=3_600_000)))


def open_breaker(world: World) -> None:
    add_handler(world, list(world.ids))
    limits = running(world, leader_id(world)).machine.limits
    rule = BreakerRule(failures=1, open_ms=3_600_000)
    commit(world, leader_id(world), SetLimits(replace(limits, handler_breaker=rule, peer_breaker=None)))
    submit_tasks(world, 1, OTHER, FAILING)
    world.run(0.1)
    submit_tasks(world, STUCK, OTHER)


def miss_constraint(world: World) -> None:
    submit_tasks(world, STUCK, options=TaskOptions(where=(Constraint("region", "=", ("moon",)),)))


def lack_resource(world: World) -> None:
    submit_tasks(world, STUCK, options=TaskOptions(requires={"gpu": 1_000}))


def use_up_resource(world: World) -> None:
    add_handler(world, [leader_id(world)], resources={"gpu": 1_000})
    submit_tasks(world, 1 + STUCK, args=ENDLESS, options=TaskOptions(requires={"gpu": 1_000}))


def lack_version(world: World) -> None:
    add_handler(world, list(world.ids))
    commit(world, leader_id(world), SetRollout(OTHER, "handler", "1", "2", FULL_SHARE))
    submit_tasks(world, STUCK, OTHER)


def reject_arguments(world: World) -> None:
    """Declare code that accepts the arguments only on a peer that is paused."""
    add_handler(world, list(world.ids), declared=(Declaration(OTHER, Signature()),))
    add_handler(world, [last_follower(world)], declared=(Declaration(OTHER, Signature(var_keyword=True)),))
    commit(world, leader_id(world), Pause("peer", last_follower(world)))
    submit_tasks(world, STUCK, OTHER)


def fill_other_pool(world: World) -> None:
    add_handler(world, [last_follower(world)])
    submit_tasks(world, SLOTS + STUCK, OTHER, ENDLESS)


OBSTACLES = [
    pause_queue,
    pause_namespace,
    pause_handler,
    pause_only_peer,
    lack_handler,
    fill_quota,
    fill_concurrency_limit,
    fill_rate_limit,
    open_breaker,
    miss_constraint,
    lack_resource,
    use_up_resource,
    lack_version,
    reject_arguments,
    fill_other_pool,
]


class Cost(NamedTuple):
    entries: int
    appends: int
    plans: int


def measure(world: World, monkeypatch: pytest.MonkeyPatch, work: Callable[[], object]) -> Cost:
    machine, plans, plan = running(world, leader_id(world)).machine, [], Planner._plan

    def count_plan(planner: Planner, *arguments: Any) -> object:
        plans.append(planner)
        return plan(planner, *arguments)

    with monkeypatch.context() as patch:
        patch.setattr(Planner, "_plan", count_plan)
        first_index, appends = machine.index, count_appends(world, patch)
        work()
    return Cost(machine.index - first_index, appends.total(), len(plans))


def run_chain(world: World) -> None:
    peer = running(world, leader_id(world))
    chain = [NewTask(peer.new_id(), HANDLER, QUICK)]
    for _ in range(LINKS - 1):
        chain.append(NewTask(peer.new_id(), HANDLER, QUICK, after=(chain[-1].id,)))
    last = submit_all(world, chain)[-1]
    assert world.run_until(lambda: last not in peer.machine.tasks, 5.0)


@pytest.mark.parametrize("obstacle", OBSTACLES)
def test_tasks_that_cannot_run_add_nothing_to_other_calls(
    obstacle: Callable[[World], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    world = keep_short_tasks(quiet_cluster())
    leader = running(world, leader_id(world))
    obstacle(world)
    world.run(1.0)

    calls = measure(world, monkeypatch, lambda: [run_task(world, leader.id) for _ in range(CALLS)])
    chain = measure(world, monkeypatch, lambda: run_chain(world))

    assert sum(task.state is State.READY for task in leader.machine.tasks.values()) == STUCK
    assert (calls.entries, calls.plans) == (2 * CALLS, 0)
    assert calls.appends < 2.5 * CALLS  # One for each entry, and the heartbeats.
    assert (chain.entries, chain.plans) == (LINKS + 1, 0)


def test_resumed_tasks_start_before_a_task_that_is_submitted_with_the_resumption() -> None:
    world = keep_short_tasks(quiet_cluster(1))
    peer = running(world, "a")
    commit(world, "a", Pause("queue", "default/stuck"))
    waiting = submit_tasks(world, STUCK, queue="stuck")
    peer.propose(Resume("queue", "default/stuck"), peer.now() + 10.0, ReplyRecorder())
    late = submit_tasks(world, 1, queue="stuck")
    world.run(1.0)
    assert [start.attempt.task for start in world.started_attempts] == waiting + late


def test_new_task_does_not_take_the_quota_that_an_uncommitted_result_frees() -> None:
    world = keep_short_tasks(quiet_cluster(1))
    peer = running(world, "a")
    commit(world, "a", SetNamespace("default", running=1))
    earlier = submit_tasks(world, 3)
    assert world.run_until(lambda: peer.attempts.finishing > 0, 1.0)
    late = submit_tasks(world, 1)
    world.run(1.0)
    assert [start.attempt.task for start in world.started_attempts] == earlier + late


def test_new_task_does_not_take_the_slot_that_a_task_of_another_queue_waits_for() -> None:
    world = keep_short_tasks(quiet_cluster())
    leader, full = leader_id(world), last_follower(world)
    add_handler(world, [full])
    waiting = submit_tasks(world, 20 * SLOTS, OTHER, b'{"run_s":0.05,"failures":0}', queue="other")
    for _ in range(CALLS):
        run_task(world, full)
    assert waiting[-1] in running(world, leader).machine.tasks
    assert {start.attempt.handler for start in world.started_attempts if start.peer == full} == {OTHER}
