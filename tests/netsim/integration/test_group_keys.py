"""The key of a group makes one group while history knows its first task, however soon the group is forgotten."""

import pytest

from quorate.consensus.fsm.tasks import groups
from quorate.consensus.protocol.commands import Done, PurgeTasks, Refused
from quorate.netsim.world.world import World
from quorate.scheduling.model.group import NewGroup
from quorate.scheduling.model.task import NewTask, TaskId, TaskOptions
from tests.netsim.cluster import ReplyRecorder, cluster, ended_everywhere, leader_id, running, wait_for_reply

TOMBSTONES_EXPIRED_S = 60.0


def submit_group(world: World, at: str, digest: bytes = b"1") -> tuple[ReplyRecorder, TaskId]:
    """A group of one task, under the key `once`; and the id that its task would have."""
    peer = running(world, at)
    group, task = peer.new_id(), peer.new_id()
    asked = ReplyRecorder()
    new = NewGroup(group, "parallel", key="once", digest=digest)
    tasks = [NewTask(task, "sim.work", b"{}", options=TaskOptions(group=group))]
    peer.groups.submit(new, tasks, (), peer.now() + 10.0, asked)
    world.wake(at)
    assert wait_for_reply(world, asked)
    return asked, task


def reason(asked: ReplyRecorder) -> str:
    assert isinstance(asked.outcome, Refused), asked.outcome
    return asked.outcome.reason


def test_a_key_of_a_forgotten_group_is_refused_by_every_peer_until_its_first_task_is_forgotten(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(groups, "MAX_ENDED_GROUPS", 0)
    world = cluster(7)
    first, task = submit_group(world, leader_id(world))
    assert world.run_until(ended_everywhere(world, task), 30.0)
    world.run(TOMBSTONES_EXPIRED_S)
    for at in world.ids:
        assert running(world, at).machine.groups.get(first.task) is None
        again, _ = submit_group(world, at)
        assert reason(again) == "group_forgotten"
        assert isinstance(again.outcome, Refused)
        assert task in again.outcome.detail
        other, _ = submit_group(world, at, b"2")
        assert reason(other) == "key_reused"
    leader = running(world, leader_id(world))
    record = leader.find(task)
    assert record is not None
    forgotten = ReplyRecorder()
    leader.propose(PurgeTasks(((task, record.end_seq),), leader.machine.index), leader.now() + 10.0, forgotten)
    world.wake(leader.id)
    assert wait_for_reply(world, forgotten)
    assert forgotten.outcome == Done([""])
    world.run(1.0)
    second, _ = submit_group(world, leader_id(world), b"2")
    assert second.task != first.task
