"""Check the occurrences of schedules, and the schedules that are declared in code."""

from msgspec import Struct

from quorate.consensus.protocol.commands import (
    Command,
    DeleteSchedule,
    ExpireDeclarations,
    FireSchedule,
    OpenSession,
    PauseSchedule,
    ResumeSchedule,
    SetSchedule,
    TriggerSchedule,
)
from quorate.consensus.protocol.commands.schedules import ScheduleCommand
from quorate.consensus.protocol.events import OccurrenceEvent, SessionEvent, TaskEvent
from quorate.netsim.checkers.core.checker import LedgerChecker
from quorate.netsim.checkers.core.ledger import LedgerEntry
from quorate.netsim.world.workflows import WORKFLOWS
from quorate.scheduling.cron.calendar import Interval, parse_rule
from quorate.scheduling.cron.schedule import MAX_CLOCK_ERROR_MS, MAX_MISSED_COUNT, MISFIRE_GRACE_MS, ScheduleSpec
from quorate.scheduling.model.task import TERMINAL_STATES, TaskId

DECIDED_WITHIN_MS = 4_000
"""A healthy cluster must start or skip a scheduled run within this time after it is due."""
MARGIN_MS = 2_000
"""Clock tolerance for deciding whether a scheduled run was late enough to be skipped.

The proposing peer decides by its own clock, whereas the checker uses the log entry's timestamp.
"""


class ScheduleModel(Struct):
    """The expected state of a schedule, computed from the log."""

    spec: ScheduleSpec
    generation: int
    next_ms: int
    paused: bool = False
    fired: set[int] = set()

    @property
    def every_ms(self) -> int:
        return int(self.spec.rule.removeprefix("every ").removesuffix("s")) * 1000


