"""Recurring tasks in the state.

Law: an occasion is decided once, by compare-and-set on the schedule's generation and next occasion, and creates at
most one task. Whether it may, beside those that live, is decided here, from what lives. No rule is read and no zone
known here: when the next occasion comes is data in the operation.
"""

from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from quorate.consensus.fsm.records.schedules import ScheduleRecord, TriggerRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import transitions
from quorate.consensus.fsm.tasks.submit import apply_submission, plan_submission
from quorate.consensus.protocol.commands import (
    Applied,
    DeleteSchedule,
    Done,
    FireSchedule,
    PauseSchedule,
    Refused,
    ResumeSchedule,
    SetSchedule,
    TriggerSchedule,
)
from quorate.consensus.protocol.events import OccurrenceEvent
from quorate.scheduling.cron.schedule import QueuedOccurrence
from quorate.scheduling.model.configs import apply_config
from quorate.scheduling.model.task import NewTask, TaskId, TaskOptions
from quorate.scheduling.model.types import MAX_MS

MAX_SCHEDULES = 10_000
MAX_LIVE = 100
"""Live tasks of one schedule, so that what replaces them has little to do."""
MAX_WAITING = 100
KEYS_KEPT = 32
DONE = Done()
REPLACED = "replaced by the next occasion"
NO_TASK = TaskId("")


def set_schedule(store: Store, command: SetSchedule) -> Applied:
    address = (command.namespace, command.name)
    old = store.schedules.records.get(address)
    if old is None and len(store.schedules.records) >= MAX_SCHEDULES:
        return Refused("too_many_schedules", f"there are {MAX_SCHEDULES} schedules already")
    size = len(command.spec.task.args) - (len(old.spec.task.args) if old is not None else 0)
    if size > 0 and store.live_bytes + size > store.bounds.live_bytes:
        return Refused("too_many_bytes", f"{size} more would be over the limit of {store.bounds.live_bytes} bytes")
    if old is None:
        new = ScheduleRecord(*address, command.spec, store.now.index, command.next_ms, store.now.stamp)
        store.schedules.put(address, new)
        store.attach_schedule(new)
        return DONE
    store.schedules.touch(address)
    store.detach_schedule(old)
    keeps_its_times = (old.spec.rule, old.spec.zone) == (command.spec.rule, command.spec.zone) and old.next_ms
    old.spec, old.generation, old.set_stamp, old.problem = command.spec, store.now.index, store.now.stamp, ""
    if not keeps_its_times:
        old.next_ms = command.next_ms
    store.attach_schedule(old)
    return DONE


def drop_schedule(store: Store, command: DeleteSchedule) -> Applied:
    schedule = store.schedules.records.get((command.namespace, command.name))
    if schedule is None:
        return _not_found(command.namespace, command.name)
    store.detach_schedule(schedule)
    store.schedules.drop(schedule.address)
    return DONE


def pause_schedule(store: Store, command: PauseSchedule) -> Applied:
    schedule = store.schedules.records.get((command.namespace, command.name))
    if schedule is None:
        return _not_found(command.namespace, command.name)
    if not schedule.paused:
        _begin_update(store, schedule)
        schedule.paused, schedule.generation = True, store.now.index
        store.attach_schedule(schedule)
    return DONE


def resume_schedule(store: Store, command: ResumeSchedule) -> Applied:
    schedule = store.schedules.records.get((command.namespace, command.name))
    if schedule is None:
        return _not_found(command.namespace, command.name)
    if not schedule.paused:
        return DONE
    if schedule.generation != command.generation:
        return Refused("conflict", f"the schedule {schedule.full_name} was changed meanwhile; ask again")
    _begin_update(store, schedule)
    schedule.paused, schedule.generation, schedule.next_ms = False, store.now.index, command.next_ms
    schedule.problem = ""
    store.attach_schedule(schedule)
    return DONE


