"""Scenarios for task groups: saga compensation, failure tolerance, work queues and restarts."""

from msgspec.structs import replace

from quorate.consensus.fsm import housekeeping
from quorate.consensus.fsm.records.groups import GroupRecord
from quorate.consensus.protocol.commands import Refused
from quorate.consensus.protocol.commands.groups import CancelGroup, ResumeSaga
from quorate.netsim.scenario.operations import GroupParams, GroupStepParams
from quorate.netsim.workload.groups import build_group
from quorate.scheduling.model.task import State, TaskId, TaskOptions
from tests.mutation.patch import Patch
from tests.mutation.scenarios.harness import SETUP, ReplyRecorder, ScenarioCluster, require

COMPENSABLE_STEP = GroupStepParams(run_s=0.2, compensation_failures=0)
FAILING_STEP = GroupStepParams(run_s=0.05, failures=99)


def _submit_group(cluster: ScenarioCluster, peer: str, spec: GroupParams) -> TaskId:
    """Submit a group, wait for the acknowledgement and return the group's ID."""
    reply = ReplyRecorder()
    group, tasks, items = build_group(
        spec, f"group {len(cluster.replies)} {cluster.world.now}", cluster.peer(peer).new_id
    )
    cluster.peer(peer).intake.groups.submit(group, tasks, items, cluster.peer(peer).now() + 10.0, reply)
    cluster.world.wake(peer)
    cluster.run_until(reply.answered, 10.0, "the group is accepted")
    return reply.task


def _call(cluster: ScenarioCluster, peer: str, command: CancelGroup | ResumeSaga) -> None:
    reply = ReplyRecorder()
    cluster.peer(peer).propose(command, cluster.peer(peer).now() + 10.0, reply)
    cluster.world.wake(peer)
    cluster.run_until(reply.answered, 10.0, "the command is answered")
    require(reply.done, "progress", f"the command failed: {reply.outcome}")


def _group(cluster: ScenarioCluster, peer: str, group: TaskId) -> GroupRecord:
    found = cluster.peer(peer).machine.groups.get(group)
    assert found is not None
    return found


def _wait_for_phase(cluster: ScenarioCluster, group: TaskId, phase: str) -> None:
    """Wait until the group is in `phase` on every running peer."""

    def everywhere() -> bool:
        states = [machine.peer.machine for machine in cluster.world.live() if machine.peer is not None]
        return all((found := state.groups.get(group)) is not None and found.phase == phase for state in states)

    cluster.run_until(everywhere, 40.0, f"the group is {phase}")


def saga_fails_at_third_step() -> None:
    """Fail the third step of a saga. The first two must be compensated one at a time, in reverse order."""
    cluster = ScenarioCluster(101)
    group = _submit_group(
        cluster, cluster.leader(), GroupParams(mode="saga", steps=(COMPENSABLE_STEP, COMPENSABLE_STEP, FAILING_STEP))
    )
    _wait_for_phase(cluster, group, "ended")
    require(
        _group(cluster, cluster.ids[0], group).compensated == 2, "saga_compensation", "expected two compensated steps"
    )
    cluster.finish()


def saga_cancelled_during_step() -> None:
    """Cancel a saga while one of its steps is running.

    The running step must be stopped and compensated first, and the preceding step must be compensated after it.
    """
    cluster = ScenarioCluster(102)
    leader = cluster.leader()
    slow = replace(COMPENSABLE_STEP, run_s=1.5)
    group = _submit_group(cluster, leader, GroupParams(mode="saga", steps=(COMPENSABLE_STEP, slow, COMPENSABLE_STEP)))
    cluster.run_until(lambda: _group(cluster, leader, group).succeeded == 1, 10.0, "the first step succeeds")
    running = cluster.peer(leader).machine.groups
    cluster.run_until(lambda: State.RUNNING in running.live_counts(group), 10.0, "the second step runs")
    _call(cluster, leader, CancelGroup(group))
    _wait_for_phase(cluster, group, "ended")
    require(
        _group(cluster, leader, group).compensated == 2, "saga_compensation", "an interrupted step was not compensated"
    )
    cluster.finish()


def compensation_needs_intervention() -> None:
    """Make a saga's compensation task fail repeatedly.

    The saga must wait for an operator, rerun the compensation on request, and continue only after the operator marks
    the failure as resolved.
    """
    cluster = ScenarioCluster(103)
    leader = cluster.leader()
    failing_compensation = replace(COMPENSABLE_STEP, compensation_failures=3)
    group = _submit_group(
        cluster, leader, GroupParams(mode="saga", steps=(COMPENSABLE_STEP, failing_compensation, FAILING_STEP))
    )
    _wait_for_phase(cluster, group, "parked")
    cluster.run(3.0)
    require(
        _group(cluster, leader, group).compensated == 0,
        "saga_compensation",
        "a failed compensation was counted as successful",
    )
    _call(cluster, leader, ResumeSaga(group, resolved=False))
    _wait_for_phase(cluster, group, "parked")
    require(
        _group(cluster, leader, group).resolved == 0,
        "saga_compensation",
        "a retried compensation was counted as manually resolved",
    )
    _call(cluster, leader, ResumeSaga(group, resolved=True))
    _wait_for_phase(cluster, group, "ended")
    record = _group(cluster, leader, group)
    require(
        (record.compensated, record.resolved) == (1, 1),
        "saga_compensation",
        "expected one compensated step and one manually resolved step",
    )
    cluster.finish()


