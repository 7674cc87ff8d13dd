"""In-memory indexes of timers, idempotency keys and resource usage, which are rebuilt on restore.

Invariants:
- A timer is removed as soon as it no longer applies. Times on different clocks are never compared.
- The lookup of a task's idempotency key is exact. A match by hash is checked against the task's record, and a key whose
  hash is already taken stays in the dict. The result therefore depends neither on the process's hash seed nor on which
  tasks are packed.
- The eviction order of idempotency records depends only on the records, so a peer that restored a snapshot evicts the
  same ones.
"""

from collections import OrderedDict, deque
from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

from quorate.consensus.fsm.records.core import IdempotencyRecord
from quorate.consensus.fsm.records.sort_keys import SEQ_BITS, SortedInts, seq_in, with_seq
from quorate.consensus.fsm.records.sorted_index import IdIndex, SortedIndex
from quorate.scheduling.model.task import State, Task, TaskId

RUNNING = State.RUNNING


class TaskTimers:
    """Pending task timers. Each is one integer that sorts by due time and then by task `seq`."""

    def __init__(self) -> None:
        self.attempts: SortedInts = SortedIndex()
        """Timeouts of running attempts, in cluster monotonic time."""
        self.delays: SortedInts = SortedIndex()
        """Delayed starts, retries and snoozes, by the age of the cluster."""
        self.starts: SortedInts = SortedIndex()
        """Requested start times (`not_before`), in scheduling time."""
        self.deadlines: SortedInts = SortedIndex()
        """The deadlines at which a task is cancelled or gets the highest priority, in scheduling time."""
        self.totals: SortedInts = SortedIndex()
        """The timeouts that cover all attempts of a task together, in cluster monotonic time."""
        self.expiries: SortedInts = SortedIndex()
        """The times at which tasks that have not started are dropped, in scheduling time."""
        self.relative_expiries: SortedInts = SortedIndex()
        """The same for limits that were given as durations, by the age of the cluster."""
        self.quiet_until = 0
        """Cluster monotonic time (ms) before which no timer is due, so that housekeeping can skip its checks.

        It covers timeouts, the removal of ended tasks and circuit breakers. It may be earlier than necessary,
        because removing a timer does not update it.
        """

    def expect(self, elapsed: int) -> None:
        """Make housekeeping check the timers no later than cluster monotonic time `elapsed`."""
        self.quiet_until = min(self.quiet_until, elapsed)

    def add(self, task: Task) -> None:
        """Add the timer of a scheduled task or of a running attempt that has a timeout."""
        self._kind(task).add(with_seq(task.due_ms, task.seq))
        self.expect(task.due_ms)

    def remove(self, task: Task) -> None:
        self._kind(task).remove(with_seq(task.due_ms, task.seq))

    def watch(self, task: Task) -> None:
        """Add the timers for an unfinished task's deadline, total timeout and expiry."""
        if _has_pending_deadline(task):
            self.deadlines.add(with_seq(task.deadline_ms, task.seq))
        if task.runtime is not None and task.runtime.total_due:
            self.totals.add(with_seq(task.runtime.total_due, task.seq))
            self.expect(task.runtime.total_due)
        if expiry := self._expiry(task):
            expiry[0].add(expiry[1])

    def unwatch(self, task: Task) -> None:
        """Remove the timers for a task's deadline, total timeout and expiry. Call this before changing any of them."""
        if _has_pending_deadline(task):
            self.deadlines.remove(with_seq(task.deadline_ms, task.seq))
        if task.runtime is not None and task.runtime.total_due:
            self.totals.remove(with_seq(task.runtime.total_due, task.seq))
        if expiry := self._expiry(task):
            expiry[0].remove(expiry[1])

    def stop_expiry(self, task: Task) -> None:
        """Keep an unfinished task from expiring. The caller must have marked the task as changed."""
        if task.runtime is not None and (expiry := self._expiry(task)):
            expiry[0].remove(expiry[1])
            task.runtime.expires_at_ms = task.runtime.expires_at_age = 0

    def _expiry(self, task: Task) -> tuple[SortedInts, int] | None:
        """Return the index of a task's expiry and its timer, or None if it cannot expire."""
        runtime = task.runtime
        if runtime is None or not runtime.expires_at_ms or task.options is None:
            return None
        if runtime.expires_at_age:
            return self.relative_expiries, with_seq(runtime.expires_at_age, task.seq)
        return self.expiries, with_seq(runtime.expires_at_ms, task.seq)

    def _kind(self, task: Task) -> SortedInts:
        if task.state is RUNNING:
            return self.attempts
        return self.delays if task.due_by_age else self.starts


def _has_pending_deadline(task: Task) -> bool:
    if not task.deadline_ms or task.options is None or task.options.at_deadline == "nothing":
        return False
    return task.runtime is None or not (task.runtime.escalated or task.runtime.is_cancelling)


