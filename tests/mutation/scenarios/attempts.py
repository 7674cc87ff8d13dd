"""Scenarios for attempts, leases, dependencies, idempotency keys and reads."""

from msgspec import json
from msgspec.structs import replace

from quorate.consensus.fsm.history.retention import purge_target
from quorate.consensus.protocol.commands import Cancel, MakeReady, PurgeTasks
from quorate.consensus.protocol.messages import AppendEntries, Forward, HistoryReply, HistoryRequest
from quorate.consensus.protocol.ports import PeerId
from quorate.netsim.checkers.streams import SAMPLE_EVERY
from quorate.netsim.runner.play import run_until_tombstones_deleted
from quorate.netsim.world.workers import HANDLER, HandlerBehavior
from quorate.scheduling.model.task import NewTask, Retry, State, Succeeded, Task, TaskId
from tests.mutation.patch import Patch
from tests.mutation.scenarios.harness import SETUP, ReplyRecorder, ScenarioCluster, require
from tests.mutation.scenarios.interceptor import MessageInterceptor, pass_through

LONG_RUN_S = (30.0, 31.0)


def _running(cluster: ScenarioCluster, peer: PeerId, task: TaskId) -> bool:
    found = cluster.peer(peer).machine.tasks.get(task)
    return found is not None and found.state is State.RUNNING


def result_with_stale_fencing_token() -> None:
    """Freeze a peer until its task is reassigned. Its late result must not finish the task."""
    cluster = ScenarioCluster(71)
    frozen = cluster.others(cluster.leader())[0]
    for peer in cluster.ids:
        cluster.workers(peer).run_s, cluster.workers(peer).failure_rate = (
            ((1.0, 1.1) if peer == frozen else LONG_RUN_S),
            0.0,
        )
    reply = cluster.submit(frozen, [cluster.new_task(frozen)])
    cluster.run_until(lambda: cluster.peer(frozen).attempts.held > 0, 5.0, "the attempt has started")
    cluster.world.freeze(frozen)
    cluster.run(12.0)
    cluster.world.thaw(frozen)
    cluster.run_until(lambda: bool(cluster.world.finished_attempts), 5.0, "the frozen attempt finishes")
    cluster.run(3.0)
    first = cluster.world.finished_attempts[0].fence
    task = cluster.peer(cluster.leader()).machine.tasks.get(reply.task)
    require(task is not None, "atomic_commit", f"the attempt with stale fencing token {first} finished the task")
    assert task is not None
    require(
        task.fence > first,
        "increasing_fences",
        f"the second attempt's fencing token {task.fence} is not greater than {first}",
    )
    cluster.run_until(lambda: cluster.ended_everywhere(reply.task), 60.0, "the task ends")
    cluster.finish()


def two_peers_claim_at_once() -> None:
    """Let all peers compete for the same tasks. Each task must run only once."""
    cluster = ScenarioCluster(72)
    cluster.world.network.delay_s = (0.02, 0.04)
    for peer in cluster.ids:
        cluster.workers(peer).run_s, cluster.workers(peer).failure_rate = (1.0, 1.1), 0.0
    for _ in range(10):
        leader = cluster.leader()
        cluster.submit(leader, [cluster.new_task(leader) for _ in range(20)])
        cluster.run(0.4)
    cluster.run(20.0)
    fences_by_task: dict[TaskId, set[int]] = {}
    for run in cluster.world.finished_attempts:
        fences_by_task.setdefault(run.task, set()).add(run.fence)
    twice = sorted(task for task, fences in fences_by_task.items() if len(fences) > 1)
    require(not twice, "exclusive_claim", f"{len(twice)} tasks ran twice although no peer failed")
    cluster.finish()


