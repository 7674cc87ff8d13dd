"""Scenarios for fairness, resources, checkpoints, task configs and key-value versions."""

from msgspec.structs import replace

from quorate.netsim.scenario.operations import WorkflowParams
from quorate.netsim.scenario.scenario import Conditions, Operation, Scenario
from quorate.scheduling.model.options import TaskOptions
from tests.mutation.scenarios.harness import ScenarioCluster, play_or_raise

FLOOD_TASKS, PROBE_TASKS = 1_400, 40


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


SIGNALLED_CHILDREN = Scenario(
    name="a workflow signals its children",
    seconds=4.0,
    conditions=Conditions(workflows=True, workflows_only=True, unknown_write_share=0.4),
    operations=(Operation(at=2.0, do="run_workflow", key="sender", params=WorkflowParams(actions=("send",) * 10)),),
)


def workflow_signals_its_children() -> None:
    """Many of the writes with a signal are resent, and the last signal to each child races with its end."""
    play_or_raise(SIGNALLED_CHILDREN)


def backlog_of_workflows_drains() -> None:
    """Submit far more workflows than there are slots, and then a task and an urgent workflow."""
    params = WorkflowParams(actions=("child", "child"), run_s=0.2)
    workflows = [Operation(at=2.0, do="run_workflow", key=f"w{number}", params=params) for number in range(200)]
    urgent = Operation(at=2.5, do="run_workflow", key="urgent", params=WorkflowParams(actions=("nested",), priority=5))
    operations = (*workflows, urgent, Operation(at=2.5, do="submit", via="a", key="task"))
    play_or_raise(Scenario(name="a backlog", seconds=6.0, conditions=Conditions(workflows=True), operations=operations))
