"""Task filters, and queries over unfinished tasks and the journals of workflows.

Callers must not modify the returned records.

Invariants:
- A filter reads only the task record, so the same code filters both unfinished and ended tasks. The exceptions are the
  blocking reason of a ready task, which `reason_of` computes, and the wait of a workflow.
- A query scans a bounded number of tasks and reports where to continue.
"""

from collections import Counter
from collections.abc import Iterator
from functools import cached_property
from heapq import nsmallest
from itertools import chain, islice
from typing import Literal

import msgspec

from quorate.consensus.fsm.queries.workflows import is_waiting
from quorate.consensus.fsm.records.workflows import WorkflowRecord
from quorate.consensus.fsm.store.store import NO_TASKS, Store
from quorate.consensus.fsm.tasks.eligibility import blocking_reason
from quorate.scheduling.model.failures import (
    describe_as_call,
    failed_calls_of,
    failure_group_of,
    list_skip_causes,
    name_failure_group,
    was_retried,
)
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.task import TERMINAL_STATES, Ms, State, Task, TaskId

QueueAddress = tuple[str, str]
"""The namespace and name of a queue."""
OLDEST_SCAN = 1_000
"""Number of the earliest submitted tasks that `oldest_ready` examines."""
LIVE_STATES = tuple(state for state in State if state not in TERMINAL_STATES)


class QueueQueries:
    """Read-only view of the queues."""

    def __init__(self, store: Store) -> None:
        self._store = store

    def addresses(self, namespace: str | None, after: QueueAddress, limit: int) -> list[QueueAddress]:
        """Return the first `limit` queues that sort after `after`, in one namespace or in all.

        A queue is listed if it has unfinished tasks, a weight or a pause. It is also listed if it has recently had
        ready tasks, but that information comes from a cache, so peers can disagree about such a queue.
        """
        store = self._store
        found = {*store.ready.cached_queues(), *(address for address, _, _ in queue_counts(store))}
        for name, settings in store.namespaces.records.items():
            found.update((name, queue) for queue in settings.queues)
        for kind, target in store.pauses.records:
            if kind == "queue":
                name, _, queue = target.partition("/")
                found.add((name, queue))
        return nsmallest(limit, (address for address in found if address > after and namespace in (None, address[0])))

    def counts(self, address: QueueAddress) -> dict[State, int]:
        """Count the unfinished tasks of a queue by state, omitting zero counts."""
        namespace, queue = address
        by_queue = self._store.namespace_counts.get(namespace, NO_TASKS).by_queue
        return {state: by_queue[state + queue] for state in LIVE_STATES if state + queue in by_queue}

    def totals(self, namespace: str | None, queue: str | None) -> Counter[str]:
        """Count unfinished tasks by state. None stands for all namespaces or all queues."""
        totals = Counter[str]()
        for (name, in_queue), state, count in queue_counts(self._store):
            if namespace in (None, name) and queue in (None, in_queue):
                totals[state] += count
        return totals

    def oldest_ready(self) -> dict[QueueAddress, Task]:
        """Return the task of each queue that has been ready for the longest time.

        No index orders tasks by that time. The candidates are the next task of each scheduling class, and the earliest
        submitted tasks, which include those that higher priorities overtake. The result can therefore be too recent.
        """
        store = self._store
        oldest: dict[QueueAddress, Task] = {}
        heads = (store.by_seq[seq] for seq, _ in store.ready.class_heads())
        earliest = (store.tasks.records[task] for task in islice(store.tasks.records.seqs.above(0), OLDEST_SCAN))
        for task in chain(heads, earliest):
            if task.state is State.READY:
                known = oldest.setdefault((task.namespace, task.queue), task)
                if task.ready_elapsed < known.ready_elapsed:
                    oldest[task.namespace, task.queue] = task
        return oldest


def queue_counts(store: Store) -> Iterator[tuple[QueueAddress, State, int]]:
    """Yield the number of unfinished tasks in each queue and state."""
    for namespace, found in store.namespace_counts.items():
        for key, count in found.by_queue.items():
            # The key is the name of the state followed by that of the queue.
            state = next(state for state in LIVE_STATES if key.startswith(state))
            yield (namespace, key[len(state) :]), state, count


SCAN_LIMIT = 10_000
LAST_SEQ = 1 << 62
"""An upper bound for every task sequence number."""
SEARCHED_BYTES = 16 * 1024
"""How much of a task's arguments a search covers. The limit keeps each step of a scan short."""


class CallFilter(msgspec.Struct, frozen=True):
    """A handler, queue and error type. Each may belong to a task or to one of the calls that made it fail."""

    handler: str | None = None
    queue: str | None = None
    error: str | None = None

    def matches(self, task: Task) -> bool:
        """Return whether each given criterion is met by the task itself or by one of the calls that made it fail.

        If the task was skipped because a dependency failed, the causes of that failure count as such calls.
        """
        calls = (describe_as_call(task), *failed_calls_of(task), *list_skip_causes(task))
        return (
            (self.handler is None or self.handler in [call.handler for call in calls])
            and (self.queue is None or self.queue in [call.queue for call in calls])
            and (self.error is None or self.error in [call.error for call in calls])
        )


