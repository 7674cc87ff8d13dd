"""The ready tasks, in the order in which they should be granted.

Law: derived, never stored, but for the virtual times. Namespace, queue, lane, task: between namespaces, and between
the queues of one, by least virtual time (`fair.py`); within a queue by `order_key`, whatever lane a task is in. A lane
holds what shares every gate (handler, resources, places), so who may not have its first task may have none of it, and
passes over it whole.

With one namespace and one queue no virtual time is reckoned, and this is one total order.
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from heapq import merge
from itertools import islice

from quorate.consensus.fsm.records.sort_keys import SEQ_MASK, SortedInts, order_key
from quorate.consensus.fsm.records.sorted_index import SortedIndex
from quorate.consensus.fsm.store.fair_share import FairScheduler, Shares
from quorate.scheduling.model.task import Task

MAX_CACHED_CLASSES = 4_096
"""Empty lanes stay, because they will be needed again, unless there are so many."""

ClassKey = tuple[object, ...]
ClassFilter = Callable[[SortedInts], Iterable[int] | None]
"""What is shown of a lane with these keys. Its first task tells of all: whether it may be granted."""
WeightLookup = Callable[[str, str], int]
"""The weight of a namespace (queue: ""), or of a queue in it."""


class QueueNode:
    """The lanes of one queue."""

    __slots__ = ("by_handler", "count", "name", "parent", "virtual_time")

    def __init__(self, name: str, space: "NamespaceNode") -> None:
        self.name = name
        self.parent = space
        self.virtual_time = 0
        self.count = 0
        self.by_handler: dict[str, list[SchedulingClass]] = {}

    def keys(self, handlers: Collection[str], shown: ClassFilter) -> Iterator[int]:
        """The keys that are shown, least first."""
        by_handler = self.by_handler
        if len(handlers) <= len(by_handler):
            lanes = [lane for name in handlers for lane in by_handler.get(name, ())]
        else:
            lanes = [lane for name, some in by_handler.items() if name in handlers for lane in some]
        parts = [part for lane in lanes if lane.keys.head and (part := shown(lane.keys)) is not None]
        return iter(parts[0]) if len(parts) == 1 else merge(*parts)


class SchedulingClass:
    __slots__ = ("handler", "keys", "queue")

    def __init__(self, handler: str, queue: QueueNode) -> None:
        self.handler = handler
        self.queue = queue
        self.keys: SortedInts = SortedIndex()


class NamespaceNode:
    """The queues of one namespace."""

    __slots__ = ("count", "name", "queues", "scheduler", "virtual_time")

    def __init__(self, name: str, shares: Shares) -> None:
        self.name = name
        self.virtual_time = 0
        self.count = 0
        self.scheduler: FairScheduler[QueueNode] = FairScheduler(shares, name)
        self.queues: dict[str, QueueNode] = {}
        """Those that have lanes, empty or not."""

    def keys(self, handlers: Collection[str], shown: ClassFilter, weighs: WeightLookup) -> Iterator[int]:
        return self.scheduler.iter_keys(
            lambda queue: queue.keys(handlers, shown), lambda queue: weighs(self.name, queue)
        )


class ReadyQueue:
    """All of them."""

    def __init__(self, shares: Shares, weighs: WeightLookup) -> None:
        self.count = 0
        self.active = 0
        """Queues, of all namespaces, that have ready tasks."""
        self._shares = shares
        self._weight_of = weighs
        self._scheduler: FairScheduler[NamespaceNode] = FairScheduler(shares, None)
        self._namespaces: dict[str, NamespaceNode] = {}
        self._classes: dict[ClassKey, SchedulingClass] = {}
        self._loading = False

    # --- who is ready
    def add(self, task: Task) -> None:
        key = (task.namespace, task.queue, task.handler) if task.options is None else _class_key(task)
        lane = self._classes.get(key)
        if lane is None:
            lane = self._open(key, task)
        lane.keys.add(order_key(task))
        queue = lane.queue
        space = queue.parent
        if not queue.count:
            self._activate(space, queue)
        queue.count += 1
        space.count += 1
        self.count += 1

    def remove(self, task: Task) -> None:
        key = (task.namespace, task.queue, task.handler) if task.options is None else _class_key(task)
        lane = self._classes[key]
        lane.keys.remove(order_key(task))
        queue = lane.queue
        space = queue.parent
        queue.count -= 1
        space.count -= 1
        self.count -= 1
        if not queue.count:
            self.active -= 1
            space.scheduler.remove(queue)
            if not space.count:
                self._scheduler.remove(space)
        if len(self._classes) > MAX_CACHED_CLASSES and not lane.keys.head:
            self._close(key, lane)

    def _activate(self, space: NamespaceNode, queue: QueueNode) -> None:
        self.active += 1
        if self._loading:
            self._scheduler.members[space.name] = space
            space.scheduler.members[queue.name] = queue
            return
        if not space.count:
            self._scheduler.add(space)
        space.scheduler.add(queue)

    def _open(self, key: ClassKey, task: Task) -> SchedulingClass:
        space = self._namespace_node(task.namespace)
        queue = space.queues.get(task.queue)
        if queue is None:
            queue = space.queues[task.queue] = QueueNode(task.queue, space)
        lane = self._classes[key] = SchedulingClass(task.current_handler, queue)
        queue.by_handler.setdefault(lane.handler, []).append(lane)
        return lane

    def _namespace_node(self, name: str) -> NamespaceNode:
        space = self._namespaces.get(name)
        if space is None:
            space = self._namespaces[name] = NamespaceNode(name, self._shares)
        return space

    def _close(self, key: ClassKey, lane: SchedulingClass) -> None:
        queue = lane.queue
        space = queue.parent
        del self._classes[key]
        lanes = queue.by_handler[lane.handler]
        lanes.remove(lane)
        if lanes:
            return
        del queue.by_handler[lane.handler]
        if queue.by_handler:
            return
        del space.queues[queue.name]
        if not space.queues and space.scheduler.is_empty:
            del self._namespaces[space.name]

    # --- whose turn it is
    def charge(self, task: Task) -> None:
        """This ready task is being granted: its namespace and queue have had a turn. If only one queue is active, that
        is nothing."""
        if self.active < 2:
            return
        queue = self._classes[_class_key(task)].queue
        space = queue.parent
        self._scheduler.charge(space, self._weight_of(space.name, ""))
        space.scheduler.charge(queue, self._weight_of(space.name, queue.name))

    def iter_seqs(self, handlers: Collection[str], shown: ClassFilter) -> Iterator[int]:
        """The `seq` of the tasks of these handlers that are shown, in order. O(log n) each, and a look at each lane."""
        offered = dict.fromkeys(handlers)
        weighs = self._weight_of
        drawn = self._scheduler.iter_keys(
            lambda space: space.keys(offered, shown, weighs), lambda namespace: weighs(namespace, "")
        )
        return (key & SEQ_MASK for key in drawn)

    def head(self, handlers: Collection[str], limit: int, shown: ClassFilter) -> list[int]:
        """The first `limit` of them."""
        return list(islice(self.iter_seqs(handlers, shown), limit))

    def ahead_of(self, task: Task, key: int) -> int:
        """Ready tasks of its queue that stand before one with that key. A look at each lane of the queue."""
        lanes = self._classes[_class_key(task)].queue.by_handler.values()
        return sum([lane.keys.bisect_left(key) for some in lanes for lane in some])

    def class_heads(self) -> Iterator[tuple[int, int]]:
        """(`seq` of the first task, number of tasks) of each lane that is not empty."""
        return ((lane.keys.head[0] & SEQ_MASK, len(lane.keys)) for lane in self._classes.values() if lane.keys.head)

    # --- restore
    def begin_loading(self) -> None:
        """Tasks and virtual times come in any order until `end_loading`."""
        self._loading = True

    def end_loading(self) -> None:
        self._loading = False
        for kind, namespace, queue in sorted(self._shares.records):
            passed = self._shares.records[kind, namespace, queue].virtual_time
            if kind == "namespace":
                self._scheduler.restore_idle(namespace, passed)
            elif kind == "queue":
                self._namespace_node(namespace).scheduler.restore_idle(queue, passed)
            elif kind == "clock of queues":
                self._namespace_node(namespace)
        self._scheduler.restore()
        for space in self._namespaces.values():
            space.scheduler.restore()


def _class_key(task: Task) -> ClassKey:
    terms = task.options
    if terms is None:
        return task.namespace, task.queue, task.handler
    return task.namespace, task.queue, task.current_handler, tuple(sorted(terms.requires.items())), terms.where
