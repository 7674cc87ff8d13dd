"""Housekeeping: timeouts, expiry and follow-up work that runs after the commands of every log entry.

Invariant: applying one log entry performs at most `BUDGET` housekeeping steps, in a fixed order. The pending work is
computed from the replicated state, so the next log entry continues with whatever remains. The sessions that an entry
expires use the same budget. Only an expired peer session can exceed it, because its attempts are requeued together.
"""

from collections.abc import Callable, Iterable
from itertools import compress
from operator import attrgetter
from typing import Any, NamedTuple

from quorate.consensus.fsm.coordination.barriers import expire_one_barrier
from quorate.consensus.fsm.coordination.locks import end_one_lock_delay, expire_one_break
from quorate.consensus.fsm.coordination.locks import time_out_one as time_out_one_ticket
from quorate.consensus.fsm.coordination.sessions import remove_one_orphan
from quorate.consensus.fsm.coordination.votes import expire_one as expire_one_vote
from quorate.consensus.fsm.coordination.wait_queues import grant_one
from quorate.consensus.fsm.idempotency import expire_one as expire_one_record
from quorate.consensus.fsm.idempotency import next_record_expiry
from quorate.consensus.fsm.reconciliation.conflict_policies import advance_one as advance_one_conflict
from quorate.consensus.fsm.reconciliation.conflicts import expire_one as expire_one_conflict
from quorate.consensus.fsm.reconciliation.conflicts import next_expiry as next_conflict_expiry
from quorate.consensus.fsm.reconciliation.episodes import expire_one as expire_one_episode
from quorate.consensus.fsm.reconciliation.episodes import next_expiry as next_episode_expiry
from quorate.consensus.fsm.records.sort_keys import SEQ_BITS
from quorate.consensus.fsm.resources import blobs
from quorate.consensus.fsm.resources.breakers import advance_one_breaker
from quorate.consensus.fsm.resources.kv import expire_one as expire_one_value
from quorate.consensus.fsm.store import journals
from quorate.consensus.fsm.store.indexes import due_seq
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks.checkpoint_retention import expire_one_checkpoint
from quorate.consensus.fsm.tasks.deadlines import enforce_one_deadline, enforce_one_total_timeout, expire_one_task
from quorate.consensus.fsm.tasks.dependencies import notify_one
from quorate.consensus.fsm.tasks.failures import time_out
from quorate.consensus.fsm.tasks.schedules import release_one
from quorate.consensus.fsm.tasks.tombstones import expire_one as expire_one_tombstone
from quorate.consensus.fsm.tasks.tombstones import idle_expiry, next_expiry
from quorate.consensus.fsm.tasks.transitions import make_ready
from quorate.consensus.fsm.tasks.workflows import cancel_one_abandoned

BUDGET = 1_000
"""The number of housekeeping steps per log entry."""
FOREVER = 1 << 62

NextDue = Callable[[Store, Any], int | None]
"""A function that returns when the first item in a housekeeping queue is due.

The result is a cluster monotonic time in ms, 0 for immediately, or None if the queue has no timer on that clock.
"""


class Housekeeper:
    """Runs the housekeeping jobs and reports when the next one is due."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._steps = [job.step for job in JOBS]
        self._queues = [attrgetter(job.queue)(store) for job in JOBS]
        """The work queue of each housekeeping job.

        They are usually empty, and holding direct references lets `run` skip them without a function call.
        """
        jobs = list(zip(JOBS, self._queues, strict=True))
        self._jobs = [(job.idle_due or job.next_due, queue) for job, queue in jobs]
        self._timeouts = [(job.next_due, queue) for job, queue in jobs if not job.is_cleanup]
        self._tracked = [(job.next_due, queue) for job, queue in jobs if job.queue in TRACKED_QUEUES]
        self._untracked = [queue for job, queue in jobs if job.queue not in TRACKED_QUEUES]

    def run(self, spent: int) -> None:
        """Run the housekeeping jobs that are due. `spent` is the number of steps that expiring sessions has used.

        Task timeouts come first, then tasks and lock requests that can proceed, and finally the deletion of old
        records.
        """
        store, timers = self._store, self._store.timers
        is_quiet = store.now.elapsed < timers.quiet_until
        if is_quiet and not any(self._untracked):
            return
        left = max(0, BUDGET - spent)
        for step in compress(self._steps, self._queues):
            while left and step(store):
                left -= 1
        if not is_quiet:
            first = self._earliest_due(self._tracked)
            timers.quiet_until = FOREVER if first is None else first

    def next_due(self) -> tuple[int | None, int | None]:
        """Return when housekeeping is next due, as (cluster monotonic time, scheduling time) in ms.

        Each value is the earliest timer on that clock, or None if there is none. 0 means that work is due now.
        """
        timers = self._store.timers
        by_wall = [
            queue.head[0] >> SEQ_BITS for queue in (timers.starts, timers.deadlines, timers.expiries) if queue.head
        ]
        return self._earliest_due(compress(self._jobs, self._queues)), min(by_wall, default=None)

    def has_timeouts(self) -> bool:
        """Return whether a job other than the deletion of old records has a timer on cluster monotonic time."""
        return self._earliest_due(self._timeouts) is not None

    def _earliest_due(self, jobs: Iterable[tuple[NextDue, Any]]) -> int | None:
        """Return the earliest cluster monotonic time at which one of `jobs` is due."""
        store = self._store
        times = [time for first, queue in jobs if queue and (time := first(store, queue)) is not None]
        return min(times, default=None)


def _time_out_one(store: Store) -> bool:
    seq = due_seq(store.timers.attempts, store.now.elapsed)
    if seq is None:
        return False
    time_out(store, store.by_seq[seq])
    return True


def _wake_one(store: Store) -> bool:
    return store.throttle_index.wake_one(store.now.elapsed)


def _end_one_delay(store: Store) -> bool:
    seq = due_seq(store.timers.delays, store.age)
    if seq is None:
        return False
    make_ready(store, store.by_seq[seq])
    return True


def _start_one(store: Store) -> bool:
    seq = due_seq(store.timers.starts, store.scheduling_ms)
    if seq is None:
        return False
    make_ready(store, store.by_seq[seq])
    return True


def _due_from_tuple(_store: Store, queue: Any) -> int:
    time: int = queue[0][0]
    return time


def _due_from_packed(_store: Store, queue: Any) -> int:
    number: int = queue[0]
    return number >> SEQ_BITS


def _due_by_age(first: Callable[[Store, Any], int]) -> NextDue:
    """Convert the due time of a queue that is ordered by the cluster's age."""
    return lambda store, queue: max(0, first(store, queue) - store.now.adjustments.downtime_ms)


