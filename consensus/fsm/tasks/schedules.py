"""Cron and interval schedules, which are created through the API or declared in code.

The state machine decides what happens if the previous run is unfinished, but it never evaluates cron expressions or
time zones. The `FireSchedule` command carries the next run time instead. A schedule that is declared in code has the
definition of the newest live release that declares it (see `releases.py`).

Invariants:
- Each occurrence (scheduled run) creates at most one task, because firing it is a compare-and-set on the schedule's
  version and next run time. If the scheduling time goes back, the occurrences that have already fired create no task.
- Unless the overlap policy is `allow` or a trigger is forced, a run is created only after the earlier runs have ended
  completely: their tasks have finished, their handlers have stopped, and so have the children that they abandoned.
  A manual retry waits for the same condition, and for the queued occurrences. It does not count as a run until then.
- Only a live peer with other code for a declared schedule withdraws it. The absence of peers never does.
- No declaration resumes a paused schedule, resets its counters or, unless the timing changes, moves its next run.
"""

from collections.abc import Iterator, Sequence
from functools import partial
from itertools import takewhile

from msgspec.structs import replace

from quorate.consensus.fsm.codec import decode_retry
from quorate.consensus.fsm.records.conflicts import NO_TASK
from quorate.consensus.fsm.records.core import PeerSession
from quorate.consensus.fsm.records.schedules import ScheduleKey, ScheduleRecord
from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.ownership import check_owned, is_replaced
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.tables import encode
from quorate.consensus.fsm.tasks import endings
from quorate.consensus.fsm.tasks.submit import SubmissionPlan, apply_submission, plan_submission
from quorate.consensus.protocol.commands import (
    DeleteSchedule,
    Done,
    FireSchedule,
    PauseSchedule,
    Refused,
    Rejection,
    ResumeSchedule,
    SetSchedule,
    TriggerSchedule,
)
from quorate.consensus.protocol.commands.outcomes import rejection_of
from quorate.consensus.protocol.commands.schedules import ScheduleCommand
from quorate.consensus.protocol.events import OccurrenceEvent
from quorate.scheduling.cron.schedule import (
    MAX_CLOCK_ERROR_MS,
    DeclaredSchedule,
    QueuedOccurrence,
    ScheduleSpec,
    add_fired,
    fired_until_ms,
)
from quorate.scheduling.messages import Detail, coded
from quorate.scheduling.model.configs import apply_config
from quorate.scheduling.model.hlc import format_rfc3339
from quorate.scheduling.model.task import NewTask, TaskId, TaskOptions
from quorate.scheduling.model.types import MAX_COUNT, MAX_MS

MAX_SCHEDULES = 10_000
MAX_LIVE = 100
"""Maximum number of unfinished tasks per schedule.

This bounds the number of tasks that a new run must cancel if the schedule's overlap policy is `replace`.
"""
MAX_WAITING = 100
REPLACED = "replaced"
"""The `reason` of a run that was cancelled in favor of the next occurrence of its schedule."""


def set_schedule(store: Store, command: SetSchedule) -> None:
    """Create a schedule or replace its definition. Its next occurrence stays if the timing is the same.

    A schedule that peers declare in code cannot be replaced. Additional argument bytes must fit in the cluster's limit.
    """
    old = store.schedules.records.get((command.namespace, command.name))
    if old is not None:
        _check_not_declared(old)
    elif len(store.schedules.records) >= MAX_SCHEDULES:
        raise Rejection("too_many_schedules", limit=MAX_SCHEDULES)
    more_bytes = len(command.spec.task.args) - (0 if old is None else len(old.spec.task.args))
    if more_bytes > 0:
        store.check_live_bytes(more_bytes)
    schedule = old or _add(store, command.namespace, command.name, command.spec)
    with store.schedules.edit(schedule):
        has_new_timing = _replace_spec(store, schedule, command.spec)
        lacks_next_occurrence = schedule.next_ms == 0
        if has_new_timing or lacks_next_occurrence:
            _set_next(store, schedule, _checked_next_ms(store, command))


def _add(store: Store, namespace: str, name: str, spec: ScheduleSpec) -> ScheduleRecord:
    """Create a schedule whose first occurrence is still unknown."""
    schedule = ScheduleRecord(namespace, name, spec, store.now.index, 0, store.now.stamp, starts_ms=store.wall_ms)
    store.schedules.put(schedule)
    return schedule


