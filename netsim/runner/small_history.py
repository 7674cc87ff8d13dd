"""Generate scenarios in which some namespaces overfill a small history, while others need what it retains.

One namespace floods the cluster with successes and another with failures. A third has a few of each. A workflow is
retried so late that its journal is only in the histories, which restarts and snapshots have rebuilt by then.

Invariant: the workflow and the quiet namespace stay within their fair share, so their clients can rely on retention.
"""

from msgspec.structs import replace

from quorate.netsim.scenario.operations import WorkflowAction, WorkflowParams
from quorate.netsim.scenario.scenario import Flow, Operation, ParallelFlow, Scenario, TaskFlow
from quorate.netsim.workload.dags import RETRY
from quorate.netsim.world.clock import SeededEntropy

START_S = 1.0
EARLY_S = 4.0
"""The workflow and the quiet tasks are submitted before this time, so that they are among the oldest rows."""
RETRY_AFTER_S = (19.0, 24.0)
"""The time from the submission of a workflow to its retry. A closed journal leaves the replicated state after 16 s."""
FLOOD_GAP_S = 1.5
FAILURES = RETRY.max + 1
ACTIONS: tuple[WorkflowAction, ...] = ("step", "step", "child", "sleep", "stage")


def add_floods(scenario: Scenario, rng: SeededEntropy) -> Scenario:
    """Add the operations to a scenario with `Conditions.has_small_history`."""
    operations: list[Operation] = []

    def submit(at: float, flow: Flow) -> None:
        operations.append(Operation(at=at, do="submit", key=f"k{len(operations)}", flow=flow))

    actions = [rng.choice(ACTIONS) for _ in range(1 + rng.below(3))]
    params = WorkflowParams(
        actions=(*actions, "fail", "step"),
        is_async=rng.with_probability(0.5),
        stop="retry",
        stop_s=rng.rounded(*RETRY_AFTER_S, 3),
    )
    operations.append(Operation(at=rng.rounded(START_S, EARLY_S, 4), do="run_workflow", key="workflow", params=params))
    # At this position, the action `fail` calls a child workflow. Nobody retries its parent.
    parent = WorkflowParams(actions=("step", "fail"))
    operations.append(Operation(at=START_S, do="run_workflow", key="parent", params=parent))
    for failures in (0, 0, FAILURES, FAILURES):
        submit(rng.rounded(START_S, EARLY_S, 4), TaskFlow(failures=failures, namespace="quiet"))
    submit(START_S, TaskFlow(failures=FAILURES, namespace="busy"))  # The successes of its namespace must not expire it.
    for at in rng.arrivals(START_S, scenario.seconds, FLOOD_GAP_S):
        submit(at, ParallelFlow((TaskFlow(namespace="busy"),) * (5 + rng.below(15))))
    for at in rng.arrivals(START_S, scenario.seconds, FLOOD_GAP_S):
        submit(at, ParallelFlow((TaskFlow(failures=FAILURES, namespace="failing"),) * (3 + rng.below(6))))
    return replace(scenario, operations=tuple(operations))
