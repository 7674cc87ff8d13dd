"""Throttles, which limit the concurrency and start rate of the tasks that share a key within a namespace.

Invariants:
- Ready tasks wait in their throttle's own queue. Only as many as the limits allow are admitted to the ready queue, so
  no claim can exceed a limit.
- The limits and the recent start times are stored. Lowering a rate limit does not discard start times, so switching
  between limits never starts more tasks than the highest limit allows. Starts are not recorded while there is no rate
  limit.
- Queues and counts are rebuilt from the tasks on restore. A throttle has a timer only while it holds back a task or
  waits to be deleted.
"""

from collections.abc import Sequence

from quorate.consensus.fsm.records.resources import ThrottleKey, ThrottleState
from quorate.consensus.fsm.records.sort_keys import SortedInts, order_key, seq_in
from quorate.consensus.fsm.records.sorted_index import SortedIndex
from quorate.consensus.fsm.store.ready_queue import ReadyQueue
from quorate.consensus.fsm.store.tables import StateTable
from quorate.consensus.fsm.store.task_records import TaskLookup
from quorate.consensus.protocol.commands import Refused, reject
from quorate.scheduling.model.options import Throttle
from quorate.scheduling.model.task import NewTask, Task

MAX_STARTS = 1_000
"""Maximum number of start times stored per throttle. Higher rate limits are capped at this value."""
MAX_ADMITTED = 100
"""Maximum number of tasks that one throttle lets into the ready queue at a time.

This bounds the number of tasks that must be moved in or out when the throttle's limits change.
"""


THROTTLES_MAX = 100_000
"""Maximum number of distinct throttle keys in the cluster.

The limit on unfinished tasks is not enough to bound them. A throttle is kept after its last task has ended, until the
window of its rate limit has passed, which can take days.
"""


class ThrottleQueue:
    """The unfinished tasks of one throttle."""

    __slots__ = ("admitted", "due", "live", "running", "waiting")

    def __init__(self) -> None:
        self.waiting: SortedInts = SortedIndex()
        """Sort keys of the ready tasks."""
        self.admitted = 0
        """Number of tasks at the front of `waiting` that the throttle allows to start and has put in the ready queue.
        """
        self.running = 0
        self.live = 0
        self.due: int | None = None
        """Cluster monotonic time (ms) at which the throttle's rate limit must be checked again, or None."""


