"""Deliberate bugs in task ordering, placement, timers, failure handling and rollouts."""

from collections.abc import Callable, Iterator
from heapq import merge
from typing import Any

from msgspec.structs import replace

from quorate.consensus.execution import placement
from quorate.consensus.fsm import dispatch, housekeeping
from quorate.consensus.fsm.lifecycle import timers, transitions
from quorate.consensus.fsm.records import sort_keys
from quorate.consensus.fsm.records.resources import Breaker
from quorate.consensus.fsm.resources import breakers, namespaces, pauses, rollouts
from quorate.consensus.fsm.store import capacity, fair_share, ready_queue, throttles, versions
from quorate.consensus.fsm.store.indexes import ResourceUsage
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.throttles import ThrottleIndex
from quorate.consensus.fsm.tasks import (
    claims,
    effects,
    eligibility,
    endings,
    failures,
    leases,
    schedules,
    submit,
)
from quorate.consensus.fsm.workflows import appends
from quorate.consensus.leader import clock
from quorate.consensus.leader.clock import LeaderClock, SkewTracker
from quorate.consensus.leader.cron import CronScheduler
from quorate.consensus.protocol.commands import FireSchedule, PlannedRecovery
from quorate.scheduling.model.rollout import select_variant
from quorate.scheduling.model.task import Task, TaskId
from quorate.scheduling.policy.recovery import BUILT_IN, FailureType, RecoveryAction
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def _remove_eligibility_check(patch: Patcher, check: Callable[..., str]) -> None:
    patch.setattr(eligibility, "_CHECKS", tuple([item for item in eligibility._CHECKS if item is not check]))


def replace_job(patch: Patcher, queue: str, **changes: Any) -> None:
    jobs = tuple([job._replace(**changes) if job.queue == queue else job for job in housekeeping.JOBS])
    assert jobs != housekeeping.JOBS, "no housekeeping job has this queue; update the mutant"
    patch.setattr(housekeeping, "JOBS", jobs)


# --- order ---


def skip_fair_share_charge(patch: Patcher) -> None:
    """Do not count a started task against its namespace's fair share of the workers."""
    patch.setattr(fair_share.FairScheduler, "charge", always(None))


def schedule_in_global_fifo_order(patch: Patcher) -> None:
    """Put the ready tasks of all namespaces in one queue."""

    def mutated(self: Any, names: Any, keys_of: Any, _weight_of: Any) -> Iterator[int]:
        return merge(*[keys_of(self.members[name]) for name in names])

    patch.setattr(fair_share.FairScheduler, "iter_keys", mutated)


def ignore_priorities(patch: Patcher) -> None:
    """Start the tasks of a queue in the order in which they became ready."""
    patch.setattr(sort_keys, "sort_priority", always(0))


def queue_woken_workflows_by_age(patch: Patcher) -> None:
    """Start all workflows whose timers were due before any task that became ready later."""
    patch.setattr(Task, "is_woken_by_timer", property(always(False)))


def start_new_workflows_first(patch: Patcher) -> None:
    """Order workflows and their children only by the time at which they became ready."""
    patch.setattr(sort_keys, "rank_offset_of", always(0))
    patch.setattr(ready_queue, "rank_offset_of", always(0))


def starve_plain_tasks(patch: Patcher) -> None:
    """Start a plain task only when no workflow or child is ready."""
    patch.setattr(ready_queue, "_take_turns", lambda leading, others, **_: merge(leading, others))


def reset_priority_of_children(patch: Patcher) -> None:
    """Give the children of a workflow the default priority."""
    patch.setattr(appends, "effective_priority", always(0))


def never_promote(patch: Patcher) -> None:
    """Start a task only when no task with a higher priority is ready."""
    patch.setattr(transitions, "is_promotion_turn", always(False))


def ignore_pauses(patch: Patcher) -> None:
    """Assign paused tasks to workers."""
    _remove_eligibility_check(patch, pauses.blocking_reason)


def run_more_than_the_quota(patch: Patcher) -> None:
    """Ignore a namespace's limit on running tasks."""
    _remove_eligibility_check(patch, namespaces.blocking_reason)


def accept_more_than_the_quota(patch: Patcher) -> None:
    """Check a namespace's quota without counting the tasks that are being submitted."""
    original = namespaces._check_quota
    patch.setattr(
        namespaces, "_check_quota", lambda store, space, count, *rest: original(store, space, min(count, 0), *rest)
    )