def due_seq(timers: SortedInts, now: int) -> int | None:
    """Return the `seq` of the first task that is due at `now`, or None."""
    head = timers.head
    return seq_in(head[0]) if head and head[0] >> SEQ_BITS <= now else None


Key = tuple[str, str]
"""A namespace and an idempotency key."""


class KeyIndex:
    """Finds the unfinished or recently ended task that has an idempotency key.

    For a packed task, the index stores only the hash of the key, which takes 20 bytes instead of 200.
    """

    __slots__ = ("_by_hash", "_by_key", "_tasks")

    def __init__(self, tasks: Mapping[TaskId, Task]) -> None:
        self._tasks = tasks
        self._by_key: dict[Key, TaskId] = {}
        self._by_hash = IdIndex()

    def get(self, key: Key) -> TaskId | None:
        task = self._by_key.get(key)
        if task is not None or not self._by_hash.size:
            return task
        task = self._by_hash.get(hash(key))
        return task if task is not None and self._has_key(task, key) else None

    def __contains__(self, key: Key) -> bool:
        return self.get(key) is not None

    def __len__(self) -> int:
        return len(self._by_key) + self._by_hash.size

    def __setitem__(self, key: Key, task: TaskId) -> None:
        """Add the key of a task. No other task may have it."""
        self._by_key[key] = task

    def __delitem__(self, key: Key) -> None:
        """Remove the key of an ended task."""
        del self._by_key[key]

    def pack(self, task: Task) -> None:
        """Replace the key of an unfinished task with its hash."""
        key = (task.namespace, task.key)
        if self._by_key.get(key) == task.id and self._by_hash.add(hash(key), task.id):
            del self._by_key[key]

    def discard_hash(self, task: Task) -> None:
        """Remove the hash of an ended task's key, if it was packed. The task's tombstone adds the full key again."""
        key = (task.namespace, task.key)
        if self._by_key.get(key) != task.id:
            self._by_hash.discard(hash(key), task.id)

    def _has_key(self, task: TaskId, key: Key) -> bool:
        record = self._tasks[task]
        return (record.namespace, record.key) == key


class IdempotencyIndex:
    def __init__(self) -> None:
        self.by_age: OrderedDict[str, IdempotencyRecord] = OrderedDict()
        self.by_principal: dict[str, deque[str]] = {}
        """The keys of each principal that has records, oldest first."""

    def add(self, record: IdempotencyRecord) -> None:
        self.by_age[record.key] = record
        self.by_principal.setdefault(record.principal, deque()).append(record.key)

    def sort(self) -> None:
        """Restore the order after the records were added in an arbitrary one."""
        records = sorted(self.by_age.values(), key=lambda record: record.number)
        self.by_age.clear()
        self.by_principal.clear()
        for record in records:
            self.add(record)

    def next_expiry(self) -> int | None:
        return next(iter(self.by_age.values())).until if self.by_age else None

    def pop_oldest(self) -> str:
        """Remove the oldest record and return its key."""
        return self._pop(next(iter(self.by_age.values())).principal)

    def evict(self) -> str:
        """Remove the oldest record of the principal that has the most records, and return its key."""
        return self._pop(max(self.by_principal, key=lambda principal: (len(self.by_principal[principal]), principal)))

    def _pop(self, principal: str) -> str:
        keys = self.by_principal[principal]
        key = keys.popleft()
        if not keys:
            del self.by_principal[principal]
        del self.by_age[key]
        return key


NOTHING: Final[Mapping[str, int]] = MappingProxyType({})


class ResourceUsage:
    """The resources and slots that running attempts use on each peer."""

    def __init__(self) -> None:
        self._by_peer: dict[str, dict[str, int]] = {}
        self.attempts: dict[tuple[str, str], int] = {}
        """The number of running attempts by (peer, handler)."""

    def count_attempt(self, task: Task, change: int) -> None:
        """Add `change` to the number of attempts of the task's handler on the task's peer."""
        key = (task.peer, task.handler if task.runtime is None else task.current_handler)
        count = self.attempts[key] = self.attempts.get(key, 0) + change
        if not count:
            del self.attempts[key]

    def on_peer(self, peer: str) -> Mapping[str, int]:
        return self._by_peer.get(peer, NOTHING)

    def count_resources(self, peer: str, requires: Mapping[str, int], change: int) -> None:
        """Allocate the resources of an attempt if `change` is 1, or release them if it is -1."""
        if not requires:
            return
        held = self._by_peer.setdefault(peer, {})
        for name, amount in requires.items():
            held[name] = held.get(name, 0) + change * amount
            if not held[name]:
                del held[name]
        if not held:
            del self._by_peer[peer]
