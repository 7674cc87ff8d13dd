"""Throttles, which limit the concurrency and start rate of the tasks that share a key within a namespace.

Invariants:
- Ready tasks wait in their throttle's own queue. Only as many as the limits allow are admitted to the ready queue, so
  no claim can exceed a limit.
- A task holds its throttle during each attempt. A workflow holds it from its start until it has ended and its cancelled
  children have stopped, and its later attempts bypass the queue. A holder counts once, however many reasons it has.
- The limits and the recent start times are stored. Lowering a rate limit does not discard start times, so switching
  between limits never starts more tasks than the highest limit allows. Starts are not recorded while there is no rate
  limit.
- Queues and counts are rebuilt from the tasks on restore. A throttle has a timer only while it holds back a task or
  waits to be deleted.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field

from quorate.consensus.fsm.records.resources import ThrottleKey, ThrottleState
from quorate.consensus.fsm.records.sort_keys import SortedInts, order_key, seq_in
from quorate.consensus.fsm.records.sorted_index import Counts, SortedIndex
from quorate.consensus.fsm.store.ready_queue import ReadyQueue
from quorate.consensus.fsm.store.tables import StateTable
from quorate.consensus.fsm.store.task_records import TasksBySeq
from quorate.consensus.protocol.commands import Rejection
from quorate.scheduling.model.options import Throttle
from quorate.scheduling.model.task import NewTask, Task, TaskId

WaitNode = TaskId | ThrottleKey
"""A node of the wait-for graph in `workflows/deadlocks.py`."""

MAX_STARTS = 1_000
"""Maximum number of start times stored per throttle. Higher rate limits are capped at this value."""
REFUNDED_WINDOW_MS = 30_000
"""The shortest window in which a withdrawn claim's start is given back. It may already have left a shorter one."""
MAX_ADMITTED = 100
"""Maximum number of tasks that one throttle lets into the ready queue at a time.

This bounds the number of tasks that must be moved in or out when the throttle's limits change.
"""


THROTTLES_MAX = 100_000
"""Maximum number of distinct throttle keys in the cluster.

The limit on unfinished tasks is not enough to bound them. A throttle is kept after its last task has ended, until the
window of its rate limit has passed, which can take days.
"""


@dataclass(slots=True)
class ThrottleQueue:
    """The unfinished tasks of one throttle."""

    waiting: SortedInts = field(default_factory=SortedIndex)
    """Sort keys of the ready tasks."""
    admitted: int = 0
    """Number of tasks at the front of `waiting` that the throttle allows to start and has put in the ready queue."""
    holders: Counts[TaskId] = field(default_factory=Counts)
    """The tasks that count against the concurrency limit, each with the number of reasons for which it does."""
    live: int = 0
    due: int | None = None
    """Cluster monotonic time (ms) at which the throttle's rate limit must be checked again, or None."""