def _due_now(_store: Store, _queue: Any) -> int:
    return 0


def _due_by_wall_clock(_store: Store, _queue: Any) -> None:
    """Return None, because this job has only wall-clock timers, which `Housekeeper.next_due` checks separately."""


def _due_from(first: Callable[[Store], int | None]) -> NextDue:
    return lambda store, _queue: first(store)


class HousekeepingJob(NamedTuple):
    """One kind of housekeeping work."""

    queue: str
    """Attribute path of the job's queue in `Store`. The job is skipped while the queue is empty."""
    next_due: NextDue
    step: Callable[[Store], bool]
    """Performs one step, and returns False if nothing was due."""
    is_cleanup: bool = False
    """Whether the job only deletes old records."""
    idle_due: NextDue | None = None
    """Returns when the job needs a log entry of its own, if that is later than `next_due`."""


JOBS: tuple[HousekeepingJob, ...] = (
    HousekeepingJob("timers.attempts.head", _due_from_packed, _time_out_one),
    HousekeepingJob("timers.relative_expiries.head", _due_by_age(_due_from_packed), expire_one_task),
    HousekeepingJob("timers.expiries.head", _due_by_wall_clock, expire_one_task),
    HousekeepingJob("timers.totals.head", _due_from_packed, enforce_one_total_timeout),
    HousekeepingJob("timers.deadlines.head", _due_by_wall_clock, enforce_one_deadline),
    HousekeepingJob("abandoning.head", _due_now, cancel_one_abandoned),
    HousekeepingJob("notify_queue", _due_now, notify_one),
    HousekeepingJob("schedule_index.releasable.head", _due_now, release_one),
    HousekeepingJob("conflict_index.due.head", _due_now, advance_one_conflict),
    HousekeepingJob("lock_index.orphans.head", _due_now, remove_one_orphan),
    HousekeepingJob("lock_index.timeouts.head", _due_from_tuple, time_out_one_ticket),
    HousekeepingJob("barrier_index.timers.head", _due_from_tuple, expire_one_barrier),
    HousekeepingJob("vote_index.timers.head", _due_from_tuple, expire_one_vote),
    HousekeepingJob("lock_index.lock_delays.head", _due_from_tuple, end_one_lock_delay),
    HousekeepingJob("lock_index.grantable.head", _due_now, grant_one),
    HousekeepingJob("value_index.expiring.head", _due_by_age(_due_from_tuple), expire_one_value),
    HousekeepingJob("value_index.orphans.head", _due_now, expire_one_value),
    HousekeepingJob("throttle_index.timers.head", _due_from_tuple, _wake_one),
    HousekeepingJob("timers.delays.head", _due_by_age(_due_from_packed), _end_one_delay),
    HousekeepingJob("timers.starts.head", _due_by_wall_clock, _start_one),
    HousekeepingJob(
        "tombstone_expiry",
        _due_from(next_expiry),
        expire_one_tombstone,
        is_cleanup=True,
        idle_due=_due_from(idle_expiry),
    ),
    HousekeepingJob("checkpoint_index.ended.head", _due_from_tuple, expire_one_checkpoint, is_cleanup=True),
    HousekeepingJob("retained_journals.succeeded.head", journals.next_eviction, journals.evict_one, is_cleanup=True),
    HousekeepingJob("retained_journals.unsuccessful.head", journals.next_eviction, journals.evict_one, is_cleanup=True),
    HousekeepingJob("breaker_index.timers.head", _due_from_tuple, advance_one_breaker),
    HousekeepingJob("lock_index.break_expiry.head", _due_from_tuple, expire_one_break, is_cleanup=True),
    HousekeepingJob("idempotency_index.by_age", _due_from(next_record_expiry), expire_one_record, is_cleanup=True),
    HousekeepingJob(
        "conflict_index.settled.head", _due_from(next_conflict_expiry), expire_one_conflict, is_cleanup=True
    ),
    HousekeepingJob(
        "conflict_index.closed_episodes.head", _due_from(next_episode_expiry), expire_one_episode, is_cleanup=True
    ),
    HousekeepingJob("blob_index.history.head", blobs.next_release, blobs.release_one, is_cleanup=True),
    HousekeepingJob("blob_index.unreferenced.head", _due_from_tuple, blobs.delete_one, is_cleanup=True),
)
TRACKED_QUEUES = frozenset(
    (
        "timers.attempts.head",
        "timers.totals.head",
        "tombstone_expiry",
        "breaker_index.timers.head",
        "idempotency_index.by_age",
    )
)
"""The housekeeping queues whose earliest due time is cached in `TaskTimers.quiet_until`.

Housekeeping may skip them until that time. Code that adds a timer to one of these queues must therefore call
`TaskTimers.expect` to update the cached time.
"""
