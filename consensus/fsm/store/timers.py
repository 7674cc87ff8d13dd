"""In-memory index of task timers, rebuilt on restore.

Invariant: a timer is removed as soon as it no longer applies. Times on different clocks are never compared.
"""

from quorate.consensus.fsm.records.sort_keys import SEQ_BITS, SortedInts, seq_in, with_seq
from quorate.consensus.fsm.records.sorted_index import SortedIndex
from quorate.scheduling.model.task import State, Task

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
