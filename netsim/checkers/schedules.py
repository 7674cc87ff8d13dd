"""Check the occurrences of schedules."""

from msgspec import Struct

from quorate.consensus.protocol.commands import (
    Command,
    DeleteSchedule,
    FireSchedule,
    PauseSchedule,
    ResumeSchedule,
    SetSchedule,
)
from quorate.consensus.protocol.commands.schedules import ScheduleCommand
from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.checker import LedgerChecker
from quorate.netsim.checkers.core.ledger import LedgerEntry
from quorate.scheduling.cron.schedule import MAX_CLOCK_ERROR_MS, MAX_MISSED_COUNT, MISFIRE_GRACE_MS, ScheduleSpec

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
