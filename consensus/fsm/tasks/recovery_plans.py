"""The recovery plans in a task's course: what was decided at each failure, and what became of it.

Law: at most one plan is open, the last; whoever settles it has announced the change of the record.
"""

import msgspec

from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import PlannedRecovery
from quorate.scheduling.model.options import RecoveryPlan
from quorate.scheduling.model.task import Task, TaskRuntime
from quorate.scheduling.policy.recovery import BUILT_IN, FailureType

MAX_PLANS = 4
"""Of one task, the last so many."""


def add_plan(store: Store, task: Task, planned: PlannedRecovery) -> None:
    """For the attempt that `task` has just lost."""
    _add(store, task, planned.failure, planned.action, planned.strategy, planned.delay_ms, planned.recovery_ms)


def add_cancellation(store: Store, task: Task) -> None:
    """Its deadline is about to cancel it. It announces the change itself."""
    store.tasks.touch(task.id)
    close_plan(task, "failed again")
    _add(store, task, "deadline", "cancel", BUILT_IN, 0, 0)


def _add(
    store: Store, task: Task, failure: FailureType, action: str, strategy: str, delay_ms: int, recovery_ms: int
) -> None:
    if task.runtime is None:
        task.runtime = TaskRuntime()
    plan = RecoveryPlan(
        failure=failure,
        action=action,
        strategy=strategy,
        attempt=task.attempt,
        dependents=len(store.dependants.get(task.id, ())),
        at_elapsed=store.now.elapsed,
        delay_ms=delay_ms,
        recovery_ms=recovery_ms,
    )
    # A new list: the record that history was given may still hold the old one.
    task.runtime.plans = [*task.runtime.plans[1 - MAX_PLANS :], plan]


def close_plan(task: Task, outcome: str) -> None:
    """What has become of the open plan, if there is one."""
    if task.runtime is None or not task.runtime.plans or task.runtime.plans[-1].outcome:
        return
    last = msgspec.structs.replace(task.runtime.plans[-1], outcome=outcome)
    task.runtime.plans = [*task.runtime.plans[:-1], last]
