"""Cron and interval schedules, which are created through the API or declared in code.

The state machine decides what happens if the previous run is unfinished, but it never evaluates cron expressions or
time zones. The `FireSchedule` command carries the next run time instead. A declared schedule records the definition
that each peer last advertised for it, and the definition with the highest revision is in effect.

Invariants:
- Each occurrence (scheduled run) creates at most one task, because firing it is a compare-and-set on the schedule's
  version and next run time. If the scheduling time goes back, the occurrences that have already fired create no task.
- Advertising an unchanged definition changes nothing, so a peer that restarts with old code cannot undo a deploy.
- A declared schedule is deleted when no peer declares it. The end of a session does not remove a declaration.
- No declaration resumes a paused schedule, resets its counters or, unless the timing changes, moves its next run.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

import msgspec
from msgspec.structs import replace

from quorate.consensus.fsm.records.schedules import ScheduleRecord, ScheduleSource, TriggerRecord
from quorate.consensus.fsm.store.ownership import check_owned, is_replaced
from quorate.consensus.fsm.store.quotes import summarize
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.tables import encode
from quorate.consensus.fsm.tasks import workflows
from quorate.consensus.fsm.tasks.submit import apply_submission, plan_submission
from quorate.consensus.protocol.commands import (
    Applied,
    DeleteSchedule,
    Done,
    ExpireDeclarations,
    FireSchedule,
    PauseSchedule,
    Refused,
    ResumeSchedule,
    SetSchedule,
    TriggerSchedule,
    reject,
)
from quorate.consensus.protocol.events import OccurrenceEvent
from quorate.consensus.protocol.rejections import expand_summary
from quorate.scheduling.cron.schedule import (
    MAX_CLOCK_ERROR_MS,
    DeclaredSchedule,
    QueuedOccurrence,
    ScheduleSpec,
    add_fired,
    fired_until_ms,
)
from quorate.scheduling.model.configs import apply_config
from quorate.scheduling.model.hlc import format_rfc3339
from quorate.scheduling.model.task import NewTask, Retry, TaskId, TaskOptions
from quorate.scheduling.model.types import MAX_MS

MAX_SCHEDULES = 10_000
MAX_LIVE = 100
"""Maximum number of unfinished tasks per schedule.

This bounds the number of tasks that a new run must cancel if the schedule's overlap policy is `replace`.
"""
MAX_WAITING = 100
MAX_RECENT_KEYS = 32
DONE = Done()
REPLACED = "replaced by the next occurrence"
NO_TASK = TaskId("")

_decode_retry = msgspec.msgpack.Decoder(Retry).decode


def set_schedule(store: Store, command: SetSchedule) -> Applied:
    address = (command.namespace, command.name)
    old = store.schedules.records.get(address)
    if old is not None and old.sources:
        return _declared_in_code(old)
    if old is None and len(store.schedules.records) >= MAX_SCHEDULES:
        return reject("too_many_schedules", limit=MAX_SCHEDULES)
    size = len(command.spec.task.args) - (len(old.spec.task.args) if old is not None else 0)
    if size > 0 and store.live_bytes + size > store.bounds.live_bytes:
        return reject("too_many_bytes", limit=store.bounds.live_bytes)
    if old is None:
        new = ScheduleRecord(*address, command.spec, store.now.index, 0, store.now.stamp)
        _set_next(store, new, _checked_next_ms(store, command))
        store.schedules.put(address, new)
        store.attach_schedule(new)
        return DONE
    store.schedules.touch(address)
    store.detach_schedule(old)
    same_timing = (old.spec.rule, old.spec.zone) == (command.spec.rule, command.spec.zone) and old.next_ms
    old.spec, old.generation, old.set_stamp, old.problem = command.spec, store.now.index, store.now.stamp, ""
    if not same_timing:
        _set_next(store, old, _checked_next_ms(store, command))
    store.attach_schedule(old)
    return DONE


def drop_schedule(store: Store, command: DeleteSchedule) -> Applied:
    schedule = store.schedules.records.get((command.namespace, command.name))
    if schedule is None:
        return _not_found(command.namespace, command.name)
    if schedule.sources:
        return _declared_in_code(schedule)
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
        return reject("conflict", schedule=schedule.full_name)
    _begin_update(store, schedule)
    schedule.paused, schedule.generation, schedule.problem = False, store.now.index, ""
    _set_next(store, schedule, _checked_next_ms(store, command))
    store.attach_schedule(schedule)
    return DONE


def fire(store: Store, command: FireSchedule) -> Applied:
    """Start a schedule's due run and advance to the following one. Reject a duplicate or outdated command."""
    schedule = store.schedules.records.get((command.namespace, command.name))
    if schedule is None:
        return _not_found(command.namespace, command.name)
    if schedule.paused or schedule.generation != command.generation or schedule.next_ms != command.due_ms:
        return reject("decided.occurrence", schedule=schedule.full_name, next_ms=schedule.next_ms)
    if not _is_in_order(command):
        return reject("malformed.occurrence_order", field="next_ms")
    if max(command.due_ms, command.fires_ms) > store.scheduling_ms:
        return reject("too_early", fires_ms=command.fires_ms, now_ms=store.scheduling_ms)
    is_new = command.fires_ms and not fired_until_ms(schedule.fired_spans, command.fires_ms)
    if is_new:
        occurrence = QueuedOccurrence(command.fires_ms, command.task, command.not_before_ms, command.priority_offset_ms)
        rejection = _apply_occurrence(store, schedule, occurrence, forced=False)
        if rejection is not None:
            return rejection
    _begin_update(store, schedule)
    schedule.next_ms, schedule.problem = command.next_ms, command.problem
    if command.due_ms:
        _set_next(store, schedule, command.next_ms, max(command.due_ms, command.fires_ms))
    if is_new:
        schedule.last_ms, schedule.fired_spans = command.fires_ms, add_fired(schedule.fired_spans, command.fires_ms)
    schedule.missed += command.missed
    if command.missed:
        _emit(store, schedule, "missed", command.due_ms, command.missed)
    store.attach_schedule(schedule)
    return DONE