def _replace_spec(store: Store, schedule: ScheduleRecord, spec: ScheduleSpec) -> bool:
    """Replace a schedule's definition, advance its version (`generation`), and return whether its timing changed."""
    has_new_timing = (schedule.spec.rule, schedule.spec.zone) != (spec.rule, spec.zone)
    schedule.spec = spec
    schedule.problem = ""
    schedule.generation = store.now.index
    schedule.set_stamp = store.now.stamp
    return has_new_timing


def _existing(store: Store, command: ScheduleCommand) -> ScheduleRecord:
    schedule = store.schedules.records.get((command.namespace, command.name))
    if schedule is None:
        raise Rejection("not_found.schedule", name=command.name, namespace=command.namespace)
    return schedule


def _check_not_declared(schedule: ScheduleRecord) -> None:
    """Reject a client's change to a schedule that peers declare in code."""
    if schedule.declared_by:
        raise Rejection("declared_in_code", field="name", schedule=schedule.full_name, owner=schedule.declared_by[0])


def drop_schedule(store: Store, command: DeleteSchedule) -> None:
    """Delete a schedule. A declared one can be deleted once no live peer declares it, as its code may never return."""
    schedule = _existing(store, command)
    if any(schedule.address in _specs_of(store, session) for session in store.sessions.records.values()):
        _check_not_declared(schedule)
    store.schedules.drop(schedule.address)


def pause_schedule(store: Store, command: PauseSchedule) -> None:
    """Pause a schedule, and advance its version number, `generation`.

    A `FireSchedule` that is already on its way carries the previous `generation`, and is rejected.
    """
    schedule = _existing(store, command)
    if not schedule.paused:
        with store.schedules.edit(schedule):
            schedule.paused = True
            schedule.generation = store.now.index


def resume_schedule(store: Store, command: ResumeSchedule) -> None:
    """Resume a paused schedule at the next occurrence that the proposer has computed."""
    schedule = _existing(store, command)
    if not schedule.paused:
        return
    if schedule.generation != command.generation:
        # The proposer has computed the next occurrence from a definition that has changed since.
        raise Rejection("conflict", schedule=schedule.full_name)
    with store.schedules.edit(schedule):
        schedule.paused = False
        schedule.generation = store.now.index
        schedule.problem = ""
        _set_next(store, schedule, _checked_next_ms(store, command))


def fire(store: Store, command: FireSchedule) -> None:
    """Start a schedule's due run and advance to the following one. Reject a duplicate or outdated command.

    `due_ms` is the occurrence that the leader found due, and `fires_ms` is the one that gets a task. They are normally
    equal. If occurrences were missed, for example in an outage, `fires_ms` can be a later one, or 0 for no task. Both
    are 0 if the command only supplies the `next_ms` that the schedule lacks.
    """
    schedule = _existing(store, command)
    last_ms = max(command.due_ms, command.fires_ms)
    if schedule.paused or schedule.generation != command.generation or schedule.next_ms != command.due_ms:
        raise Rejection("decided.occurrence", schedule=schedule.full_name, next_ms=schedule.next_ms)
    fails_to_advance = 0 < command.next_ms <= last_ms
    fires_before_due = 0 < command.fires_ms < command.due_ms
    if fails_to_advance or fires_before_due:
        raise Rejection("malformed.occurrence_order", field="next_ms")
    if last_ms > store.scheduling_ms:
        raise Rejection("too_early", fires_ms=command.fires_ms, now_ms=store.scheduling_ms)

    # After the clocks were set back, an occurrence that has already fired is due again. It lies in `fired_spans`, so
    # the schedule advances past it without a second task.
    if command.fires_ms and not fired_until_ms(schedule.fired_spans, command.fires_ms):
        occurrence = QueuedOccurrence(command.fires_ms, command.task, command.not_before_ms, command.priority_offset_ms)
        _apply_occurrence(store, schedule, occurrence, schedule.spec.overlap)
        schedule.last_ms = command.fires_ms
        schedule.fired_spans = add_fired(schedule.fired_spans, command.fires_ms)
    with store.schedules.edit(schedule):
        schedule.next_ms = command.next_ms
        schedule.problem = command.problem
        # Only a due occurrence also moves `starts_ms`, the time from which the leader searches for the next one.
        if command.due_ms:
            _set_next(store, schedule, command.next_ms, last_ms)
    if command.missed:
        schedule.missed = min(schedule.missed + command.missed, MAX_COUNT)
        _emit(store, schedule, "missed", command.due_ms, command.missed)


