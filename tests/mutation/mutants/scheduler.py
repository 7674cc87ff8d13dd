"""Mistakes about order, places, times and failures of tasks."""

from collections.abc import Callable, Iterator
from heapq import merge
from typing import Any

from msgspec.structs import replace

from quorate.consensus.execution import placement
from quorate.consensus.fsm import dispatch, housekeeping
from quorate.consensus.fsm.resources import breakers, configs, namespaces, pauses, rollouts
from quorate.consensus.fsm.store import capacity, fair_share, throttles, versions
from quorate.consensus.fsm.store.capacity import ResourceUsage
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.throttles import ThrottleIndex
from quorate.consensus.fsm.store.timers import due_seq
from quorate.consensus.fsm.tasks import deadlines, effects, eligibility, failures, leases, schedules, transitions
from quorate.consensus.leader.clock import LeaderClock, SkewTracker
from quorate.consensus.leader.cron import CronScheduler
from quorate.consensus.protocol.commands import Applied, FireSchedule, PlannedRecovery, Refused
from quorate.scheduling.model.rollout import select_variant
from quorate.scheduling.model.task import Task, TaskError, TaskId
from quorate.scheduling.policy.recovery import BUILT_IN, FailureType, RecoveryAction
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher

Step = Callable[[Store], bool]


def _remove_eligibility_check(patch: Patcher, gate: Callable[..., str]) -> None:
    patch.setattr(eligibility, "_CHECKS", tuple([one for one in eligibility._CHECKS if one is not gate]))


def _replace_housekeeping_step(patch: Patcher, old: Step, new: Step) -> None:
    parts = [part._replace(step=new) if part.step is old else part for part in housekeeping.JOBS]
    patch.setattr(housekeeping, "JOBS", tuple(parts))


# --- order ---


def serve_the_first_namespace_first(patch: Patcher) -> None:
    """A grant does not move the virtual time of its namespace on."""
    patch.setattr(fair_share.FairScheduler, "charge", always(None))


def serve_who_came_first(patch: Patcher) -> None:
    """Ready tasks stand in one line, whoever they belong to."""

    def in_one_line(self: Any, keys_of: Any, _weight_of: Any) -> Iterator[int]:
        return merge(*[keys_of(member) for member in self.members.values()])

    patch.setattr(fair_share.FairScheduler, "iter_keys", in_one_line)


def grant_under_a_pause(patch: Patcher) -> None:
    """Nobody asks whether anything is paused."""
    _remove_eligibility_check(patch, pauses.blocking_reason)


def run_more_than_the_quota(patch: Patcher) -> None:
    """Nobody counts how many run in a namespace."""
    _remove_eligibility_check(patch, namespaces.blocking_reason)


def accept_more_than_the_quota(patch: Patcher) -> None:
    """What a request asks is not added to what lives already."""
    refusal = namespaces._check_quota
    patch.setattr(namespaces, "_check_quota", lambda store, space, count: refusal(store, space, min(count, 0)))


def let_everybody_into_a_throttle(patch: Patcher) -> None:
    """What runs already is not counted."""
    room = throttles._capacity

    def roomy(state: Any, line: Any) -> int:
        running, line.running = line.running, 0
        found = room(state, line)
        line.running = running
        return found

    patch.setattr(throttles, "_capacity", roomy)


def keep_the_places_of_a_throttle(patch: Patcher) -> None:
    """A place is not given back when an attempt ends."""
    patch.setattr(ThrottleIndex, "leave_running", always(None))


def forget_the_starts_of_a_throttle(patch: Patcher) -> None:
    """A start does not count towards the rate."""
    patch.setattr(ThrottleIndex, "start", always(None))


# --- places ---


def place_anywhere(patch: Patcher) -> None:
    """Neither planners nor the gate look at `where` and at what a peer has at all."""
    patch.setattr(capacity, "is_suitable", always(True))
    patch.setattr(placement, "is_suitable", always(True))


def hand_out_more_than_there_is(patch: Patcher) -> None:
    """What running attempts hold is not counted."""
    patch.setattr(ResourceUsage, "allocate", always(None))
    patch.setattr(ResourceUsage, "release", always(None))


def keep_resources_when_a_session_ends(patch: Patcher) -> None:
    """What an attempt held is lost with its peer."""
    put_back, give_back = transitions.requeue, ResourceUsage.release
    lost: list[TaskId] = []

    def put_back_what_is_lost(store: Store, task: Task, kind: str, detail: str) -> None:
        if kind == "requeued":
            lost.append(task.id)
        put_back(store, task, kind, detail)
        lost.clear()

    def keep(self: ResourceUsage, task: Task) -> None:
        if task.id not in lost:
            give_back(self, task)

    patch.setattr(leases, "requeue", put_back_what_is_lost)
    patch.setattr(transitions, "requeue", put_back_what_is_lost)
    patch.setattr(ResourceUsage, "release", keep)


# --- time ---


def believe_the_own_wall_clock(patch: Patcher) -> None:
    """A leader stamps by its wall clock, whatever those of the others show."""
    patch.setattr(SkewTracker, "own_from_median_ms", lambda *_: 0)


def set_the_life_of_the_cluster_back(patch: Patcher) -> None:
    """A new leader counts from a second before."""
    begin = LeaderClock.__init__

    def early(self: LeaderClock, clock: Any, elapsed: int, *rest: Any) -> None:
        begin(self, clock, max(0, elapsed - 1_000), *rest)

    patch.setattr(LeaderClock, "__init__", early)


