"""Scenarios for fairness, resources, checkpoints, task configs and key-value versions."""

from collections.abc import Sequence

from msgspec.structs import replace

from quorate.consensus.protocol.commands import ChangeValue, Command, DeleteSchedule, MakeReady, PutConfig, SetSchedule
from quorate.consensus.protocol.events import TaskEvent
from quorate.consensus.replica.reactor import IndexedEvent
from quorate.netsim.checkers.claims import MAX_ROUNDS
from quorate.netsim.scenario.operations import WorkflowParams
from quorate.netsim.scenario.scenario import Conditions, Operation, Scenario
from quorate.netsim.world.workers import HANDLER
from quorate.scheduling.cron.schedule import ScheduleSpec
from quorate.scheduling.model.configs import TaskConfig
from quorate.scheduling.model.effects import DeleteValue, PutValue
from quorate.scheduling.model.options import Constraint, PrecomputedRecovery, TaskOptions, Throttle
from quorate.scheduling.model.task import NewTask, State, TaskId
from tests.mutation.scenarios.harness import SETUP, ReplyRecorder, ScenarioCluster, play_or_raise, require
from tests.netsim.checkers.rounds import LoggedTaskEvent, rounds_waited

NAMESPACES, TASKS_PER_NAMESPACE = 30, 15
MIN_BACKLOG = 200
"""The minimum number of backlog tasks that a later task must overtake for the scheduling to count as fair."""
FLOOD_TASKS, PROBE_TASKS = 1_400, 40


def late_namespace_behind_backlog() -> None:
    """Submit one task after many namespaces have a backlog. It must not wait for the backlog to drain."""
    cluster = ScenarioCluster(121)
    leader = cluster.leader()
    for peer in cluster.ids:
        cluster.workers(peer).run_s, cluster.workers(peer).failure_rate = (0.02, 0.1), 0.0
    names = [f"a-{n:02}" for n in range(NAMESPACES)]
    backlog = [replace(cluster.new_task(leader), namespace=name) for name in names for _ in range(TASKS_PER_NAMESPACE)]
    late_task = replace(cluster.new_task(leader), namespace="z")
    cluster.submit(leader, backlog)
    cluster.run(0.1)
    cluster.submit(leader, [late_task])
    cluster.run_until(lambda: cluster.ended_everywhere(late_task.id), 60.0, "the late task finishes")
    left = sum(cluster.peer(leader).machine.live_in(name) for name in names)
    require(left > MIN_BACKLOG, "no_starvation", f"the late task waited until only {left} backlog tasks were left")
    cluster.finish()


