"""The ready queue, which determines the order in which tasks start.

Tasks are organized by namespace, queue and scheduling class. A scheduling class holds the tasks with the same handler,
resource requests and constraints.

A task is represented by an integer sort key, and lower keys start first. Its `order_key` sorts by priority and then by
waiting time. Its `start_key` is the same for a *plain* task, which is neither a workflow nor the child of one. For the
others, it also puts the work of the workflows that started earlier first (see `records/sort_keys.py`).

Invariants:
- Namespaces, and the queues within each, are ordered by virtual time (see `fair_share`). Tasks within a queue are
  ordered by `start_key` across all classes. With one namespace and one queue, this is a single total order.
- The exception is that workflows and their children leave every second start to the plain tasks of their priority.
  Likewise, workflows that their timers have woken leave every second start to all others. Any number of timers can be
  due at once, and a new task would otherwise wait for all of them.
- If a peer is not eligible for the first task of a class, it skips the whole class.
- Only virtual times are stored. Everything else is rebuilt on restore.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from heapq import merge
from itertools import islice

from quorate.consensus.fsm.records.sort_keys import (
    SEQ_MASK,
    SortedInts,
    is_workflow_work,
    order_key,
    priority_in,
    rank_offset_of,
    start_key,
)
from quorate.consensus.fsm.records.sorted_index import Counts, SortedIndex
from quorate.consensus.fsm.store.fair_share import FairScheduler, Shares
from quorate.scheduling.model.task import Task
from quorate.scheduling.policy.priority import is_turn

MAX_CACHED_CLASSES = 4_096
"""Up to this many `SchedulingClass` objects are cached. Above this number, one is deleted when it becomes empty."""

ClassKey = tuple[object, ...]
ClassFilter = Callable[[SortedInts], Iterable[int] | None]
"""A function that selects from a set of ready tasks that have identical handlers and requirements.

It receives their sort keys, and returns the keys to include or None to skip all of them.
"""
WeightLookup = Callable[[str, str], int]
"""Returns the weight of (namespace, queue), or of the namespace itself if the queue is ""."""


@dataclass(slots=True, eq=False)
class QueueNode:
    """The ready tasks of one queue, grouped by handler and requirements."""

    name: str
    parent: "NamespaceNode"
    virtual_time: int = 0
    count: int = 0
    by_handler: dict[str, list["SchedulingClass"]] = field(default_factory=dict)
    priorities: Counts[int] = field(default_factory=Counts)
    """The number of tasks that have each `sort_priority`."""


def _merge_classes(
    by_handler: Mapping[str, Iterable["SchedulingClass"]], handlers: Collection[str], select: ClassFilter, fence: int
) -> Iterator[int]:
    """Yield the sort keys of one queue's tasks for `handlers`, in the order in which the tasks should start.

    `select` returns the keys to include from a scheduling class, or None to skip the class. So that no kind of task
    starves, workflows and their children alternate with plain tasks of the same priority. That sequence in turn
    alternates with the workflows that timers have woken.

    `fence` is the latest fencing token, which every start changes. `is_turn(fence, 2)` hashes it into a deterministic
    coin toss, which decides whether the second sequence of `_take_turns` may overtake the first for the first place.
    """
    # Iterate over the shorter collection, because a peer may have thousands of handlers.
    names = handlers if len(handlers) <= len(by_handler) else filter(handlers.__contains__, by_handler)
    woken: list[Iterable[int]] = []
    workflows: list[Iterable[int]] = []
    plain: list[Iterable[int]] = []
    for name in names:
        for task_class in by_handler.get(name, ()):
            keys = select(task_class.keys)
            if keys is None:
                continue
            if task_class.is_woken_by_timer:
                woken.append(keys)
            elif task_class.by_wait is not None:  # Only workflows and their children have this index.
                workflows.append(keys)
            else:
                plain.append(keys)
    not_woken = workflows or plain
    if workflows and plain:
        # Doubling `fence` keeps this toss from always agreeing with the toss below.
        not_woken = [_take_turns(merge(*workflows), merge(*plain), may_overtake=is_turn(2 * fence, 2))]
    if woken and not_woken:
        return _take_turns(merge(*woken), merge(*not_woken), may_overtake=is_turn(fence, 2))
    only_group = woken or not_woken
    return iter(only_group[0]) if len(only_group) == 1 else merge(*only_group)


def _take_turns(leading: Iterable[int], others: Iterable[int], *, may_overtake: bool) -> Iterator[int]:
    """Merge two ascending sequences of sort keys, but give every second place to `others` if priorities allow it.

    In such a place, the next key of `others` goes first even if it is higher, provided that both tasks have the same
    priority. `may_overtake` says whether the first place is such a place. If it is false, `leading` is [1, 2, 3] and
    `others` is [8, 9], all of one priority, the result is 1, 8, 2, 9, 3.
    """
    leading = iter(leading)
    others = iter(others)
    next_leading = next(leading, None)
    next_other = next(others, None)
    while next_leading is not None and next_other is not None:
        if next_other < next_leading or (may_overtake and priority_in(next_other) == priority_in(next_leading)):
            yield next_other
            next_other = next(others, None)
        else:
            yield next_leading
            next_leading = next(leading, None)
        may_overtake = not may_overtake
    # One sequence has ended, and the rest of the other follows.
    for key, rest in ((next_leading, leading), (next_other, others)):
        if key is not None:
            yield key
            yield from rest


@dataclass(slots=True, eq=False)
class SchedulingClass:
    """The ready tasks of one queue that have the same handler, resource requests and constraints."""

    handler: str
    queue: QueueNode
    is_woken_by_timer: bool
    by_wait: SortedInts | None
    """For workflows and their children, the `order_key` of each. That of a plain task is the same as in `keys`."""
    keys: SortedInts = field(default_factory=SortedIndex)
    """The `start_key` of each task."""
    may_be_pinned: bool = False
    """Whether the class has ever had a started workflow, which needs the version of its first attempt."""


@dataclass(slots=True, eq=False)
class NamespaceNode:
    """The task queues of one namespace."""

    name: str
    scheduler: FairScheduler[QueueNode]
    virtual_time: int = 0
    count: int = 0
    queues: dict[str, QueueNode] = field(default_factory=dict)
    """The namespace's queues by name, including cached queues that currently have no ready tasks."""


