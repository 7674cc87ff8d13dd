"""How important a task is beside its own priority: what waits behind it, its deadlines, how its attempts went.

Law: the part of a head start that is not the task's own priority (`Course.boost_ms`) is reckoned when the task becomes
ready and when what waits behind it changes, and stands in its record, because what it was reckoned from moves on.

What waits for a task presses on it: priority, deadline and expected run times go up the dependencies, one task a unit,
`REACH` of them in one submission at most, and only where they change something by a coarse step. What was given is
taken back when they wait no longer (`relieving.py`).
"""

from heapq import heapify, heappop, heappush

import msgspec

from quorate.consensus.fsm.records.namespaces import RunTime
from quorate.consensus.fsm.store.store import Store
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.task import State, Task, TaskRuntime
from quorate.scheduling.policy.priority import (
    DEFAULT_PRIORITY_POLICY,
    MAX_CHAIN_BOOST_MS,
    PRIORITY_STEP_MS,
    PriorityInputs,
    latest_start_ms,
)

READY = State.READY
RUNNING = State.RUNNING

MAX_VISITS = 1_000
"""Tasks on which the tasks of one operation press."""
STEP_MS = 1_000
"""Shorter changes of times go no further."""
FRACTION_BITS = 8
"""Bits of a mean run time below the millisecond."""
MAX_RUN_MS = 31 * 24 * 3600 * 1000
"""A run that seems longer says that clocks were set meanwhile, and a mean must stay a number that can be stored."""
SMOOTHING_BITS = 3
"""Bits: the latest run time counts an eighth."""


# --- run times
def record_run_time(store: Store, task: Task) -> None:
    """An attempt has succeeded: its handler takes about so long."""
    handler = task.handler if task.runtime is None else task.current_handler
    took = attempt_duration_ms(task, store.now.stamp) << FRACTION_BITS
    known = store.run_times.records.get(handler)
    if known is None:
        if handler in store.handlers.records:
            store.run_times.put(handler, RunTime(handler, took))
        return
    change = (took - known.mean) >> SMOOTHING_BITS
    if change:
        store.run_times.touch(handler)
        known.mean += change


def attempt_duration_ms(task: Task, now: int) -> int:
    """How long the attempt took that ends now. Never less than nothing: an island's clock may be ahead of ours."""
    return min(MAX_RUN_MS, wall_ms_of(max(0, attempt_end_stamp(task, now) - task.started_stamp)))


def attempt_end_stamp(task: Task, now: int) -> int:
    """The stamp at which an attempt that ends now was over: earlier if an island ran it."""
    return now if task.runtime is None else task.runtime.island_stamp or now


def expected_ms(store: Store, handler: str) -> int:
    """0: not known yet."""
    known = store.run_times.records.get(handler)
    return 0 if known is None else known.mean >> FRACTION_BITS


# --- the head start
def update_boost(store: Store, task: Task) -> None:
    """It becomes ready, or what it is reckoned from has changed; the caller has touched it and it stands in no lane."""
    course = task.runtime
    if course is None and not (task.deadline_ms or task.failures):
        return
    boost_ms = DEFAULT_PRIORITY_POLICY.head_start_ms(priority_inputs(store, task)) - task.priority * PRIORITY_STEP_MS
    if course is None:
        if boost_ms:
            task.runtime = TaskRuntime(boost_ms=boost_ms)
    else:
        course.boost_ms = boost_ms


def priority_inputs(store: Store, task: Task) -> PriorityInputs:
    course = task.runtime if task.runtime is not None else EMPTY_RUNTIME
    return PriorityInputs(
        task.current_handler,
        task.namespace,
        task.queue,
        effective_priority(task),
        store.wall_ms,
        task.deadline_ms,
        course.latest_ms,
        expected_ms(store, task.current_handler),
        course.tail_ms,
        task.failures,
    )


EMPTY_RUNTIME = TaskRuntime()


def effective_priority(task: Task) -> int:
    """Its own priority, or what waits behind it has lent it."""
    lift = task.runtime.lift if task.runtime is not None else None
    return task.priority if lift is None else max(task.priority, lift)


# --- what waits behind
class Urgency(msgspec.Struct, frozen=True, gc=False):
    """Of a task on what it waits for."""

    priority: int
    tail_ms: int
    latest_ms: int


def propagate_urgency(store: Store, waiting: list[Task], first: int) -> None:
    """These wait for others; those of `first` and later were accepted together. Each is pressed on by all of them that
    wait for it before it presses itself, so that none has to press twice."""
    reach = MAX_VISITS
    for task in _dependants_first(waiting):
        reach = _propagate(store, task, first, reach)


def _dependants_first(waiting: list[Task]) -> list[Task]:
    """In an order in which whatever waits comes before what it waits for; the latest first where that leaves a choice.
    There is no cycle among them."""
    if len(waiting) == 1:
        return waiting
    by_id = {task.id: task for task in waiting}
    left = dict.fromkeys(by_id, 0)
    for task in waiting:
        for name in task.after:
            if name in left:
                left[name] += 1
    free = [-task.seq for task in waiting if not left[task.id]]
    heapify(free)
    by_seq = {task.seq: task for task in waiting}
    ordered = []
    while free:
        task = by_seq[-heappop(free)]
        ordered.append(task)
        for name in task.after:
            if name in left:
                left[name] -= 1
                if not left[name]:
                    heappush(free, -by_id[name].seq)
    return ordered


def _propagate(store: Store, task: Task, first: int, reach: int) -> int:
    """The reach that is left. Those of the same request press themselves when it is their turn."""
    pressing = [task]
    while pressing and reach > 0:
        one = pressing.pop()
        pressure = urgency_of(store, one)
        for name in one.after:
            dependency = store.tasks.records.get(name)
            if dependency is None or dependency.state is RUNNING or not _inherit(store, dependency, pressure):
                continue
            if dependency.seq < first:
                reach -= 1
                pressing.append(dependency)
    return reach


def urgency_of(store: Store, task: Task) -> Urgency:
    run_ms = expected_ms(store, task.current_handler)
    course = task.runtime if task.runtime is not None else EMPTY_RUNTIME
    tail_ms = min(MAX_CHAIN_BOOST_MS, run_ms + course.tail_ms)
    return Urgency(effective_priority(task), tail_ms, latest_start_ms(task.deadline_ms, course.latest_ms, run_ms))


def _inherit(store: Store, task: Task, pressure: Urgency) -> bool:
    """Whether the pressure changes anything; then it has."""
    course = task.runtime if task.runtime is not None else EMPTY_RUNTIME
    lifted = pressure.priority > effective_priority(task)
    longer = pressure.tail_ms >= course.tail_ms + max(STEP_MS, course.tail_ms >> 2)
    latest_ms = max(1, pressure.latest_ms - expected_ms(store, task.current_handler)) if pressure.latest_ms else 0
    nearer = bool(latest_ms) and (not course.latest_ms or latest_ms <= course.latest_ms - STEP_MS)
    if not (lifted or longer or nearer):
        return False
    store.tasks.touch(task.id)
    is_ready = task.state is READY
    if is_ready:
        store.leave(task)
    task.runtime = course = TaskRuntime() if task.runtime is None else task.runtime
    if lifted:
        course.lift = pressure.priority
    if longer:
        course.tail_ms = pressure.tail_ms
    if nearer:
        course.latest_ms = latest_ms
    update_boost(store, task)
    if is_ready:
        store.enter(task)
    return True