def _checked_next_ms(store: Store, command: SetSchedule | ResumeSchedule) -> int:
    """Return the next occurrence that the proposer has computed, or 0 if its clock was wrong.

    A result of 0 makes the leader compute the occurrence instead. `computed_ms` is the time that the proposer's clock
    showed. If the command lacks that time, the clock is assumed to be right.
    """
    clock_error_ms = 0 if command.computed_ms is None else abs(command.computed_ms - store.scheduling_ms)
    return command.next_ms if clock_error_ms < MAX_CLOCK_ERROR_MS else 0


def _set_next(store: Store, schedule: ScheduleRecord, next_ms: int, last_ms: int = MAX_MS) -> None:
    """Set the next occurrence of a schedule, where 0 means that the leader has yet to compute it.

    Also set `starts_ms`, the time after which the leader searches whenever it has to compute the next occurrence.
    `last_ms` is the last occurrence that was handled, and matters only if `next_ms` is 0. The search then starts from
    it, or from now if it is omitted.
    """
    schedule.next_ms = next_ms
    # If the clock jumps, `reset_next_occurrences` clears `next_ms`. The new search must not skip this occurrence.
    search_after_ms = next_ms - 1 if next_ms else last_ms
    # Convert the scheduling time to a log timestamp, which is later by the time that the hosts' clocks were set back.
    timestamp_ms = search_after_ms + store.now.adjustments.setback_ms
    schedule.starts_ms = min(store.wall_ms, timestamp_ms)  # The search never starts in the future.


def reset_next_occurrences(store: Store) -> None:
    """Make the leader recompute the next occurrence of each unpaused schedule after a jump of the scheduling time.

    That time jumps when the hosts' clocks are set back, and when they are then set forward again. A `next_ms` of 0
    asks the leader for a new value. The new generation rejects a `FireSchedule` that was computed before the jump.
    """
    for schedule in [schedule for schedule in store.schedules.records.values() if not schedule.paused]:
        with store.schedules.edit(schedule):
            schedule.next_ms = 0
            schedule.problem = ""
            schedule.generation = store.now.index


def trigger(store: Store, command: TriggerSchedule) -> Done:
    """Run a schedule now. The result is the ID of the new task, or "" if the run has to wait for an earlier one."""
    schedule = _existing(store, command)
    overlap = "allow" if command.forced else schedule.spec.overlap
    # Reject a run that `_apply_occurrence` might silently skip, so that the operator learns the reason.
    runs = unfinished_runs(store, schedule)
    if overlap == "skip" and runs:
        raise Rejection("overlaps", task=runs[0], schedule=schedule.full_name)
    # A full queue stops neither `replace`, which empties the queue, nor a forced run, which bypasses it.
    if len(schedule.waiting) >= MAX_WAITING and overlap != "replace" and not command.forced:
        raise Rejection("overlaps.queued", schedule=schedule.full_name, limit=MAX_WAITING)
    if overlap == "allow" and len(live_tasks(store, schedule)) >= MAX_LIVE:
        raise Rejection("overlaps.live", schedule=schedule.full_name, limit=MAX_LIVE)
    fired_before = schedule.fired
    manual_run = QueuedOccurrence(
        occurrence_ms=0, task=command.task, not_before_ms=0, priority_offset_ms=command.priority_offset_ms
    )
    _apply_occurrence(store, schedule, manual_run, overlap)
    schedule.triggered += 1
    has_created_task = schedule.fired > fired_before
    return Done([command.task if has_created_task else NO_TASK])


def live_tasks(store: Store, schedule: ScheduleRecord) -> list[TaskId]:
    """Return the IDs of a schedule's unfinished tasks, oldest first."""
    return [store.by_seq[seq].id for seq in store.schedule_index.live.get(schedule.full_name, ())]


