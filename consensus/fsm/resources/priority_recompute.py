"""What waited for a task presses on it no longer, or less: it was cancelled, has failed, or has another priority.

Law: what is left is what those that still wait would give, to the same coarse steps (`importance.py`), and the change
goes up the dependencies. Bounded: `REACH` dependants are looked at, and a task for which more than `LOOKED_AT` wait
keeps what it was given, so that cancelling them one by one costs no square of their number. What changes in one entry
relieves together, so that thousands that share what they wait for hold nobody up.
"""

from quorate.consensus.fsm.resources.priority import (
    EMPTY_RUNTIME,
    STEP_MS,
    Urgency,
    expected_ms,
    update_boost,
    urgency_of,
)
from quorate.consensus.fsm.store.store import Store
from quorate.scheduling.model.task import State, Task, TaskRuntime

MAX_DEPENDANTS = 100
MAX_VISITS = 10_000
"""In one entry; about ten milliseconds."""


def recompute_priorities(store: Store) -> None:
    """At the end of an entry: on these less may press. Each is looked at once, however much of what waits for it has
    changed; the last first."""
    line, store.stale_priorities = [*store.stale_priorities], {}
    reach = MAX_VISITS
    while line and reach > 0:
        task = store.tasks.records.get(line.pop())
        waiting = () if task is None else store.dependants.get(task.id, ())
        if task is None or not (waiting or task.runtime):
            continue
        reach -= 1 + len(waiting)
        if len(waiting) <= MAX_DEPENDANTS and _recompute(
            store, task, [urgency_of(store, store.by_seq[n]) for n in waiting]
        ):
            line.extend(task.after)


def _recompute(store: Store, task: Task, pressures: list[Urgency]) -> bool:
    """Whether that changes anything; then it has."""
    course = EMPTY_RUNTIME if task.runtime is None else task.runtime
    run_ms = expected_ms(store, task.current_handler)
    highest = max((one.priority for one in pressures), default=task.priority)
    lift = highest if highest > task.priority else None
    tail_ms = max((one.tail_ms for one in pressures), default=0)
    latest_ms = min((max(1, one.latest_ms - run_ms) for one in pressures if one.latest_ms), default=0)
    shorter = course.tail_ms - tail_ms >= STEP_MS
    later = bool(course.latest_ms) and (not latest_ms or latest_ms - course.latest_ms >= STEP_MS)
    if lift == course.lift and not shorter and not later:
        return False
    store.tasks.touch(task.id)
    is_ready = task.state is State.READY
    if is_ready:
        store.leave(task)
    task.runtime = course = TaskRuntime() if task.runtime is None else task.runtime
    course.lift = lift
    if shorter:
        course.tail_ms = tail_ms
    if later:
        course.latest_ms = latest_ms
    update_boost(store, task)
    if is_ready:
        store.enter(task)
    return True
