"""Tests of the side effects that commit with a task's result, when peers crash around the commit."""

import pytest

from quorate.netsim.scenario.scenario import Conditions
from quorate.netsim.world.workers import HandlerBehavior
from quorate.netsim.world.world import World
from quorate.scheduling.model.effects import Checkpoint, CustomEvent, PutValue, checksum_of
from quorate.scheduling.model.task import NewTask, State, Succeeded, TaskId
from quorate.scheduling.model.ulid import derive
from tests.netsim.cluster import (
    cluster,
    ended_everywhere,
    leader_id,
    others,
    running,
    start_peers,
    submit,
    wait_for_reply,
    workers_of,
)

RESULT = b'"with all of it"'


def start_attempt(world: World, peer: str) -> tuple[TaskId, int]:
    """Start a long-running attempt and return its task ID and fencing token."""
    for name in world.ids:
        workers_of(world, name).run_s, workers_of(world, name).failure_rate = (60.0, 61.0), 0.0
    reply = submit(world, peer)
    assert world.run_until(lambda: bool(workers_of(world, peer).running), 10.0)
    ((task, fence),) = workers_of(world, peer).running
    assert task == reply.task
    return task, fence


def end_with_effects(world: World, peer: str, task: TaskId, fence: int) -> TaskId:
    """Complete an attempt with side effects that include submitting a new task, and return the new task's ID."""
    child = derive(task, 0)
    outcome = Succeeded(
        RESULT,
        (NewTask(child, "sim.work", b"{}", held=True),),
        effects=(PutValue("default", "k", b"1"), CustomEvent("paid"), checkpoint(b"9")),
    )
    work = workers_of(world, peer)
    work.finish(work.running[task, fence], "succeeded", outcome)
    return child


def checkpoint(state: bytes) -> Checkpoint:
    return Checkpoint(state, checksum_of(state))


@pytest.mark.exhaustive
@pytest.mark.parametrize("victim", ["worker", "leader"])
def test_handler_side_effects_commit_atomically_despite_peer_crash(victim: str) -> None:
    """A peer is killed at varying times after the handler returns. Either all side effects commit or none does."""
    outcomes = set()
    for after_ms in (0, 1, 2, 4, 6, 10, 20, 40):
        world = cluster(seed=after_ms + 1)
        leader = leader_id(world)
        worker = others(world, leader)[0]
        task, fence = start_attempt(world, worker)
        child = end_with_effects(world, worker, task, fence)
        world.run(after_ms / 1000)
        world.kill(worker if victim == "worker" else leader)
        for name in world.ids:
            if world.running(name) is not None:
                workers_of(world, name).run_s = (0.1, 0.2)
        assert world.run_until(ended_everywhere(world, task), 60.0)
        peer = running(world, world.live()[0].id)
        queries = peer.machine.kv
        found, value, saved = peer.find(task), queries.value("default", "k"), queries.checkpoints(task)
        assert found is not None
        present = [b"paid" in found.timeline, peer.find(child) is not None, value is not None, saved is not None]
        assert present == [found.result == RESULT] * 4, (after_ms, present, found.result)
        outcomes.add(found.result == RESULT)
    assert True in outcomes
    assert victim == "leader" or False in outcomes, "invalid test setup: the worker never crashed before the commit"


@pytest.mark.parametrize("victim", ["worker", "leader"])
def test_crash_between_batches_neither_loses_nor_repeats_a_task(victim: str) -> None:
    world = start_peers(World(1, 3, conditions=Conditions(atomic_tasks=2)))
    leader = leader_id(world)
    worker = others(world, leader)[0]
    reply = submit(world, worker, args=HandlerBehavior(1.0, 0, stages=9).encode())
    assert wait_for_reply(world, reply)
    children = [derive(reply.task, number) for number in range(9)]
    observer = running(world, others(world, leader)[1])
    staged = observer.machine._store.staging.tasks.records
    assert world.run_until(lambda: children[2] in staged, 10.0)
    assert children[-1] not in staged
    assert not any(map(observer.find, children))
    world.kill(worker if victim == "worker" else leader)
    assert world.run_until(ended_everywhere(world, reply.task), 60.0)
    parent = observer.find(reply.task)
    assert parent is not None
    assert (parent.state, parent.attempt) == (State.SUCCEEDED, 2 if victim == "worker" else 1)
    assert all(map(observer.find, children))
    assert not staged
    assert observer.machine.last_seq == 1 + len(children)
