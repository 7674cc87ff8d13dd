"""Priority boosts from dependents, deadlines and failed attempts, and the promotion of overtaken tasks.

Invariants:
- `QueuePosition.boost_ms` is computed when a task becomes ready and when its dependents change. It is stored because it
  depends on the time of that computation and so cannot be recomputed from a snapshot.
- A task passes its priority, deadline and expected run time on to its dependencies. One submission updates at most
  `MAX_VISITS` existing tasks, and small changes are not propagated.

`priority_recompute` removes inherited values when a dependent stops waiting.
"""

from collections import Counter
from collections.abc import Iterable
from heapq import heappop, heappush

import msgspec
from msgspec.structs import replace

from quorate.consensus.fsm.records.resources import RunTime
from quorate.consensus.fsm.records.sort_keys import effective_priority, oldest_below, sort_priority
from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.store import RUNNING, Store
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.runtime import EMPTY_RUNTIME, InheritedUrgency
from quorate.scheduling.model.task import Task, TaskId
from quorate.scheduling.policy.priority import (
    MAX_CHAIN_BOOST_MS,
    PROMOTION_AGE_MS,
    PriorityInputs,
    boost_ms,
    latest_start_ms,
)

MAX_VISITS = 1_000
"""Maximum number of existing tasks to which one command propagates priorities and deadlines."""
STEP_MS = 1_000
"""The smallest change in a task's deadline or expected run time that is passed on to the tasks it depends on."""
FRACTION_BITS = 8
"""Number of fractional bits in a fixed-point mean run time."""
MAX_RUN_MS = 31 * 24 * 3600 * 1000
"""Upper bound for a measured run time. Longer values result from clock jumps and could overflow the stored mean."""
SMOOTHING_BITS = 3
"""The latest run time has a weight of 1/8 in the moving average."""


def record_run_time(store: Store, task: Task) -> None:
    """Add a successful attempt to the moving average of its handler's run time."""
    # This equals `task.current_handler`, but saves the call of that property for most tasks.
    handler = task.handler if task.runtime is None else task.current_handler
    duration = attempt_duration_ms(task, store.now.stamp) << FRACTION_BITS
    known = store.run_times.records.get(handler)
    if known is None:
        # Only registered handlers get a record, so that their limit bounds this table too.
        if handler in store.handlers.records:
            store.run_times.put(RunTime(handler, duration))
        return
    # The mean moves an eighth of the way to the new duration. Both are fixed-point numbers of milliseconds.
    change = (duration - known.mean) >> SMOOTHING_BITS
    if change:
        store.run_times.touch(handler)
        known.mean += change


def attempt_duration_ms(task: Task, now: int) -> int:
    """Return the duration of an attempt that ends at `now`. Clock skew never makes the result negative."""
    return min(MAX_RUN_MS, wall_ms_of(max(0, attempt_end_stamp(task, now) - task.started_stamp)))


def attempt_end_stamp(task: Task, now: int) -> int:
    """Return when an attempt ended: `now`, or the reported end time if it ran in a minority partition."""
    return now if task.runtime is None else task.runtime.island_stamp or now


def expected_ms(store: Store, handler: str) -> int:
    """Return a handler's mean run time, or 0 if it is unknown."""
    known = store.run_times.records.get(handler)
    return 0 if known is None else known.mean >> FRACTION_BITS


