"""Recomputation of inherited priority after a dependent ends or changes its priority.

Invariants:
- A task inherits priorities and deadlines only from the dependents that still wait for it. As in `priority.py`, very
  small time differences are ignored. Changes propagate to its own dependencies.
- One log entry visits at most `MAX_VISITS` tasks. A task with more than `MAX_DEPENDENTS` dependents keeps its inherited
  values, so cancelling them one by one does not take quadratic time.
- All changes in one log entry are processed together, so a shared dependency is recomputed once.
"""

from collections.abc import Iterable

from quorate.consensus.fsm.resources.priority import (
    STEP_MS,
    expected_ms,
    set_inherited,
    urgency_of,
)
from quorate.consensus.fsm.store.store import Store
from quorate.scheduling.model.runtime import EMPTY_RUNTIME, InheritedUrgency
from quorate.scheduling.model.task import Task

MAX_DEPENDENTS = 100
MAX_VISITS = 10_000
"""Maximum number of tasks examined per log entry to recompute priorities. Examining this many takes about 10 ms."""


def recompute_priorities(store: Store) -> None:
    """Recompute the inherited priority and deadline of each task whose dependents changed in this log entry.

    This empties `store.stale_priorities`, which lists these tasks, and updates the inherited values in `task.runtime`.
    Each task and each of its dependents uses one of `MAX_VISITS` visits. The tasks that are left when the visits run
    out keep their old values, and are not queued for a later entry.
    """
    stack = [*store.stale_priorities]
    store.stale_priorities = {}
    budget = MAX_VISITS
    while stack and budget > 0:
        task = store.tasks.records.get(stack.pop())
        if task is None:
            continue
        dependents = store.graph.dependents.get(task.id, ())
        if not dependents and not task.runtime:  # The task has nothing to inherit, and no inherited values to remove.
            continue
        budget -= 1 + len(dependents)
        # A task with very many dependents keeps its values, or cancelling them one by one would take quadratic time.
        # `_recompute` stores the new values. If they differ, the task's own dependencies must be recomputed too.
        if len(dependents) <= MAX_DEPENDENTS and _recompute(store, task, dependents):
            stack.extend(task.after)


def _recompute(store: Store, task: Task, waiting: Iterable[int]) -> bool:
    """Update what a task inherits from its remaining dependents, and return whether that changed.

    `waiting` has the `seq` of each dependent. The task inherits their highest priority, the run time of their longest
    chain (`tail_ms`), and the time by which it must start for them to meet their deadlines (`latest_ms`, or 0).
    """
    urgencies = [urgency_of(store, store.by_seq[seq]) for seq in waiting]
    run_ms = expected_ms(store, task.current_handler)
    highest = max((urgency.priority for urgency in urgencies), default=task.priority)
    priority = highest if highest > task.priority else None  # None means that the task inherits no priority.
    tail_ms = max((urgency.tail_ms for urgency in urgencies), default=0)
    # A `latest_ms` of 0 means that there is no deadline, so a computed time is at least 1.
    latest_ms = min((max(1, urgency.latest_ms - run_ms) for urgency in urgencies if urgency.latest_ms), default=0)

    old = (task.runtime or EMPTY_RUNTIME).inherited
    # A time changes here only if it makes the task less urgent by at least `STEP_MS`. `propagate_urgency` handles the
    # changes that make a task more urgent.
    is_shorter = old.tail_ms - tail_ms >= STEP_MS
    is_later = bool(old.latest_ms) and (not latest_ms or latest_ms - old.latest_ms >= STEP_MS)
    if priority == old.priority and not is_shorter and not is_later:
        return False
    new = InheritedUrgency(priority, tail_ms if is_shorter else old.tail_ms, latest_ms if is_later else old.latest_ms)
    set_inherited(store, task, new)
    return True