def _checked_next_ms(store: Store, command: SetSchedule | ResumeSchedule) -> int:
    error_ms = 0 if command.computed_ms is None else abs(command.computed_ms - store.scheduling_ms)
    return command.next_ms if error_ms < MAX_CLOCK_ERROR_MS else 0


def _set_next(store: Store, schedule: ScheduleRecord, next_ms: int, last_ms: int = MAX_MS) -> None:
    """Set the next occurrence, or 0 if the one after `last_ms` is unknown, and record that earlier ones are done."""
    done_ms = next_ms - 1 if next_ms else last_ms
    schedule.next_ms, schedule.starts_ms = next_ms, min(store.wall_ms, done_ms + store.now.adjustments.setback_ms)


def reset_next_occurrences(store: Store) -> None:
    """Make the leader compute every next occurrence again, because the clocks were set back or have returned."""
    for schedule in [schedule for schedule in store.schedules.records.values() if not schedule.paused]:
        _begin_update(store, schedule)
        schedule.next_ms, schedule.problem, schedule.generation = 0, "", store.now.index
        store.attach_schedule(schedule)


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
    rejection = _apply_occurrence(
        store, schedule, QueuedOccurrence(0, command.task, 0, command.priority_offset_ms), forced=command.forced
    )
    if rejection is not None:
        return rejection
    task = command.task if schedule.fired > before else TaskId("")
    store.schedules.touch(schedule.address)
    schedule.triggered += 1
    if command.key:
        schedule.triggers = [*schedule.triggers[1 - MAX_RECENT_KEYS :], TriggerRecord(command.key, task)]
    return Done([task])


def _check_overlap(store: Store, schedule: ScheduleRecord) -> Refused | None:
    """Reject a manual run of a schedule if its overlap policy or its limits allow no further run at the moment."""
    live = store.schedule_index.live.get(schedule.full_name, {})
    if schedule.spec.overlap == "skip" and live:
        oldest = _oldest_first(store, live)[0]
        return reject("overlaps", task=oldest, schedule=schedule.full_name)
    if len(schedule.waiting) >= MAX_WAITING:
        return reject("overlaps.queued", schedule=schedule.full_name, limit=MAX_WAITING)
    return _check_live_limit(store, schedule) if schedule.spec.overlap == "allow" else None


def _check_live_limit(store: Store, schedule: ScheduleRecord) -> Refused | None:
    live = store.schedule_index.live.get(schedule.full_name, {})
    if len(live) < MAX_LIVE:
        return None
    return reject("overlaps.live", schedule=schedule.full_name, limit=MAX_LIVE)


