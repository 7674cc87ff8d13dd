"""What becomes due by time.

Law: derived, never stored; an entry is removed when its reason is gone, so nothing stale is ever kept. Elapsed time and
wall time are never compared.
"""

from quorate.consensus.fsm.records.sort_keys import SEQ_BITS, SortedInts, seq_in, with_seq
from quorate.consensus.fsm.records.sorted_index import SortedIndex
from quorate.scheduling.model.task import State, Task

SCHEDULED = State.SCHEDULED
RUNNING = State.RUNNING


class TaskTimers:
    """Tasks by what they wait for in time, each as one number: due time, then `seq`."""

    def __init__(self) -> None:
        self.attempts: SortedInts = SortedIndex()
        """Running: elapsed ms at which the attempt is taken away."""
        self.retries: SortedInts = SortedIndex()
        """Scheduled by elapsed time: the next attempt."""
        self.starts: SortedInts = SortedIndex()
        """Scheduled by wall time: the earliest time asked for."""
        self.deadlines: SortedInts = SortedIndex()
        """Live, by wall time: a deadline at which something is to happen."""
        self.totals: SortedInts = SortedIndex()
        """Live, by elapsed time: the end of all attempts and pauses together."""
        self.quiet_until = 0
        """Elapsed ms: none of these is due before, and no stub, breaker or session either. Perhaps nothing is due then:
        what has gone meanwhile is found out when the time has come."""

    def expect(self, elapsed: int) -> None:
        """Something is due at that time."""
        self.quiet_until = min(self.quiet_until, elapsed)

    def add(self, task: Task) -> None:
        """For a task that is scheduled, or running with a limit."""
        self._kind(task).add(with_seq(task.due_ms, task.seq))
        self.expect(task.due_ms)

    def remove(self, task: Task) -> None:
        self._kind(task).remove(with_seq(task.due_ms, task.seq))

    def watch(self, task: Task) -> None:
        """For a live task with terms: its deadline and its total timeout, in whatever state it is."""
        if _has_pending_deadline(task):
            self.deadlines.add(with_seq(task.deadline_ms, task.seq))
        if task.runtime is not None and task.runtime.total_due:
            self.totals.add(with_seq(task.runtime.total_due, task.seq))
            self.expect(task.runtime.total_due)

    def unwatch(self, task: Task) -> None:
        """The reverse of `watch`, before the record changes."""
        if _has_pending_deadline(task):
            self.deadlines.remove(with_seq(task.deadline_ms, task.seq))
        if task.runtime is not None and task.runtime.total_due:
            self.totals.remove(with_seq(task.runtime.total_due, task.seq))

    def _kind(self, task: Task) -> SortedInts:
        if task.state is RUNNING:
            return self.attempts
        return self.retries if task.due_by_elapsed else self.starts


def _has_pending_deadline(task: Task) -> bool:
    """Whether its deadline has something to bring about yet."""
    if not task.deadline_ms or task.options is None or task.options.at_deadline == "nothing":
        return False
    return task.runtime is None or not task.runtime.raised


def due_seq(timers: SortedInts, now: int) -> int | None:
    """The `seq` of the first task due at `now`, if any."""
    head = timers.head
    return seq_in(head[0]) if head and head[0] >> SEQ_BITS <= now else None
