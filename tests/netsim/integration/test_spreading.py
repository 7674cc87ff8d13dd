"""Tests that the default strategy spreads tasks over the peers, and that doing so adds no commits or long waits."""

from collections import Counter

import pytest
from msgspec.structs import replace

from quorate.consensus.protocol.commands import Pause, Resume, SetSchedule
from quorate.netsim.scenario.scenario import Conditions
from quorate.netsim.world.workers import HANDLER, SimWorkers
from quorate.netsim.world.world import World
from quorate.scheduling.cron.schedule import ScheduleSpec
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.model.options import Constraint
from quorate.scheduling.model.task import NewTask, TaskId, TaskOptions
from tests.netsim.cluster import (
    ReplyRecorder,
    cluster,
    commit,
    leader_id,
    others,
    running,
    start_peers,
    submit,
    submit_tasks,
    wait_for_reply,
)

pytestmark = pytest.mark.exhaustive

QUICK = b'{"run_s":0.001,"failures":0}'
FOUR_SECONDS = b'{"run_s":4.0,"failures":0}'
WAN_S = 0.06


def starts(world: World) -> Counter[str]:
    return Counter(start.peer for start in world.started_attempts)


def run_task(world: World, via: str) -> float:
    """Submit a quick task, wait for its result and return the virtual seconds that this took."""
    began, reply = world.now, submit(world, via, args=QUICK)
    assert wait_for_reply(world, reply)
    ended: list[float] = []
    running(world, via).wait(reply.task, lambda _task: ended.append(world.now))
    assert world.run_until(lambda: bool(ended), 10.0)
    return ended[0] - began


def submit_batch(world: World, via: str, count: int, args: bytes, handler: str = HANDLER) -> None:
    tasks = [NewTask(running(world, via).new_id(), handler, args) for _ in range(count)]
    assert wait_for_reply(world, submit_tasks(world, via, tasks))


def start(world: World) -> World:
    start_peers(world)
    world.run(3.0)
    return world


@pytest.mark.parametrize("via", "abc")
def test_sequential_tasks_spread_evenly_with_two_commits_each(via: str) -> None:
    world = cluster()
    world.run(0.2)
    machine = running(world, via).machine
    first_index = machine.index
    for _ in range(30):
        run_task(world, via)
    assert starts(world) == {"a": 10, "b": 10, "c": 10}
    assert machine.index - first_index == 2 * 30


def keep_short_tasks(world: World) -> World:
    """Make every peer regard up to 32 tasks as short."""
    for peer in world.ids:
        workers = running(world, peer).ports.work
        assert isinstance(workers, SimWorkers)
        workers.short_slots = 32
    return world


@pytest.mark.parametrize("via", "abc")
def test_short_tasks_run_where_they_were_accepted(via: str) -> None:
    world = keep_short_tasks(cluster())
    world.run(0.2)
    for _ in range(9):
        run_task(world, via)
    assert starts(world) == {via: 9}