def task_with_two_dependencies() -> None:
    """Finish only one of a task's two dependencies. The task must keep waiting."""
    cluster = ScenarioCluster(73)
    leader = cluster.leader()
    for peer in cluster.ids:
        cluster.workers(peer).run_s, cluster.workers(peer).failure_rate = (0.01, 0.02), 0.0
    quick, slow = cluster.new_task(leader), cluster.new_task(leader, held=True)
    last = cluster.new_task(leader, after=(quick.id, slow.id))
    reply = cluster.submit(leader, [quick, slow, last])
    cluster.run_until(reply.answered, 5.0, "the request is answered")
    cluster.run(3.0)
    attempts_run = [run for run in cluster.world.finished_attempts if run.task == last.id]
    require(not attempts_run, "dependency_order", "a task ran while its dependency was held")
    both = cluster.new_task(leader)
    after = cluster.new_task(leader, after=(both.id,))
    cluster.submit(leader, [both, after])
    cluster.run_until(lambda: cluster.ended_everywhere(after.id), 20.0, "the dependent task finishes")
    cluster.finish()


def failed_dependency_is_retried() -> None:
    """Retry a failed dependency manually. The dependent must wait for it again."""
    cluster = ScenarioCluster(75)
    leader = cluster.leader()
    again = replace(cluster.new_task(leader), args=b'{"run_s": 3.0, "failures": 1}')
    other = replace(cluster.new_task(leader, held=True), args=b'{"run_s": 0.01, "failures": 0}')
    last = replace(cluster.new_task(leader, after=(again.id, other.id)), run_after_failure=True)
    cluster.submit(leader, [again, other, last])
    cluster.run_until(lambda: _has_failed(cluster, leader, again.id), 20.0, "the dependency fails")
    cluster.peer(leader).retry(again.id, cluster.peer(leader).now() + 5.0, ReplyRecorder())
    cluster.world.wake(leader)
    cluster.run_until(lambda: _running(cluster, leader, again.id), 5.0, "the retried dependency starts")
    cluster.peer(leader).propose(MakeReady(other.id), cluster.peer(leader).now() + 5.0, ReplyRecorder())
    cluster.world.wake(leader)
    cluster.run(2.0)
    early = [started for started in cluster.world.started_attempts if started.attempt.task == last.id]
    require(not early, "dependency_order", "a task ran while its dependency was being retried")
    cluster.run_until(lambda: cluster.ended_everywhere(last.id), 20.0, "the dependent task finishes")
    cluster.finish()


def _has_failed(cluster: ScenarioCluster, peer: PeerId, task: TaskId) -> bool:
    found = cluster.find(peer, task)
    return found is not None and found.state is State.FAILED


def staged_submission_is_rejected() -> None:
    """Finish a task whose handler also submits invalid tasks. The commit is atomic, so the result must not commit."""
    cluster = ScenarioCluster(74)
    worker = cluster.leader()
    for peer in cluster.ids:
        cluster.workers(peer).run_s = LONG_RUN_S
    task = cluster.new_task(worker)
    cluster.submit(worker, [task])
    cluster.run_until(
        lambda: any(_is_running_on(cluster, peer, task.id) for peer in cluster.ids), 10.0, "the attempt has started"
    )
    holder = next(peer for peer in cluster.ids if _is_running_on(cluster, peer, task.id))
    first, second = cluster.peer(holder).new_id(), cluster.peer(holder).new_id()
    cycle = tuple(
        type(task)(id=a, handler=HANDLER, args=b"{}", after=(b,)) for a, b in ((first, second), (second, first))
    )
    record = cluster.peer(holder).machine.tasks[task.id]
    del cluster.workers(holder).running[task.id, record.fence]  # Finish the attempt by hand.
    cluster.peer(holder).on_work_done(task.id, record.fence, Succeeded(b"1", staged=cycle))
    cluster.world.wake(holder)
    cluster.run(2.0)
    found = cluster.find(holder, task.id)
    succeeded = found is not None and found.state is State.SUCCEEDED
    require(not succeeded, "atomic_commit", "the task succeeded although its staged tasks were rejected")
    cluster.finish()


def _is_running_on(cluster: ScenarioCluster, peer: PeerId, task: TaskId) -> bool:
    found = cluster.peer(peer).machine.tasks.get(task)
    return found is not None and found.state is State.RUNNING and found.peer == peer