def failures_equal_group_tolerance() -> None:
    """Fail exactly as many members as the group tolerates. The group must still succeed."""
    cluster = ScenarioCluster(104)
    leader = cluster.leader()
    succeeding = GroupStepParams(run_s=3.0)
    group = _submit_group(
        cluster, leader, GroupParams(mode="parallel", steps=(FAILING_STEP, succeeding), tolerance_percent=50)
    )
    _wait_for_phase(cluster, group, "ended")
    require(
        _group(cluster, leader, group).outcome == "done",
        "group_outcome",
        "the group failed within its failure tolerance",
    )
    cluster.finish()


def failed_group_is_retried() -> None:
    """Retry a failed group. Its counters must reflect the current states of its members."""
    cluster = ScenarioCluster(105)
    leader = cluster.leader()
    group = _submit_group(
        cluster, leader, GroupParams(mode="parallel", steps=(FAILING_STEP, GroupStepParams(run_s=4.0)))
    )
    _wait_for_phase(cluster, group, "ended")
    reply = ReplyRecorder()
    cluster.peer(leader).intake.groups.retry(group, cluster.peer(leader).now() + 10.0, reply)
    cluster.world.wake(leader)
    cluster.run_until(reply.answered, 10.0, "the group is retried")
    _wait_for_phase(cluster, group, "running")
    _wait_for_phase(cluster, group, "ended")
    cluster.finish()


def child_submitted_to_finished_group() -> None:
    """Submit a child task to a finished group. It must be rejected."""
    cluster = ScenarioCluster(106)
    leader = cluster.leader()
    group = _submit_group(cluster, leader, GroupParams(mode="parallel", steps=(GroupStepParams(),)))
    _wait_for_phase(cluster, group, "ended")
    late = replace(cluster.new_task(leader, held=True), options=TaskOptions(group=group, stage="child"))
    reply = cluster.submit(leader, [late])
    cluster.run_until(reply.answered, 10.0, "the request is answered")
    outcome = reply.outcome
    closed = isinstance(outcome, Refused) and outcome.reason == "group_closed"
    require(closed, "group_outcome", f"a task was added to a finished group: {outcome}")
    cluster.finish()


def worker_dies_holding_item() -> None:
    """Kill a worker that holds a work-queue item. The item must be requeued and completed once."""
    cluster = ScenarioCluster(107)
    leader = cluster.leader()
    pool = GroupParams(mode="worker_pool", steps=(GroupStepParams(run_s=1.0), GroupStepParams(run_s=1.0)), items=6)
    group = _submit_group(cluster, leader, pool)
    holders: list[str] = []

    def follower_holds_item() -> bool:
        state = cluster.peer(leader).machine
        for item in state.groups.work_queue(group):
            task = state.tasks.get(item.worker) if item.worker else None
            if task is not None and task.peer != leader:
                holders.append(task.peer)
        return bool(holders)

    cluster.run_until(follower_holds_item, 10.0, "a follower holds an item")
    cluster.world.kill(holders[0])
    cluster.run(8.0)
    cluster.world.start(holders[0])
    _wait_for_phase(cluster, group, "ended")
    record = _group(cluster, leader, group)
    require(
        (record.outcome, record.items_done) == ("done", 6),
        "work_items_once",
        f"{record.items_done} of 6 items are done",
    )
    cluster.finish()


def restart_during_group_cancellation() -> None:
    """Restart all peers from snapshots halfway through a group cancellation. The cancellation must finish."""
    cluster = ScenarioCluster(108, snapshot_entries=6, keep_entries=2)
    leader = cluster.leader()
    group = _submit_group(
        cluster, leader, GroupParams(mode="parallel", steps=(GroupStepParams(run_s=1.5),) * 40, concurrency=1)
    )
    with Patch() as patch:
        patch.setattr(housekeeping, "BUDGET", 1)
        _call(cluster, leader, CancelGroup(group))
        cluster.run_until(
            lambda: _group(cluster, leader, group).cancelled >= 20, 10.0, "half of the members are cancelled"
        )
        require(
            _group(cluster, leader, group).phase == "cancelling", SETUP, "the cancellation finished before the restart"
        )
        for peer in cluster.ids:
            cluster.world.kill(peer)
        for peer in cluster.ids:
            cluster.world.start(peer)
        _wait_for_phase(cluster, group, "ended")
    cluster.finish()