def ignore_throttle_concurrency(patch: Patcher) -> None:
    """Leave running tasks out of the throttle's concurrency check."""
    original = throttles._capacity

    def mutated(state: Any, queue: Any) -> int:
        holders, queue.holders = queue.holders, {}
        found = original(state, queue)
        queue.holders = holders
        return found

    patch.setattr(throttles, "_capacity", mutated)


def leak_throttle_slots(patch: Patcher) -> None:
    """Do not free a throttle slot when an attempt ends."""
    adjust = ThrottleIndex.adjust_holder

    def mutated(self: ThrottleIndex, key: Any, task: Any, change: int) -> None:
        adjust(self, key, task, max(0, change))

    patch.setattr(ThrottleIndex, "adjust_holder", mutated)


def ignore_throttle_rate(patch: Patcher) -> None:
    """Do not count task starts towards the throttle's rate."""
    patch.setattr(ThrottleIndex, "start", always(None))


# --- placement ---


def ignore_placement_constraints(patch: Patcher) -> None:
    """Ignore placement constraints and resource capacity, both when choosing a peer and when validating the choice."""
    patch.setattr(capacity, "is_suitable", always(True))
    patch.setattr(placement, "is_suitable", always(True))


def overcommit_resources(patch: Patcher) -> None:
    """Do not track the resources that running attempts hold."""
    patch.setattr(ResourceUsage, "count_resources", always(None))


def keep_resources_when_a_session_ends(patch: Patcher) -> None:
    """Leak an attempt's resources when its peer is lost."""
    put_back, give_back = transitions.requeue, ResourceUsage.count_resources
    lost: list[TaskId] = []

    def track_lost_task(store: Store, task: Task, kind: str, detail: str) -> None:
        if kind == "requeued":
            lost.append(task.id)
        put_back(store, task, kind, detail)
        lost.clear()

    def keep(self: ResourceUsage, peer: str, requires: dict[str, int], change: int) -> None:
        if not lost:
            give_back(self, peer, requires, change)

    patch.setattr(leases, "requeue", track_lost_task)
    patch.setattr(transitions, "requeue", track_lost_task)
    patch.setattr(ResourceUsage, "count_resources", keep)


# --- time ---


def ignore_leader_clock_skew(patch: Patcher) -> None:
    """Timestamp entries with the leader's wall clock, without correcting for skew."""
    patch.setattr(SkewTracker, "own_from_median_ms", lambda *_: 0)


def follow_clock_jumps_at_once(patch: Patcher) -> None:
    """Timestamp entries with the hosts' time, however briefly it has jumped ahead."""
    patch.setattr(clock, "MAX_JUMP_WAIT_MS", 0)


def ignore_clock_setbacks(patch: Patcher) -> None:
    """Keep the scheduling time ahead after the hosts' clocks have been set back."""
    original = LeaderClock._follow_jump

    def follow(self: LeaderClock, host_ms: int, own_ms: int, elapsed: int) -> int:
        return own_ms if host_ms < own_ms else original(self, host_ms, own_ms, elapsed)

    patch.setattr(LeaderClock, "_follow_jump", follow)


def ignore_downtime(patch: Patcher) -> None:
    """Stop delays and retention periods while the cluster has no leader."""
    patch.setattr(LeaderClock, "_add_downtime", lambda *_, **__: None)


def forget_fired_occurrences(patch: Patcher) -> None:
    """Fire an occurrence again when the clocks have been set back."""
    patch.setattr(schedules, "fired_until_ms", lambda *_: 0)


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


def cancel_a_second_before_the_deadline(patch: Patcher) -> None:
    """Cancel a task one second before its deadline."""

    def early(store: Store, timer: int) -> int:
        options = store.by_seq[sort_keys.seq_in(timer)].options
        return (timer >> sort_keys.SEQ_BITS) - (1_000 if options is not None and options.at_deadline == "cancel" else 0)

    replace_job(patch, "timers.deadlines.head", due=early)


def start_expired_tasks(patch: Patcher) -> None:
    """Grant a claim that is in the same log entry as the task's expiry."""
    patch.setattr(claims, "has_expired", always(False))


