"""Mistakes about order, places, times and failures of tasks."""

from collections.abc import Callable, Iterator
from heapq import merge
from typing import Any

from msgspec.structs import replace

from quorate.consensus import candidates
from quorate.consensus.commands import Applied, Fire, Planned, Refused
from quorate.consensus.lead import LeaderClock, Skew
from quorate.consensus.machine import (
    breakers,
    configurations,
    deadlines,
    derived,
    failing,
    fair,
    gates,
    moves,
    namespaces,
    operations,
    pauses,
    placing,
    rollouts,
    schedules,
    sessions,
    staging,
    throttles,
    versions,
)
from quorate.consensus.machine.placing import Held
from quorate.consensus.machine.store import Store
from quorate.consensus.machine.throttles import Throttles
from quorate.consensus.machine.timers import due_seq
from quorate.consensus.occasions import Occasions
from quorate.netsim.mutants.of_replication import always
from quorate.netsim.patch import Patching
from quorate.scheduling.recovery import BUILT_IN, Action, FailureType
from quorate.scheduling.rollout import given
from quorate.scheduling.task import Task, TaskError, TaskId

Step = Callable[[Store], bool]


def _without_gate(patch: Patching, gate: Callable[..., str]) -> None:
    patch.setattr(gates, "_GATES", tuple([one for one in gates._GATES if one is not gate]))


def _with_step(patch: Patching, old: Step, new: Step) -> None:
    parts = [part._replace(step=new) if part.step is old else part for part in derived.PARTS]
    patch.setattr(derived, "PARTS", tuple(parts))


# --- order ---


def serve_the_first_namespace_first(patch: Patching) -> None:
    """A grant does not move the virtual time of its namespace on."""
    patch.setattr(fair.Level, "charge", always(None))


def serve_who_came_first(patch: Patching) -> None:
    """Ready tasks stand in one line, whoever they belong to."""

    def in_one_line(self: Any, keys_of: Any, _weight_of: Any) -> Iterator[int]:
        return merge(*[keys_of(member) for member in self.members.values()])

    patch.setattr(fair.Level, "drawn", in_one_line)


def grant_under_a_pause(patch: Patching) -> None:
    """Nobody asks whether anything is paused."""
    _without_gate(patch, pauses.obstacle)


def run_more_than_the_quota(patch: Patching) -> None:
    """Nobody counts how many run in a namespace."""
    _without_gate(patch, namespaces.obstacle)


def accept_more_than_the_quota(patch: Patching) -> None:
    """What a request asks is not added to what lives already."""
    refusal = namespaces._refusal
    patch.setattr(namespaces, "_refusal", lambda store, space, count: refusal(store, space, min(count, 0)))


def let_everybody_into_a_throttle(patch: Patching) -> None:
    """What runs already is not counted."""
    room = throttles._room

    def roomy(state: Any, line: Any) -> int:
        running, line.running = line.running, 0
        found = room(state, line)
        line.running = running
        return found

    patch.setattr(throttles, "_room", roomy)


def keep_the_places_of_a_throttle(patch: Patching) -> None:
    """A place is not given back when an attempt ends."""
    patch.setattr(Throttles, "leave_running", always(None))


def forget_the_starts_of_a_throttle(patch: Patching) -> None:
    """A start does not count towards the rate."""
    patch.setattr(Throttles, "start", always(None))


# --- places ---


def place_anywhere(patch: Patching) -> None:
    """Neither planners nor the gate look at `where` and at what a peer has at all."""
    patch.setattr(placing, "suits", always(True))
    patch.setattr(candidates, "suits", always(True))


def hand_out_more_than_there_is(patch: Patching) -> None:
    """What running attempts hold is not counted."""
    patch.setattr(Held, "take", always(None))
    patch.setattr(Held, "give_back", always(None))


def keep_resources_when_a_session_ends(patch: Patching) -> None:
    """What an attempt held is lost with its peer."""
    put_back, give_back = moves.put_back, Held.give_back
    lost: list[TaskId] = []

    def put_back_what_is_lost(store: Store, task: Task, kind: str, detail: str) -> None:
        if kind == "requeued":
            lost.append(task.id)
        put_back(store, task, kind, detail)
        lost.clear()

    def keep(self: Held, task: Task) -> None:
        if task.id not in lost:
            give_back(self, task)

    patch.setattr(sessions, "put_back", put_back_what_is_lost)
    patch.setattr(moves, "put_back", put_back_what_is_lost)
    patch.setattr(Held, "give_back", keep)


# --- time ---


def believe_the_own_wall_clock(patch: Patching) -> None:
    """A leader stamps by its wall clock, whatever those of the others show."""
    patch.setattr(Skew, "own_from_median_ms", lambda *_: 0)


def set_the_life_of_the_cluster_back(patch: Patching) -> None:
    """A new leader counts from a second before."""
    begin = LeaderClock.__init__

    def early(self: LeaderClock, clock: Any, elapsed: int, *rest: Any) -> None:
        begin(self, clock, max(0, elapsed - 1_000), *rest)

    patch.setattr(LeaderClock, "__init__", early)


def count_deadlines_by_the_life_of_the_cluster(patch: Patching) -> None:
    """A deadline is compared with the time since the cluster was founded."""

    def by_elapsed(store: Store) -> bool:
        seq = due_seq(store.timers.deadlines, store.now.elapsed)
        return seq is not None and deadlines.meet_deadline_of_one(store)

    _with_step(patch, deadlines.meet_deadline_of_one, by_elapsed)