def unfinished_runs(store: Store, schedule: ScheduleRecord) -> list[TaskId]:
    """Return the IDs of the runs that are unfinished, or that have left a handler or children running."""
    return list(dict.fromkeys(store.schedule_index.runs.get(schedule.full_name, ())))


def _apply_occurrence(store: Store, schedule: ScheduleRecord, occurrence: QueuedOccurrence, overlap: str) -> None:
    """Create a task, queue the occurrence or skip it, according to the overlap policy.

    If an earlier run is unfinished, `skip` skips the occurrence, `queue` lets it wait, and `replace` cancels that run.
    `allow` creates a task regardless, unless `MAX_LIVE` are unfinished. With a full queue, `queue` acts like `skip`.
    """
    store.schedules.touch(schedule.address)  # This also covers the fields that the callers then change in place.
    has_runs = bool(unfinished_runs(store, schedule))
    # Occurrences can be `waiting` without a run until housekeeping starts the next. A new one queues behind them.
    must_queue = overlap == "queue" and (has_runs or schedule.waiting)
    is_run_allowed = len(live_tasks(store, schedule)) < MAX_LIVE if overlap == "allow" else not has_runs
    if overlap == "replace":
        _replace_runs(store, schedule, occurrence)
    elif must_queue and len(schedule.waiting) < MAX_WAITING:
        with store.schedules.edit(schedule):
            schedule.waiting = [*schedule.waiting, occurrence]
    elif is_run_allowed:
        _create(store, schedule, occurrence)
    else:
        schedule.skipped += 1
        _emit(store, schedule, "skipped", occurrence.occurrence_ms)


def _replace_runs(store: Store, schedule: ScheduleRecord, occurrence: QueuedOccurrence) -> None:
    """Apply the overlap policy `replace`: cancel the earlier runs, and queue an occurrence to follow them.

    The occurrences that were already queued count as skipped. The new one starts at once if the earlier runs have left
    nothing running, and otherwise housekeeping starts it when they have stopped.
    """
    _plan_task(store, schedule, occurrence)  # An occurrence whose task would be rejected must cancel nothing.
    for task_id in live_tasks(store, schedule):
        task = store.tasks.records[task_id]
        is_waiting_retry = task.key_turn != 0  # A manual retry that still waits for its turn is not a run yet.
        if not is_waiting_retry:
            endings.cancel_gracefully(store, task, REPLACED)
    for superseded in schedule.waiting:
        schedule.skipped += 1
        _emit(store, schedule, "skipped", superseded.occurrence_ms)
    with store.schedules.edit(schedule):
        schedule.waiting = [occurrence]
    if not unfinished_runs(store, schedule):
        release_queued(store, schedule)


def _create(store: Store, schedule: ScheduleRecord, occurrence: QueuedOccurrence) -> None:
    """Submit the task of an occurrence, or raise `Rejection` without changing anything."""
    apply_submission(store, _plan_task(store, schedule, occurrence))
    schedule.fired += 1
    schedule.last_task = occurrence.task


def _plan_task(store: Store, schedule: ScheduleRecord, occurrence: QueuedOccurrence) -> SubmissionPlan:
    return plan_submission(store, (_task_of(store, schedule, occurrence),), store.now.index, ())


def _task_of(store: Store, schedule: ScheduleRecord, occurrence: QueuedOccurrence) -> NewTask:
    """Build the submission for an occurrence from the schedule's template, its namespace and its config."""
    spec = schedule.spec
    options = replace(
        spec.task.options or TaskOptions(),
        schedule=schedule.full_name,
        occurrence_ms=occurrence.occurrence_ms,
        priority_offset_ms=occurrence.priority_offset_ms,
    )
    # A manual run has no time of occurrence, so its deadline counts from now.
    since_ms = occurrence.occurrence_ms or store.scheduling_ms
    # With `inherits_retry`, the namespace's default retry policy, if it has one, replaces that of the template.
    namespace = store.namespaces.records.get(schedule.namespace) if spec.inherits_retry else None
    task = replace(
        spec.task,
        id=occurrence.task,
        namespace=schedule.namespace,
        key="",
        digest=b"",
        after=(),
        not_before_ms=occurrence.not_before_ms,
        deadline_ms=min(since_ms + spec.deadline_after_ms, MAX_MS) if spec.deadline_after_ms else 0,
        options=options,
        retry=decode_retry(namespace.retry) if namespace and namespace.retry else spec.task.retry,
    )
    if not spec.config:
        return task
    config = store.configs.records.get(spec.config)
    if config is None:
        # Refer to the missing config as "name@version", so that validation rejects the task with `unknown_config`.
        return replace(task, options=replace(options, config=f"{spec.config}@0"))
    return apply_config(task, config, spec.overrides)


