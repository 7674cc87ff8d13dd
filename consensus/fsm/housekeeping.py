"""Housekeeping: timeouts, expiry and follow-up work that runs after the commands of every log entry.

Invariant: applying one log entry performs at most `BUDGET` housekeeping steps, in a fixed order. The pending work is
computed from the replicated state, so the next log entry continues with whatever remains. The sessions that an entry
expires use the same budget. Only an expired peer session can exceed it, because its attempts are requeued together.
"""

from collections.abc import Callable
from functools import partial
from itertools import compress
from operator import attrgetter
from typing import Any, NamedTuple

from quorate.consensus.fsm.coordination import barriers, locks, sessions, votes, wait_queues
from quorate.consensus.fsm.history import archive, retention, tombstones
from quorate.consensus.fsm.lifecycle import transitions
from quorate.consensus.fsm.reconciliation import conflict_policies, conflicts, episodes
from quorate.consensus.fsm.records.sort_keys import SEQ_BITS, seq_in
from quorate.consensus.fsm.resources import blobs, breakers, kv
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import deadlines, dependencies, endings, failures, schedules, staging
from quorate.scheduling.model.task import Task

BUDGET = 1_000
"""The number of housekeeping steps per log entry."""
FOREVER = 1 << 62

Due = Callable[[Store, Any], int | None]
"""Returns when an item of a queue is due, 0 for immediately, or None if it has turned out that the queue is empty."""
Step = Callable[[Store, Any], object]
"""Handles a due item and removes it from its queue. It returns False if that does not count towards the budget."""


class Job(NamedTuple):
    """One kind of housekeeping work."""

    queue: str
    """Attribute path of the job's queue in `Store`, which is ordered by due time."""
    due: Due
    step: Step
    by_wall: bool = False
    """Whether `due` returns a scheduling time instead of a cluster monotonic time."""
    is_cleanup: bool = False
    """Whether the job only deletes old records."""
    is_tracked: bool = False
    """Whether `TaskTimers.quiet_until` covers the queue. Code that adds an item must then call `TaskTimers.expect`."""
    idle_due: Due | None = None
    """Returns when the job needs a log entry of its own, if that is later than `due`."""


class Housekeeper:
    """Runs the housekeeping jobs and reports when the next one is due."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._queues = [attrgetter(job.queue)(store) for job in JOBS]
        """The queues are usually empty, and holding direct references lets `run` skip them without a function call."""
        self._jobs = list(zip(JOBS, self._queues, strict=True))
        self._untracked = [queue for job, queue in self._jobs if not job.is_tracked]
        """The queues that `TaskTimers.quiet_until` does not cover, so that `run` checks them after every entry."""

    def run(self, spent: int) -> None:
        """Run the housekeeping jobs that are due, in the order of `JOBS`, until the budget of this log entry is used.

        `spent` is the part of the budget that the entry has already used to expire sessions.
        """
        store = self._store
        # Most entries have no housekeeping. No tracked job is due before `quiet_until`, even if its queue has timers,
        # and an untracked job has no work if its queue is empty.
        is_quiet = store.now.elapsed < store.timers.quiet_until
        if is_quiet and not any(self._untracked):
            return
        steps_left = max(0, BUDGET - spent)
        for job, queue in compress(self._jobs, self._queues):  # This skips the jobs whose queues are empty.
            now = store.scheduling_ms if job.by_wall else store.now.elapsed
            while steps_left and queue and (due := job.due(store, queue[0])) is not None and due <= now:
                # A step returns False to be exempt from the budget (see `tombstones.expire`). None counts as a step.
                if job.step(store, queue[0]) is not False:
                    steps_left -= 1
        # `quiet_until` has passed, so compute the next one. While it lies ahead, `TaskTimers.expect` keeps it valid.
        if not is_quiet:
            store.timers.quiet_until = self._first_tracked()

    def next_due(self) -> tuple[int | None, int | None]:
        """Return when housekeeping next needs a log entry, in cluster monotonic time and in scheduling time.

        Each time is None if no job waits for that clock. A job with an `idle_due` runs in any entry after its `due`
        time, but needs an entry of its own only at the later `idle_due` time.
        """
        monotonic_ms: int | None = None
        scheduling_ms: int | None = None
        for job, queue in compress(self._jobs, self._queues):
            due_ms = (job.idle_due or job.due)(self._store, queue[0])
            if due_ms is None:
                continue
            if job.by_wall:
                scheduling_ms = due_ms if scheduling_ms is None else min(due_ms, scheduling_ms)
            else:
                monotonic_ms = due_ms if monotonic_ms is None else min(due_ms, monotonic_ms)
        return monotonic_ms, scheduling_ms

    def _first_tracked(self) -> int:
        """Return when the first item of the tracked queues is due."""
        busy = compress(self._jobs, self._queues)
        times = [job.due(self._store, queue[0]) for job, queue in busy if job.is_tracked]
        return min([time for time in times if time is not None], default=FOREVER)

    def has_timeouts(self) -> bool:
        """Return whether a timeout or delay is running on cluster monotonic time. Retention periods do not count."""
        return any(queue for job, queue in self._jobs if not (job.is_cleanup or job.by_wall))


def _now(_store: Store, _item: object) -> int:
    """Return the due time of an item that is due as soon as it is queued."""
    return 0


def _timer(_store: Store, timer: tuple[int, ...] | int) -> int:
    """Return the time of a timer, which is a tuple that begins with it or a task's timer (see `with_seq`)."""
    return timer >> SEQ_BITS if isinstance(timer, int) else timer[0]


