"""The rules for schedules: one task for each occurrence, the overlap policies, and declarations in code."""

from collections import defaultdict

from msgspec import Struct
from msgspec.structs import replace

from quorate.consensus.fsm.codec import decode_retry
from quorate.consensus.fsm.records.core import PeerSession
from quorate.consensus.fsm.store.ownership import check_owned, is_replaced
from quorate.consensus.fsm.tasks import schedules
from quorate.consensus.fsm.tasks.releases import list_deciding
from quorate.consensus.protocol import commands as c
from quorate.consensus.protocol.commands.outcomes import rejection_of
from quorate.consensus.protocol.commands.schedules import ScheduleCommand
from quorate.consensus.protocol.events import Event, OccurrenceEvent, TaskEvent
from quorate.netsim.rules import outcomes
from quorate.netsim.rules.model import Model, TaskModel
from quorate.netsim.rules.rule import Contract, Rejections, Rule, contract
from quorate.netsim.rules.submissions import Plan, build_task, charge_tokens
from quorate.scheduling.cron.schedule import MAX_CLOCK_ERROR_MS, QueuedOccurrence, ScheduleSpec, fired_until_ms
from quorate.scheduling.model.configs import apply_config
from quorate.scheduling.model.options import DEFAULT_OPTIONS
from quorate.scheduling.model.task import NewTask
from quorate.scheduling.model.types import MAX_MS, TaskId


class Schedule(Struct):
    namespace: str
    name: str
    spec: ScheduleSpec
    is_paused: bool = False
    fired: set[int] = set()
    queue: list[QueuedOccurrence] = []
    due: list[QueuedOccurrence] = []
    """The occurrences for which the current command must create a task, whatever else is running."""
    declared_by: list[str] = []
    release: int = 0

    @property
    def full_name(self) -> str:
        return f"{self.namespace}/{self.name}"