class OccurrenceOnce(LedgerChecker):
    """Checks that schedules neither repeat nor wrongly skip an occurrence (a scheduled run time).

    Invariants:
    - Each occurrence of a schedule creates at most one task.
    - Occurrences are processed in order and without gaps. Each one either fires or counts as missed.
    - An occurrence is missed only if it is late and the catch-up policy allows skipping it.
    - A schedule that is deleted after all faults have ended has processed all occurrences that were due, and does not
      wait for a time that a wrong clock has chosen.
    """

    _schedules: dict[str, ScheduleModel] = {}

    def read(self, entry: LedgerEntry) -> None:
        for schedule in self._schedules.values():
            if schedule.generation < entry.set_back_at and not schedule.paused:
                schedule.generation = entry.set_back_at
                schedule.next_ms = 0
        changed = {_name_of(command) for command in entry.commands if isinstance(command, SetSchedule | DeleteSchedule)}
        created = {event.task: event for event in entry.tasks if _occurrence_of(event)}
        for event in created.values():
            if event.kind == "submitted":
                self._on_task_created(event, changed)
        for command in entry.commands:
            self._on_command(entry, command)

    def _on_task_created(self, event: TaskEvent, changed: set[str]) -> None:
        name, occurrence_ms = _occurrence_of(event) or ("", 0)
        schedule = self._schedules.get(name)
        if schedule is None or name in changed:
            return
        if occurrence_ms in schedule.fired:
            raise self.bad_entry(
                f"creates a second task, {event.task}, for the run of schedule {name} that was due at {occurrence_ms}"
            )
        schedule.fired.add(occurrence_ms)

    def _on_command(self, entry: LedgerEntry, command: Command) -> None:
        if not isinstance(command, SetSchedule | DeleteSchedule | PauseSchedule | ResumeSchedule | FireSchedule):
            return
        name = _name_of(command)
        schedule = self._schedules.get(name)
        if isinstance(command, SetSchedule):
            self._set(entry, name, command, schedule)
        elif schedule is None:
            return
        elif isinstance(command, DeleteSchedule):
            self._on_delete(entry, name, schedule)
        elif isinstance(command, PauseSchedule):
            if not schedule.paused:
                schedule.paused = True
                schedule.generation = entry.at
        elif isinstance(command, ResumeSchedule):
            if schedule.paused and command.generation == schedule.generation:
                schedule.paused = False
                schedule.generation = entry.at
                schedule.next_ms = _first_ms(entry, command)
        else:
            self._fire(entry, name, command, schedule)

    def _set(self, entry: LedgerEntry, name: str, command: SetSchedule, schedule: ScheduleModel | None) -> None:
        if schedule is None:
            self._schedules[name] = ScheduleModel(command.spec, entry.at, _first_ms(entry, command))
            return
        if schedule.spec.rule != command.spec.rule or not schedule.next_ms:
            schedule.next_ms = _first_ms(entry, command)
        schedule.spec = command.spec
        schedule.generation = entry.at

    def _fire(self, entry: LedgerEntry, name: str, fire: FireSchedule, schedule: ScheduleModel) -> None:
        """Apply a `FireSchedule` command to the expected schedule state, unless the state machine would reject it."""
        if schedule.paused or fire.generation != schedule.generation or fire.due_ms != schedule.next_ms:
            return
        if max(fire.due_ms, fire.fires_ms) > entry.scheduling_ms or not fire.next_ms:
            return
        every_ms = schedule.every_ms
        if not fire.due_ms:  # The leader has computed the next occurrence again.
            schedule.next_ms = fire.next_ms
            return
        decided = (fire.next_ms - fire.due_ms) // every_ms
        if fire.missed < MAX_MISSED_COUNT and decided != fire.missed + bool(fire.fires_ms):
            raise self.bad_entry(
                f"advances schedule {name} past {decided} scheduled runs (from {fire.due_ms} to {fire.next_ms}), which "
                f"is inconsistent with the {fire.missed} runs that it reports as missed"
            )
        last_missed_ms = fire.next_ms - every_ms * (2 if fire.fires_ms else 1)
        late_ms = MISFIRE_GRACE_MS if not fire.fires_ms or schedule.spec.catch_up != "last" else 0
        if fire.missed and last_missed_ms > entry.scheduling_ms - late_ms + MARGIN_MS:
            raise self.bad_entry(
                f"skips the run of schedule {name} that was due at {last_missed_ms}, although it was not late enough "
                "to be skipped"
            )
        schedule.next_ms = fire.next_ms

    def _on_delete(self, entry: LedgerEntry, name: str, schedule: ScheduleModel) -> None:
        if not schedule.paused and (self.world.now - self.world.healed_at) * 1000 > DECIDED_WITHIN_MS:
            late_ms = entry.scheduling_ms - schedule.next_ms
            if not -MAX_CLOCK_ERROR_MS - schedule.every_ms <= late_ms <= DECIDED_WITHIN_MS + schedule.every_ms:
                when = f"overdue by {late_ms} ms" if late_ms > 0 else f"still {-late_ms} ms away"
                raise self.violation(f"the run of schedule {name} that is due at {schedule.next_ms} is {when}")
        del self._schedules[name]


def _name_of(command: ScheduleCommand) -> str:
    return f"{command.namespace}/{command.name}"


def _first_ms(entry: LedgerEntry, command: SetSchedule | ResumeSchedule) -> int:
    is_wrong = command.computed_ms is not None and abs(command.computed_ms - entry.scheduling_ms) >= MAX_CLOCK_ERROR_MS
    return 0 if is_wrong else command.next_ms


def _occurrence_of(event: TaskEvent) -> tuple[str, int] | None:
    options = event.record.options
    if options is None or not options.schedule or not options.occurrence_ms:
        return None
    return options.schedule, options.occurrence_ms