def _by_age(store: Store, timer: tuple[int, ...] | int) -> int:
    """Return the monotonic time of a timer that is set to an age of the cluster, which also includes downtime."""
    return max(0, _timer(store, timer) - store.now.adjustments.downtime_ms)


def _for_task(step: Callable[[Store, Task], None]) -> Step:
    """Adapt a function that takes a task to a queue of task timers."""
    return lambda store, timer: step(store, store.by_seq[seq_in(timer)])


def _for_key(table: str, step: Step) -> Step:
    """Adapt a function that takes a record of a table to a queue of that table's keys."""
    return lambda store, key: step(store, store.tables[table].records[key])


def _for_timer(table: str, step: Step) -> Step:
    """Adapt a function that takes a record of a table to a queue of tuples that end with that table's keys."""
    return lambda store, timer: step(store, store.tables[table].records[timer[-1]])


def _drop_from(table: str) -> Step:
    """Return a step that deletes the record whose key ends a timer."""
    return lambda store, timer: store.tables[table].drop(timer[-1])


def _remove_recent(queue: str, due: Due, step: Step) -> Job:
    """Return a job that removes what the history also has, such as tombstones, from the replicated state.

    The arguments are fields of `Job`. The removal is not urgent. It happens with the first log entry after the time
    that `due` returns, but an idle leader waits longer before it appends an entry only for that.
    """
    return Job(queue, due, step, is_cleanup=True, is_tracked=True, idle_due=partial(tombstones.when_idle, due))


def _expire_history(pool: str, *, is_failure: bool) -> tuple[Job, Job]:
    """Return the jobs that release the blobs and the capacity of the expired rows in a pool of the history.

    The first job drops the references of expired rows to blobs. The second removes those rows from the counts that the
    limits of the history apply to.

    Both arguments must select the same pool. `pool` is its name in the attribute path from `Store` to each job's queue,
    and `is_failure` says whether it is the pool of the failed tasks.
    """
    blobs_due = partial(blobs.next_release, is_failure)
    blobs_step = partial(blobs.release, is_failure)
    rows_due = partial(retention.next_expiry, is_failure)
    rows_step = partial(retention.expire, is_failure)
    return (
        Job(f"blob_index.{pool}.rows.head", blobs_due, blobs_step, is_cleanup=True),
        Job(f"history.index.{pool}.expiring.head", rows_due, rows_step, is_cleanup=True, is_tracked=True),
    )


JOBS: tuple[Job, ...] = (
    Job("timers.attempts.head", _timer, _for_task(failures.time_out), is_tracked=True),
    Job("timers.relative_expiries.head", _by_age, _for_task(deadlines.expire)),
    Job("timers.expiries.head", _timer, _for_task(deadlines.expire), by_wall=True),
    Job("timers.totals.head", _timer, _for_task(deadlines.enforce_total_timeout), is_tracked=True),
    Job("timers.deadlines.head", _timer, _for_task(deadlines.enforce_deadline), by_wall=True),
    Job("workflows.abandoning.head", _now, _for_key("abandoned", endings.cancel_one_abandoned)),
    Job("history.notify_queue.head", _now, _for_timer("tombstones", dependencies.notify_next)),
    Job("schedule_index.releasable.head", _now, _for_key("schedules", schedules.release_queued)),
    Job("schedule_index.retryable.head", _now, schedules.release_retry),
    Job("reconciliation.index.due.head", _now, _for_key("conflicts", conflict_policies.advance)),
    Job("leases.orphaned_requests.head", _now, sessions.remove_orphan),
    Job("locks.index.timeouts.head", _timer, _for_timer("tickets", locks.time_out)),
    Job("barriers.index.timers.head", _timer, _for_timer("generations", barriers.on_timer)),
    Job("barriers.index.vote_timers.head", _timer, _for_timer("votes", votes.on_timer)),
    Job("locks.index.lock_delays.head", _timer, _for_timer("primitives", locks.end_lock_delay)),
    Job("locks.index.grantable.head", _now, _for_key("primitives", wait_queues.grant_next)),
    Job("values.expiring.head", _by_age, _for_timer("values", kv.delete)),
    Job("leases.orphaned_keys.head", _now, _for_key("values", kv.delete)),
    Job(
        "throttle_index.timers.head",
        _timer,
        lambda store, timer: store.throttle_index.wake(timer[1], store.now.elapsed),
    ),
    Job("timers.delays.head", _by_age, _for_task(partial(transitions.make_ready, by_timer=True))),
    Job("timers.starts.head", _timer, _for_task(transitions.make_ready), by_wall=True),
    Job("staging.index.due.head", _now, _for_timer("stagings", staging.settle_next)),
    _remove_recent("history.tombstone_expiry", tombstones.next_expiry, tombstones.expire),
    _remove_recent("history.recent_expiry.head", tombstones.next_removal, archive.expire_recent),
    _remove_recent("history.copy_expiry.head", tombstones.next_removal, archive.expire_copy),
    Job("breaker_index.timers.head", _timer, _for_timer("breakers", breakers.on_timer), is_tracked=True),
    Job("locks.index.break_expiry.head", _timer, _for_timer("primitives", locks.record_break), is_cleanup=True),
    Job("reconciliation.index.settled.head", conflicts.next_expiry, conflicts.expire, is_cleanup=True),
    Job(
        "reconciliation.index.closed_episodes.head",
        episodes.next_expiry,
        _drop_from("reconciliations"),
        is_cleanup=True,
    ),
    *_expire_history("failures", is_failure=True),
    *_expire_history("ordinary", is_failure=False),
    Job("blob_index.unreferenced.head", _timer, blobs.delete, is_cleanup=True),
)
"""Task timeouts come first, then tasks and lock requests that can proceed, and finally the deletion of old records."""