def cancel_a_second_before_the_deadline(patch: Patching) -> None:
    """Half a second of rounding, twice."""

    def early(store: Store) -> bool:
        seq = due_seq(store.timers.deadlines, store.wall_ms + 1_000)
        if seq is None or due_seq(store.timers.deadlines, store.wall_ms) is not None:
            return deadlines.meet_deadline_of_one(store)
        task = store.by_seq[seq]
        if task.terms is not None and task.terms.at_deadline == "cancel":
            moves.cancel(store, task, deadlines.DEADLINE)
            return True
        return False

    _with_step(patch, deadlines.meet_deadline_of_one, early)


def begin_the_total_time_anew_with_a_retry(patch: Patching) -> None:
    """Each attempt has as long as all of them should have together."""
    reschedule = moves.reschedule

    def generous(store: Store, task: Task, delay_ms: int, detail: str) -> None:
        reschedule(store, task, delay_ms, detail)
        if task.terms is not None and task.course is not None and task.course.total_due:
            store.timers.unwatch(task)
            deadlines.begin_total(store, task)
            store.timers.watch(task)

    patch.setattr(moves, "reschedule", generous)


def lose_the_occasions_of_an_election(patch: Patching) -> None:
    """A leader begins with the next occasion from now on: what came while nobody led is passed over unseen."""
    reckon = Occasions._reckon

    def from_now_on(self: Occasions, schedule: Any, wall_ms: int) -> Fire:
        fire = reckon(self, schedule, wall_ms)
        if not fire.next_ms or fire.next_ms > wall_ms:
            return fire
        every_ms = fire.next_ms - fire.due_ms
        skipped = (wall_ms - fire.next_ms) // every_ms + 1
        return Fire(
            fire.namespace,
            fire.name,
            fire.generation,
            fire.due_ms,
            fire.fires_ms,
            fire.next_ms + skipped * every_ms,
            fire.task,
        )

    patch.setattr(Occasions, "_reckon", from_now_on)


def fire_without_looking_at_the_occasion(patch: Patching) -> None:
    """A proposal is accepted whichever occasion is next."""
    fire = schedules.fire

    def credulous(store: Store, command: Fire) -> Applied:
        outcome = fire(store, command)
        schedule = store.schedules.records.get((command.namespace, command.name))
        if schedule is not None and not isinstance(outcome, Refused) and command.fires_ms:
            store.schedules.touch(schedule.address)
            store.detach_schedule(schedule)
            schedule.next_ms, schedule.last_ms = command.due_ms, command.due_ms - 1
            store.attach_schedule(schedule)
        return outcome

    patch.setitem(operations.APPLY, Fire, credulous)


def accept_any_version_of_a_configuration(patch: Patching) -> None:
    """Nobody looks whether it has changed meanwhile."""
    patch.setattr(configurations, "refusal_of", always(None))


# --- failing ---


def let_the_failure_handler_succeed_for_the_task(patch: Patching) -> None:
    """What the failure handler returns is taken for the result of the task."""

    def succeed(store: Store, task: Task, result: bytes) -> None:
        breakers.note_success(store, task)
        store.tasks.touch(task.id)
        moves.succeed(store, task, result)

    patch.setattr(failing, "succeed", succeed)


def fail_without_the_failure_handler(patch: Patching) -> None:
    """A task whose attempts are used up fails at once."""
    patch.setattr(failing, "_has_failure_handler", always(False))


def forget_what_was_decided_beforehand(patch: Patching) -> None:
    """What the state finds follows the built-in rule, whatever a strategy has decided."""

    def by_rule(_task: Task, failure: FailureType, action: Action) -> Planned:
        return Planned(failure, action, BUILT_IN)

    patch.setattr(failing, "planned_for", by_rule)


def never_half_open(patch: Patching) -> None:
    """A breaker that has opened stays open."""

    def stay_open(store: Store) -> bool:
        breaking = store.breaking.waiting.head
        if not breaking or breaking[0][0] > store.now.elapsed:
            return False
        _, kind, name = breaking[0]
        breaker = store.breakers.records[kind, name]
        if breaker.state != "open":
            return breakers.half_open_or_forget_one(store)
        store.breakers.touch(breaker.key)
        breakers._set_due(store, breaker, store.now.elapsed + breaker.rule.open_ms)
        return True

    _with_step(patch, breakers.half_open_or_forget_one, stay_open)


def grant_while_a_breaker_is_open(patch: Patching) -> None:
    """Nobody asks whether it is."""
    _without_gate(patch, breakers.obstacle)


def end_an_attempt_whatever_was_refused(patch: Patching) -> None:
    """What was staged is dropped when a part of it is refused, and the attempt succeeds."""
    commit = staging.commit

    def lenient(store: Store, task: Task, staged: list[Any]) -> Refused | TaskError | None:
        why_not = commit(store, task, staged)
        return None if isinstance(why_not, TaskError) else why_not

    patch.setattr(staging, "commit", lenient)


# --- rollouts ---


def give_any_version_to_any_peer(patch: Patching) -> None:
    """Nobody asks which versions of a handler a peer has."""
    patch.setattr(versions, "version_for", always(""))


def go_on_with_what_was_rolled_back(patch: Patching) -> None:
    """A rollout that is settled still goes by its share."""

    def stubborn(rollout: Any, task: Any, peer: str) -> str:
        return given(replace(rollout, state="under_way"), task, peer)

    patch.setattr(versions, "given", stubborn)
    patch.setattr(rollouts, "given", stubborn)
