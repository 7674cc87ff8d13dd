"""Tests that a task group's idempotency key cannot be reused while the record of its first task is retained."""

import pytest

from quorate.consensus.fsm.tasks import groups
from quorate.consensus.protocol.commands import Done, PurgeTasks, Refused
from quorate.netsim.runner.play import run_until_tombstones_deleted
from quorate.netsim.world.world import World
from quorate.scheduling.model.group import NewGroup
from quorate.scheduling.model.task import NewTask, TaskId, TaskOptions
from tests.netsim.cluster import ReplyRecorder, cluster, ended_everywhere, leader_id, running, wait_for_reply

GROUP_EXPIRED_S = 60.0


def submit_group(world: World, peer_id: str, digest: bytes = b"1") -> tuple[ReplyRecorder, TaskId]:
    """Submit a one-task group with the idempotency key `once`, and return the reply and the proposed task ID."""
    peer = running(world, peer_id)
    group, task = peer.new_id(), peer.new_id()
    reply = ReplyRecorder()
    new = NewGroup(group, "parallel", key="once", digest=digest)
    tasks = [NewTask(task, "sim.work", b"{}", options=TaskOptions(group=group))]
    peer.intake.groups.submit(new, tasks, (), peer.now() + 10.0, reply)
    world.wake(peer_id)
    assert wait_for_reply(world, reply)
    return reply, task


def reason(reply: ReplyRecorder) -> str:
    assert isinstance(reply.outcome, Refused), reply.outcome
    return reply.outcome.reason


def test_idempotency_key_of_expired_group_is_unusable_until_its_first_task_is_purged(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(groups, "MAX_ENDED_GROUPS", 0)
    world = cluster(7)
    first, task = submit_group(world, leader_id(world))
    assert world.run_until(ended_everywhere(world, task), 30.0)
    world.run(GROUP_EXPIRED_S)
    run_until_tombstones_deleted(world)
    for peer_id in world.ids:
        assert running(world, peer_id).machine.groups.get(first.task) is None
        again, _ = submit_group(world, peer_id)
        assert reason(again) == "group_purged"
        assert isinstance(again.outcome, Refused)
        assert task in again.outcome.detail
        other, _ = submit_group(world, peer_id, b"2")
        assert reason(other) == "key_reused"
    leader = running(world, leader_id(world))
    record = leader.find(task)
    assert record is not None
    purged = ReplyRecorder()
    leader.propose(PurgeTasks(((task, record.end_seq),), leader.machine.index), leader.now() + 10.0, purged)
    world.wake(leader.id)
    assert wait_for_reply(world, purged)
    assert purged.outcome == Done([""])
    world.run(1.0)
    second, _ = submit_group(world, leader_id(world), b"2")
    assert second.task != first.task