def fire(store: Store, command: FireSchedule) -> Applied:
    """Refused unless it decides the very occasion that is next; then it is decided for good."""
    schedule = store.schedules.records.get((command.namespace, command.name))
    if schedule is None:
        return _not_found(command.namespace, command.name)
    if schedule.paused or schedule.generation != command.generation or schedule.next_ms != command.due_ms:
        return Refused("decided", f"the next occasion of {schedule.full_name} is {schedule.next_ms}")
    if not _is_in_order(command):
        return Refused("malformed", "expected due_ms <= fires_ms < next_ms", "next_ms")
    if max(command.due_ms, command.fires_ms) > store.wall_ms:
        return Refused("too_early", f"it is {store.wall_ms}, the occasion comes at {command.fires_ms}")
    if command.fires_ms > schedule.last_ms:  # otherwise a change of the rule has brought an old occasion back
        one = QueuedOccurrence(command.fires_ms, command.task, command.not_before_ms, command.head_start_ms)
        refusal = _apply_occurrence(store, schedule, one, forced=False)
        if refusal is not None:
            return refusal
    _begin_update(store, schedule)
    schedule.next_ms, schedule.problem = command.next_ms, command.problem
    schedule.last_ms = max(schedule.last_ms, command.fires_ms)
    schedule.missed += command.missed
    if command.missed:
        _emit(store, schedule, "missed", command.due_ms, command.missed)
    store.attach_schedule(schedule)
    return DONE


def trigger(store: Store, command: TriggerSchedule) -> Applied:
    schedule = store.schedules.records.get((command.namespace, command.name))
    if schedule is None:
        return _not_found(command.namespace, command.name)
    for known in schedule.triggers if command.key else ():
        if known.key == command.key:
            return Done([known.task])
    busy = _check_live_limit(store, schedule) if command.forced else _check_overlap(store, schedule)
    if busy is not None:
        return busy
    before = schedule.fired
    refusal = _apply_occurrence(
        store, schedule, QueuedOccurrence(0, command.task, 0, command.head_start_ms), forced=command.forced
    )
    if refusal is not None:
        return refusal
    task = command.task if schedule.fired > before else TaskId("")
    store.schedules.touch(schedule.address)
    schedule.triggered += 1
    if command.key:
        schedule.triggers = [*schedule.triggers[1 - KEYS_KEPT :], TriggerRecord(command.key, task)]
    return Done([task])


def _check_overlap(store: Store, schedule: ScheduleRecord) -> Refused | None:
    """What a person is told at once; an occasion is counted as skipped."""
    live = store.schedule_index.live.get(schedule.full_name, {})
    if schedule.spec.overlap == "skip" and live:
        oldest = _oldest_first(store, live)[0]
        return Refused("overlaps", f"task {oldest} of {schedule.full_name} is live; force another to run beside it")
    if len(schedule.waiting) >= MAX_WAITING:
        return Refused("overlaps", f"{MAX_WAITING} occasions of {schedule.full_name} wait already")
    return _check_live_limit(store, schedule) if schedule.spec.overlap == "allow" else None


def _check_live_limit(store: Store, schedule: ScheduleRecord) -> Refused | None:
    live = store.schedule_index.live.get(schedule.full_name, {})
    if len(live) < MAX_LIVE:
        return None
    return Refused("overlaps", f"{len(live)} tasks of {schedule.full_name} are live; no more are created")


def _apply_occurrence(store: Store, schedule: ScheduleRecord, one: QueuedOccurrence, *, forced: bool) -> Refused | None:
    """An occasion has come: a task, a place in the line, or nothing, as the overlap rule says."""
    live = store.schedule_index.live.get(schedule.full_name, {})
    overlap = "allow" if forced else schedule.spec.overlap
    if overlap == "queue" and (live or schedule.waiting) and len(schedule.waiting) < MAX_WAITING:
        _begin_update(store, schedule)
        schedule.waiting = [*schedule.waiting, one]
        store.attach_schedule(schedule)
        return None
    if (live and overlap in ("skip", "queue")) or (len(live) >= MAX_LIVE and overlap == "allow"):
        store.schedules.touch(schedule.address)
        schedule.skipped += 1
        _emit(store, schedule, "skipped", one.occurrence_ms)
        return None
    return _create(store, schedule, one, _oldest_first(store, live) if overlap == "replace" else [])