class TaskFilter(msgspec.Struct, frozen=True, dict=True):
    """Criteria for selecting tasks. A task must match every field that is set."""

    namespace: str | None = None
    queue: str | None = None
    state: State | None = None
    handler: str | None = None
    labels: tuple[tuple[str, str], ...] = ()
    schedule: str | None = None
    """Schedule name, as `namespace/name`."""
    parent: TaskId | None = None
    root: TaskId | None = None
    lineage_scope: frozenset[str] | None = None
    """The namespaces in which `parent` and `root` must be, or None for any. Links to other tenants never match."""
    reason: str | None = None
    error: str | None = None
    """Type of the task's last error."""
    submitted_before_ms: Ms | None = None
    submitted_after_ms: Ms | None = None
    ended_before_ms: Ms | None = None
    """Selects tasks that ended before this Unix time (ms).

    Setting it or `ended_after_ms` excludes unfinished tasks.
    """
    ended_after_ms: Ms | None = None
    ids: frozenset[TaskId] | None = None
    search: str | None = None
    """Text that occurs in the handler name, idempotency key, last error or first `SEARCHED_BYTES` of the arguments."""
    workflows: bool = False
    waiting: bool = False
    """Selects the workflows for which `is_waiting` is true."""
    awaiting: str | None = None
    """The name of a signal for which a workflow is waiting."""
    open_failures: bool = False
    failure_group: str | None = None
    retried: bool = False
    failed_call: CallFilter | None = None
    """Selects the tasks that match it themselves, and those that a matching call or dependency has made fail."""
    includes_skipped: bool = False
    """Whether `failure_group` also selects the tasks that were skipped for a failure of that group."""

    def widen_for_retry(self) -> "TaskFilter":
        """Return a filter that also selects the workflows and dependents that failed because of a matching task.

        The handler, queue and error move to `failed_call`, which tests both a task and the causes of its failure. For
        example, a filter for the handler `charge` then also selects a workflow that failed in a call of `charge`.
        `includes_skipped` likewise extends `failure_group` to the tasks that never ran because a dependency failed.
        """
        has_call_criteria = self.handler is not None or self.queue is not None or self.error is not None
        failed_call = CallFilter(self.handler, self.queue, self.error) if has_call_criteria else None
        return msgspec.structs.replace(
            self, handler=None, queue=None, error=None, failed_call=failed_call, includes_skipped=True
        )

    @property
    def selects_failures(self) -> bool:
        """Whether only open failures can match."""
        return self.open_failures or self.failure_group is not None

    @property
    def selects_ended(self) -> bool:
        """Whether only finished tasks can match."""
        has_end_time = self.ended_before_ms is not None or self.ended_after_ms is not None
        return self.state in TERMINAL_STATES or has_end_time or self.selects_failures

    @property
    def selects_wait(self) -> bool:
        """Whether the filter has criteria that no finished task meets, and that `matches_wait` must check."""
        return self.waiting or self.awaiting is not None

    @property
    def omits_child_workflows(self) -> bool:
        """Whether the filter selects workflows, and has no criterion with which one would look for a child."""
        return self.workflows and not (self.handler or self.awaiting or self.parent or self.root or self.ids)

    def matches_wait(self, task: Task, record: WorkflowRecord | None) -> bool:
        """Return whether a task, whose journal has `record`, meets the criteria `waiting` and `awaiting`."""
        if self.waiting and not is_waiting(task, record):
            return False
        return self.awaiting is None or (record is not None and self.awaiting in record.awaited_signals)

    def matches(self, task: Task) -> bool:
        """Return whether a task matches the filter, ignoring the criteria `reason`, `waiting` and `awaiting`.

        The caller checks those three, because they need more than the task's record. `reason` depends on the state of
        the whole cluster, and the other two, which `matches_wait` checks, on the record of the workflow's journal.
        """
        return (
            (self.namespace is None or self.namespace == task.namespace)
            and (self.queue is None or self.queue == task.queue)
            and (self.state is None or self.state is task.state)
            and (self.handler is None or self.handler == task.handler)
            and (self.is_simple or self._matches_extended(task))
        )

    @cached_property
    def is_simple(self) -> bool:
        """Whether the filter uses only the fields that every task event has: namespace, queue, state and handler."""
        # The comparison holds if every other field has its default. Two more fields may be set: `reason`, which the
        # caller of `matches` checks, and `lineage_scope`, which matters only together with `parent` or `root`.
        return self == TaskFilter(
            self.namespace, self.queue, self.state, self.handler, reason=self.reason, lineage_scope=self.lineage_scope
        )

    def _matches_extended(self, task: Task) -> bool:
        """Return whether a task meets the criteria that `matches` checks after namespace, queue, state and handler."""
        options = task.options
        labels = task.labels or {}
        submitted_ms = wall_ms_of(task.submitted_stamp)
        # This is 0 for an unfinished task, which therefore does not match `ended_before_ms`.
        ended_ms = wall_ms_of(task.ended_stamp)
        # A parent or root outside the namespaces of `lineage_scope` becomes None, so it never matches.
        parent, root = (None, None) if task.lineage is None else task.lineage.visible_in(self.lineage_scope)
        role = "" if task.runtime is None else task.runtime.workflow_role
        # A list of workflows omits plain tasks, and also child workflows unless the filter looks for one.
        if self.workflows and (not role or (role == "child" and self.omits_child_workflows)):
            return False
        return (
            all(labels.get(name) == value for name, value in self.labels)
            and (self.schedule is None or (options is not None and options.schedule == self.schedule))
            and self.parent in (None, parent)
            and self.root in (None, root)
            and (self.error is None or (task.error is not None and task.error.type == self.error))
            and (self.ids is None or task.id in self.ids)
            and (self.submitted_before_ms is None or submitted_ms < self.submitted_before_ms)
            and (self.submitted_after_ms is None or submitted_ms > self.submitted_after_ms)
            and (self.ended_before_ms is None or 0 < ended_ms < self.ended_before_ms)
            and (self.ended_after_ms is None or ended_ms > self.ended_after_ms)
            and (not self.selects_failures or self._matches_failure_group(task))
            and (not self.retried or was_retried(task))
            and (self.failed_call is None or self.failed_call.matches(task))
            and (self.search is None or _contains_text(task, self.search))
        )

    def _matches_failure_group(self, task: Task) -> bool:
        """Return whether a task is an open failure that belongs to `failure_group`, or to any group if that is None.

        An open failure is a failed task that no other task has superseded, and whose error no workflow has awaited.
        With `includes_skipped`, a task also matches if it never ran because a dependency had a failure of that group.
        """
        if not (group := failure_group_of(task)):
            return False
        if self.failure_group in (None, group):
            return True
        causes = list_skip_causes(task) if self.includes_skipped else ()
        return bool(causes) and self.failure_group == name_failure_group(task.namespace, causes)