class ThrottleIndex:
    """The queues of the throttles, which admit tasks to the ready queue.

    The `elapsed` parameter of `start` and `wake` is the cluster's monotonic time in milliseconds.
    """

    def __init__(self, table: StateTable[ThrottleKey, ThrottleState], ready: ReadyQueue, by_seq: TasksBySeq) -> None:
        self._table = table
        self._ready = ready
        self._by_seq = by_seq
        self._queues: defaultdict[ThrottleKey, ThrottleQueue] = defaultdict(ThrottleQueue)
        self.timers: SortedIndex[tuple[int, ThrottleKey]] = SortedIndex()
        """(cluster monotonic time in ms, throttle key) for each pending timer."""
        self.held_back: Counts[str] = Counts()
        """The number of ready tasks that throttles hold back, by namespace."""
        self.suspects: set[WaitNode] = set()
        """The tasks and throttles whose waits the current log entry has changed, to be checked for a deadlock."""
        self._loading = False
        """Whether a snapshot is being restored. No task is admitted until `end_loading`."""

    def check_capacity(self, tasks: Sequence[NewTask], reserved: Collection[ThrottleKey] = ()) -> None:
        """Reject a submission whose new throttles would bring the cluster's total above `THROTTLES_MAX`.

        `reserved` has the throttles of staged tasks, which count towards the total although they may not exist yet.
        """
        named = {(new.namespace, new.options.throttle.key) for new in tasks if new.options and new.options.throttle}
        known = self._table.records
        new_count = sum([key not in known and key not in reserved for key in named])
        if not new_count:
            return
        reserved_count = sum([key not in known for key in reserved])
        if len(known) + reserved_count + new_count > THROTTLES_MAX:
            raise Rejection("too_many_throttles", field="throttle", count=new_count, limit=THROTTLES_MAX)

    def adjust(self, task: Task, change: int) -> None:
        """Add a task to its throttle's count of unfinished tasks (`change` is 1), or remove it (-1).

        Removing the last task can delete the throttle, so `Store.leave` must first take the task out of its queue.
        The limits in a new task's options replace the throttle's limits, except while a snapshot is restored.
        """
        if (limits := task.throttle) is None:
            return
        key = (task.namespace, limits.key)
        if change > 0 and not self._loading:
            self._set_limits(key, limits)
        self._queues[key].live += change
        self._rebalance(key)

    def _set_limits(self, key: ThrottleKey, limits: Throttle) -> None:
        """Store the limits of a throttle. Its recent starts still count, unless it no longer has a rate limit."""
        rate_limit = min(limits.starts, MAX_STARTS) if limits.per_ms else 0  # 0 means that there is no rate limit.
        old = self._table.records.get(key)
        recent_starts = old.recent if old is not None and rate_limit else []
        self._table.put(ThrottleState(*key, limits.running, rate_limit, limits.per_ms, recent_starts))

    def adjust_ready(self, task: Task, key: ThrottleKey, change: int) -> None:
        """Add a ready task to the queue of its throttle if `change` is 1, or remove it if `change` is -1.

        `key` is the task's `queue_key_of`. The task that is added may displace the last admitted one from the ready
        queue, and one that is removed may make room for another. `_rebalance` moves those.
        """
        queue = self._queues[key]
        sort_key = order_key(task)
        # The admitted tasks are the first of the queue, so a task among them is in the ready queue too.
        if queue.waiting.bisect_left(sort_key) < queue.admitted:
            self._ready.adjust(task, change)
            queue.admitted += change
        else:
            self.held_back.adjust(task.namespace, change)
        queue.waiting.adjust(sort_key, change)
        self._rebalance(key)

    def adjust_holder(self, key: ThrottleKey | None, task: TaskId, change: int) -> None:
        """Add or remove one reason for which a task holds the throttle `key`. Do nothing if `key` is None."""
        if key is not None:
            self._queues[key].holders.adjust(task, change)
            self._rebalance(key)

    def list_blocking_holders(self, key: ThrottleKey) -> Collection[TaskId]:
        """List a throttle's holders, in any order, if they fill its concurrency limit. Otherwise, list none.

        `state.running` is that limit, or 0 if the throttle has none.
        """
        state = self._table.records.get(key)
        if state is None:
            return ()
        holders = self._queues[key].holders
        return holders if 0 < state.running <= len(holders) else ()

    def suspect(self, node: WaitNode) -> None:
        """Check at the end of the log entry whether a task or throttle has become part of a deadlock."""
        if self.held_back:  # Such a deadlock needs a task that a throttle holds back.
            self.suspects.add(node)

    def start(self, task: Task, elapsed: int) -> None:
        """Count the start of an attempt towards the rate limit of its throttle, if it has one.

        A workflow counts only once. It then holds its throttle, so `queue_key_of` is None for its later attempts.
        """
        key = queue_key_of(task)
        state = self._table.records.get(key) if key is not None else None
        # `state.starts` is the number of starts that the rate limit allows per period, or 0 if there is no limit.
        if key is None or state is None or not state.starts:
            return
        self._table.touch(key)
        _drop_old_starts(state, elapsed)
        state.recent.append(elapsed)

    def refund_start(self, task: Task) -> None:
        """Remove one start from the rate limit's count, because a claim was withdrawn before its attempt began.

        Call this before the task leaves the running state. Without the refund, a task that is limited to one start per
        hour would wait an hour although it has not run.

        A window below `REFUNDED_WINDOW_MS` gets no refund. The claim's start may already have left such a window, and
        removing another would let too many tasks start.
        """
        key = queue_key_of(task)
        state = self._table.records.get(key) if key is not None else None
        if key is not None and state is not None and state.recent and state.per_ms >= REFUNDED_WINDOW_MS:
            self._table.touch(key)
            # The list has only times, so the claim's own start cannot be identified. Removing the oldest is safe: if
            # that was another task's start, the claim's later time remains and counts for at least as long.
            del state.recent[0]

    def is_waiting(self, task: Task) -> bool:
        """Return whether a ready task is held back by its throttle.

        `task` may be an outdated copy of a task that has ended, in which case its throttle may no longer exist.
        """
        key = queue_key_of(task)
        queue = None if key is None else self._queues.get(key)
        if queue is None:
            return False
        position = queue.waiting.bisect_left(order_key(task))
        return position >= queue.admitted  # Only the first `admitted` tasks may start.

    def ahead_of(self, task: Task) -> int:
        """Return the number of tasks ahead of this one in its throttle's queue."""
        return sum([keys.bisect_left(order_key(task)) for keys in self.queued_with(task)])

    def queued_with(self, task: Task) -> list[SortedInts]:
        """Return a list with the queue of the throttle that must admit a task, or an empty list if there is none."""
        key = queue_key_of(task)
        return [] if key is None else [self._queues[key].waiting]

    def wake(self, key: ThrottleKey, elapsed: int) -> None:
        """Update a throttle whose timer is due, dropping the start times that have left its rate limit's window."""
        self._table.touch(key)
        _drop_old_starts(self._table.records[key], elapsed)
        self._rebalance(key)

    def _rebalance(self, key: ThrottleKey) -> None:
        """Put exactly as many of a throttle's tasks in the ready queue as its limits allow to start.

        Also schedule the next check of the rate limit, and delete the throttle if it is no longer in use.
        """
        if self._loading:  # `end_loading` does this for every throttle, once all tasks are known.
            return
        state = self._table.records[key]
        queue = self._queues[key]
        capacity = _capacity(state, queue)
        # `queue.waiting` has all the throttle's ready tasks. The first `queue.admitted` are in the ready queue, and the
        # others are counted in `held_back`. The loops below move that boundary to `capacity`.
        self.held_back.adjust(state.namespace, queue.admitted - capacity)
        # If the throttle has ready tasks and admits none, its holders may be waiting for them, which is a deadlock.
        if queue.waiting.head and not capacity:
            self.suspect(key)
        while queue.admitted > capacity:
            queue.admitted -= 1
            self._ready.adjust(self._by_seq[seq_in(queue.waiting[queue.admitted])], -1)
        while queue.admitted < capacity:
            self._ready.adjust(self._by_seq[seq_in(queue.waiting[queue.admitted])], 1)
            queue.admitted += 1

        is_idle = not (queue.live or queue.holders)
        self._set_timer(key, queue, _find_next_check(state, queue, is_idle=is_idle))
        if is_idle and not state.recent:  # Deleting recent starts would let the next task exceed the rate limit.
            self._table.drop(key)
            self._queues.pop(key, None)

    def _set_timer(self, key: ThrottleKey, queue: ThrottleQueue, due: int | None) -> None:
        """Replace the time of a throttle's next check, or cancel the check if `due` is None."""
        if queue.due is not None:
            self.timers.remove((queue.due, key))
        queue.due = due
        if due is not None:
            self.timers.add((due, key))

    def waiting(self) -> int:
        """Return the number of ready tasks held back by throttles."""
        return sum(self.held_back.values())

    def begin_loading(self) -> None:
        self._loading = True

    def end_loading(self) -> None:
        """Complete the restore of a snapshot by admitting as many tasks as each throttle allows.

        The restored waits need no deadlock check, because each log entry ends the deadlocks that it has formed.
        """
        self._loading = False
        for key in sorted(self._table.records):
            self._rebalance(key)
        self.suspects.clear()


