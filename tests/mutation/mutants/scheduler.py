"""Deliberate bugs in limits, placement, timers, failure handling and rollouts."""

from collections.abc import Callable
from typing import Any

from quorate.consensus.execution import placement
from quorate.consensus.fsm import housekeeping
from quorate.consensus.fsm.resources import breakers, namespaces, pauses
from quorate.consensus.fsm.store import capacity, throttles, versions
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import (
    eligibility,
    endings,
    failures,
)
from quorate.consensus.leader import clock
from quorate.consensus.leader.clock import LeaderClock, SkewTracker
from quorate.consensus.leader.cron import CronScheduler
from quorate.consensus.protocol.commands import FireSchedule
from quorate.scheduling.model.task import Task
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def _remove_eligibility_check(patch: Patcher, check: Callable[..., str]) -> None:
    patch.setattr(eligibility, "_CHECKS", tuple([item for item in eligibility._CHECKS if item is not check]))


def replace_job(patch: Patcher, queue: str, **changes: Any) -> None:
    jobs = tuple([job._replace(**changes) if job.queue == queue else job for job in housekeeping.JOBS])
    assert jobs != housekeeping.JOBS, "no housekeeping job has this queue; update the mutant"
    patch.setattr(housekeeping, "JOBS", jobs)


# --- limits ---


def ignore_pauses(patch: Patcher) -> None:
    """Assign paused tasks to workers."""
    _remove_eligibility_check(patch, pauses.blocking_reason)


def run_more_than_the_quota(patch: Patcher) -> None:
    """Ignore a namespace's limit on running tasks."""
    _remove_eligibility_check(patch, namespaces.blocking_reason)


def ignore_throttle_concurrency(patch: Patcher) -> None:
    """Leave running tasks out of the throttle's concurrency check."""
    original = throttles._capacity

    def mutated(state: Any, queue: Any) -> int:
        holders, queue.holders = queue.holders, {}
        found = original(state, queue)
        queue.holders = holders
        return found

    patch.setattr(throttles, "_capacity", mutated)


# --- placement ---


def ignore_placement_constraints(patch: Patcher) -> None:
    """Ignore placement constraints and resource capacity, both when choosing a peer and when validating the choice."""
    patch.setattr(capacity, "is_suitable", always(True))
    patch.setattr(placement, "is_suitable", always(True))


# --- time ---


def ignore_leader_clock_skew(patch: Patcher) -> None:
    """Timestamp entries with the leader's wall clock, without correcting for skew."""
    patch.setattr(SkewTracker, "own_from_median_ms", lambda *_: 0)


def follow_clock_jumps_at_once(patch: Patcher) -> None:
    """Timestamp entries with the hosts' time, however briefly it has jumped ahead."""
    patch.setattr(clock, "MAX_JUMP_WAIT_MS", 0)


def rewind_cluster_time_on_election(patch: Patcher) -> None:
    """Set the replicated monotonic clock, which drives leases and timers, back by a second after each election."""
    original_init = LeaderClock.__init__

    def early(self: LeaderClock, *arguments: Any) -> None:
        original_init(self, *arguments)
        self._elapsed = max(0, self._elapsed - 1_000)

    patch.setattr(LeaderClock, "__init__", early)


def compare_deadlines_with_monotonic_time(patch: Patcher) -> None:
    """Check task deadlines, which are wall-clock times, against the monotonic clock instead of the wall clock."""
    replace_job(patch, "timers.deadlines.head", by_wall=False)


def skip_occurrences_missed_during_election(patch: Patcher) -> None:
    """Silently skip the schedule occurrences that fell due while there was no leader."""
    original = CronScheduler._build_command

    def from_now_on(self: CronScheduler, schedule: Any, wall_ms: int) -> FireSchedule:
        fire = original(self, schedule, wall_ms)
        if not fire.next_ms or fire.next_ms > wall_ms:
            return fire
        every_ms = fire.next_ms - fire.due_ms
        skipped = (wall_ms - fire.next_ms) // every_ms + 1
        return FireSchedule(
            fire.namespace,
            fire.name,
            fire.generation,
            fire.due_ms,
            fire.fires_ms,
            fire.next_ms + skipped * every_ms,
            fire.task,
        )

    patch.setattr(CronScheduler, "_build_command", from_now_on)


# --- failure handling ---


def use_failure_handler_result(patch: Patcher) -> None:
    """Mark a task as succeeded when its failure handler returns."""

    def succeed(store: Store, task: Task, result: bytes) -> None:
        breakers.record_attempt(store, task, breakers.SUCCEEDED)
        store.tasks.touch(task.id)
        endings.succeed(store, task, result)

    patch.setattr(failures, "succeed", succeed)


# --- rollouts ---


def ignore_handler_versions(patch: Patcher) -> None:
    """Assign a task to a peer without checking which handler versions the peer has."""
    patch.setattr(versions, "version_for", always(""))
