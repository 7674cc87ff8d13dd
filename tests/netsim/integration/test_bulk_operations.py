"""Tests that submissions too large to share a log entry are applied one at a time, or are rejected without effect."""

import pytest

from quorate.consensus.protocol.commands import Done, Refused
from quorate.consensus.replica import batch
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import NewTask
from tests.netsim.cluster import ReplyRecorder, cluster, leader_id, others, running, wait_for_reply

SIZE = batch.ENTRY_WORK + 1


def submit(world: World, peer_id: str, count: int) -> ReplyRecorder:
    peer, reply = running(world, peer_id), ReplyRecorder()
    peer.submit([NewTask(peer.new_id(), "sim.work", b"{}", held=True) for _ in range(count)], peer.now() + 10, reply)
    world.wake(peer_id)
    return reply


def test_leader_rejects_bulk_submissions_that_exceed_its_queue(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(batch, "MAX_BULK_WORK", 2 * SIZE)
    world = cluster(1)
    follower = others(world, leader_id(world))[0]
    bulk = [submit(world, follower, SIZE) for _ in range(3)]
    small = submit(world, follower, 1)
    assert all(wait_for_reply(world, reply) for reply in (*bulk, small))
    assert [type(reply.outcome) for reply in (*bulk, small)] == [Done, Done, Refused, Done]
    assert bulk[0].index < bulk[1].index != small.index
    world.run(6.0)  # This is longer than the delay before a resend.
    assert len(running(world, follower).machine.tasks) == 2 * SIZE + 1