def update_boost(store: Store, task: Task) -> None:
    """Recompute how far a task moves ahead in its queue because of its dependents, deadline and failures.

    The caller must have marked the task as changed with `touch` and removed it from the ready queue.
    """
    runtime = task.runtime or EMPTY_RUNTIME
    inherited = runtime.inherited
    has_inputs = task.deadline_ms or task.failures or inherited.latest_ms or inherited.tail_ms
    if not has_inputs and not runtime.position.boost_ms:  # There is no boost to compute, and none to remove.
        return
    inputs = PriorityInputs(
        task.current_handler,
        task.namespace,
        task.queue,
        effective_priority(task),
        store.scheduling_ms,
        task.deadline_ms,
        inherited.latest_ms,
        expected_ms(store, task.current_handler),
        inherited.tail_ms,
        task.failures,
    )
    # Workflows with the same throttle take their turns in order, so a deadline or a dependent task must not let one
    # overtake an earlier one.
    keeps_order = task.throttle is not None and store.is_workflow(task.handler)
    boost = 0 if keeps_order else boost_ms(inputs)
    if boost != runtime.position.boost_ms:
        runtime_of(task).position = replace(runtime.position, boost_ms=boost)


def find_overtaken(store: Store, task: Task) -> Task | None:
    """Return the task that has waited longest among those that `task`, which is about to start, overtakes.

    `task` overtakes the tasks of lower priority in its queue and behind its throttle. Started workflows and their
    children also go in the order in which the workflows have started (`start_rank`). A task with such a rank can
    therefore overtake workflows and children of its own priority that became ready before it.

    Return None if no overtaken task has waited for `PROMOTION_AGE_MS`.
    """
    # A promoted task was itself moved to the front for having been overtaken, so it promotes no other.
    if task.runtime is not None and task.runtime.position.is_promoted:
        return None
    priority = sort_priority(task)
    ready_before = store.now.elapsed - PROMOTION_AGE_MS
    queues = store.throttle_index.queued_with(task)
    if store.ready.has_lower_priority(task, priority):
        queues += store.ready.queued_with(task)
    found = [oldest_below(priority, ready_before, queues)]
    # A task with a rank also overtakes the workflows and children that became ready before it. `oldest_below` searches
    # the priorities below its first argument, so `priority + 1` includes the task's own.
    if task.start_rank:
        workflow_queues = store.ready.queued_with(task, only_workflows=True)
        found.append(oldest_below(priority + 1, min(ready_before, task.ready_elapsed), workflow_queues))
    # The search for workflows can find `task` itself, because a boost makes its sort key older than `ready_elapsed`.
    overtaken = [store.by_seq[seq] for seq in found if seq is not None and seq != task.seq]
    return min(overtaken, key=lambda other: (other.ready_elapsed, other.seq), default=None)


def pass_priority_to_children(store: Store, workflow: Task) -> None:
    """Give the new priority of a workflow to its unfinished descendants that have none of their own.

    The search stops after about `MAX_VISITS` tasks, which bounds the work of one log entry.
    """
    parents = [workflow]
    budget = MAX_VISITS
    while parents and budget > 0:
        parent = parents.pop()
        record = store.workflows.journals.records.get(parent.id)
        if record is None:
            continue
        for child in _list_unfinished(store, record.all_children):
            budget -= 1
            if child.runtime is not None and child.runtime.inherits_priority:
                with store.reorder(child):
                    child.priority = effective_priority(parent)
                # The child's dependencies inherit its priority, so theirs must be recomputed.
                store.stale_priorities.update(dict.fromkeys(child.after))
                parents.append(child)


def _list_unfinished(store: Store, tasks: Iterable[TaskId]) -> list[Task]:
    return [store.tasks.records[task] for task in tasks if task in store.tasks.records]


class Urgency(msgspec.Struct, frozen=True, gc=False):
    """The priority, expected run time and latest start time that a task passes on to the tasks it depends on.

    `tail_ms` is the expected run time of the task plus that of its longest chain of dependents. `latest_ms` is the Unix
    time by which the task must start for it and its dependents to meet their deadlines, or 0 if they have none.
    """

    priority: int
    tail_ms: int
    latest_ms: int