def peer_dies_during_attempt() -> None:
    """Kill a peer during an attempt. The task must run elsewhere after the session expires."""
    cluster = ScenarioCluster(75)
    gone = cluster.others(cluster.leader())[0]
    cluster.workers(gone).run_s = LONG_RUN_S
    reply = cluster.submit(gone, [cluster.new_task(gone)])
    cluster.run_until(lambda: cluster.peer(gone).attempts.held > 0, 5.0, "the attempt has started")
    cluster.world.kill(gone)
    other = cluster.others(gone)[0]
    cluster.run_until(lambda: _ended(cluster.find(other, reply.task)), 12.0, "the task finishes on another peer")
    cluster.finish()


def _ended(task: Task | None) -> bool:
    return task is not None and task.state in (State.SUCCEEDED, State.FAILED)


def automatic_retry_after_backoff() -> None:
    """Fail an attempt. The task must be retried automatically after the backoff."""
    cluster = ScenarioCluster(76)
    peer = cluster.leader()
    for item in cluster.ids:
        cluster.workers(item).run_s, cluster.workers(item).failure_rate = (0.01, 0.02), 1.0
    task = NewTask(id=cluster.peer(peer).new_id(), handler=HANDLER, args=b"{}", retry=Retry(max=3, schedule=(0.1, 0.2)))
    cluster.submit(peer, [task])
    cluster.run(0.05)
    for item in cluster.ids:
        cluster.workers(item).failure_rate = 0.0
    cluster.run_until(lambda: _ended(cluster.find(peer, task.id)), 10.0, "the second attempt finishes")
    cluster.finish()


def waiters_on_every_peer() -> None:
    """Wait for a task on every peer. Each waiter must be woken when the task finishes."""
    cluster = ScenarioCluster(77)
    leader = cluster.leader()
    task = cluster.new_task(leader)
    cluster.submit(leader, [task])
    woken: list[PeerId] = []
    for peer in cluster.ids:
        cluster.peer(peer).wait(task.id, lambda _task, peer=peer: woken.append(peer))  # type: ignore[misc]
    cluster.run_until(lambda: cluster.ended_everywhere(task.id), 20.0, "the task ends")
    cluster.run(1.0)
    require(
        sorted(woken) == list(cluster.ids),
        "waiter_wakeup",
        f"waiters were woken on {woken}, expected {list(cluster.ids)}",
    )
    cluster.finish()


def conditional_cancellation_races_with_claim() -> None:
    """Cancel tasks, on condition that they have not started, at several moments around their start."""
    cluster = ScenarioCluster(79)
    leader = cluster.peer(cluster.leader())
    for peer in cluster.ids:
        cluster.workers(peer).run_s, cluster.workers(peer).failure_rate = (2.0, 2.1), 0.0
    replies: dict[TaskId, ReplyRecorder] = {}
    for delay_s in (0.0, 0.001, 0.003, 0.01, 0.03, 0.5):
        task = cluster.new_task(leader.id, held=True)
        cluster.run_until(cluster.submit(leader.id, [task]).answered, 5.0, "the task is submitted")
        leader.propose(MakeReady(task.id, None), leader.now() + 5.0, ReplyRecorder())
        cluster.run(delay_s)
        reply = replies[task.id] = ReplyRecorder()
        leader.propose(Cancel(task.id, "", if_unstarted=True), leader.now() + 5.0, reply)
        cluster.run_until(reply.answered, 5.0, "the cancellation is answered")
    cluster.run(5.0)
    started = {start.attempt.task for start in cluster.world.started_attempts}
    for task_id, reply in replies.items():
        require(reply.done != (task_id in started), "conditional_cancellation", f"task {task_id} got {reply.outcome}")
    require(0 < len(started) < len(replies), SETUP, "the same side won every race")
    cluster.finish()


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


def lease_holder_with_slow_clock() -> None:
    """Block the session renewals of a peer whose clock runs slow.

    The peer must stop its handlers before the cluster reassigns their tasks. It still receives Raft heartbeats, so it
    has only its own clock to tell that the session has expired. The scenario is repeated with several network delays
    and with the block starting at different times.
    """
    for link_s in (0.001, 0.1):
        for since_s in (0.0, 0.3, 0.6):
            _check_lease_safety(link_s, since_s)


