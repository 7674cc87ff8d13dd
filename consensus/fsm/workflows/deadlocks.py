"""Detection of workflows that would wait forever for a throttle.

In the wait-for graph, a full throttle waits for its holders, a queued task for its throttle, a suspended workflow for
the children that it awaits, and such a child for its dependencies. The end of any one of them may end the wait, so a
deadlock is a *knot* (Holt 1972): a set of waiting nodes that all reach each other, and reach nothing else.

Invariants:
- No knot with a throttle outlasts the log entry that forms it. A new knot contains a node whose edges have changed, so
  code that changes a wait calls `ThrottleIndex.suspect`.
- One task of a knot fails. A task that only waits behind the knot is not affected.
- A deploy fails nothing. If that task's workflow is older than a declaration of one of the knot's throttles, a queued
  task starts beyond the limit instead.
- The outcome does not depend on the order in which the edges are visited.
"""

from collections import defaultdict
from collections.abc import Callable, Collection

from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.store import BLOCKED, READY, Store
from quorate.consensus.fsm.store.throttles import WaitNode, held_key_of, queue_key_of
from quorate.consensus.fsm.workflows import journals, runs
from quorate.scheduling.messages import coded
from quorate.scheduling.model.journal import decode_subset
from quorate.scheduling.model.runtime import EMPTY_RUNTIME, FailureHandlerRun
from quorate.scheduling.model.task import Task, TaskError

ERROR_TYPE = "ThrottleDeadlockError"


FailTask = Callable[[Store, Task, TaskError, str], None]
"""`tasks.endings.fail`, which this package cannot import."""


def resolve(store: Store, fail_task: FailTask) -> None:
    """End each deadlock that the current log entry has formed.

    The suspects are the nodes whose waits have changed. Ending a deadlock changes waits too, so the passes repeat until
    no suspect is left. `cleared` has the nodes that the current pass has checked, at which a later search can stop.
    """
    suspects = store.throttle_index.suspects
    while suspects:
        # The nodes are task IDs and tuples, which can be compared only as text. All peers must use the same order.
        nodes = sorted(suspects, key=ascii)
        suspects.clear()
        cleared: set[WaitNode] = set()
        for node in nodes:
            knot = _find_knot(store, node, cleared)
            cleared.add(node)
            # The tuples among the nodes are throttles. This module ends only the deadlocks that involve a throttle.
            if any(isinstance(member, tuple) for member in knot):
                _end_deadlock(store, knot, fail_task)


def _find_knot(store: Store, start: WaitNode, cleared: Collection[WaitNode]) -> Collection[WaitNode]:
    """Return the knot that contains `start`, or an empty collection if `start` is in no knot.

    A *knot* is a deadlock: a set of nodes that all wait for each other, directly or indirectly, and for nothing else.
    The `cleared` nodes are already known to be in no knot.
    """
    # Search depth first for everything that `start` waits for, and note who waits for each node.
    waiters = defaultdict[WaitNode, list[WaitNode]](list, {start: []})
    path = [(start, iter(_list_awaited(store, start)))]
    while path:
        waiter, edges = path[-1]
        node = next(edges, None)
        if node is None:
            path.pop()
            continue
        if node not in waiters:
            awaited = _list_awaited(store, node)
            # A knot with `start` would include `node`, which is impossible if `node` can proceed or is in no knot.
            if not awaited or node in cleared:
                return ()
            path.append((node, iter(awaited)))
        waiters[node].append(waiter)
    # Everything that `start` reaches is waiting. Follow the edges backwards to see whether all of it waits for `start`.
    knot: set[WaitNode] = set()
    pending = waiters.pop(start)
    while pending:
        node = pending.pop()
        knot.add(node)
        pending += waiters.pop(node, ())
    # A node that is left in `waiters` does not wait for `start`, so `start` is in no knot.
    return () if waiters else knot


def _list_awaited(store: Store, node: WaitNode) -> Collection[WaitNode]:
    """List what a node waits for. The list is empty if the node can make progress in any other way.

    A node is a throttle, which is a tuple, or a task ID. An ended workflow is still a node while it has abandoned
    children, because it holds its throttle until they have stopped.
    """
    if isinstance(node, tuple):
        return store.throttle_index.list_blocking_holders(node)
    task = store.tasks.records.get(node)
    abandoned = store.workflows.abandoned.records.get(node)
    if node in store.stopping.records or (abandoned is not None and abandoned.to_cancel):
        # A handler that stops, or a child that is about to be cancelled, will change the graph by itself.
        return ()
    abandoned_children = [] if abandoned is None else abandoned.children
    if task is None:  # The task has ended.
        return abandoned_children
    # An unfinished task has abandoned children only if it was retried. They count as edges only if it also waits for
    # something else, because it can otherwise proceed without them.
    awaited = _list_awaited_by_task(store, task)
    return [*awaited, *abandoned_children] if awaited else ()