def urgent_stream_meets_old_backlog() -> None:
    """Submit more urgent tasks than the workers can run, one at a time, while a backlog waits. Both must advance."""
    cluster = ScenarioCluster(131)
    leader = cluster.leader()
    for peer in cluster.ids:
        cluster.workers(peer).run_s, cluster.workers(peer).failure_rate = (0.3, 0.5), 0.0
    backlog = [replace(cluster.new_task(leader), priority=-100) for _ in range(FLOOD_TASKS // 2)]
    cluster.submit(leader, backlog)
    cluster.run(4.0)
    for _ in range(FLOOD_TASKS // 2):
        cluster.submit(leader, [replace(cluster.new_task(leader), priority=1)])
        cluster.run(0.01)
    cluster.run_until(lambda: not cluster.peer(leader).machine.tasks, 120.0, "all tasks finish")
    cluster.finish()


def claims_race_with_expiry() -> None:
    """Submit tasks that expire at about the time at which their claims reach the leader."""
    cluster = ScenarioCluster(132)
    leader = cluster.leader()
    for expires_ms in range(1, 40):
        cluster.submit(leader, [replace(cluster.new_task(leader), options=TaskOptions(expires_in_ms=expires_ms))])
        cluster.run(0.1)
    cluster.finish()


_FORCED = WorkflowParams(
    actions=("deadlock", "sleep", "hang"), is_saga=True, throttle="shared", stop="force", stop_s=0.5, stop_at=2
)
SHARED_THROTTLE = Scenario(
    name="workflows share a throttle",
    seconds=4.0,
    conditions=Conditions(workflows=True, workflows_only=True),
    operations=tuple([Operation(at=2.0, do="run_workflow", key=key, params=_FORCED) for key in ("first", "second")]),
)


def workflows_share_a_throttle() -> None:
    """Each workflow calls a child with its own key, sleeps, and is cancelled by force while a child saga runs."""
    play_or_raise(SHARED_THROTTLE)


OWN_THROTTLE = Scenario(
    name="a workflow calls a child with its own throttle",
    seconds=4.0,
    conditions=Conditions(workflows=True),
    operations=(
        Operation(
            at=2.0, do="run_workflow", key="holder", params=WorkflowParams(actions=("deadlock",), throttle="web")
        ),
    ),
)


def workflow_needs_its_own_throttle() -> None:
    """No deploy has declared the throttle, so the child must fail instead of starting beyond the limit."""
    play_or_raise(OWN_THROTTLE)


SIGNALLED_CHILDREN = Scenario(
    name="a workflow signals its children",
    seconds=4.0,
    conditions=Conditions(workflows=True, workflows_only=True, unknown_write_share=0.4),
    operations=(Operation(at=2.0, do="run_workflow", key="sender", params=WorkflowParams(actions=("send",) * 10)),),
)


def workflow_signals_its_children() -> None:
    """Many of the writes with a signal are resent, and the last signal to each child races with its end."""
    play_or_raise(SIGNALLED_CHILDREN)


def throttled_tasks_with_idle_workers() -> None:
    """Submit tasks that share a concurrency limit of one while every peer has free worker slots."""
    cluster = ScenarioCluster(122)
    leader = cluster.leader()
    for peer in cluster.ids:
        cluster.workers(peer).run_s, cluster.workers(peer).failure_rate = (0.2, 0.3), 0.0
    options = TaskOptions(throttle=Throttle("shared", running=1))
    tasks = [replace(cluster.new_task(leader), options=options) for _ in range(6)]
    for task in tasks:
        cluster.submit(leader, [task])
        cluster.run(0.02)
    cluster.run_until(lambda: all(cluster.ended_everywhere(task.id) for task in tasks), 30.0, "the tasks finish")
    cluster.finish()


def single_tasks_during_flood() -> None:
    """Submit single tasks while another namespace saturates the workers.

    Each task must start within two scheduling rounds. In one round, every peer with a free worker slot claims tasks.
    """
    cluster = ScenarioCluster(123)
    leader = cluster.leader()
    for peer in cluster.ids:
        cluster.workers(peer).run_s, cluster.workers(peer).failure_rate = (0.01, 0.01), 0.0
    flood_events, probe_events = list[LoggedTaskEvent](), list[LoggedTaskEvent]()

    def record(events: Sequence[IndexedEvent]) -> None:
        for at in events:
            if isinstance(at.event, TaskEvent):
                seen = probe_events if at.event.namespace == "one" else flood_events
                seen.append(LoggedTaskEvent(at.at, at.n, at.event.kind, at.event.task, at.event.peer))

    cluster.peer(leader).subscribe(None, record)
    cluster.submit(leader, [replace(cluster.new_task(leader), namespace="flood") for _ in range(FLOOD_TASKS)])
    cluster.run(0.05)
    for n in range(PROBE_TASKS):
        peer = cluster.ids[n % len(cluster.ids)]
        cluster.submit(peer, [replace(cluster.new_task(peer), namespace="one")])
        cluster.run(0.013)
    left = cluster.peer(leader).machine.live_in("flood")
    require(left > 0, SETUP, "the flood ended before the last probe task was submitted")
    waits = rounds_waited(flood_events, probe_events)
    require(
        len(waits) >= PROBE_TASKS - 1,
        "no_starvation",
        f"only {len(waits)} of {PROBE_TASKS} probe tasks were granted",
    )
    max_rounds = max(wait.rounds for wait in waits)
    require(max_rounds <= MAX_ROUNDS, "no_starvation", f"a probe task waited {max_rounds} scheduling rounds")
    cluster.finish()


def stale_attempt_saves_checkpoint() -> None:
    """Let a stalled task attempt save a checkpoint after the task was reassigned to another peer.

    Later attempts must not resume from that checkpoint.
    """
    cluster = ScenarioCluster(122)
    frozen = cluster.others(cluster.leader())[0]
    task = replace(cluster.new_task(frozen), args=b'{"run_s":20.0,"failures":0,"saves":1}')
    cluster.submit(frozen, [task])
    cluster.run_until(lambda: cluster.peer(frozen).attempts.held > 0, 5.0, "the attempt has started")
    cluster.run(1.0)
    cluster.world.freeze(frozen)

    def holder() -> str:
        found = cluster.peer(cluster.leader()).machine.tasks.get(task.id)
        return found.peer if found is not None and found.state is State.RUNNING else ""

    def saved() -> bool:
        checkpoints = cluster.peer(cluster.leader()).machine.kv.checkpoints(task.id)
        return checkpoints is not None and holder() not in ("", frozen)

    cluster.run_until(saved, 30.0, "the second attempt has saved a checkpoint")
    second = holder()
    cluster.world.thaw(frozen)
    cluster.run(1.0)
    cluster.world.kill(second)
    cluster.run_until(lambda: holder() not in ("", second), 20.0, "a third attempt begins")
    cluster.world.start(second)
    cluster.finish()


def restart_while_holding_resource() -> None:
    """Restart a peer while a task on it uses the entire capacity of one resource. That capacity must be freed."""
    cluster = ScenarioCluster(123, peers=1)
    (peer,) = cluster.ids
    cluster.world.info = replace(cluster.world.info, resources={"gpu": 1_000})
    cluster.peer(peer).describe(cluster.world.info)
    cluster.world.wake(peer)
    task = replace(
        cluster.new_task(peer), args=b'{"run_s":1.0,"failures":0}', options=TaskOptions(requires={"gpu": 1_000})
    )
    cluster.submit(peer, [task])
    cluster.run_until(lambda: cluster.peer(peer).attempts.held > 0, 10.0, "the attempt has started")
    cluster.world.kill(peer)
    cluster.abandon(list(cluster.replies))
    cluster.run(0.5)
    cluster.world.start(peer)
    cluster.run_until(lambda: cluster.ended_everywhere(task.id), 40.0, "the task runs again and ends")
    cluster.finish()


def peer_dies_with_hold_on_loss_task() -> None:
    """Kill a peer that runs a task configured to go on hold if its peer fails. The task must wait for an operator."""
    cluster = ScenarioCluster(125)
    leader = cluster.leader()
    submitter = cluster.others(leader)[0]
    options = TaskOptions(
        where=(Constraint("peer", "=", (leader,)),),
        precomputed_recovery=(PrecomputedRecovery("peer_lost", "hold", "careful"),),
    )
    task = replace(cluster.new_task(submitter), args=b'{"run_s":30.0,"failures":0}', options=options)
    cluster.submit(submitter, [task])

    def runs() -> bool:
        found = cluster.peer(submitter).machine.tasks.get(task.id)
        return found is not None and found.state is State.RUNNING

    cluster.run_until(runs, 10.0, "the attempt has started")
    cluster.world.kill(leader)
    cluster.run_until(lambda: not runs(), 20.0, "the dead peer's attempt is revoked")
    found = cluster.peer(submitter).machine.tasks[task.id]
    require(
        found.reason == "needs_intervention",
        "recovery_decision",
        f"expected the task to be held for intervention, but it is {found.state}",
    )
    _call(cluster, submitter, MakeReady(task.id))
    cluster.world.start(leader)
    cluster.run_until(lambda: cluster.ended_everywhere(task.id), 60.0, "the task finishes")
    cluster.finish()


def task_config_changes() -> None:
    """Change a task config. Tasks built from the old version must be rejected, and schedules must keep firing."""
    cluster = ScenarioCluster(126)
    leader = cluster.leader()
    requester = cluster.others(leader)[0]
    old = _call(cluster, leader, PutConfig("c", TaskConfig(retries=1))).task
    template = NewTask(TaskId(""), HANDLER, b"{}")
    first_ms = cluster.host(leader).clock.wall_ms() // 1_000 * 1_000 + 1_000
    spec = ScheduleSpec("every 1s", "UTC", template, overlap="allow", config="c")
    _call(cluster, leader, SetSchedule("default", "beat", spec, first_ms))
    new = _call(cluster, leader, PutConfig("c", TaskConfig(retries=2))).task
    for version, accepted in ((old, False), (new, True)):
        task = replace(cluster.new_task(requester, held=True), options=TaskOptions(config=f"c@{version}"))
        reply = cluster.submit(requester, [task])
        cluster.run_until(reply.answered, 10.0, "the request is answered")
        require(
            reply.done == accepted,
            "config_version",
            f"wrong outcome for config version {version} (current: {new}): {reply.outcome}",
        )

    def fired() -> int:
        schedule = cluster.peer(requester).machine.schedules.get("default", "beat")
        return 0 if schedule is None else schedule.fired

    cluster.run_until(lambda: fired() > 1, 10.0, "the schedule fires after the config change")
    _call(cluster, leader, DeleteSchedule("default", "beat"))
    cluster.finish()


def kv_key_deleted_and_recreated() -> None:
    """Delete and recreate a key. It must get a new version, so a write that expects the old version fails."""
    cluster = ScenarioCluster(124)
    leader = cluster.leader()
    first = _change(cluster, leader, PutValue("default", "k", b"1", expect=0))
    _change(cluster, leader, DeleteValue("default", "k", expect=int(first)))
    second = _change(cluster, leader, PutValue("default", "k", b"2", expect=0))
    require(
        int(second) > int(first),
        "kv_linearizable",
        f"the recreated key has version {second}, expected more than {first}",
    )
    late = _call(cluster, leader, ChangeValue(PutValue("default", "k", b"3", expect=int(first))))
    require(
        late.rejected, "kv_linearizable", f"a write that expected stale version {first} was applied: {late.outcome}"
    )
    cluster.finish()


def _change(cluster: ScenarioCluster, peer: str, change: PutValue | DeleteValue) -> TaskId:
    """Write or delete a key in the key-value store, and return the resulting version number."""
    return _call(cluster, peer, ChangeValue(change)).task


def _call(cluster: ScenarioCluster, peer: str, command: Command) -> ReplyRecorder:
    reply = ReplyRecorder()
    cluster.peer(peer).propose(command, cluster.peer(peer).now() + 10.0, reply)
    cluster.world.wake(peer)
    cluster.run_until(reply.answered, 10.0, "the request is answered")
    return reply


def backlog_of_workflows_drains() -> None:
    """Submit far more workflows than there are slots, and then a task and an urgent workflow."""
    params = WorkflowParams(actions=("child", "child"), run_s=0.2)
    workflows = [Operation(at=2.0, do="run_workflow", key=f"w{number}", params=params) for number in range(200)]
    urgent = Operation(at=2.5, do="run_workflow", key="urgent", params=WorkflowParams(actions=("nested",), priority=5))
    operations = (*workflows, urgent, Operation(at=2.5, do="submit", via="a", key="task"))
    play_or_raise(Scenario(name="a backlog", seconds=6.0, conditions=Conditions(workflows=True), operations=operations))