class RunsDoNotOverlap(LedgerChecker):
    """Checks that a schedule creates a run only after the earlier ones have ended, unless it allows overlaps.

    A run has ended when its task and the descendants of its workflow have finished, and their handlers have stopped.
    A manual retry does not count while it waits for its turn. The same rule applies to its first claim instead.
    """

    _exclusive: set[str] = set()
    """The schedules whose policy is not `allow`."""
    _schedule_of: dict[TaskId, str] = {}
    """The schedule of each run, and of each descendant of a run that is a workflow."""
    _workflows: set[TaskId] = set()
    _unfinished: set[TaskId] = set()
    _retries: set[TaskId] = set()
    """The runs that were retried by hand, and have not been claimed since."""
    _checked_retries: set[TaskId] = set()
    """Those of them whose schedule has allowed no overlap since the retry."""
    _claims: dict[int, TaskEvent] = {}
    """The claims of those tasks whose peer still has its session, by fencing token."""
    _started: set[int] = set()

    def read(self, entry: LedgerEntry) -> None:
        self._started.update([start.attempt.fence for start in self.unread(self.world.started_attempts)])
        self._started.difference_update([end.fence for end in self.unread(self.world.finished_attempts)])
        # A run can precede or follow a change in the same entry, so both policies must forbid the overlap.
        checked = set(self._exclusive)
        for command in entry.commands:
            if isinstance(command, SetSchedule) and command.spec.overlap != "allow":
                self._exclusive.add(_name_of(command))
            elif isinstance(command, SetSchedule | DeleteSchedule):
                self._exclusive.discard(_name_of(command))
                checked.discard(_name_of(command))
            elif isinstance(command, TriggerSchedule) and command.forced:
                checked.discard(_name_of(command))
        self._checked_retries = {task for task in self._checked_retries if self._schedule_of[task] in checked}
        for event in entry.events:
            if isinstance(event, SessionEvent) and event.kind in ("closed", "expired", "replaced"):
                self._claims = {fence: claim for fence, claim in self._claims.items() if claim.peer != event.peer}
            elif isinstance(event, TaskEvent):
                self._check_event(event, is_checked=event.record.schedule in checked)
                self._follow(event)

    def _check_event(self, event: TaskEvent, *, is_checked: bool) -> None:
        if event.record.schedule and event.kind == "retried":
            self._retries.add(event.task)
            if is_checked:
                self._checked_retries.add(event.task)
        elif event.kind == "running":
            if event.task in self._checked_retries:
                self._check_run(event, "starts the retried")
            self._retries.discard(event.task)
            self._checked_retries.discard(event.task)
        elif event.kind == "submitted" and is_checked:
            self._check_run(event, "creates")

    def _check_run(self, event: TaskEvent, action: str) -> None:
        name = event.record.schedule
        running = {self._claims[fence].task for fence in self._started if fence in self._claims}
        for task in sorted((self._unfinished - self._retries) | running):
            if self._schedule_of[task] == name:
                condition = "is unfinished" if task in self._unfinished else "still has a running handler"
                raise self.bad_entry(f"{action} run {event.task} of schedule {name}, although task {task} {condition}")

    def _follow(self, event: TaskEvent) -> None:
        task = event.record
        if task.schedule:
            self._schedule_of[task.id] = task.schedule
        elif task.lineage is not None and task.lineage.parent in self._workflows:
            self._schedule_of[task.id] = self._schedule_of[task.lineage.parent]
        else:
            return
        if task.handler in WORKFLOWS:
            self._workflows.add(task.id)
        if event.state in TERMINAL_STATES:
            self._unfinished.discard(task.id)
        else:
            self._unfinished.add(task.id)
        if event.kind == "running":
            self._claims[event.fence] = event


class DeclarationModel(Struct):
    """What the log allows one schedule to do. The arguments of its task identify a definition."""

    fired_ms: set[int] = set()
    declared: dict[str, bytes] = {}
    """The definition that each peer declares."""
    every_ms: dict[bytes, int] = {}
    """The interval of every definition that was ever declared, or 0 if its tasks need not be evenly spaced."""
    allowed: set[bytes] = set()
    """The definitions that may be in effect."""
    paused: bool = False
    is_checked: bool = True
    last_ms: int = 0
    next_ms: int = 0
    """The occurrence that must fire next, or 0 if a change has made it unknown."""

    def declare(self, peer: str, spec: ScheduleSpec | None) -> None:
        definition = None if spec is None else spec.task.args
        if definition == self.declared.get(peer):
            return
        self.next_ms = 0
        if spec is None:
            del self.declared[peer]
            self.allowed = {*self.allowed, *self.declared.values()} if self.declared else set()
            self.paused = self.paused and bool(self.declared)
            return
        self.declared[peer] = spec.task.args
        self.allowed = {spec.task.args, *(self.allowed if spec.task.args in self.every_ms else ())}
        rule = parse_rule(spec.rule)
        every_s = rule.every_s if isinstance(rule, Interval) and spec.overlap == "allow" else 0
        self.every_ms[spec.task.args] = every_s * 1000