def _check_lease_safety(link_s: float, since_s: float) -> None:
    cluster = ScenarioCluster(4)
    cluster.world.network.delay_s = (link_s / 2, link_s)
    slow = cluster.others(cluster.leader())[0]
    cluster.host(slow).clock.set_rate(0.96)
    work = cluster.workers(slow)
    work.run_s = (60.0, 61.0)
    reply = cluster.submit(slow, [cluster.new_task(slow)])
    cluster.run_until(lambda: cluster.peer(slow).attempts.held > 0, 10.0, "the attempt has started")
    cluster.run(since_s)
    losses_before = work.lease_losses
    cluster.world.network.delay_s = (0.0001, 0.001)
    elsewhere = cluster.peer(cluster.others(slow)[0])

    def is_reassigned() -> bool:
        task = elsewhere.machine.tasks.get(reply.task)
        return task is None or task.peer != slow or task.state is not State.RUNNING

    first, second = cluster.others(slow)
    with cluster.world.fault("stall", slow, to=(first,)), cluster.world.fault("stall", slow, to=(second,)):
        cluster.run_until(
            lambda: work.lease_losses > losses_before or is_reassigned(),
            20.0,
            "the holder or the cluster expires the session",
        )
        early = is_reassigned()
        require(not early, "lease_safety", "the task was reassigned while its holder considered the session valid")
        cluster.run_until(is_reassigned, 20.0, "the task is reassigned")


def leader_wall_clock_jumps() -> None:
    """Move the leader's wall clock an hour forward. No session or attempt may expire."""
    cluster = ScenarioCluster(78)
    for peer in cluster.ids:
        cluster.workers(peer).run_s, cluster.workers(peer).failure_rate = (12.0, 13.0), 0.0
    replies = [cluster.submit(peer, [cluster.new_task(peer)]) for peer in cluster.ids]
    cluster.run_until(
        lambda: sum(cluster.peer(p).attempts.held for p in cluster.ids) == 3, 5.0, "all attempts have started"
    )
    cluster.host(cluster.leader()).clock.wall_offset_ms += 3_600_000
    cluster.run(3.0)
    # The first leader gave up leadership before writing a log entry with the wrong time. Repeat the clock jump on a
    # leader that cannot transfer its leadership.
    leader = cluster.peer(cluster.leader())
    with Patch() as patch:
        patch.setattr(leader.leader.transfer_policy, "candidates", list)
        cluster.host(leader.id).clock.wall_offset_ms += 3_600_000
        cluster.run(3.0)
    for item in replies:
        cluster.run_until(lambda item=item: cluster.ended_everywhere(item.task), 40.0, "the task ends")  # type: ignore[misc]
    attempts = [run.attempt for run in cluster.world.finished_attempts]
    lost = [peer for peer in cluster.ids if cluster.workers(peer).lease_losses]
    require(
        attempts == [1, 1, 1] and not lost,
        "monotonic_leases",
        f"the clock jump expired leases: attempts {attempts}, sessions lost on {lost}",
    )
    cluster.finish()


def read_on_partitioned_leader() -> None:
    """Read from a partitioned leader. It must not serve a linearizable read."""
    _check_partitioned_read(79, leader=True)


def read_on_partitioned_follower() -> None:
    """Read from a partitioned follower. It must not serve a linearizable read."""
    _check_partitioned_read(80, leader=False)


def _check_partitioned_read(seed: int, *, leader: bool) -> None:
    cluster = ScenarioCluster(seed)
    isolated = cluster.leader() if leader else cluster.others(cluster.leader())[0]
    with cluster.partition(isolated):
        seen = cluster.read(isolated, 0.5)
        cluster.run(0.6)
        require(seen == [None], "linearizable_reads", f"partitioned peer {isolated} returned read index {seen}")
        cluster.run(2.0)
        written = cluster.write(cluster.leader())[-1]
        seen = cluster.read(isolated, 1.0)
        cluster.run(1.1)
        stale = seen != [None] and cluster.find(isolated, written) is None
        require(not stale, "linearizable_reads", f"a read on {isolated} missed acknowledged task {written}")
    cluster.finish()