def _apply_occurrence(
    store: Store, schedule: ScheduleRecord, occurrence: QueuedOccurrence, *, forced: bool
) -> Refused | None:
    """Create a task, queue the occurrence or skip it, according to the overlap policy."""
    live = store.schedule_index.live.get(schedule.full_name, {})
    overlap = "allow" if forced else schedule.spec.overlap
    if overlap == "queue" and (live or schedule.waiting) and len(schedule.waiting) < MAX_WAITING:
        _begin_update(store, schedule)
        schedule.waiting = [*schedule.waiting, occurrence]
        store.attach_schedule(schedule)
        return None
    if (live and overlap in ("skip", "queue")) or (len(live) >= MAX_LIVE and overlap == "allow"):
        store.schedules.touch(schedule.address)
        schedule.skipped += 1
        _emit(store, schedule, "skipped", occurrence.occurrence_ms)
        return None
    return _create(store, schedule, occurrence, _oldest_first(store, live) if overlap == "replace" else [])


def _oldest_first(store: Store, live: Iterable[TaskId]) -> list[TaskId]:
    return sorted(live, key=lambda task: store.tasks.records[task].seq)


def _create(
    store: Store, schedule: ScheduleRecord, occurrence: QueuedOccurrence, replaced: list[TaskId]
) -> Refused | None:
    plan = plan_submission(store, (_task_of(store, schedule, occurrence),), store.now.index, ())
    if isinstance(plan, Refused):
        return plan
    for task in replaced:
        workflows.cancel(store, store.tasks.records[task], REPLACED)
    apply_submission(store, plan)
    store.schedules.touch(schedule.address)
    schedule.fired += 1
    schedule.last_task = occurrence.task
    return None


def _task_of(store: Store, schedule: ScheduleRecord, occurrence: QueuedOccurrence) -> NewTask:
    spec = schedule.spec
    options = msgspec.structs.replace(
        spec.task.options or TaskOptions(),
        schedule=schedule.full_name,
        occurrence_ms=occurrence.occurrence_ms,
        priority_offset_ms=occurrence.priority_offset_ms,
    )
    since_ms = occurrence.occurrence_ms or store.scheduling_ms
    task = msgspec.structs.replace(
        spec.task,
        id=occurrence.task,
        namespace=schedule.namespace,
        key="",
        digest=b"",
        after=(),
        not_before_ms=occurrence.not_before_ms,
        deadline_ms=min(since_ms + spec.deadline_after_ms, MAX_MS) if spec.deadline_after_ms else 0,
        options=options,
        retry=(_namespace_retry(store, schedule.namespace) if spec.inherits_retry else None) or spec.task.retry,
    )
    if not spec.config:
        return task
    known = store.configs.records.get(spec.config)
    if known is None:  # The submission will be rejected with `unknown_config`.
        return msgspec.structs.replace(task, options=msgspec.structs.replace(options, config=f"{spec.config}@0"))
    return apply_config(task, known, spec.overrides)


def _namespace_retry(store: Store, namespace: str) -> Retry | None:
    known = store.namespaces.records.get(namespace)
    try:
        return _decode_retry(known.retry) if known is not None and known.retry else None
    except (msgspec.MsgspecError, ValueError):
        return None


def validate_next(store: Store, schedule: ScheduleRecord) -> Refused | None:
    """Return why the task for a schedule's due run would be rejected, or None if it would not or no run is due."""
    if schedule.paused or not 0 < schedule.next_ms <= store.scheduling_ms:
        return None
    task = _task_of(store, schedule, QueuedOccurrence(schedule.next_ms, NO_TASK, 0))
    plan = plan_submission(store, (task,), store.now.index, ())
    return plan if isinstance(plan, Refused) else None


def release_one(store: Store) -> bool:
    """Submit one scheduled run that was queued behind an earlier run, now that the earlier run has ended.

    Return False if there is none. If the task is rejected, the run counts as skipped and the next queued run follows.
    """
    releasable = store.schedule_index.releasable.head
    if not releasable:
        return False
    _, namespace, name = releasable[0]
    schedule = store.schedules.records[namespace, name]
    occurrence = schedule.waiting[0]
    _begin_update(store, schedule)
    schedule.waiting = schedule.waiting[1:]
    store.attach_schedule(schedule)
    rejection = _create(store, schedule, occurrence, [])
    if rejection is not None:
        schedule.skipped += 1
        _emit(store, schedule, "skipped", occurrence.occurrence_ms)
        schedule.problem = summarize(rejection)[:500]
    return True


