"""Scenarios for waits, reads and idempotency keys of tasks that have left the replicated state."""

from msgspec import json
from msgspec.structs import replace

from quorate.consensus.fsm.history.retention import purge_target
from quorate.consensus.protocol.commands import Cancel, PurgeTasks
from quorate.consensus.protocol.messages import AppendEntries, Forward, HistoryReply, HistoryRequest
from quorate.consensus.protocol.ports import PeerId
from quorate.netsim.checkers.streams import SAMPLE_EVERY
from quorate.netsim.runner.play import run_until_tombstones_deleted
from quorate.netsim.world.workers import HandlerBehavior
from quorate.scheduling.model.task import Task, TaskId
from tests.mutation.scenarios.harness import SETUP, ReplyRecorder, ScenarioCluster, require
from tests.mutation.scenarios.interceptor import MessageInterceptor, pass_through


def awaited_task_is_purged_in_snapshot() -> None:
    """End and purge a task while a peer that waits for it is cut off. The wait must end when the peer catches up."""
    cluster = ScenarioCluster(78, snapshot_entries=20, keep_entries=3)
    leader = cluster.peer(cluster.leader())
    lagging = cluster.peer(cluster.others(leader.id)[0])
    cluster.write(leader.id, SAMPLE_EVERY - 1)  # The checker `waiters_woken` then also waits for the next task.
    task = cluster.new_task(leader.id, held=True)
    cluster.replies.remove(cluster.submit(leader.id, [task]))  # The final check must not look for the task.
    cluster.run_until(lambda: task.id in lagging.machine.tasks, 5.0, "the task is replicated")
    woken: list[Task | None] = []
    lagging.wait(task.id, woken.append)
    cluster.record.purge_requested.add(task.id)
    with cluster.partition(lagging.id):
        cluster.run(2.5)  # Wait until the old connection has closed.
        leader.propose(Cancel(task.id, ""), leader.now() + 5.0, ReplyRecorder())
        cluster.write(leader.id)
        ended = leader.find(task.id)
        assert ended is not None
        leader.propose(PurgeTasks((purge_target(ended),), leader.machine.index), leader.now() + 5.0, ReplyRecorder())
        cluster.write(leader.id, 60)
        require(leader.find(task.id) is None, SETUP, "the task was not purged")
    cluster.run_until(lambda: task.id not in lagging.machine.tasks, 20.0, "the peer installs a snapshot")
    cluster.run(2.0)
    require(woken == [None], "waiter_wakeup", f"the waiter received {woken}, expected no record")
    cluster.finish()


def read_during_history_backfill() -> None:
    """Erase a peer's records of finished tasks. It must not report them as missing while it fetches them again."""
    cluster = ScenarioCluster(84, snapshot_entries=20, keep_entries=5, segment_bytes=4_096)
    leader = cluster.leader()
    reply = cluster.submit(leader, [cluster.new_task(leader)])
    cluster.run_until(reply.answered, 5.0, "the request is answered")
    cluster.run_until(lambda: cluster.ended_everywhere(reply.task), 20.0, "the task ends")
    run_until_tombstones_deleted(cluster.world)
    cluster.write(leader, 45)  # A restarted peer now begins from a snapshot that lacks the task.
    cluster.run(1.0)
    interceptor = MessageInterceptor(cluster.world)
    lost = cluster.others(cluster.leader())[0]
    interceptor.rule = lambda _source, target, message: (
        None if target == lost and isinstance(message, HistoryReply) else message
    )
    cluster.world.kill(lost)
    cluster.host(lost).history.wipe()
    cluster.world.start(lost)
    visible = _start_read(cluster, lost, reply.task)
    cluster.run(2.0)
    interceptor.rule = pass_through
    cluster.run_until(lambda: bool(visible), 10.1, "the read is answered")
    require(visible == [True], "linearizable_reads", f"a read on {lost} missed finished task {reply.task}")
    cluster.finish()


def _move_failure_to_history(cluster: ScenarioCluster) -> TaskId:
    """Fail a task, and run until every peer has a snapshot that lacks it."""
    leader = cluster.leader()
    task = replace(cluster.new_task(leader), args=json.encode(HandlerBehavior(3.0, 1)), retry=None)
    cluster.submit(leader, [task])
    cluster.run_until(lambda: cluster.ended_everywhere(task.id), 20.0, "the task fails")
    run_until_tombstones_deleted(cluster.world)
    for peer in cluster.ids:
        cluster.peer(peer).raft.compaction.request_snapshot()
    cluster.run(1.0)
    return task.id