@pytest.mark.parametrize("batch", [1, 3, 12])
def test_burst_of_a_short_handler_spreads(batch: int) -> None:
    world = keep_short_tasks(cluster())
    world.run(0.2)
    for _ in range(12 // batch):
        submit_batch(world, "a", batch, FOUR_SECONDS)
    world.run(0.5)
    assert starts(world) == {"a": 4, "b": 4, "c": 4}


def test_shared_request_of_waiting_callers_stays_on_its_peer() -> None:
    world = keep_short_tasks(cluster())
    world.run(0.2)
    peer = running(world, "a")
    tasks = [NewTask(peer.new_id(), HANDLER, QUICK) for _ in range(4)]
    peer.submit(tasks, peer.now() + 10.0, ReplyRecorder(), is_awaited=True)
    world.wake("a")
    world.run(0.5)
    assert starts(world) == {"a": 4}


def test_short_task_obeys_placement_and_pauses() -> None:
    world = keep_short_tasks(cluster())
    run_until_started(world, chain_of(world, 1, options=TaskOptions(prefer=(Constraint("peer", "in", ("c",)),))))
    assert starts(world) == {"c": 1}
    commit(world, "a", Pause("peer", "a"))
    assert run_until_started(world, chain_of(world, 1), 2) == 1
    assert "a" not in starts(world)


@pytest.mark.parametrize("vias", ["aaaaaaaaaaaa", "abcabcabcabc", "bbbbbcccccaa"])
def test_concurrent_tasks_spread_evenly(vias: str) -> None:
    world = cluster()
    for via in vias:
        submit(world, via, args=FOUR_SECONDS)
        world.run(0.1)
    assert starts(world) == {"a": 4, "b": 4, "c": 4}


def test_submissions_that_are_in_flight_together_spread_evenly() -> None:
    world = cluster()
    world.run(0.2)
    for _ in range(12):
        submit(world, "a", args=FOUR_SECONDS)
    world.run(0.5)
    assert starts(world) == {"a": 4, "b": 4, "c": 4}


def test_new_tasks_go_to_the_least_loaded_peer() -> None:
    world = cluster()
    commit(world, "a", Pause("peer", "c"))
    submit_batch(world, "a", 8, FOUR_SECONDS)
    world.run(0.1)
    assert starts(world) == {"a": 4, "b": 4}
    commit(world, "a", Resume("peer", "c"))
    submit_batch(world, "a", 4, FOUR_SECONDS)
    world.run(0.1)
    assert starts(world) == {"a": 4, "b": 4, "c": 4}


def chain_of(world: World, length: int, args: bytes = QUICK, options: TaskOptions | None = None) -> list[NewTask]:
    ids = [running(world, "a").new_id() for _ in range(length)]
    return [NewTask(task, HANDLER, args, after=tuple(ids[:n][-1:]), options=options) for n, task in enumerate(ids)]


def run_until_started(world: World, tasks: list[NewTask], count: int = 0) -> int:
    """Submit tasks and wait until they, or `count` attempts, have started. Return how many did so with no delay.

    Such a task was claimed in the log entry that made it ready.
    """
    peer = running(world, "a")
    submit_tasks(world, "a", tasks)
    assert world.run_until(lambda: len(world.started_attempts) == (count or len(tasks)), 30.0)
    world.run(0.1)
    records = [peer.find(attempt.attempt.task) for attempt in world.started_attempts]
    return sum(record is not None and record.started_stamp == record.ready_stamp for record in records)


@pytest.mark.parametrize("options", [None, TaskOptions(total_timeout_ms=60_000)])
def test_each_link_of_a_chain_is_claimed_in_the_entry_that_unblocks_it(options: TaskOptions | None) -> None:
    world = cluster()
    assert run_until_started(world, chain_of(world, 20, options=options)) >= 19
    assert starts(world)[leader_id(world)] >= 19


def test_child_tasks_are_claimed_in_the_entry_that_submits_them() -> None:
    world = cluster()
    assert run_until_started(world, chain_of(world, 1, b'{"run_s":0.001,"failures":0,"stages":3}'), 4) == 4
    assert {attempt.peer for attempt in world.started_attempts[1:]} == set(world.ids)


def test_concurrent_chains_spread_evenly() -> None:
    world = cluster()
    run_until_started(world, [task for _ in range(6) for task in chain_of(world, 5, b'{"run_s":0.5,"failures":0}')])
    assert max(starts(world).values()) <= 12


@pytest.mark.parametrize("width", [3, 12])
def test_dependents_of_one_task_spread_evenly(width: int) -> None:
    world = cluster()
    [root] = chain_of(world, 1)
    dependents = [replace(chain_of(world, 1, FOUR_SECONDS)[0], after=(root.id,)) for _ in range(width)]
    run_until_started(world, [root, *dependents])
    assert Counter(attempt.peer for attempt in world.started_attempts[1:]) == dict.fromkeys("abc", width // 3)


def test_chain_avoids_a_paused_leader() -> None:
    world = cluster()
    commit(world, "a", Pause("peer", leader_id(world)))
    assert run_until_started(world, chain_of(world, 10)) == 10
    assert leader_id(world) not in starts(world)


def test_chain_runs_on_its_preferred_peer() -> None:
    world = cluster()
    follower = others(world, leader_id(world))[0]
    options = TaskOptions(prefer=(Constraint("peer", "in", (follower,)),))
    run_until_started(world, chain_of(world, 10, options=options))
    assert starts(world) == {follower: 10}


def test_batch_spreads_evenly() -> None:
    world = cluster()
    world.run(0.2)
    submit_batch(world, "b", 12, FOUR_SECONDS)
    world.run(0.5)
    assert starts(world) == {"a": 4, "b": 4, "c": 4}


def test_staged_tasks_spread_evenly() -> None:
    world = cluster()
    submit(world, "a", args=b'{"run_s":0.1,"failures":0,"stages":12}')
    world.run(1.0)
    assert Counter(start.peer for start in world.started_attempts[1:]) == {"a": 4, "b": 4, "c": 4}


def test_tasks_of_schedules_spread_evenly() -> None:
    world = cluster()
    spec = ScheduleSpec("every 1h", "UTC", NewTask(TaskId(""), HANDLER, FOUR_SECONDS))
    due_ms = running(world, "a").wall_ms() + 2_000
    for number in range(12):
        commit(world, "a", SetSchedule("default", f"report-{number}", spec, due_ms))
    assert world.run_until(lambda: len(world.started_attempts) == 12, 5.0)
    assert starts(world) == {"a": 4, "b": 4, "c": 4}


def test_only_the_first_task_waits_for_a_frozen_peer() -> None:
    world = cluster()
    leader = leader_id(world)
    world.run(0.2)
    world.freeze(others(world, leader)[0])
    latencies = sorted(run_task(world, leader) for _ in range(30))
    assert latencies[-2] < 0.05 < latencies[-1] < 0.5


@pytest.mark.parametrize("fault", ["kill", "restart", "drain"])
def test_unavailable_peer_does_not_delay_tasks(fault: str) -> None:
    world = cluster()
    leader = leader_id(world)
    absent = others(world, leader)[0]
    if fault == "drain":
        commit(world, leader, Pause("peer", absent, drain_ms=0))
    else:
        world.kill(absent)
    if fault == "restart":
        world.start(absent)
    assert max(run_task(world, leader) for _ in range(12)) < 0.5
    assert not any(task.peer_failures for task in running(world, leader).machine.tasks.values())


def test_distant_peer_adds_no_round_trips() -> None:
    regions = {"east": ("a", "b"), "west": ("c",)}
    conditions = Conditions(
        regions=regions, region_delay_s={"east-west": WAN_S}, leader_regions=("east",), leader_min_tenure_s=1.0
    )
    world = start(World(1, conditions=conditions))
    assert world.run_until(lambda: world.leader() is not None and leader_id(world) != "c", 30.0)
    world.run(3.0)
    assert max(run_task(world, via) for via in "aaaaaabbbbbb") < WAN_S
    assert starts(world) == {"a": 6, "b": 6}
    submit_batch(world, "a", 24, FOUR_SECONDS)
    world.run(1.0)
    assert starts(world)["c"] == 8, "the distant peer takes the tasks for which the others have no worker"


def test_nearby_peer_in_another_region_gets_its_share() -> None:
    world = start(World(1, conditions=Conditions(regions={"east": ("a", "b"), "west": ("c",)})))
    for _ in range(12):
        run_task(world, "a")
    assert starts(world) == {"a": 4, "b": 4, "c": 4}


ASYNC_HANDLER, THREADS, ASYNC_SLOTS = "builtin.noop", 4, 1_000


def async_cluster(monkeypatch: pytest.MonkeyPatch, peers: int) -> World:
    """Start peers whose workers have separate limits for sync and async handlers."""

    def slots_for(workers: SimWorkers, handler: str) -> int:
        running_async = sum(attempt.handler == ASYNC_HANDLER for attempt in workers.running.values())
        if handler == ASYNC_HANDLER:
            return ASYNC_SLOTS + len(workers.running) - running_async
        return THREADS + running_async

    monkeypatch.setattr(SimWorkers, "slots_for", slots_for)
    world = World(1, peers)
    declared = (Declaration(ASYNC_HANDLER, is_async=True),)
    world.info = replace(
        world.info, slots=THREADS + ASYNC_SLOTS, threads=THREADS, async_slots=ASYNC_SLOTS, declared=declared
    )
    return start(world)


def started_by_handler(world: World) -> Counter[str]:
    return Counter(start.attempt.handler for start in world.started_attempts)


@pytest.mark.parametrize("first", [HANDLER, ASYNC_HANDLER])
def test_backlog_of_one_kind_of_handler_does_not_delay_the_other(monkeypatch: pytest.MonkeyPatch, first: str) -> None:
    world = async_cluster(monkeypatch, 1)
    for handler in (first, ASYNC_HANDLER if first == HANDLER else HANDLER):
        submit_batch(world, "a", 1_200, FOUR_SECONDS, handler)
    world.run(0.05)
    assert started_by_handler(world) == {HANDLER: THREADS, ASYNC_HANDLER: ASYNC_SLOTS}


def test_async_attempts_do_not_count_as_load_for_sync_tasks(monkeypatch: pytest.MonkeyPatch) -> None:
    world = async_cluster(monkeypatch, 3)
    for peer in "bc":
        commit(world, "a", Pause("peer", peer))
    submit_batch(world, "a", 300, FOUR_SECONDS, ASYNC_HANDLER)
    for peer in "bc":
        commit(world, "a", Resume("peer", peer))
    submit_batch(world, "a", 6, FOUR_SECONDS)
    world.run(0.05)
    assert starts(world) == {"a": 302, "b": 2, "c": 2}


def test_sync_backlog_is_not_left_to_peers_that_have_only_async_slots_free(monkeypatch: pytest.MonkeyPatch) -> None:
    world = async_cluster(monkeypatch, 3)
    commit(world, "a", Pause("peer", "c"))
    submit_batch(world, "a", 2 * THREADS + THREADS, FOUR_SECONDS)
    world.run(0.02)
    commit(world, "a", Resume("peer", "c"))
    world.run(0.02)
    assert starts(world) == dict.fromkeys("abc", THREADS)


def test_attempts_of_a_failed_peer_are_requeued_even_if_it_held_over_a_thousand(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = async_cluster(monkeypatch, 3)
    for peer in "bc":
        commit(world, "a", Pause("peer", peer))
    for handler, count in ((ASYNC_HANDLER, ASYNC_SLOTS), (HANDLER, THREADS)):
        submit_batch(world, "a", count, b'{"run_s":60.0,"failures":0}', handler)
    world.run(0.1)
    assert starts(world) == {"a": ASYNC_SLOTS + THREADS}
    world.kill("a")
    assert world.run_until(lambda: running(world, "b").machine.ready_count == ASYNC_SLOTS + THREADS, 10.0)