def _list_awaited_by_task(store: Store, task: Task) -> Collection[WaitNode]:
    """List what an unfinished task waits for: its throttle, the children that it awaits, or its dependencies.

    The list is empty if the task does not wait for any of these, or if a timer will end its wait.
    """
    if task.state not in (READY, BLOCKED) or _has_time_limit(task):
        return ()
    if task.state is READY:
        key = queue_key_of(task)
        return () if key is None else [key]
    if not task.pending_dependencies:  # A blocked task without pending dependencies is a suspended workflow.
        record = journals.find_open(store, task.id)
        # `awaited_children` is a bitmap that selects, from the unfinished children, those that the workflow waits for.
        return () if record is None else decode_subset(record.awaited_children, record.children)
    if not _is_child(store, task):
        return ()  # Unlike the children of a workflow, other graphs of tasks can be too large to search.
    unfinished = [dependency for dependency in task.after if dependency in store.tasks.records]
    # If the numbers differ, a dependency has ended and its notification is still to come.
    return unfinished if len(unfinished) == task.pending_dependencies else ()


def _has_time_limit(task: Task) -> bool:
    """Return whether a total timeout, an expiry or a deadline that cancels the task will end its wait in any case.

    A deadline no longer applies to a workflow that is already cleaning up after a cancellation (`is_cancelling`).
    """
    runtime = task.runtime or EMPTY_RUNTIME
    if runtime.limits.total_due or runtime.limits.expires_at_ms:
        return True
    if not task.deadline_ms or runtime.is_cancelling:
        return False
    return task.options is not None and task.options.at_deadline == "cancel"


def _is_child(store: Store, task: Task) -> bool:
    return journals.find_caller(store, task) is not None


def _end_deadlock(store: Store, knot: Collection[WaitNode], fail_task: FailTask) -> None:
    """Break a deadlock by failing one task of the knot, or by letting one start beyond the limit of its throttle.

    The victim is one of the tasks that wait for a throttle or for dependencies. A child is preferred, because its
    workflow can handle the error, then a task that waits for a throttle, and then the newest.

    If the victim's outermost workflow was submitted before a deploy changed one of the throttles, the deploy may have
    caused the deadlock. A queued task, preferably the victim, is then admitted instead.
    """
    # A ready task in a knot waits for a throttle.
    candidates = [task for task in _list_tasks(store, knot) if task.state is READY or task.pending_dependencies]
    victim = max(candidates, key=lambda task: (_is_child(store, task), task.state is READY, task.seq))
    # Admission makes a task a holder, and a task can hold only one throttle. This excludes a failed workflow that still
    # holds its own throttle while its failure handler waits for another.
    admissible = [task for task in candidates if task.state is READY and held_key_of(task) is None]
    if admissible and journals.find_outermost_workflow(store, victim).seq <= _find_last_change(store, knot):
        admitted = max(admissible, key=lambda task: (task is victim, task.seq))
        with store.reorder(admitted):
            runs.hold_throttle(store, admitted)
    else:
        _fail(store, victim, fail_task)


def _list_tasks(store: Store, knot: Collection[WaitNode]) -> list[Task]:
    """List the unfinished tasks of a knot, without its throttles and ended workflows."""
    return [store.tasks.records[node] for node in knot if not isinstance(node, tuple) and node in store.tasks.records]


def _find_last_change(store: Store, knot: Collection[WaitNode]) -> int:
    """Return the sequence number of the last task submitted before a deploy changed one of a knot's throttles, or 0.

    A workflow with this number or a lower one is older than that deploy. Handlers declare the throttles, so this checks
    the handlers of the knot's tasks, and any other handler that declares the key of a throttle in the knot.
    """
    # A throttle's node is the tuple (namespace, key).
    keys = {node[1] for node in knot if isinstance(node, tuple)}
    names = {task.current_handler for task in _list_tasks(store, knot)}
    changes = [
        handler.throttle_changed_seq
        for handler in store.handlers.records.values()
        if handler.name in names or (handler.throttle is not None and handler.throttle.key in keys)
    ]
    return max(changes, default=0)


def _fail(store: Store, victim: Task, fail_task: FailTask) -> None:
    """Fail the victim of a deadlock. If it was to run its failure handler, it keeps its original error."""
    # A ready victim waits for a throttle, which is the tuple (namespace, key). Any other waits for its dependencies.
    key = queue_key_of(victim) if victim.state is READY else None
    if key is None:
        message = coded("throttle.deadlock_of_dependency", handler=victim.current_handler)
    else:
        message = coded("throttle.deadlock", handler=victim.current_handler, key=key[1])
    error = TaskError.detected(ERROR_TYPE, message)
    if victim.is_in_failure_handler:
        store.tasks.touch(victim.id)
        # The deadlock is recorded as the error of the failure handler, and not as that of the task.
        runtime_of(victim).failure_handler = FailureHandlerRun(is_active=True, error=error)
        error = victim.error or error
    # `fail_task` is `endings.fail`, which ends the task without running its failure handler. That handler would wait
    # for the same throttle.
    fail_task(store, victim, error, "")
