"""Decide which waiting workflows a peer keeps in memory, as the sticky cache of Temporal does.

Invariant: the cache holds at most `max_count` workflows of at most `max_bytes` in total. The one that has waited
longest is evicted first.
"""

from collections import OrderedDict
from collections.abc import Callable
from typing import Generic, Literal, NamedTuple, TypeVar, get_args

from quorate.scheduling.model.types import TaskId

T = TypeVar("T")

EvictionReason = Literal["full", "idle", "memory", "stale", "threads", "worker"]
"""Why a workflow left the cache: a limit on its size, a limit on the time, memory pressure on the host, an event after
which it cannot be continued, the host's limit on threads, or the end of its worker.
"""


class _Entry(NamedTuple, Generic[T]):
    item: T
    size_bytes: int
    added_at: float


class WorkflowCache(Generic[T]):
    """Tracks an item, such as the location, for each cached workflow. `on_evict` must free the workflow's memory."""

    def __init__(self, max_count: int, max_bytes: int, on_evict: Callable[[TaskId, T], None]) -> None:
        self.size_bytes = 0
        self.evictions: dict[EvictionReason, int] = dict.fromkeys(get_args(EvictionReason), 0)
        self._max_count = max_count
        self._max_bytes = max_bytes
        self._on_evict = on_evict
        self._entries: OrderedDict[TaskId, _Entry[T]] = OrderedDict()

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, task: TaskId) -> T | None:
        entry = self._entries.get(task)
        return None if entry is None else entry.item

    def add(self, task: TaskId, item: T, size_bytes: int, now: float) -> None:
        """Cache a workflow in place of its previous entry, and evict workflows until the limits hold."""
        self.evict(task, "stale")
        self._entries[task] = _Entry(item, size_bytes, now)
        self.size_bytes += size_bytes
        if size_bytes > self._max_bytes:  # The loop below would evict all the other workflows before this one.
            self.evict(task, "full")
        while len(self._entries) > self._max_count or self.size_bytes > self._max_bytes:
            self.evict(next(iter(self._entries)), "full")

    def take(self, task: TaskId) -> T:
        """Remove a workflow that is about to be continued. Raises `KeyError` if it is not cached."""
        entry = self._entries.pop(task)
        self.size_bytes -= entry.size_bytes
        return entry.item

    def evict(self, task: TaskId, reason: EvictionReason) -> None:
        """Evict a workflow, if it is cached."""
        if task in self._entries:
            self.evictions[reason] += 1
            self._on_evict(task, self.take(task))

    def evict_idle(self, added_before: float) -> None:
        """Evict the workflows that were added before a time. The entries are ordered by that time."""
        while self._entries:
            task, entry = next(iter(self._entries.items()))
            if entry.added_at >= added_before:
                return
            self.evict(task, "idle")

    def evict_all(self, reason: EvictionReason, where: Callable[[T], bool] = lambda _item: True) -> None:
        for task in [task for task, entry in self._entries.items() if where(entry.item)]:
            self.evict(task, reason)
