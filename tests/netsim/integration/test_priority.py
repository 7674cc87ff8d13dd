"""Behind a crowd that wants every place, an urgent task has the next one that becomes free."""

from functools import partial

import msgspec

from quorate.consensus.peer import Peer
from quorate.netsim.world.workers import HANDLER, SLOTS, HandlerBehavior
from quorate.scheduling.model.task import NewTask, State, Task
from tests.netsim.cluster import ReplyRecorder, cluster, running, wait_for_reply

BACKLOG = 1_000
SHORT_RUNS = [msgspec.json.encode(HandlerBehavior(ms / 1000, 0)) for ms in (3, 5, 7, 11, 13, 17, 19, 23)]
"""Places become free one by one."""


def has_finished(peer: Peer, task: NewTask) -> bool:
    return task.id in peer.machine.tombstones


def all_tasks(peer: Peer) -> list[Task]:
    ended = [peer.find(task) for task in list(peer.machine.tombstones)]
    return [*peer.machine.tasks.values(), *(task for task in ended if task is not None)]


def test_a_peer_grants_nothing_between_an_urgent_task_and_its_own_attempt() -> None:
    """Waiting until it is committed, and then for a claim that is on its way, would let others go first."""
    world, asked = cluster(1, 1), ReplyRecorder()
    peer = running(world, "a")
    peer.submit([NewTask(peer.new_id(), HANDLER, SHORT_RUNS[n % 8]) for n in range(BACKLOG)], peer.now() + 10.0, asked)
    assert wait_for_reply(world, asked)
    for _ in range(30):
        assert world.run_until(lambda: peer.machine.sessions["a"].running == SLOTS, 5.0)
        urgent, asked = NewTask(peer.new_id(), HANDLER, SHORT_RUNS[0], priority=100), ReplyRecorder()
        peer.submit([urgent], peer.now() + 10.0, asked)
        world.wake("a")
        assert world.run_until(partial(has_finished, peer, urgent), 5.0)
        record = peer.find(urgent.id)
        assert record is not None
        assert record.state is State.SUCCEEDED
        assert not [one for one in all_tasks(peer) if record.ready_stamp < one.started_stamp < record.started_stamp]
    assert peer.machine.ready_count, "the crowd outlasts it"