class Schedules(Rule):
    """Announces the tasks of schedules, so this rule runs before `TaskLifecycle`."""

    guarantee = "guarantee 8 and C13"

    def __init__(self, model: Model) -> None:
        super().__init__(model)
        self._schedules: dict[str, Schedule] = {}
        self._runs: defaultdict[str, dict[TaskId, None]] = defaultdict(dict)
        self._skips = 0
        """How many occurrences the current command must report as skipped."""

    def _list_tasks(self, name: str) -> list[TaskModel]:
        """List the tasks of a schedule that are unfinished, or have left a handler or children running."""
        model = self.model
        tasks = [model.tasks[each] for each in self._runs[name]]
        tasks = [task for task in tasks if not task.has_ended or task.id in model.stopping or task.abandoned]
        self._runs[name] = dict.fromkeys([task.id for task in tasks])
        return tasks

    def _has_runs(self, name: str) -> bool:
        """Return whether a run has not ended completely. A manual retry that waits for its turn is no run yet."""
        tasks = self._list_tasks(name)
        return any(
            task.has_ended or not task.awaits_turn or task.abandoned or task.id in self.model.stopping for task in tasks
        )

    def _find(self, command: ScheduleCommand) -> tuple[Schedule | None, Rejections]:
        schedule = self._schedules.get(f"{command.namespace}/{command.name}")
        return schedule, {"not_found.schedule": schedule is None}

    @contract(c.SetSchedule)
    def define(self, command: c.SetSchedule) -> Contract:
        model, (old, _) = self.model, self._find(command)
        record = model.machine.schedules.get(command.namespace, command.name)
        is_same = old is not None and (old.spec.rule, old.spec.zone) == (command.spec.rule, command.spec.zone)
        kept_ms = record.next_ms if record and is_same else 0
        growth = len(command.spec.task.args) - (len(old.spec.task.args) if old else 0)
        yield {
            "declared_in_code": old is not None and bool(old.declared_by),
            "too_many_schedules": old is None and len(self._schedules) >= schedules.MAX_SCHEDULES,
            "too_many_bytes": growth > 0 and model.store.live_bytes + growth > model.store.bounds.live_bytes,
        }
        schedule = old or Schedule(command.namespace, command.name, command.spec)
        schedule.spec = command.spec
        self._schedules[schedule.full_name] = schedule
        self._check_next(command, kept_ms or self._trust(command))

    def _trust(self, command: c.SetSchedule | c.ResumeSchedule) -> int:
        """Return the next occurrence, or 0 if the proposer has computed it from a wrong clock."""
        error_ms = 0 if command.computed_ms is None else abs(command.computed_ms - self.model.store.scheduling_ms)
        return command.next_ms if error_ms < MAX_CLOCK_ERROR_MS else 0

    def _check_next(self, command: ScheduleCommand, next_ms: int) -> None:
        record = self.model.machine.schedules.get(command.namespace, command.name)
        self.require(
            record and record.next_ms == next_ms, "the next occurrence of {} must be {}", command.name, next_ms
        )

    @contract(c.DeleteSchedule)
    def delete(self, command: c.DeleteSchedule) -> Contract:
        schedule, rejections = self._find(command)
        is_live = any(self._list_definitions(f"{command.namespace}/{command.name}"))
        yield rejections | {"declared_in_code": schedule is not None and bool(schedule.declared_by) and is_live}
        del self._schedules[f"{command.namespace}/{command.name}"]

    @contract(c.PauseSchedule, c.ResumeSchedule)
    def pause(self, command: c.PauseSchedule | c.ResumeSchedule) -> Contract:
        schedule, rejections = self._find(command)
        record = self.model.machine.schedules.get(command.namespace, command.name)
        if schedule is None or record is None:
            yield rejections
            return
        next_ms = record.next_ms
        if isinstance(command, c.ResumeSchedule) and schedule.is_paused:
            rejections["conflict"], next_ms = record.generation != command.generation, self._trust(command)
        yield rejections
        schedule.is_paused = isinstance(command, c.PauseSchedule)
        self._check_next(command, next_ms)

    @contract(c.FireSchedule)
    def fire(self, command: c.FireSchedule) -> Contract:
        schedule, rejections = self._find(command)
        record = self.model.machine.schedules.get(command.namespace, command.name)
        if schedule is None or record is None:
            yield rejections
            return
        last_ms = max(command.due_ms, command.fires_ms)
        occurrence = QueuedOccurrence(command.fires_ms, command.task, command.not_before_ms, command.priority_offset_ms)
        # After the clocks were set back, any time between two occurrences that have fired may count as fired too.
        fires = bool(command.fires_ms) and not fired_until_ms(record.fired_spans, command.fires_ms)
        self.require(
            not fires or command.fires_ms not in schedule.fired, "{} may fire an occurrence twice", command.name
        )
        self.require(
            fires or not 0 < max(schedule.fired, default=0) < command.fires_ms,
            "{} may omit an occurrence",
            command.name,
        )
        action = self._choose(schedule, schedule.spec.overlap) if fires else ""
        yield self._reject_task(schedule, occurrence, action) | {
            "decided.occurrence": schedule.is_paused
            or (record.generation, record.next_ms) != (command.generation, command.due_ms),
            "malformed.occurrence_order": 0 < command.next_ms <= last_ms or 0 < command.fires_ms < command.due_ms,
            "too_early": last_ms > self.model.store.scheduling_ms,
        }
        schedule.fired |= {command.fires_ms} if fires else set()
        self._expect(schedule, occurrence, action)
        self._check_next(command, command.next_ms)

    @contract(c.TriggerSchedule)
    def trigger(self, command: c.TriggerSchedule) -> Contract:
        schedule, rejections = self._find(command)
        if schedule is None:
            yield rejections
            return
        overlap = "allow" if command.forced else schedule.spec.overlap
        occurrence = QueuedOccurrence(0, command.task, 0, command.priority_offset_ms)
        action = self._choose(schedule, overlap)
        is_full = len(schedule.queue) >= schedules.MAX_WAITING and overlap != "replace" and not command.forced
        done = yield self._reject_task(schedule, occurrence, action) | {
            "overlaps": overlap == "skip" and action == "skip",
            "overlaps.queued": is_full,
            "overlaps.live": overlap == "allow" and action == "skip",
        }
        self._expect(schedule, occurrence, action)
        yield None
        self.require(
            done.value == [command.task if command.task in self.model.tasks else ""],
            "a trigger has returned {}",
            done.value,
        )

    def _choose(self, schedule: Schedule, overlap: str) -> str:
        """Return what becomes of an occurrence: `create`, `queue`, `replace` or `skip`."""
        has_runs = self._has_runs(schedule.full_name)
        if overlap == "allow":
            has_runs = sum(not task.has_ended for task in self._list_tasks(schedule.full_name)) >= schedules.MAX_LIVE
        if overlap == "queue" and (has_runs or schedule.queue) and len(schedule.queue) < schedules.MAX_WAITING:
            return "queue"
        return "replace" if overlap == "replace" else "skip" if has_runs else "create"

    def _reject_task(self, schedule: Schedule, occurrence: QueuedOccurrence, action: str) -> Rejections:
        plan = Plan(self.model, self.model.store.now.index)
        if action in ("create", "replace"):
            plan.add([self._build_request(schedule, occurrence)], ())
        return plan.rejections

    def _expect(self, schedule: Schedule, occurrence: QueuedOccurrence, action: str) -> None:
        if action == "replace":
            for task in self._list_tasks(schedule.full_name):
                if not task.has_ended and not task.awaits_turn:
                    self.model.expect(task, outcomes.cancel_gracefully(task, "replaced"))
            self._skips, schedule.queue = len(schedule.queue), []
        self._skips += action == "skip"
        schedule.due += [occurrence] if action == "create" else []
        schedule.queue += [occurrence] if action in ("queue", "replace") else []

    def _build_request(self, schedule: Schedule, occurrence: QueuedOccurrence) -> NewTask:
        spec, store = schedule.spec, self.model.store
        at_ms, offset_ms = occurrence.occurrence_ms, occurrence.priority_offset_ms
        options = replace(
            spec.task.options or DEFAULT_OPTIONS,
            schedule=schedule.full_name,
            occurrence_ms=at_ms,
            priority_offset_ms=offset_ms,
        )
        namespace = store.namespaces.records.get(schedule.namespace)
        request = replace(
            spec.task,
            id=occurrence.task,
            namespace=schedule.namespace,
            not_before_ms=occurrence.not_before_ms,
            deadline_ms=spec.deadline_after_ms and min((at_ms or store.scheduling_ms) + spec.deadline_after_ms, MAX_MS),
            retry=decode_retry(namespace.retry)
            if spec.inherits_retry and namespace and namespace.retry
            else spec.task.retry,
            options=options,
        )
        if spec.config and spec.config not in store.configs.records:
            return replace(request, options=replace(options, config=f"{spec.config}@0"))
        return apply_config(request, store.configs.records[spec.config], spec.overrides) if spec.config else request

    def on_event(self, event: Event) -> None:
        model = self.model
        if isinstance(event, OccurrenceEvent) and event.kind == "skipped":
            schedule = self._schedules[f"{event.namespace}/{event.schedule}"]
            if self._skips:
                self._skips -= 1
                return
            # The task of a queued occurrence can be rejected, for example by a quota.
            self.require(
                schedule.queue and model.machine.schedules.get(event.namespace, event.schedule), "a run was skipped"
            )
            schedule.queue.pop(0)
        elif isinstance(event, TaskEvent) and (name := event.record.schedule):
            if event.kind == "submitted" and name in self._schedules:
                self._announce(self._schedules[name], event.task)
            self._runs[name][event.task] = None

    def _announce(self, schedule: Schedule, task: TaskId) -> None:
        if not schedule.due:
            may_start = schedule.queue and not (schedule.is_paused and schedule.queue[0].occurrence_ms)
            self.require(may_start, "schedule {} has created task {} without a cause", schedule.full_name, task)
            self.require(
                not self._has_runs(schedule.full_name), "task {} overlaps an earlier run of its schedule", task
            )
        request = self._build_request(schedule, (schedule.due or schedule.queue).pop(0))
        self.require(request.id == task, "schedule {} has created task {} out of order", schedule.full_name, task)
        charge_tokens(self.model, [request])
        self.model.promised[task] = build_task(self.model, request, None)

    def after_step(self) -> None:
        self.require(not self._skips, "a skipped occurrence was not reported")
        records = self.model.store.tasks.records
        for name in list(self._runs):
            schedule = self._schedules.get(name)
            self.require(schedule is None or not schedule.due, "schedule {} has created no task", name)
            for task in [task for task in self._list_tasks(name) if task.awaits_turn and not task.has_ended]:
                if not records[task.id].key_turn:
                    self.require(not self._has_runs(name), "the retry of task {} overlaps another run", task.id)
                    task.awaits_turn = False

    def when_settled(self) -> None:
        records = self.model.machine.schedules.records
        self.require(len(records) == len(self._schedules), "the schedules are not {}", list(self._schedules))
        for name, schedule in self._schedules.items():
            record = records[schedule.namespace, schedule.name]
            actual = record.spec, record.paused, record.waiting, record.declared_by
            expected = schedule.spec, schedule.is_paused, schedule.queue, schedule.declared_by
            self.require(
                actual == expected and not schedule.due, "schedule {} is {} instead of {}", name, actual, expected
            )
            may_start = schedule.queue and not (schedule.is_paused and schedule.queue[0].occurrence_ms)
            self.require(not may_start or self._has_runs(name), "the queued run of schedule {} has not started", name)
        for name in list(self._runs):
            self.require(
                self._has_runs(name) or not self._list_tasks(name), "a retry in schedule {} has not started", name
            )

    @contract(c.OpenSession)
    def declare(self, command: c.OpenSession) -> Contract:
        names = {f"{each.namespace}/{each.name}" for each in command.info.schedules}
        declared = {name for name, schedule in self._schedules.items() if schedule.declared_by}
        yield {"too_many_schedules": bool(names) and len(declared | names) > schedules.MAX_SCHEDULES}
        self._check_declarations()

    @contract(c.ExpireDeclarations, c.ActivateShard, c.RecordOwners, c.TransferNamespace)
    def take_over(self, _command: object) -> Contract:
        yield {}
        self._check_declarations()

    def _list_definitions(self, name: str) -> list[tuple[PeerSession, ScheduleSpec]]:
        """List the live peers that declare a schedule, newest release first. A shard ignores other namespaces."""
        store = self.model.store
        return [
            (session, each.spec)
            for session in list_deciding(store)
            for each in session.info.schedules
            if f"{each.namespace}/{each.name}" == name and not rejection_of(check_owned, store, (each.namespace,))
        ]

    def _check_declarations(self) -> None:
        """Check that the newest release of each application decides, and that absent peers lose no schedule."""
        store = self.model.store
        if is_replaced(store):
            return
        sessions = [session for session in list_deciding(store) if session.info.has_application]
        newest = {_application_of(each): each.release for each in sorted(sessions, key=lambda each: each.release)}
        records = {record.full_name: record for record in store.schedules.records.values()}
        names = {f"{each.namespace}/{each.name}" for session in sessions for each in session.info.schedules}
        is_full = sum(bool(record.declared_by) for record in records.values()) >= schedules.MAX_SCHEDULES
        for name in sorted(names | self._schedules.keys()):
            live = self._list_definitions(name)
            current = [(each, spec) for each, spec in live if each.release == newest[_application_of(each)]]
            schedule, record = self._schedules.get(name), records.get(name)
            declarers = set(schedule.declared_by if schedule and schedule.is_paused else ())
            absent = (declarers & store.proposers.records.keys()) - store.sessions.records.keys()
            if current and (not is_full or (record and record.declared_by)):
                spec = current[0][1]
                namespace, _, short_name = name.partition("/")
                schedule = self._schedules.setdefault(name, Schedule(namespace, short_name, spec))
                schedule.spec = spec
                schedule.declared_by = sorted({_application_of(session) for session, _ in current} | absent)
                schedule.release = current[0][0].release
            elif schedule and schedule.declared_by and not (current or absent or (schedule.is_paused and live)):
                handlers = {name for each in sessions if each.release > schedule.release for name in each.info.handlers}
                if newest.keys() & schedule.declared_by or schedule.spec.task.handler in handlers:
                    del self._schedules[name]


def _application_of(session: PeerSession) -> str:
    return session.info.application or session.peer