def expire_started_tasks(patch: Patcher) -> None:
    """Let a task expire after its first attempt has started."""
    patch.setattr(timers, "stop_expiry", always(None))


def never_expire(patch: Patcher) -> None:
    """Leave expired tasks in the queue."""
    replace_job(patch, "timers.expiries.head", due=always(None))
    replace_job(patch, "timers.relative_expiries.head", due=always(None))


def reset_total_timeout_on_retry(patch: Patcher) -> None:
    """Restart the total timeout for each retry."""
    reschedule = transitions.reschedule

    def mutated(store: Store, task: Task, delay_ms: int, kind: str, detail: str, reason: str = "") -> None:
        reschedule(store, task, delay_ms, kind, detail, reason=reason)
        if kind == "retrying" and task.runtime is not None and task.runtime.limits.total_due:
            timers.stop_total_timeout(store, task)
            timers.restart_total_timeout(store, task)

    patch.setattr(transitions, "reschedule", mutated)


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


def fire_without_advancing_schedule(patch: Patcher) -> None:
    """Do not advance a schedule to its next run time after it creates a task."""
    fire = schedules.fire

    def mutated(store: Store, command: FireSchedule) -> None:
        fire(store, command)
        schedule = store.schedules.records.get((command.namespace, command.name))
        if schedule is not None and command.fires_ms:
            with store.schedules.edit(schedule):
                schedule.next_ms, schedule.last_ms = command.due_ms, command.due_ms - 1

    patch.setitem(dispatch.APPLY, FireSchedule, mutated)


def accept_outdated_task_config(patch: Patcher) -> None:
    """Accept a task that was built from an outdated task config."""
    patch.setattr(submit, "validate_config_reference", always(None))


# --- failure handling ---


def use_failure_handler_result(patch: Patcher) -> None:
    """Mark a task as succeeded when its failure handler returns."""

    def succeed(store: Store, task: Task, result: bytes) -> None:
        breakers.record_attempt(store, task, breakers.SUCCEEDED)
        store.tasks.touch(task.id)
        endings.succeed(store, task, result)

    patch.setattr(failures, "succeed", succeed)


def fail_without_the_failure_handler(patch: Patcher) -> None:
    """Fail a task without running its failure handler."""
    patch.setattr(failures, "has_failure_handler", always(False))


def ignore_precomputed_recovery(patch: Patcher) -> None:
    """Apply the default recovery rule to a task, ignoring the recovery action that was stored at submission."""

    def by_rule(_task: Task, failure: FailureType, action: RecoveryAction) -> PlannedRecovery:
        return PlannedRecovery(failure, action, BUILT_IN)

    patch.setattr(failures, "decision_for", by_rule)


def never_half_open(patch: Patcher) -> None:
    """Keep a circuit breaker open forever."""

    def stay_open(store: Store, breaker: Breaker) -> None:
        if breaker.state == "open":
            breakers._set_due(store, breaker, store.now.elapsed + breaker.rule.open_ms)
        else:
            breakers.on_timer(store, breaker)

    replace_job(patch, "breaker_index.timers.head", step=housekeeping._for_timer("breakers", stay_open))


def grant_while_a_breaker_is_open(patch: Patcher) -> None:
    """Assign tasks to workers although their circuit breaker is open."""
    _remove_eligibility_check(patch, breakers.blocking_reason)


def succeed_despite_rejected_effects(patch: Patcher) -> None:
    """When one of a handler's side effects is rejected, drop them all but still commit the handler's result."""
    commit = effects.commit

    def mutated(store: Store, task: Task, staged: list[Any]) -> None:
        commit(store, task, staged)

    patch.setattr(effects, "commit", mutated)


# --- rollouts ---


def ignore_handler_versions(patch: Patcher) -> None:
    """Assign a task to a peer without checking which handler versions the peer has."""
    patch.setattr(versions, "version_for", always(""))


def ignore_rollout_completion(patch: Patcher) -> None:
    """Keep splitting tasks between the old and new handler version after a rollout is promoted or rolled back."""

    def mutated(rollout: Any, task: Any, peer: str) -> str:
        return select_variant(replace(rollout, state="in_progress"), task, peer)

    patch.setattr(versions, "select_variant", mutated)
    patch.setattr(rollouts, "select_variant", mutated)