def key_of(task: Task) -> ThrottleKey | None:
    """Return the namespace and key of the throttle of a task's current handler, if it has one."""
    if task.options is None or (throttle := task.throttle) is None:
        return None
    return task.namespace, throttle.key


def held_key_of(task: Task) -> ThrottleKey | None:
    """Return the throttle that a started workflow holds, also between its attempts."""
    if task.runtime is None or task.runtime.held_throttle is None:
        return None
    return task.namespace, task.runtime.held_throttle


def queue_key_of(task: Task) -> ThrottleKey | None:
    """Return the throttle that must admit a task's next attempt."""
    key = key_of(task)
    return None if key is None or key == held_key_of(task) else key


def _capacity(state: ThrottleState, queue: ThrottleQueue) -> int:
    """Return how many of a throttle's ready tasks may start now.

    `state.running` is the concurrency limit, and `state.starts` is the rate limit. A value of 0 means no limit.
    """
    capacity = min(MAX_ADMITTED, len(queue.waiting))
    if state.running:
        capacity = min(capacity, state.running - len(queue.holders))
    if state.starts:
        capacity = min(capacity, state.starts - len(state.recent))
    return max(0, capacity)


def _find_next_check(state: ThrottleState, queue: ThrottleQueue, *, is_idle: bool) -> int | None:
    """Return the cluster monotonic time at which a throttle must be checked again, or None if no check is needed.

    A check drops the starts that have left the window of the rate limit. That matters only if the throttle holds back a
    task, or if it `is_idle`: it then has no unfinished tasks and no holders, and is deleted with its last start.
    """
    if not state.recent:
        return None
    if is_idle:
        return state.recent[0] + state.per_ms
    if queue.admitted >= len(queue.waiting):
        return None  # The throttle holds back no task.
    # `recent` has the start times, oldest first. It can have more than the limit, `state.starts`, if that was lowered.
    # With 5 starts and a limit of 3, no task is admitted until the third oldest, `recent[2]`, has left the window.
    surplus = max(0, len(state.recent) - state.starts)
    return state.recent[surplus] + state.per_ms


def _drop_old_starts(state: ThrottleState, elapsed: int) -> None:
    """Forget the starts that have left the window of the rate limit."""
    del state.recent[: bisect_right(state.recent, elapsed - state.per_ms)]