def _contains_text(task: Task, text: str) -> bool:
    """Return whether a text occurs in one of the fields that `TaskFilter.search` covers."""
    return (
        text in task.handler
        or text in task.key
        or (task.error is not None and (text in task.error.type or text in task.error.text))
        or task.args.find(text.encode(), 0, SEARCHED_BYTES) >= 0
    )


class SeqRange(msgspec.Struct, frozen=True):
    """The range of tasks with `above < seq < below`, and the order in which to list them."""

    above: int = 0
    below: int = LAST_SEQ
    order: Literal["newest", "oldest"] = "newest"

    def after(self, seq: int) -> "SeqRange":
        """Return the part of the range that follows the task with sequence number `seq`."""
        if self.order == "newest":
            return SeqRange(self.above, seq, "newest")
        return SeqRange(seq, self.below, "oldest")


class TaskSelection(msgspec.Struct, frozen=True):
    """One page of tasks. `stopped_at` is the last `seq` scanned, or None if the scan reached the end."""

    tasks: list[Task]
    stopped_at: int | None


def select_newest(
    store: Store, task_filter: TaskFilter, below: int, limit: int, scan: int = SCAN_LIMIT
) -> TaskSelection:
    """Return up to `limit` matching tasks with `seq < below`, newest first, scanning at most `scan` tasks.

    If either limit ends the scan, the result also has the last `seq` scanned, which is the next page's `below`.
    """
    chosen: list[Task] = []
    for scanned, task in enumerate(_candidates(store, task_filter, below), start=1):
        is_match = task_filter.matches(task) and task_filter.matches_wait(
            task, store.workflows.journals.records.get(task.id)
        )
        if is_match and (task_filter.reason is None or task_filter.reason == reason_of(store, task)):
            chosen.append(task)
        if len(chosen) == limit or scanned == scan:
            return TaskSelection(chosen, task.seq)
    return TaskSelection(chosen, None)


def _candidates(store: Store, task_filter: TaskFilter, below: int) -> Iterator[Task]:
    """Iterate over the tasks with `seq < below`, newest first. Use an index if the filter names an ancestor."""
    if task_filter.parent is not None:
        seqs = store.graph.children.get(task_filter.parent)
    elif task_filter.root is not None:
        seqs = store.graph.descendants.get(task_filter.root)
    else:
        return map(store.tasks.records.__getitem__, store.tasks.records.seqs.below(below))
    newest_first = () if seqs is None else seqs.irange(None, below - 1, reverse=True)
    return map(store.by_seq.__getitem__, newest_first)


def reason_of(store: Store, task: Task) -> str:
    """Return the code that explains why an unfinished task is waiting, or "" if there is none."""
    if task.reason or task.state is not State.READY:
        return task.reason
    return blocking_reason(store, task, None)


def counts(store: Store) -> dict[str, dict[State, int]]:
    """Count unfinished tasks by queue and state, in all namespaces together, omitting zero counts."""
    by_queue: dict[str, dict[State, int]] = {}
    rows = [(state, queue, count) for (_namespace, queue), state, count in queue_counts(store)]
    for state, queue, count in sorted(rows):
        states = by_queue.setdefault(queue, {})
        states[state] = states.get(state, 0) + count
    return by_queue
