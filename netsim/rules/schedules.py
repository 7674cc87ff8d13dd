"""The rules for schedules: one task for each occurrence, the overlap policies, and declarations in code."""

from collections import defaultdict

from msgspec import Struct
from msgspec.structs import replace

from quorate.consensus.fsm.codec import decode_retry
from quorate.consensus.fsm.tasks import schedules
from quorate.consensus.protocol import commands as c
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


class Source(Struct):
    """The definition of a schedule in the code of one peer. The highest revision that is not outdated applies."""

    spec: ScheduleSpec
    revision: int
    is_outdated: bool = False


class Schedule(Struct):
    namespace: str
    name: str
    spec: ScheduleSpec
    is_paused: bool = False
    fired: set[int] = set()
    queue: list[QueuedOccurrence] = []
    due: list[QueuedOccurrence] = []
    """The occurrences for which the current command must create a task, whatever else is running."""
    sources: dict[str, Source] = {}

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
            "declared_in_code": old is not None and bool(old.sources),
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
        yield rejections | {"declared_in_code": schedule is not None and bool(schedule.sources)}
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
            actual = record.spec, record.paused, record.waiting, [source.peer for source in record.sources]
            expected = schedule.spec, schedule.is_paused, schedule.queue, sorted(schedule.sources)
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
        """A new definition takes effect, but a peer that restarts with its old code undoes no deploy."""
        model, peer = self.model, command.peer
        specs = {f"{each.namespace}/{each.name}": each for each in command.info.schedules}
        declared = {name for name, schedule in self._schedules.items() if schedule.sources}
        is_full = bool(specs) and len(declared | specs.keys()) > schedules.MAX_SCHEDULES
        online = set(model.sessions)
        yield {"too_many_schedules": is_full}
        if model.store.shard.records:
            self._copy_declarations()
            return
        for name, schedule in list(self._schedules.items()):
            if peer in schedule.sources and name not in specs:
                del schedule.sources[peer]
                for other in schedule.sources.keys() - online:
                    schedule.sources[other].is_outdated = True
                self._apply_sources(schedule)
        for name, each in specs.items():
            schedule = self._schedules.setdefault(name, Schedule(each.namespace, each.name, each.spec))
            old = schedule.sources.pop(peer, None) or Source(each.spec, 0)
            revision = max(
                [source.revision for source in schedule.sources.values() if source.spec == each.spec], default=0
            )
            if old.revision and old.spec == each.spec:
                revision = old.revision
            elif revision <= old.revision:
                revision = 1 + max([old.revision, *[source.revision for source in schedule.sources.values()]])
            schedule.sources[peer] = Source(each.spec, revision)
            self._apply_sources(schedule)

    @contract(c.ExpireDeclarations)
    def expire(self, command: c.ExpireDeclarations) -> Contract:
        yield {}
        for schedule in [] if command.peer in self.model.sessions else list(self._schedules.values()):
            source = schedule.sources.get(command.peer)
            if source and (not command.is_member or (source.is_outdated and not schedule.is_paused)):
                del schedule.sources[command.peer]
                self._apply_sources(schedule)

    def _apply_sources(self, schedule: Schedule) -> None:
        current = [source for _, source in sorted(schedule.sources.items()) if not source.is_outdated]
        if current:
            schedule.spec = max(current, key=lambda source: source.revision).spec
        if not schedule.sources:
            del self._schedules[schedule.full_name]

    @contract(c.ActivateShard, c.RecordOwners, c.TransferNamespace)
    def move_namespaces(self, _command: object) -> Contract:
        yield {}
        self._copy_declarations()

    def _copy_declarations(self) -> None:
        """Take the declarations from the state machine. A shard declares only those of the namespaces that it owns."""
        old, self._schedules = self._schedules, {}
        for record in self.model.machine.schedules.records.values():
            schedule = old.get(record.full_name) or Schedule(record.namespace, record.name, record.spec)
            # If its last source has withdrawn it before another one declared it, the schedule is a new one.
            if schedule.sources and not any(each.peer in schedule.sources for each in record.sources):
                schedule.is_paused, schedule.queue = record.paused, list(record.waiting)
                schedule.fired = schedule.fired if record.fired_spans else set()
            schedule.spec = record.spec
            schedule.sources = {each.peer: Source(each.spec, each.revision, each.outdated) for each in record.sources}
            self._schedules[record.full_name] = schedule
