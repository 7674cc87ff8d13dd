"""Check that the schedules that peers declare in code follow their deploys.

Invariants:
- A definition that no peer has declared before takes effect at once. A restart never changes the definition in effect.
- A schedule creates no tasks while it is paused or while no peer declares it.
- While the definition stays the same, no occurrence is repeated, and none is skipped unless it is reported as missed.
"""

from quorate.consensus.protocol.commands import (
    ExpireDeclarations,
    OpenSession,
    PauseSchedule,
    ResumeSchedule,
    SetSchedule,
)
from quorate.consensus.protocol.events import OccurrenceEvent, TaskEvent
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation
from quorate.scheduling.cron.calendar import Interval, parse_rule
from quorate.scheduling.cron.schedule import ScheduleSpec


class DeclarationModel:
    """What the log allows one schedule to do. The arguments of its task identify a definition."""

    def __init__(self) -> None:
        self.fired_ms: set[int] = set()
        self.declared: dict[str, bytes] = {}
        """The definition that each peer declares."""
        self.every_ms: dict[bytes, int] = {}
        """The interval of every definition that was ever declared, or 0 if its tasks need not be evenly spaced."""
        self.allowed: set[bytes] = set()
        """The definitions that may be in effect."""
        self.paused = False
        self.is_checked = True
        self.last_ms = 0
        self.next_ms = 0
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
        self.every_ms[spec.task.args] = (
            rule.every_s * 1000 if isinstance(rule, Interval) and spec.overlap == "allow" else 0
        )


class DeclaredSchedules(LedgerChecker):
    name = "declared_schedules"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._models: dict[str, DeclarationModel] = {}
        self._set_back_at = 0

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
                raise Violation(self.name, f"log entry {entry.at} creates task {event.task}, but {problem}")
        for event in runs:
            model, options = self._model_of(event), event.record.options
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
                if (model := self._models.get(f"{command.namespace}/{command.name}")) is not None:
                    model.paused, model.next_ms = isinstance(command, PauseSchedule) and bool(model.declared), 0
            elif isinstance(command, SetSchedule):
                name = f"{command.namespace}/{command.name}"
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
        model, options = self._model_of(event), event.record.options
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
