"""In-memory indexes of timers, idempotency keys and resource usage, which are rebuilt on restore.

A *packed* task is a waiting task that is stored in encoded form to save memory (see `task_records.py`). An `adjust`
method adds a task to an index if `change` is 1, and removes it if `change` is -1.

Invariants:
- A timer is removed as soon as it no longer applies. Times on different clocks are never compared.
- The lookup of a task's idempotency key is exact. A match by hash is checked against the task's record, and a key whose
  hash is already taken stays in the dict. The result therefore depends neither on the process's hash seed nor on which
  tasks are packed.
"""

from collections import defaultdict
from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

from quorate.consensus.fsm.records.sort_keys import SEQ_BITS, SortedInts, with_seq
from quorate.consensus.fsm.records.sorted_index import Counts, IdIndex, SortedIndex
from quorate.scheduling.model.runtime import EMPTY_RUNTIME, TaskRuntime
from quorate.scheduling.model.task import State, Task, TaskId

RUNNING = State.RUNNING


def runtime_of(task: Task) -> TaskRuntime:
    """Return a task's runtime state in order to change it. Most tasks have none until then."""
    task.runtime = task.runtime or TaskRuntime()
    return task.runtime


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
        if elapsed < self.quiet_until:  # noqa: PLR1730 - `min` takes several times as long
            self.quiet_until = elapsed

    def adjust(self, task: Task, change: int) -> None:
        """Add or remove the timer of a scheduled task or of a running attempt that has a timeout.

        Each clock has its own index, because times on different clocks cannot be compared.
        """
        if task.state is RUNNING:
            timers = self.attempts
        elif task.due_by_age:
            timers = self.delays
        else:
            timers = self.starts
        timer = task.due_ms << SEQ_BITS | task.seq  # This is `with_seq`, inlined because every attempt needs it.
        if change > 0:
            timers.add(timer)
            # Housekeeping skips `attempts` until the earliest time passed to `expect`. It always checks `delays` and
            # `starts`, so the call is needless for them. Their times, on other clocks, at worst cause an early check.
            self.expect(task.due_ms)
        else:
            timers.remove(timer)

    def adjust_limits(self, task: Task, change: int) -> None:
        """Add or remove the timers for an unfinished task's deadline, total timeout and expiry."""
        if task.options is None:
            return
        runtime = task.runtime or EMPTY_RUNTIME
        limits = runtime.limits
        # A deadline needs no timer once it has raised the priority, or while a cancelled workflow cleans up.
        is_enforced = task.options.at_deadline != "nothing" and not (limits.is_escalated or runtime.is_cancelling)
        if task.deadline_ms and is_enforced:
            self.deadlines.adjust(with_seq(task.deadline_ms, task.seq), change)
        if limits.total_due:
            self.totals.adjust(with_seq(limits.total_due, task.seq), change)
            self.expect(limits.total_due)
        if limits.expires_at_age:  # An expiry that was given as a duration must not move when the clocks are set.
            self.relative_expiries.adjust(with_seq(limits.expires_at_age, task.seq), change)
        elif limits.expires_at_ms:
            self.expiries.adjust(with_seq(limits.expires_at_ms, task.seq), change)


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
        """Return the ID of the task that has a key, or None."""
        # The key of a packed task is in `_by_hash`, unless its hash was already taken. Every other key is in `_by_key`.
        task = self._by_key.get(key)
        if task is not None or not self._by_hash.size:
            return task
        # Two keys can have the same hash, so the match is checked against the task's record.
        candidate = self._by_hash.get(hash(key))
        if candidate is None:
            return None
        record = self._tasks[candidate]
        return candidate if (record.namespace, record.key) == key else None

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
        """Replace the key of an unfinished task with its hash, unless another key already has that hash."""
        key = (task.namespace, task.key)
        # `_by_key` has no entry if the task has no key or was packed before. `add` stores the hash unless it is taken.
        if self._by_key.get(key) == task.id and self._by_hash.add(hash(key), task.id):
            del self._by_key[key]

    def discard_hash(self, task: Task) -> None:
        """Remove the hash of an ended task's key, if it was packed. The task's tombstone adds the full key again."""
        # A key that `_by_key` still maps to the task was never replaced with its hash.
        if self._by_hash.size and self._by_key.get(key := (task.namespace, task.key)) != task.id:
            self._by_hash.discard(hash(key), task.id)


NOTHING: Final[Mapping[str, int]] = MappingProxyType({})


class ResourceUsage:
    """The resources and slots that running attempts use on each peer."""

    def __init__(self) -> None:
        self._by_peer: defaultdict[str, Counts[str]] = defaultdict(Counts)
        self.attempts: Counts[tuple[str, str]] = Counts()
        """The number of running attempts by (peer, handler)."""

    def on_peer(self, peer: str) -> Mapping[str, int]:
        return self._by_peer.get(peer, NOTHING)

    def count_resources(self, peer: str, requires: Mapping[str, int], change: int) -> None:
        """Allocate the resources of an attempt if `change` is 1, or release them if it is -1."""
        for name, amount in requires.items():
            self._by_peer[peer].adjust(name, change * amount)
        if not self._by_peer[peer]:
            del self._by_peer[peer]