def _emit(store: Store, schedule: ScheduleRecord, kind: str, occurrence_ms: int, count: int = 1) -> None:
    event = OccurrenceEvent(kind, schedule.namespace, schedule.name, occurrence_ms, count, store.now.stamp)
    store.events.append(event)


def _begin_update(store: Store, schedule: ScheduleRecord) -> None:
    """Prepare a schedule for modification. The caller must call `attach_schedule` afterwards."""
    store.schedules.touch(schedule.address)
    store.detach_schedule(schedule)


def _is_in_order(command: FireSchedule) -> bool:
    follows = not command.next_ms or command.next_ms > max(command.due_ms, command.fires_ms)
    return follows and (not command.fires_ms or command.fires_ms >= command.due_ms)


def _declared_in_code(schedule: ScheduleRecord) -> Refused:
    return reject("declared_in_code", field="name", schedule=schedule.full_name, peer=schedule.sources[0].peer)


def _not_found(namespace: str, name: str) -> Refused:
    return reject("not_found.schedule", name=name, namespace=namespace)


APPLY: dict[type, Callable[[Store, Any], Applied]] = {
    SetSchedule: set_schedule,
    DeleteSchedule: drop_schedule,
    PauseSchedule: pause_schedule,
    ResumeSchedule: resume_schedule,
    FireSchedule: fire,
    TriggerSchedule: trigger,
}


def check_capacity(store: Store, declared: Sequence[DeclaredSchedule]) -> Refused | None:
    """Reject declarations that exceed the limit.

    Schedules that clients created do not count, so that clients cannot prevent a peer from opening its session.
    """
    if not declared:
        return None
    addresses = {address for address, schedule in store.schedules.records.items() if schedule.sources}
    addresses.update((schedule.namespace, schedule.name) for schedule in declared)
    return reject("too_many_schedules", limit=MAX_SCHEDULES) if len(addresses) > MAX_SCHEDULES else None


def declare(store: Store, peer: str, declared: Sequence[DeclaredSchedule]) -> None:
    """Replace the set of schedules that a peer declares. Withhold those in namespaces that this shard does not own."""
    if is_replaced(store):
        return  # Keep the schedules, because a recovery can make this group serve them again.
    owned = [schedule for schedule in declared if check_owned(store, (schedule.namespace,)) is None]
    specs = {(schedule.namespace, schedule.name): schedule.spec for schedule in owned}
    for schedule in _declared_by(store, peer):
        if schedule.address not in specs:
            _withdraw(store, schedule, peer)
    for address, spec in specs.items():
        if address not in store.schedules.records:
            new = ScheduleRecord(*address, spec, store.now.index, 0, store.now.stamp, starts_ms=store.wall_ms)
            store.schedules.put(address, new)
            store.attach_schedule(new)
        _put_source(store, store.schedules.records[address], peer, spec)


def declare_withheld(store: Store) -> None:
    """Create the schedules that peers declared before this shard owned their namespaces."""
    for peer, session in sorted(store.sessions.records.items()):
        if session.info.schedules and check_capacity(store, session.info.schedules) is None:
            declare(store, peer, session.info.schedules)


def expire(store: Store, command: ExpireDeclarations) -> Applied:
    """Drop those declarations of an offline peer that no longer count."""
    if command.peer not in store.sessions.records:
        for schedule in _declared_by(store, command.peer):
            if schedule.can_expire(command.peer, is_member=command.is_member):
                _set_sources(store, schedule, [source for source in schedule.sources if source.peer != command.peer])
    return Done()


def _declared_by(store: Store, peer: str) -> list[ScheduleRecord]:
    return [schedule for schedule in store.schedules.records.values() if schedule.source_of(peer) is not None]


def _withdraw(store: Store, schedule: ScheduleRecord, peer: str) -> None:
    """Remove a peer's declaration. Peers that are offline miss this deploy, so their declarations become outdated."""
    sources = [
        source if source.peer in store.sessions.records else replace(source, outdated=True)
        for source in schedule.sources
        if source.peer != peer
    ]
    _set_sources(store, schedule, sources)