def _oldest_first(store: Store, live: Iterable[TaskId]) -> list[TaskId]:
    return sorted(live, key=lambda task: store.tasks.records[task].seq)


def _create(store: Store, schedule: ScheduleRecord, one: QueuedOccurrence, replaced: list[TaskId]) -> Refused | None:
    plan = plan_submission(store, (_task_of(store, schedule, one),), store.now.index, ())
    if isinstance(plan, Refused):
        return plan
    for task in replaced:
        transitions.cancel(store, store.tasks.records[task], REPLACED)
    apply_submission(store, plan)
    store.schedules.touch(schedule.address)
    schedule.fired += 1
    schedule.last_task = one.task
    return None


def _task_of(store: Store, schedule: ScheduleRecord, one: QueuedOccurrence) -> NewTask:
    asked = schedule.spec
    terms = msgspec.structs.replace(
        asked.task.options or TaskOptions(),
        schedule=schedule.full_name,
        occasion_ms=one.occurrence_ms,
        head_start_ms=one.priority_offset_ms,
    )
    since_ms = one.occurrence_ms or store.wall_ms
    task = msgspec.structs.replace(
        asked.task,
        id=one.task,
        namespace=schedule.namespace,
        key="",
        digest=b"",
        after=(),
        not_before_ms=one.not_before_ms,
        deadline_ms=min(since_ms + asked.deadline_after_ms, MAX_MS) if asked.deadline_after_ms else 0,
        options=terms,
    )
    if not asked.config:
        return task
    known = store.configs.records.get(asked.config)
    if known is None:  # which is then refused by name
        return msgspec.structs.replace(task, options=msgspec.structs.replace(terms, config=f"{asked.config}@0"))
    return apply_config(task, known, asked.overrides)


def validate_next(store: Store, schedule: ScheduleRecord) -> Refused | None:
    """Why the occasion that has come creates no task yet, if it would be refused."""
    if schedule.paused or not 0 < schedule.next_ms <= store.wall_ms:
        return None
    task = _task_of(store, schedule, QueuedOccurrence(schedule.next_ms, NO_TASK, 0))
    plan = plan_submission(store, (task,), store.now.index, ())
    return plan if isinstance(plan, Refused) else None


def release_one(store: Store) -> bool:
    """Derived work: the next occasion that waited for a task which has ended. If it cannot be taken in, that is told
    and the line goes on."""
    owed = store.schedule_index.releasable.head
    if not owed:
        return False
    _, namespace, name = owed[0]
    schedule = store.schedules.records[namespace, name]
    one = schedule.waiting[0]
    _begin_update(store, schedule)
    schedule.waiting = schedule.waiting[1:]
    store.attach_schedule(schedule)
    refusal = _create(store, schedule, one, [])
    if refusal is not None:
        schedule.skipped += 1
        _emit(store, schedule, "skipped", one.occurrence_ms)
        schedule.problem = f"{refusal.reason}: {refusal.detail}"[:500]
    return True


def _emit(store: Store, schedule: ScheduleRecord, kind: str, occasion_ms: int, count: int = 1) -> None:
    event = OccurrenceEvent(kind, schedule.namespace, schedule.name, occasion_ms, count, store.now.stamp)
    store.events.append(event)


def _begin_update(store: Store, schedule: ScheduleRecord) -> None:
    """The record is about to change; `attach_schedule` follows."""
    store.schedules.touch(schedule.address)
    store.detach_schedule(schedule)


def _is_in_order(command: FireSchedule) -> bool:
    follows = not command.next_ms or command.next_ms > max(command.due_ms, command.fires_ms)
    return follows and (not command.fires_ms or command.fires_ms >= command.due_ms)


def _not_found(namespace: str, name: str) -> Refused:
    return Refused("not_found", f"there is no schedule {name} in the namespace {namespace}")


APPLY: dict[type, Callable[[Store, Any], Applied]] = {
    SetSchedule: set_schedule,
    DeleteSchedule: drop_schedule,
    PauseSchedule: pause_schedule,
    ResumeSchedule: resume_schedule,
    FireSchedule: fire,
    TriggerSchedule: trigger,
}