def read_on_lagging_replica() -> None:
    """Read from a lagging replica. It must wait until it has applied the read index."""
    cluster = ScenarioCluster(81)
    slow = cluster.others(cluster.leader())[0]
    cluster.host(slow).disk.flush_s = (1.0, 1.0)
    written = cluster.write(cluster.leader())[-1]
    require(cluster.find(slow, written) is None, "directed", "the replica does not lag")
    visible: list[bool] = []
    cluster.peer(slow).read(
        cluster.peer(slow).now() + 9.0, lambda _index: visible.append(cluster.find(slow, written) is not None)
    )
    cluster.world.wake(slow)
    cluster.run_until(lambda: bool(visible), 9.1, "the read is answered")
    require(visible == [True], "linearizable_reads", f"a read on {slow} missed acknowledged task {written}")
    cluster.host(slow).disk.flush_s = (0.0002, 0.001)
    cluster.finish()


def read_on_new_leader() -> None:
    """Read from a new leader. It must wait until it has committed an entry of its own term."""
    cluster = ScenarioCluster(82)
    interceptor = MessageInterceptor(cluster.world)
    leader = cluster.leader()
    successor, other = cluster.others(leader)
    commit = cluster.peer(successor).raft.commit_index
    interceptor.rule = lambda source, target, message: (
        replace(message, commit=min(message.commit, commit))
        if isinstance(message, AppendEntries) and source == leader and target == successor
        else message
    )
    cluster.peer(other).raft.stand_down()
    written = cluster.write(leader, 3)[-1]
    cluster.world.kill(leader)
    cluster.run_until(lambda: cluster.peer(successor).raft.role == "leader", 10.0, "the successor is elected")
    cluster.host(successor).disk.flush_s = (0.2, 0.3)
    visible: list[bool] = []
    peer = cluster.peer(successor)
    peer.read(peer.now() + 5.0, lambda index: visible.append(index is None or peer.find(written) is not None))
    cluster.world.wake(successor)
    cluster.run_until(lambda: bool(visible), 6.0, "the read is answered")
    require(visible == [True], "linearizable_reads", f"a read on {successor} missed acknowledged task {written}")
    cluster.host(successor).disk.flush_s = (0.0002, 0.001)
    interceptor.rule = pass_through
    cluster.world.kill(other)
    cluster.finish()


def staleness_of_partitioned_peer() -> None:
    """Partition a follower. It must report the time since its last contact with the leader."""
    cluster = ScenarioCluster(83)
    isolated = cluster.others(cluster.leader())[0]
    with cluster.partition(isolated):
        cluster.run(7.0)
        age = cluster.peer(isolated).status().stale_s
        require(age >= 6.5, "reported_staleness", f"the peer reports {age:.1f} s of staleness after a partition of 7 s")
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


def repeated_idempotency_key() -> None:
    """Resubmit a task with its idempotency key on every peer, both before and after the task finishes.

    Every resubmission must return the original task.
    """
    cluster = ScenarioCluster(85)
    first = cluster.submit("a", [cluster.new_task("a", key="k")])
    cluster.run_until(first.answered, 10.0, "the first request is answered")
    for pause_s in (0.0, 5.0, 40.0):
        cluster.run(pause_s)
        for peer in cluster.ids:
            again = cluster.submit(peer, [cluster.new_task(peer, key="k")])
            cluster.run_until(again.answered, 10.0, "the repeated request is answered")
            require(again.task == first.task, "idempotency", f"one key created tasks {first.task} and {again.task}")
    other = cluster.new_task("b", key="k")
    other = type(other)(id=other.id, handler=other.handler, args=b"{}", key="k", digest=b"e" * 16)
    reply = ReplyRecorder()
    cluster.peer("b").submit([other], cluster.peer("b").now() + 5.0, reply)
    cluster.world.wake("b")
    cluster.run_until(reply.answered, 6.0, "the request is answered")
    require(reply.rejected, "idempotency", "the key of a finished task was accepted with a different body")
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


def claim_follows_submission() -> None:
    """Submit to an idle cluster. The task must already be running when the submission is acknowledged."""
    cluster = ScenarioCluster(87)
    for peer in cluster.ids:
        reply = cluster.submit(peer, [cluster.new_task(peer)])
        cluster.run_until(reply.answered, 5.0, "the request is answered")
        task = cluster.find(peer, reply.task)
        require(task is not None and task.attempt == 1, "immediate_start", f"{peer} replied before the claim")
        cluster.run(2.0)
    cluster.finish()