def propagate_urgency(store: Store, waiting: list[Task], first_new_seq: int) -> None:
    """Pass the priorities and deadlines of the `waiting` tasks on to the tasks that they depend on, recursively.

    The tasks from `first_new_seq` on belong to the submission that is being applied. Those that have dependencies are
    all in `waiting`, so the outer loop visits each of them once, after its dependents. The inner loop follows the older
    tasks whose urgency has changed, and stops after `MAX_VISITS` of them.
    """
    budget = MAX_VISITS
    for task in waiting if len(waiting) == 1 else _dependents_first(waiting):
        stack = [task]
        while stack and budget > 0:
            current = stack.pop()
            urgency = urgency_of(store, current)
            for dependency in _list_unfinished(store, current.after):
                # `_inherit` updates the dependency. A running one is skipped, because it cannot start any earlier.
                has_changed = dependency.state is not RUNNING and _inherit(store, dependency, urgency)
                if has_changed and dependency.seq < first_new_seq:
                    budget -= 1
                    stack.append(dependency)


def _dependents_first(waiting: list[Task]) -> list[Task]:
    """Sort acyclic tasks topologically (Kahn's algorithm), dependents first. Break ties by newest first."""
    by_id = {task.id: task for task in waiting}
    dependents_left = Counter(dependency for task in waiting for dependency in task.after if dependency in by_id)
    free = sorted((-task.seq, task.id) for task in waiting if not dependents_left[task.id])
    ordered = []
    while free:
        _, task_id = heappop(free)
        ordered.append(by_id[task_id])
        for dependency in by_id[task_id].after:
            dependents_left[dependency] -= 1  # The count of a task outside `waiting` goes below 0, and never frees it.
            if not dependents_left[dependency]:
                heappush(free, (-by_id[dependency].seq, dependency))
    return ordered


def urgency_of(store: Store, task: Task) -> Urgency:
    """Return what a task passes on to its dependencies: its own urgency, combined with what it has inherited.

    For example, a task that runs for 2 s and has a 5 s chain of dependents passes on a `tail_ms` of 7 s. Its
    `latest_ms` is the time by which it must start to meet both its own deadline and those of its dependents.
    """
    run_ms = expected_ms(store, task.current_handler)
    runtime = task.runtime or EMPTY_RUNTIME
    tail_ms = min(MAX_CHAIN_BOOST_MS, run_ms + runtime.inherited.tail_ms)
    return Urgency(
        effective_priority(task), tail_ms, latest_start_ms(task.deadline_ms, runtime.inherited.latest_ms, run_ms)
    )


def _inherit(store: Store, task: Task, urgency: Urgency) -> bool:
    """Let `task` inherit each value of a dependent's `urgency` that is more urgent, and return whether any changed.

    The values are the priority, the time by which a task must start (`latest_ms`, or 0 without a deadline), and the
    expected run time of the longest chain of dependents (`tail_ms`).
    """
    old = (task.runtime or EMPTY_RUNTIME).inherited
    # This task must finish before the dependent starts, so its own run time is subtracted.
    latest_ms = max(1, urgency.latest_ms - expected_ms(store, task.current_handler)) if urgency.latest_ms else 0
    is_higher = urgency.priority > effective_priority(task)
    # Small changes to the two times are ignored, because each change is passed on through the whole graph.
    is_longer = urgency.tail_ms >= old.tail_ms + max(STEP_MS, old.tail_ms // 4)
    is_nearer = bool(latest_ms) and (not old.latest_ms or latest_ms <= old.latest_ms - STEP_MS)
    if not (is_higher or is_longer or is_nearer):
        return False
    new = InheritedUrgency(
        priority=urgency.priority if is_higher else old.priority,
        tail_ms=urgency.tail_ms if is_longer else old.tail_ms,
        latest_ms=latest_ms if is_nearer else old.latest_ms,
    )
    set_inherited(store, task, new)
    return True


def set_inherited(store: Store, task: Task, inherited: InheritedUrgency) -> None:
    """Store what a task inherits from its dependents, and move the task accordingly if it is ready."""
    with store.reorder(task):
        runtime_of(task).inherited = inherited
        update_boost(store, task)
