"""Tests that a saga finishes compensating after peers crash."""

import pytest

from quorate.netsim.world.world import World
from quorate.scheduling.model.group import NewGroup
from quorate.scheduling.model.options import Compensation
from quorate.scheduling.model.task import NewTask, TaskId, TaskOptions
from tests.netsim.cluster import ReplyRecorder, cluster, has_session, leader_id, others, running, wait_for_reply

STEPS = 3
LONG = b'{"run_s":1.0,"failures":0}'


def submit_saga(world: World, peer_id: str) -> TaskId:
    """Submit a saga whose third step fails. Each compensation takes one second."""
    peer = running(world, peer_id)
    group = peer.new_id()
    ids = [peer.new_id() for _ in range(STEPS)]
    tasks = []
    for n, task in enumerate(ids):
        args = b'{"run_s":0.05,"failures":%d}' % (99 if n == STEPS - 1 else 0)
        options = TaskOptions(group=group, stage="step", compensate=Compensation("sim.work", LONG, (task,)))
        tasks.append(NewTask(task, "sim.work", args, after=tuple(ids[n - 1 : n]) if n else (), options=options))
    reply = ReplyRecorder()
    peer.intake.groups.submit(NewGroup(group, "saga"), tasks, (), peer.now() + 10.0, reply)
    world.wake(peer_id)
    assert wait_for_reply(world, reply)
    assert reply.task == group
    return group


def phase_at(world: World, peer_id: str, group: TaskId) -> str:
    peer = world.running(peer_id)
    found = peer.machine.groups.get(group) if peer is not None else None
    return found.phase if found is not None else ""


def is_compensated(world: World, group: TaskId) -> bool:
    for peer_id in world.ids:
        peer = world.running(peer_id)
        found = peer.machine.groups.get(group) if peer is not None else None
        if found is None or (found.phase, found.outcome, found.compensated) != ("ended", "compensated", STEPS - 1):
            return False
    return True


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_compensation_completes_after_leader_crash(seed: int) -> None:
    world = cluster(seed)
    leader = leader_id(world)
    group = submit_saga(world, others(world, leader)[0])
    assert world.run_until(lambda: phase_at(world, leader, group) == "compensating", 20.0)
    world.kill(leader)
    world.run(8.0)
    world.start(leader)
    assert world.run_until(lambda: is_compensated(world, group), 60.0)


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_compensation_resumes_after_full_restart(seed: int) -> None:
    world = cluster(seed)
    group = submit_saga(world, world.ids[0])
    assert world.run_until(lambda: phase_at(world, leader_id(world), group) == "compensating", 20.0)
    for peer_id in world.ids:
        world.kill(peer_id)
    for peer_id in world.ids:
        world.start(peer_id)
    assert world.run_until(lambda: all(has_session(world, peer_id) for peer_id in world.ids), 20.0)
    assert world.run_until(lambda: is_compensated(world, group), 60.0)