def count_deadlines_by_the_life_of_the_cluster(patch: Patcher) -> None:
    """A deadline is compared with the time since the cluster was founded."""

    def by_elapsed(store: Store) -> bool:
        seq = due_seq(store.timers.deadlines, store.now.elapsed)
        return seq is not None and deadlines.enforce_one_deadline(store)

    _replace_housekeeping_step(patch, deadlines.enforce_one_deadline, by_elapsed)


def cancel_a_second_before_the_deadline(patch: Patcher) -> None:
    """Half a second of rounding, twice."""

    def early(store: Store) -> bool:
        seq = due_seq(store.timers.deadlines, store.wall_ms + 1_000)
        if seq is None or due_seq(store.timers.deadlines, store.wall_ms) is not None:
            return deadlines.enforce_one_deadline(store)
        task = store.by_seq[seq]
        if task.options is not None and task.options.at_deadline == "cancel":
            transitions.cancel(store, task, deadlines.DEADLINE)
            return True
        return False

    _replace_housekeeping_step(patch, deadlines.enforce_one_deadline, early)


def begin_the_total_time_anew_with_a_retry(patch: Patcher) -> None:
    """Each attempt has as long as all of them should have together."""
    reschedule = transitions.reschedule

    def generous(store: Store, task: Task, delay_ms: int, detail: str) -> None:
        reschedule(store, task, delay_ms, detail)
        if task.options is not None and task.runtime is not None and task.runtime.total_due:
            store.timers.unwatch(task)
            deadlines.start_total_timeout(store, task)
            store.timers.watch(task)

    patch.setattr(transitions, "reschedule", generous)


def lose_the_occasions_of_an_election(patch: Patcher) -> None:
    """A leader begins with the next occasion from now on: what came while nobody led is passed over unseen."""
    reckon = CronScheduler._build_command

    def from_now_on(self: CronScheduler, schedule: Any, wall_ms: int) -> FireSchedule:
        fire = reckon(self, schedule, wall_ms)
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


def fire_without_looking_at_the_occasion(patch: Patcher) -> None:
    """A proposal is accepted whichever occasion is next."""
    fire = schedules.fire

    def credulous(store: Store, command: FireSchedule) -> Applied:
        outcome = fire(store, command)
        schedule = store.schedules.records.get((command.namespace, command.name))
        if schedule is not None and not isinstance(outcome, Refused) and command.fires_ms:
            store.schedules.touch(schedule.address)
            store.detach_schedule(schedule)
            schedule.next_ms, schedule.last_ms = command.due_ms, command.due_ms - 1
            store.attach_schedule(schedule)
        return outcome

    patch.setitem(dispatch.APPLY, FireSchedule, credulous)


def accept_any_version_of_a_configuration(patch: Patcher) -> None:
    """Nobody looks whether it has changed meanwhile."""
    patch.setattr(configs, "validate_config_reference", always(None))


# --- failing ---


def let_the_failure_handler_succeed_for_the_task(patch: Patcher) -> None:
    """What the failure handler returns is taken for the result of the task."""

    def succeed(store: Store, task: Task, result: bytes) -> None:
        breakers.record_success(store, task)
        store.tasks.touch(task.id)
        transitions.succeed(store, task, result)

    patch.setattr(failures, "succeed", succeed)


def fail_without_the_failure_handler(patch: Patcher) -> None:
    """A task whose attempts are used up fails at once."""
    patch.setattr(failures, "_has_failure_handler", always(False))


def forget_what_was_decided_beforehand(patch: Patcher) -> None:
    """What the state finds follows the built-in rule, whatever a strategy has decided."""

    def by_rule(_task: Task, failure: FailureType, action: RecoveryAction) -> PlannedRecovery:
        return PlannedRecovery(failure, action, BUILT_IN)

    patch.setattr(failures, "decision_for", by_rule)


def never_half_open(patch: Patcher) -> None:
    """A breaker that has opened stays open."""

    def stay_open(store: Store) -> bool:
        breaking = store.breaker_index.timers.head
        if not breaking or breaking[0][0] > store.now.elapsed:
            return False
        _, kind, name = breaking[0]
        breaker = store.breakers.records[kind, name]
        if breaker.state != "open":
            return breakers.advance_one_breaker(store)
        store.breakers.touch(breaker.key)
        breakers._set_due(store, breaker, store.now.elapsed + breaker.rule.open_ms)
        return True

    _replace_housekeeping_step(patch, breakers.advance_one_breaker, stay_open)


def grant_while_a_breaker_is_open(patch: Patcher) -> None:
    """Nobody asks whether it is."""
    _remove_eligibility_check(patch, breakers.blocking_reason)


def end_an_attempt_whatever_was_refused(patch: Patcher) -> None:
    """What was staged is dropped when a part of it is refused, and the attempt succeeds."""
    commit = effects.commit

    def lenient(store: Store, task: Task, staged: list[Any]) -> Refused | TaskError | None:
        why_not = commit(store, task, staged)
        return None if isinstance(why_not, TaskError) else why_not

    patch.setattr(effects, "commit", lenient)


# --- rollouts ---


def give_any_version_to_any_peer(patch: Patcher) -> None:
    """Nobody asks which versions of a handler a peer has."""
    patch.setattr(versions, "version_for", always(""))


def go_on_with_what_was_rolled_back(patch: Patcher) -> None:
    """A rollout that is settled still goes by its share."""

    def stubborn(rollout: Any, task: Any, peer: str) -> str:
        return select_variant(replace(rollout, state="under_way"), task, peer)

    patch.setattr(versions, "select_variant", stubborn)
    patch.setattr(rollouts, "select_variant", stubborn)
