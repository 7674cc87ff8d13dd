"""Recovery plans, which record what was decided after each failure of a task and whether it worked.

Invariant: only a task's latest plan can still be waiting for its outcome. Before setting that outcome, callers must
call `store.tasks.touch` to mark the task as changed.
"""

import msgspec

from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import PlannedRecovery
from quorate.scheduling.model.options import RecoveryPlan
from quorate.scheduling.model.task import Task, TaskRuntime
from quorate.scheduling.policy.recovery import BUILT_IN, FailureType

MAX_PLANS = 4
"""Number of recent plans retained per task."""


def add_plan(store: Store, task: Task, planned: PlannedRecovery) -> None:
    """Record the recovery decision for the task's latest failure."""
    _add(store, task, planned.failure, planned.action, planned.strategy, planned.delay_ms, planned.recovery_ms)


def add_cancellation(store: Store, task: Task) -> None:
    """Record that the task is about to be cancelled at its deadline."""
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
        dependents=len(store.dependents.get(task.id, ())),
        at_elapsed=store.now.elapsed,
        delay_ms=delay_ms,
        recovery_ms=recovery_ms,
    )
    # Build a new list, because a record passed to history may still reference the old one.
    task.runtime.plans = [*task.runtime.plans[1 - MAX_PLANS :], plan]


def close_plan(task: Task, outcome: str) -> None:
    """Record whether the action taken after the task's latest failure worked, unless that is already recorded."""
    if task.runtime is None or not task.runtime.plans or task.runtime.plans[-1].outcome:
        return
    last = msgspec.structs.replace(task.runtime.plans[-1], outcome=outcome)
    task.runtime.plans = [*task.runtime.plans[:-1], last]
