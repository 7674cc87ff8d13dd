"""Predict the successors of an attempt: the dependents, children and parent workflow that its success makes ready.

The peer that ran the attempt proposes claims for them directly after its `Finish` command. Both normally share one log
entry, so each link of a chain needs one Raft commit instead of two.

Invariant: a wrong prediction is harmless. The state machine checks these claims like any other, and the planners claim
the tasks that were missed.
"""

from collections.abc import Sequence

from quorate.consensus.fsm import StateMachine
from quorate.scheduling.model.task import NewTask, State, Task, TaskId

MAX_INSPECTED = 64
"""The successors of a task with more dependents and children than this are left to the planners."""


def find_successors(machine: StateMachine, task: TaskId, children: Sequence[NewTask]) -> list[Task | NewTask]:
    """Return the tasks that become ready when `task` succeeds and submits `children`, highest priority first.

    The list is empty unless these tasks may start at once without overtaking any other task.
    """
    if machine.ready_count or (record := machine.tasks.get(task)) is None:
        return []
    parent = None if record.lineage is None else machine.workflows.suspended_parent(record)
    if not 0 < machine.dependent_count(task) + len(children) + (parent is not None) <= MAX_INSPECTED:
        return []
    if record.throttle is not None:
        return []  # The end of a throttled attempt can admit a task that has waited longer.
    unblocked = [
        dependent
        for dependent in machine.dependents_of(task)
        if dependent.state is State.BLOCKED and dependent.pending_dependencies == 1
    ]
    if any(dependent.attempt for dependent in unblocked):
        return []  # After a manual retry, an earlier attempt may still occupy a worker.
    siblings = {child.id for child in children}
    startable = [
        child
        for child in children
        if not (child.held or child.delay_ms)
        and not any(other != task and (other in siblings or other in machine.tasks) for other in child.after)
    ]
    successors: list[Task | NewTask] = [*unblocked, *startable, *([] if parent is None else [parent])]
    if any(successor.not_before_ms > machine.scheduling_ms for successor in successors):
        return []
    if any(successor.options is not None and successor.options.on_failure is not None for successor in successors):
        return []  # If `task` fails after all, the claim would start a failure handler that the peer may not have.
    return sorted(successors, key=lambda successor: -successor.priority)