def validate_next(store: Store, schedule: ScheduleRecord) -> Refused | None:
    """Return why the task for a schedule's due run would be rejected, or None if it would not or no run is due."""
    if schedule.paused or not 0 < schedule.next_ms <= store.scheduling_ms:
        return None
    return rejection_of(_plan_task, store, schedule, QueuedOccurrence(schedule.next_ms, NO_TASK, 0))


def release_queued(store: Store, schedule: ScheduleRecord) -> None:
    """Submit a scheduled run that was queued behind an earlier run, now that the earlier run has ended.

    `rejection_of` calls `_create`, which submits the task. If the task is rejected, the run counts as skipped, and
    housekeeping goes on to the next queued run.
    """
    with store.schedules.edit(schedule):
        occurrence, *schedule.waiting = schedule.waiting
    if (rejection := rejection_of(_create, store, schedule, occurrence)) is not None:
        with store.schedules.edit(schedule):
            schedule.skipped += 1
            schedule.problem = rejection.message
        _emit(store, schedule, "skipped", occurrence.occurrence_ms)


def release_retry(store: Store, full_name: str) -> None:
    """Let the oldest manual retry of a schedule start, now that the schedule has no other run."""
    index = store.schedule_index
    _key_turn, seq = index.retries[full_name][0]
    task = store.by_seq[seq]
    # `key_turn` is the task's position among the waiting retries, and 0 ends its wait. The task leaves the index as a
    # waiting retry, and enters it again as a run.
    with store.reorder(task):
        index.adjust_task(task, -1)
        runtime_of(task).key_turn = 0
        index.adjust_task(task, 1)


def _emit(store: Store, schedule: ScheduleRecord, kind: str, occurrence_ms: int, count: int = 1) -> None:
    event = OccurrenceEvent(kind, schedule.namespace, schedule.name, occurrence_ms, count, store.now.stamp)
    store.output.events.append(event)


def check_capacity(store: Store, declared: Sequence[DeclaredSchedule]) -> None:
    """Reject a peer's declarations if the cluster would then have more than `MAX_SCHEDULES` declared schedules.

    Schedules that clients created do not count, so that clients cannot prevent a peer from opening its session. A peer
    that declares no schedules is always accepted.
    """
    addresses = {address for address, schedule in store.schedules.records.items() if schedule.declared_by}
    if declared and len(addresses | {(schedule.namespace, schedule.name) for schedule in declared}) > MAX_SCHEDULES:
        raise Rejection("too_many_schedules", limit=MAX_SCHEDULES)


def declare(store: Store, sessions: Sequence[PeerSession]) -> None:
    """Create, change and delete schedules according to the code of the live peers, which come newest release first."""
    if is_replaced(store):
        # Another Raft group serves this shard now. Keep the schedules, because a recovery can make this group serve
        # them again.
        return
    newest: dict[str, int] = {}
    definitions: dict[ScheduleKey, tuple[ScheduleSpec, int]] = {}
    declared_by: dict[ScheduleKey, set[str]] = {}
    outdated: set[ScheduleKey] = set()
    for session in sessions:
        if not session.info.has_application:
            continue
        application = session.info.application or session.peer
        specs = _specs_of(store, session)
        if newest.setdefault(application, session.release) > session.release:
            outdated.update(specs)
            continue
        for address, spec in specs.items():
            definitions.setdefault(address, (spec, session.release))
            declared_by.setdefault(address, set()).add(application)

    declared_count = 0
    for schedule in [schedule for schedule in store.schedules.records.values() if schedule.declared_by]:
        # The pause must outlast a deploy that may still be rolled back, and the absence of a peer with the old code.
        absent = _list_absent_peers(store, schedule) if schedule.paused else []
        declared_by.setdefault(schedule.address, set()).update(absent)
        is_kept = schedule.address in definitions or absent or (schedule.paused and schedule.address in outdated)
        if not is_kept and (newest.keys() & schedule.declared_by or _has_newer_handler(schedule, sessions)):
            store.schedules.drop(schedule.address)
        else:
            declared_count += 1
    for address, (spec, release) in definitions.items():
        known = store.schedules.records.get(address)
        if known is None or not known.declared_by:
            if declared_count >= MAX_SCHEDULES:  # `check_capacity` cannot foresee a rollback or a namespace's transfer.
                continue
            declared_count += 1
        _define(store, known or _add(store, *address, spec), spec, release, sorted(declared_by[address]))