def _retry(cluster: ScenarioCluster, task: TaskId) -> None:
    leader = cluster.peer(cluster.leader())
    reply = ReplyRecorder()
    leader.retry(task, leader.now() + 5.0, reply)
    cluster.world.wake(leader.id)
    cluster.run_until(reply.answered, 5.0, "the retry is answered")
    require(task in leader.machine.tasks, SETUP, "the task runs again")


def _start_read(cluster: ScenarioCluster, peer_id: PeerId, task: TaskId) -> list[bool]:
    """Start a linearizable read, and return a list that receives whether it has found the task."""
    visible: list[bool] = []
    peer = cluster.peer(peer_id)
    peer.read(peer.now() + 10.0, lambda index: visible.append(index is not None and peer.find(task) is not None))
    cluster.world.wake(peer_id)
    return visible


def retry_during_history_backfill() -> None:
    """Retry a failed task while a read waits for a peer's history, which then arrives before the retry does."""
    cluster = ScenarioCluster(84)
    task = _move_failure_to_history(cluster)
    lost = cluster.others(cluster.leader())[0]
    interceptor = MessageInterceptor(cluster.world)
    dropped: set[type] = {HistoryRequest}
    interceptor.rule = lambda source, target, message: (
        None if lost in (source, target) and type(message) in dropped else message
    )
    cluster.world.kill(lost)
    cluster.host(lost).history.wipe()
    cluster.world.start(lost)
    visible = _start_read(cluster, lost, task)
    cluster.run(1.5)
    dropped.add(AppendEntries)
    _retry(cluster, task)
    dropped.remove(HistoryRequest)
    cluster.run(1.5)
    dropped.clear()
    cluster.run_until(lambda: bool(visible), 10.1, "the read is answered")
    require(visible == [True], "linearizable_reads", f"a read on {lost} missed retried task {task}")
    cluster.finish()


def restart_after_retry() -> None:
    """Restart a peer whose history lacks a retried task, from an older snapshot. A read must wait for the replay."""
    cluster = ScenarioCluster(84)
    task = _move_failure_to_history(cluster)
    follower = cluster.others(cluster.leader())[0]
    last_index = cluster.peer(follower).raft.last_index
    interceptor = MessageInterceptor(cluster.world)
    # With a later entry, the follower would store that the retry is committed, and replay it at once.
    interceptor.rule = lambda _source, target, message: (
        replace(message, entries=message.entries[:1] if message.prev_index == last_index else [])
        if target == follower and isinstance(message, AppendEntries)
        else message
    )
    _retry(cluster, task)
    history = cluster.host(follower).history
    cluster.run_until(lambda: history.readable_index() > last_index, 5.0, "the row of the task is deleted")
    cluster.world.kill(follower)
    cluster.world.start(follower)
    require(cluster.find(follower, task) is None, SETUP, "the history is ahead of the state")
    interceptor.rule = lambda _source, target, message: (
        replace(message, commit=0) if target == follower and isinstance(message, AppendEntries) else message
    )
    visible = _start_read(cluster, follower, task)
    cluster.run(1.0)
    interceptor.rule = pass_through
    cluster.run_until(lambda: bool(visible), 10.1, "the read is answered")
    require(visible == [True], "linearizable_reads", f"a read on {follower} missed retried task {task}")
    cluster.finish()


def submission_with_stale_history_lookup() -> None:
    """Delay a submission until another task with the same idempotency key has finished and been archived.

    The peer that received the submission checked for duplicates before the delay. It must check again and return the
    existing task.
    """
    cluster = ScenarioCluster(86)
    interceptor = MessageInterceptor(cluster.world)
    leader = cluster.leader()
    late = cluster.others(leader)[0]
    interceptor.rule = lambda source, _target, message: (
        None if source == late and isinstance(message, Forward) and not message.reserved else message
    )
    repeated = cluster.submit(late, [cluster.new_task(late, key="k")], deadline_s=120.0)
    cluster.run(0.1)
    for peer in cluster.ids:
        cluster.workers(peer).run_s = (0.01, 0.02)
    first = cluster.submit(leader, [cluster.new_task(leader, key="k")])
    cluster.run_until(first.answered, 10.0, "the first request is answered")
    cluster.run(1.0)
    run_until_tombstones_deleted(cluster.world)
    interceptor.rule = pass_through
    cluster.run_until(repeated.answered, 60.0, "the delayed request is answered")
    require(repeated.task == first.task, "idempotency", f"one key created tasks {first.task} and {repeated.task}")
    cluster.finish()