class ClassSelection(dict[str, dict[str, dict[str, dict[SchedulingClass, None]]]]):
    """Some of the scheduling classes that have tasks, by namespace, queue and handler."""

    def include(self, task_class: SchedulingClass, is_member: bool) -> None:
        """Add a class if `is_member` is true, and otherwise remove it. Repeating either has no effect."""
        namespace = task_class.queue.parent.name
        queue = task_class.queue.name
        handler = task_class.handler
        queues = self.setdefault(namespace, {})
        by_handler = queues.setdefault(queue, {})
        classes = by_handler.setdefault(handler, {})
        if is_member:
            classes[task_class] = None
            return
        classes.pop(task_class, None)
        if not classes:
            del by_handler[handler]
        if not by_handler:
            del queues[queue]
        if not queues:
            del self[namespace]


class ReadyQueue:
    """All ready tasks, in the order in which they should start. `last_fence` returns the latest fencing token."""

    def __init__(self, shares: Shares, weight_of: WeightLookup, last_fence: Callable[[], int]) -> None:
        self.count = 0
        self.woken_count = 0
        """Number of ready workflows that their timers have woken."""
        self.active_queues = 0
        """Number of queues, across all namespaces, that have ready tasks."""
        self.added: dict[int, SchedulingClass] = {}
        """The `start_key` and class of each task that the current log entry has added and not removed again."""
        self.removed: dict[int, SchedulingClass] = {}
        """The `start_key` and class of each task that was ready before the current log entry, which has removed it."""
        self._shares = shares
        self._weight_of = weight_of
        self._last_fence = last_fence
        self._scheduler: FairScheduler[NamespaceNode] = FairScheduler(shares, None)
        self._namespaces: dict[str, NamespaceNode] = {}
        self._classes: dict[ClassKey, SchedulingClass] = {}
        self._loading = False
        """Whether a snapshot is being restored, which lasts from `begin_loading` to `end_loading`."""

    def adjust(self, task: Task, change: int) -> None:
        """Add a task if `change` is 1, or remove it if `change` is -1.

        This also updates the counts, enters or removes the task's queue and namespace in fair sharing, and notes the
        change in `added` or `removed`. `ClaimableTasks`, the view of the tasks that may start now, reads those after
        each log entry.
        """
        # The key of a task without options is built inline, because most tasks are of that kind.
        has_simple_key = task.options is None and task.runtime is None
        class_key = (task.namespace, task.queue, task.handler) if has_simple_key else _class_key(task)
        task_class = self._classes.get(class_key) or self._create_class(class_key, task)
        # A started workflow keeps its handler version, so the tasks of its class may need different code.
        if task.runtime is not None and task.runtime.has_journal:
            task_class.may_be_pinned = True
        sort_key = order_key(task)
        # Workflows and their children are indexed twice. `by_wait` has the `order_key`, with which the task that has
        # waited longest is found, and `keys` has the `start_key`, which also ranks the workflows by when they started.
        if task_class.by_wait is not None:
            task_class.by_wait.adjust(sort_key, change)
            sort_key -= rank_offset_of(task)
        if change > 0:
            task_class.keys.add(sort_key)
            if not self._loading:  # After a restore, `ClaimableTasks` reads the whole queue instead.
                self.added[sort_key] = task_class
        else:
            task_class.keys.remove(sort_key)
            # If this log entry has also added the task, the two changes cancel out, and `ClaimableTasks` sees none.
            if self.added.pop(sort_key, None) is None:
                self.removed[sort_key] = task_class
        queue = task_class.queue
        parent = queue.parent
        # A queue or namespace takes part in fair sharing exactly while it has ready tasks.
        if not queue.count:  # The queue gets its first task.
            self.active_queues += 1
            if not parent.count:
                self._scheduler.add(parent, self._loading)
            parent.scheduler.add(queue, self._loading)
        queue.priorities.adjust(priority_in(sort_key), change)
        queue.count += change
        parent.count += change
        self.count += change
        if task_class.is_woken_by_timer:
            self.woken_count += change
        if not queue.count:  # The queue has lost its last task.
            self.active_queues -= 1
            parent.scheduler.remove(queue)
            if not parent.count:
                self._scheduler.remove(parent)
        # An empty class is kept for its next task, unless there are too many classes.
        if len(self._classes) > MAX_CACHED_CLASSES and not task_class.keys.head:
            self._delete_class(class_key, task_class)

    def _create_class(self, key: ClassKey, task: Task) -> SchedulingClass:
        """Create the scheduling class of a task, and its queue and namespace if they are new."""
        parent = self._namespace_node(task.namespace)
        queue = parent.queues.setdefault(task.queue, QueueNode(task.queue, parent))
        by_wait: SortedInts | None = SortedIndex() if is_workflow_work(task) else None
        task_class = self._classes[key] = SchedulingClass(task.current_handler, queue, task.is_woken_by_timer, by_wait)
        queue.by_handler.setdefault(task_class.handler, []).append(task_class)
        return task_class

    def _namespace_node(self, name: str) -> NamespaceNode:
        return self._namespaces.setdefault(name, NamespaceNode(name, FairScheduler(self._shares, name)))

    def _delete_class(self, key: ClassKey, task_class: SchedulingClass) -> None:
        """Delete an empty scheduling class, and its queue and namespace if nothing is left in them."""
        queue = task_class.queue
        parent = task_class.queue.parent
        del self._classes[key]
        queue.by_handler[task_class.handler].remove(task_class)
        if not queue.by_handler[task_class.handler]:
            del queue.by_handler[task_class.handler]
        if not queue.by_handler:
            del parent.queues[queue.name]
        # A scheduler without ready tasks can still hold virtual times, which fair sharing needs when tasks return.
        if not parent.queues and parent.scheduler.is_empty:
            del self._namespaces[parent.name]

    def charge(self, task: Task) -> None:
        """Count a started task against the fair shares of its namespace and queue."""
        queue = self._classes[_class_key(task)].queue
        parent = queue.parent
        self._scheduler.charge(parent, self._weight_of(parent.name, ""))
        parent.scheduler.charge(queue, self._weight_of(parent.name, queue.name))

    def iter_seqs(self, among: ClassSelection, handlers: Collection[str], select: ClassFilter) -> Iterator[int]:
        """Yield the sequence numbers of the ready tasks for `handlers`, in the order in which they should start.

        The sort keys are merged at three levels: the classes of each queue, the queues of each namespace, and the
        namespaces. Each task costs O(log n), and stays in the queue.

        Only the classes in `among` are considered, and the filter `select` is called at most once for each.
        """
        handler_names = dict.fromkeys(handlers)
        weight_of = self._weight_of
        fence = self._last_fence()  # Every start changes it, so it seeds the choice of which kind of task goes first.

        def merge_queues(namespace: NamespaceNode) -> Iterator[int]:
            """Merge the sort keys of a namespace's selected queues, in the order of fair sharing."""
            classes_by_queue = among[namespace.name]
            return namespace.scheduler.iter_keys(
                classes_by_queue,
                lambda queue: _merge_classes(classes_by_queue[queue.name], handler_names, select, fence),
                partial(weight_of, namespace.name),
            )

        sort_keys = self._scheduler.iter_keys(among, merge_queues, lambda namespace: weight_of(namespace, ""))
        return (key & SEQ_MASK for key in sort_keys)  # The low bits of a sort key are the task's sequence number.

    def head(self, handlers: Collection[str], limit: int, select: ClassFilter) -> list[int]:
        """Return the sequence numbers of the next `limit` tasks for `handlers`, in the order in which they start.

        `select` is called with the sort keys of each scheduling class, and returns those to include.
        """
        every_class = ClassSelection()
        for task_class in self.list_classes():
            every_class.include(task_class, True)
        return list(islice(self.iter_seqs(every_class, handlers, select), limit))

    def list_classes(self) -> list[SchedulingClass]:
        """Return the scheduling classes that have tasks."""
        return [task_class for task_class in self._classes.values() if task_class.keys.head]

    def find_class(self, task: Task) -> SchedulingClass | None:
        """Return the class of a ready task, or None if the task waits outside the queue, for example in a throttle."""
        task_class = self._classes.get(_class_key(task))
        key = start_key(task)
        return task_class if task_class is not None and key in task_class.keys else None

    def ahead_of(self, task: Task, key: int) -> int:
        """Count the ready tasks in the queue of `task` whose `start_key` is lower than `key`."""
        return sum([task_class.keys.bisect_left(key) for task_class in self._list_classes_with(task)])

    def has_lower_priority(self, task: Task, priority: int) -> bool:
        """Return whether the queue of a ready task has a task below a priority, without examining its classes."""
        return min(self._classes[_class_key(task)].queue.priorities) < priority

    def queued_with(self, task: Task, *, only_workflows: bool = False) -> list[SortedInts]:
        """Return one index for each scheduling class in a ready task's queue, sorted by priority and waiting time.

        The caller searches the indexes for a task that `task` overtakes. With `only_workflows`, only the classes of
        workflows and their children are included.
        """
        classes = self._list_classes_with(task)
        workflow_indexes = [each.by_wait for each in classes if each.by_wait is not None]
        if only_workflows:
            return workflow_indexes
        # A class of plain tasks has no `by_wait`, because its `keys` are already in that order.
        return workflow_indexes + [each.keys for each in classes if each.by_wait is None]

    def _list_classes_with(self, task: Task) -> list[SchedulingClass]:
        by_handler = self._classes[_class_key(task)].queue.by_handler
        return [task_class for classes in by_handler.values() for task_class in classes]

    def class_heads(self) -> Iterator[tuple[int, int]]:
        """Yield (first task's sequence number, task count) for each set of interchangeable ready tasks.

        The tasks of a set share their queue, handler, resource requests and constraints.
        """
        return ((task_class.keys.head[0] & SEQ_MASK, len(task_class.keys)) for task_class in self.list_classes())

    def cached_queues(self) -> Iterator[tuple[str, str]]:
        """Yield the namespace and name of each queue that has ready tasks, or had some and is still cached."""
        return ((parent.name, queue) for parent in self._namespaces.values() for queue in parent.queues)

    def begin_loading(self) -> None:
        """Begin restoring from a snapshot. Records can be added in any order until `end_loading` is called."""
        self._loading = True

    def end_loading(self) -> None:
        """Complete a restore by giving each namespace and queue its stored virtual time.

        Virtual time measures the service that a namespace or queue has received. One scheduler orders the namespaces,
        and each namespace has another for its queues.
        """
        self._loading = False
        for (kind, namespace, queue), share in sorted(self._shares.records.items()):
            if kind == "namespace":
                self._scheduler.restore_if_idle(namespace, share.virtual_time)
            elif kind == "queue":
                self._namespace_node(namespace).scheduler.restore_if_idle(queue, share.virtual_time)
            elif kind == "queue_clock":
                self._namespace_node(namespace)  # Create its scheduler, so that the loop below restores the clock.
        # Each scheduler now loads its clock, and the virtual times of its members that have ready tasks.
        self._scheduler.restore()
        for parent in self._namespaces.values():
            parent.scheduler.restore()

    def forget_changes(self) -> None:
        """Clear `added` and `removed`, once `ClaimableTasks` has read them."""
        self.added.clear()
        self.removed.clear()


def _class_key(task: Task) -> ClassKey:
    """Return what the tasks of one scheduling class have in common.

    Workflows with their children, and workflows woken by timers, have separate classes so that they can take turns with
    other tasks.
    """
    options = task.options
    if options is None:
        # `current_handler` differs from `handler` only while a failure handler is active, which requires options.
        key: ClassKey = (task.namespace, task.queue, task.handler)
    else:
        key = (task.namespace, task.queue, task.current_handler)
        key += (tuple(sorted(options.requires.items())), options.where)
    if is_workflow_work(task):
        key += ("workflow",)
    return (*key, "woken") if task.is_woken_by_timer else key
