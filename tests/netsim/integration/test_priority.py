"""Tests that a high-priority task gets the next free slot despite a large backlog, which still advances."""

from functools import partial

import msgspec

from quorate.consensus.peer import Peer
from quorate.netsim.world.workers import HANDLER, SLOTS, HandlerBehavior
from quorate.scheduling.model.task import NewTask, State, Task
from quorate.scheduling.policy.priority import PROMOTION_AGE_MS
from tests.netsim.cluster import ReplyRecorder, cluster, running, submit_tasks, wait_for_reply

BACKLOG = 1_000
SHORT_RUNS = [msgspec.json.encode(HandlerBehavior(ms / 1000, 0)) for ms in (3, 5, 7, 11, 13, 17, 19, 23)]
"""Task arguments with different run times, so that worker slots become free one at a time."""


def has_finished(peer: Peer, task: NewTask) -> bool:
    return task.id in peer.machine.tombstones


def all_tasks(peer: Peer) -> list[Task]:
    ended = [peer.find(task) for task in list(peer.machine.tombstones)]
    return [*peer.machine.tasks.values(), *(task for task in ended if task is not None)]


def test_no_task_overtakes_urgent_task() -> None:
    world, reply = cluster(1, 1), ReplyRecorder()
    peer = running(world, "a")
    peer.submit([NewTask(peer.new_id(), HANDLER, SHORT_RUNS[n % 8]) for n in range(BACKLOG)], peer.now() + 10.0, reply)
    assert wait_for_reply(world, reply)
    for _ in range(30):
        assert world.run_until(lambda: peer.machine.sessions["a"].running == SLOTS, 5.0)
        urgent, reply = NewTask(peer.new_id(), HANDLER, SHORT_RUNS[0], priority=100), ReplyRecorder()
        peer.submit([urgent], peer.now() + 10.0, reply)
        world.wake("a")
        assert world.run_until(partial(has_finished, peer, urgent), 5.0)
        record = peer.find(urgent.id)
        assert record is not None
        assert record.state is State.SUCCEEDED
        assert not [
            other for other in all_tasks(peer) if record.ready_stamp < other.started_stamp < record.started_stamp
        ]
    assert peer.machine.ready_count, "invalid test setup: the backlog ran out"


def test_stream_of_urgent_tasks_leaves_a_share_to_an_old_backlog() -> None:
    world, args = cluster(1, 1), HandlerBehavior(0.4, 0).encode()
    peer = running(world, "a")
    backlog = [NewTask(peer.new_id(), HANDLER, args, priority=-100) for _ in range(200)]
    submit_tasks(world, "a", backlog)
    world.run(PROMOTION_AGE_MS / 1000)
    skipped = len(world.started_attempts) + SLOTS
    for _ in range(300):
        submit_tasks(world, "a", [NewTask(peer.new_id(), HANDLER, args, priority=1)])
        world.run(0.025)
    started = {start.attempt.task for start in world.started_attempts[skipped:]}
    assert 0.05 < sum(task.id in started for task in backlog) / len(started) < 0.15