class DeclaredSchedules(LedgerChecker):
    """Checks that the schedules that peers declare in code follow their deploys.

    Invariants:
    - A definition that no peer has declared before takes effect at once. A restart never changes the definition in
      effect.
    - A schedule creates no tasks while it is paused or while no peer declares it.
    - While the definition stays the same, no occurrence is repeated, and none is skipped unless it is reported as
      missed.
    """

    _models: dict[str, DeclarationModel] = {}
    _set_back_at: int = 0

    def read(self, entry: LedgerEntry) -> None:
        if entry.set_back_at != self._set_back_at:
            self._set_back_at = entry.set_back_at
            # The leader computes every next occurrence again when the clocks are set back or return.
            for declared in self._models.values():
                declared.last_ms = declared.next_ms = 0
        # A task can precede or follow a change in the same entry, so it must fit the state on one of the two sides.
        runs = [event for event in entry.tasks if event.kind == "submitted" and self._model_of(event) is not None]
        before = [self._find_problem(event) for event in runs]
        changed = self._apply_commands(entry)
        for event, problem in zip(runs, before, strict=True):
            if problem and (problem := self._find_problem(event)):
                raise self.bad_entry(f"creates task {event.task}, but {problem}")
        for event in runs:
            model = self._model_of(event)
            options = event.record.options
            assert model is not None
            assert options is not None
            if options.occurrence_ms:
                model.last_ms = options.occurrence_ms
                model.fired_ms.add(options.occurrence_ms)
                every_ms = model.every_ms[event.record.args]
                model.next_ms = model.last_ms + every_ms if every_ms and not changed else 0

    def _apply_commands(self, entry: LedgerEntry) -> bool:
        """Update the models, and return whether the entry may have moved the next occurrence of a schedule."""
        changed = False
        for command in entry.commands:
            if isinstance(command, OpenSession):
                changed = True
                specs = {f"{schedule.namespace}/{schedule.name}": schedule.spec for schedule in command.info.schedules}
                for name in {**self._models, **specs}:
                    self._models.setdefault(name, DeclarationModel()).declare(command.peer, specs.get(name))
            elif isinstance(command, PauseSchedule | ResumeSchedule):
                changed = True
                if (model := self._models.get(_name_of(command))) is not None:
                    model.paused = isinstance(command, PauseSchedule) and bool(model.declared)
                    model.next_ms = 0
            elif isinstance(command, SetSchedule):
                name = _name_of(command)
                if name in self._models and not self._models[name].declared:
                    del self._models[name]  # A client reuses the name.
            elif isinstance(command, ExpireDeclarations):
                # The effect depends on sessions, which this checker does not model.
                for model in self._models.values():
                    model.is_checked = model.is_checked and command.peer not in model.declared
        for event in entry.events:
            if isinstance(event, OccurrenceEvent) and (name := f"{event.namespace}/{event.schedule}") in self._models:
                self._models[name].next_ms = 0
        return changed

    def _model_of(self, event: TaskEvent) -> DeclarationModel | None:
        model = None if event.record.options is None else self._models.get(event.record.options.schedule)
        return model if model is not None and model.is_checked else None

    def _find_problem(self, event: TaskEvent) -> str:
        model = self._model_of(event)
        options = event.record.options
        if model is None or options is None:
            return ""
        if event.record.args not in model.allowed:
            return f"its definition of schedule {options.schedule} has been replaced or removed"
        if not options.occurrence_ms:
            return ""
        if model.paused:
            return f"schedule {options.schedule} is paused"
        if options.occurrence_ms in model.fired_ms:
            return f"its occurrence {options.occurrence_ms} of {options.schedule} has already fired"
        if options.occurrence_ms <= model.last_ms or model.next_ms not in (0, options.occurrence_ms):
            return f"its occurrence {options.occurrence_ms} of {options.schedule} does not follow {model.last_ms}"
        return ""