def _put_source(store: Store, schedule: ScheduleRecord, peer: str, spec: ScheduleSpec) -> None:
    old = schedule.source_of(peer)
    others = [source for source in schedule.sources if source is not old]
    if old is not None and _is_same(old.spec, spec):
        revision = old.revision
    else:
        # A peer that catches up with another peer shares its revision. A new definition or a rollback gets a new one.
        revision = max([source.revision for source in others if _is_same(source.spec, spec)], default=0)
        if revision <= (0 if old is None else old.revision):
            revision = 1 + max([source.revision for source in schedule.sources], default=0)
    sources = sorted([*others, ScheduleSource(peer, spec, revision)], key=lambda source: source.peer)
    _set_sources(store, schedule, sources)


def _set_sources(store: Store, schedule: ScheduleRecord, sources: list[ScheduleSource]) -> None:
    store.schedules.touch(schedule.address)
    store.detach_schedule(schedule)
    if not sources:
        store.schedules.drop(schedule.address)
        return
    schedule.sources = sources
    newest = max([source for source in sources if not source.outdated], key=lambda s: s.revision, default=None)
    if newest is not None and not _is_same(newest.spec, schedule.spec):
        if (newest.spec.rule, newest.spec.zone) != (schedule.spec.rule, schedule.spec.zone):
            schedule.next_ms, schedule.starts_ms = 0, store.wall_ms
        schedule.spec, schedule.problem = newest.spec, ""
        schedule.generation, schedule.set_stamp = store.now.index, store.now.stamp
    store.attach_schedule(schedule)


def _is_same(first: ScheduleSpec, second: ScheduleSpec) -> bool:
    """Compare encoded definitions, because `==` depends on object identity if a field is NaN."""
    return encode(first) == encode(second)


class ScheduleQueries:
    """Read-only view of the replicated schedules."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self.records = store.schedules.records
        """Schedules by (namespace, name)."""
        self.uncomputed = store.schedule_index.uncomputed
        """The addresses of the schedules whose next occurrence the leader has yet to compute."""

    def get(self, namespace: str, name: str) -> ScheduleRecord | None:
        return self._store.schedules.records.get((namespace, name))

    def in_namespace(self, namespace: str) -> list[ScheduleRecord]:
        """Return the schedules of a namespace (of all namespaces if empty), sorted by name."""
        records = self._store.schedules.records
        return [records[key] for key in sorted(records) if not namespace or key[0] == namespace]

    def live(self, schedule: ScheduleRecord) -> list[TaskId]:
        """Return the IDs of a schedule's unfinished tasks, oldest first."""
        tasks = self._store.tasks.records
        return sorted(self._store.schedule_index.live.get(schedule.full_name, ()), key=lambda task: tasks[task].seq)

    def problem_of(self, schedule: ScheduleRecord) -> str:
        """Return why a schedule is stalled or its last occurrence created no task, or "" if it is healthy."""
        if until_ms := self.repeats_until_ms(schedule):
            return f"the clock was set back, and the occurrences until {format_rfc3339(until_ms)} have already run"
        rejection = None if schedule.problem else validate_next(self._store, schedule)
        return expand_summary(schedule.problem) if rejection is None else f"{rejection.reason}: {rejection.detail}"

    def repeats_until_ms(self, schedule: ScheduleRecord) -> int:
        """Return the time until which an active schedule's next occurrences have already fired, or 0."""
        return 0 if schedule.paused else fired_until_ms(schedule.fired_spans, schedule.next_ms)

    def next_ms(self) -> int | None:
        """Return the time of the earliest upcoming occurrence of any schedule, or None."""
        due = self._store.schedule_index.due
        return due[0][0] if due else None

    def stalled(self) -> list[ScheduleRecord]:
        """Return the schedules whose next occurrence could not be computed, sorted by name."""
        records = self._store.schedules.records
        return [records[address] for address in sorted(self._store.schedule_index.stopped) if records[address].problem]

    def due(self, now_ms: int) -> Iterator[ScheduleRecord]:
        """Iterate over the schedules that are due at `now_ms`, earliest first."""
        records = self._store.schedules.records
        for at_ms, namespace, name in self._store.schedule_index.due:
            if at_ms > now_ms:
                return
            yield records[namespace, name]