class ThrottleIndex:
    def __init__(self, table: StateTable[ThrottleKey, ThrottleState], ready: ReadyQueue, by_seq: TaskLookup) -> None:
        self._table = table
        self._ready = ready
        self._by_seq = by_seq
        self._queues: dict[ThrottleKey, ThrottleQueue] = {}
        self.timers: SortedIndex[tuple[int, ThrottleKey]] = SortedIndex()
        """(cluster monotonic time in ms, throttle key) for each pending timer."""
        self._loading = False

    def check_capacity(self, tasks: Sequence[NewTask]) -> Refused | None:
        """Return a rejection if these tasks would exceed the maximum number of throttles."""
        named = {
            (task.namespace, task.options.throttle.key) for task in tasks if task.options and task.options.throttle
        }
        known = self._table.records
        new_count = sum([key not in known for key in named])
        if not new_count or len(known) + new_count <= THROTTLES_MAX:
            return None
        return reject("too_many_throttles", field="throttle", count=new_count, limit=THROTTLES_MAX)

    def attach(self, task: Task) -> None:
        """Register an unfinished task with its throttle.

        The limits given in the task's options replace the throttle's limits, except while a snapshot is restored.
        """
        if (throttle := task.throttle) is None:
            return
        key = task.namespace, throttle.key
        queue = self._queue(key)
        queue.live += 1
        if not self._loading:
            self._set_limits(key, throttle)
            self._rebalance(key, queue)

    def _set_limits(self, key: ThrottleKey, limits: Throttle) -> None:
        starts = min(limits.starts, MAX_STARTS) if limits.per_ms else 0
        state = self._table.records.get(key)
        if state is None:
            self._table.put(key, ThrottleState(*key, limits.running, starts, limits.per_ms, []))
        elif (state.running, state.starts, state.per_ms) != (limits.running, starts, limits.per_ms):
            self._table.touch(key)
            state.running, state.starts, state.per_ms = limits.running, starts, limits.per_ms
            if not starts:
                state.recent.clear()

    def detach(self, task: Task) -> None:
        """Unregister an ended task from its throttle. The caller must have called `Store.leave` for the task."""
        key = key_of(task)
        if key is None:
            return
        queue = self._queues[key]
        queue.live -= 1
        self._rebalance(key, queue)

    def enter_ready(self, task: Task, key: ThrottleKey) -> None:
        queue = self._queue(key)
        sort_key = order_key(task)
        queue.waiting.add(sort_key)
        if self._loading:
            return
        if queue.waiting.bisect_left(sort_key) < queue.admitted:
            self._ready.add(task)
            queue.admitted += 1
        self._rebalance(key, queue)

    def leave_ready(self, task: Task, key: ThrottleKey) -> None:
        queue = self._queues[key]
        sort_key = order_key(task)
        if queue.waiting.bisect_left(sort_key) < queue.admitted:
            self._ready.remove(task)
            queue.admitted -= 1
        queue.waiting.remove(sort_key)
        self._rebalance(key, queue)

    def enter_running(self, key: ThrottleKey) -> None:
        queue = self._queue(key)
        queue.running += 1
        self._rebalance(key, queue)

    def leave_running(self, key: ThrottleKey) -> None:
        queue = self._queues[key]
        queue.running -= 1
        self._rebalance(key, queue)

    def count_stopping(self, key: ThrottleKey, change: int) -> None:
        """Count an attempt whose handler has not stopped yet, which keeps the throttle even if its task has ended."""
        queue = self._queue(key)
        queue.running += change
        queue.live += change
        self._rebalance(key, queue)

    def start(self, task: Task, elapsed: int) -> None:
        """Record the start of an attempt for rate limiting."""
        key = key_of(task)
        state = self._table.records.get(key) if key is not None else None
        if key is None or state is None or not state.starts:
            return
        self._table.touch(key)
        _drop_old_starts(state, elapsed)
        state.recent.append(elapsed)

    def is_waiting(self, task: Task) -> bool:
        """Return whether a ready task is held back by its throttle.

        `task` may be an outdated copy of a task that has ended, in which case its throttle may no longer exist.
        """
        key = key_of(task)
        queue = None if key is None else self._queues.get(key)
        return queue is not None and queue.waiting.bisect_left(order_key(task)) >= queue.admitted

    def ahead_of(self, task: Task) -> int:
        """Return the number of tasks ahead of this one in its throttle's queue."""
        key = key_of(task)
        return 0 if key is None else self._queues[key].waiting.bisect_left(order_key(task))

    def queued_with(self, task: Task) -> list[SortedInts]:
        """Return the sort keys of the ready tasks that share a task's throttle, if it has one."""
        key = key_of(task)
        return [] if key is None else [self._queues[key].waiting]

    def wake_one(self, elapsed: int) -> bool:
        """Update one throttle whose timer is due, dropping the start times that have left its rate limit's window.

        Return False if no timer is due.
        """
        timers = self.timers.head
        if not timers or timers[0][0] > elapsed:
            return False
        key = timers[0][1]
        self._table.touch(key)
        _drop_old_starts(self._table.records[key], elapsed)
        self._rebalance(key, self._queue(key))
        return True

    def _rebalance(self, key: ThrottleKey, queue: ThrottleQueue) -> None:
        """Put exactly as many of a throttle's tasks in the ready queue as its limits allow to start.

        Also schedule the next check of the rate limit, and delete the throttle if it is no longer in use.
        """
        if self._loading:
            return
        state = self._table.records[key]
        capacity = _capacity(state, queue)
        while queue.admitted > capacity:
            queue.admitted -= 1
            self._ready.remove(self._by_seq[seq_in(queue.waiting[queue.admitted])])
        while queue.admitted < capacity:
            self._ready.add(self._by_seq[seq_in(queue.waiting[queue.admitted])])
            queue.admitted += 1
        is_idle = not queue.live
        due = None
        if state.recent and (is_idle or queue.admitted < len(queue.waiting)):
            # After the limit is lowered, several starts may have to expire before a task is admitted.
            first = 0 if is_idle else max(0, len(state.recent) - state.starts)
            due = state.recent[first] + state.per_ms
        if due != queue.due:
            self._retime(key, queue, due)
        if is_idle and not state.recent:
            self._table.drop(key)
            self._queues.pop(key, None)

    def _retime(self, key: ThrottleKey, queue: ThrottleQueue, due: int | None) -> None:
        if queue.due is not None:
            self.timers.remove((queue.due, key))
        if due is not None:
            self.timers.add((due, key))
        queue.due = due

    def _queue(self, key: ThrottleKey) -> ThrottleQueue:
        queue = self._queues.get(key)
        if queue is None:
            queue = self._queues[key] = ThrottleQueue()
        return queue

    def waiting(self) -> int:
        """Return the number of ready tasks held back by throttles."""
        return sum([len(queue.waiting) - queue.admitted for queue in self._queues.values()])

    def dump(self) -> dict[ThrottleKey, tuple[int, int, int, int, int | None]]:
        """Return each throttle's task counts and timer, so that replicas can be compared."""
        return {
            key: (len(queue.waiting), queue.admitted, queue.running, queue.live, queue.due)
            for key, queue in self._queues.items()
        }

    def begin_loading(self) -> None:
        self._loading = True

    def end_loading(self) -> None:
        self._loading = False
        for key in sorted(self._table.records):
            self._rebalance(key, self._queue(key))


def key_of(task: Task) -> ThrottleKey | None:
    if task.options is None or (throttle := task.throttle) is None:
        return None
    return task.namespace, throttle.key


def _capacity(state: ThrottleState, queue: ThrottleQueue) -> int:
    capacity = min(MAX_ADMITTED, len(queue.waiting))
    if state.running:
        capacity = min(capacity, state.running - queue.running)
    if state.starts:
        capacity = min(capacity, state.starts - len(state.recent))
    return max(0, capacity)


def _drop_old_starts(state: ThrottleState, elapsed: int) -> None:
    recent = state.recent
    counted = next((position for position, start in enumerate(recent) if start + state.per_ms > elapsed), len(recent))
    del recent[:counted]