def _list_absent_peers(store: Store, schedule: ScheduleRecord) -> list[str]:
    """Return the permanent peers that have declared a schedule and have no session. Applications propose nothing."""
    peers = [name for name in schedule.declared_by if name in store.proposers.records]
    return [peer for peer in peers if peer not in store.sessions.records]


def _specs_of(store: Store, session: PeerSession) -> dict[ScheduleKey, ScheduleSpec]:
    """Return the schedules that a peer declares in the namespaces that this shard owns."""
    owned = [each for each in session.info.schedules if not rejection_of(check_owned, store, (each.namespace,))]
    return {(each.namespace, each.name): each.spec for each in owned}


def _has_newer_handler(schedule: ScheduleRecord, sessions: Sequence[PeerSession]) -> bool:
    """Return whether newer code has the schedule's handler, as when the handler has moved to other peers."""
    handler = schedule.spec.task.handler
    newer = [session.info for session in sessions if session.release > schedule.release]
    return any(info.has_application and handler in info.handlers for info in newer)


def _define(store: Store, schedule: ScheduleRecord, spec: ScheduleSpec, release: int, declared_by: list[str]) -> None:
    with store.schedules.edit(schedule):
        schedule.declared_by = declared_by
        schedule.release = release
        if not _is_same(spec, schedule.spec):
            has_new_timing = _replace_spec(store, schedule, spec)
            if has_new_timing:  # The leader computes the next occurrence, from now on.
                schedule.next_ms = 0
                schedule.starts_ms = store.wall_ms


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
        """The (namespace, name) of each schedule whose next occurrence the leader has yet to compute."""
        self.live = partial(live_tasks, store)
        """Returns the IDs of a schedule's unfinished tasks, oldest first."""

    def get(self, namespace: str, name: str) -> ScheduleRecord | None:
        return self.records.get((namespace, name))

    def in_namespace(self, namespace: str) -> list[ScheduleRecord]:
        """Return the schedules of a namespace (of all namespaces if empty), sorted by name."""
        return [self.records[key] for key in sorted(self.records) if not namespace or key[0] == namespace]

    def stalled(self) -> list[ScheduleRecord]:
        """Return the schedules whose next occurrence could not be computed, sorted by name."""
        return [self.records[address] for address in sorted(self._store.schedule_index.stalled)]

    def problem_of(self, schedule: ScheduleRecord) -> Detail:
        """Return the problem of a schedule, or "" if it is healthy.

        The result is the first of these that applies: the clock was set back, so the next occurrences have already
        fired; the schedule has recorded a problem, such as the rejection of an earlier task; or the task of the
        occurrence that is due would be rejected.
        """
        if until_ms := self.repeats_until_ms(schedule):
            return coded("schedule.clock_set_back", until=format_rfc3339(until_ms))
        if schedule.problem:
            return schedule.problem
        rejection = validate_next(self._store, schedule)
        return "" if rejection is None else rejection.message

    def repeats_until_ms(self, schedule: ScheduleRecord) -> int:
        """Return the time until which an active schedule's next occurrences have already fired, or 0."""
        return 0 if schedule.paused else fired_until_ms(schedule.fired_spans, schedule.next_ms)

    def next_ms(self) -> int | None:
        """Return the time of the earliest upcoming occurrence of any schedule, or None."""
        due = self._store.schedule_index.due
        return due[0][0] if due else None

    def due(self, now_ms: int) -> Iterator[ScheduleRecord]:
        """Iterate over the schedules that are due at `now_ms`, earliest first."""
        timers = takewhile(lambda timer: timer[0] <= now_ms, self._store.schedule_index.due)
        return (self.records[address] for _, address in timers)
