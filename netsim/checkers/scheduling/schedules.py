"""Recurring tasks: an occasion makes at most one task, and none is passed over that could be in time (promise 8).

Laws:
- As long as a schedule stands, no two tasks are of the same occasion of it.
- By our own reckoning of its log, occasions are decided one after the other, without a gap: each fires or is counted as
  missed, and one is missed only when it is late and its catch-up rule lets it go.
- A schedule that is dropped when all has healed has decided what was due.
"""

from quorate.consensus.protocol.commands import (
    Command,
    DeleteSchedule,
    FireSchedule,
    PauseSchedule,
    ResumeSchedule,
    SetSchedule,
)
from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.clock import WALL_START_MS
from quorate.netsim.world.world import World
from quorate.scheduling.cron.schedule import MAX_MISSED_COUNT, MISFIRE_GRACE_MS, ScheduleSpec

DECIDED_WITHIN_MS = 4_000
"""An occasion that was due so long ago has been decided, if all was well meanwhile."""
MARGIN_MS = 2_000
"""Between the clock by which somebody found an occasion late, and that of the entry that says so."""


class ScheduleModel:
    """A schedule as the log has it."""

    def __init__(self, asked: ScheduleSpec, at: int, next_ms: int) -> None:
        self.spec = asked
        self.generation = at
        self.next_ms = next_ms
        self.last_ms = 0
        self.paused = False
        self.fired: set[int] = set()

    @property
    def every_ms(self) -> int:
        return int(self.spec.rule.removeprefix("every ").removesuffix("s")) * 1000


class OccurrenceOnce(LedgerChecker):
    name = "occasion_once"

    def __init__(self, world: World, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._world = world
        self._schedules: dict[str, ScheduleModel] = {}

    def read(self, line: LedgerEntry) -> None:
        changed = set()
        for command in line.commands:
            if isinstance(command, SetSchedule | DeleteSchedule):
                changed.add(f"{command.namespace}/{command.name}")
        made = {event.task: event for event in line.tasks if _occurrence_of(event)}
        for event in made.values():
            if event.kind == "submitted":
                self._on_task_created(line.at, event, changed)
        for command in line.commands:
            self._on_command(line, command)

    def _on_task_created(self, at: int, event: TaskEvent, changed: set[str]) -> None:
        name, occasion_ms = _occurrence_of(event) or ("", 0)
        standing = self._schedules.get(name)
        if standing is None or name in changed:
            return
        if occasion_ms in standing.fired:
            raise Violation(
                self.name, f"entry {at} makes {event.task} of an occasion of {name} that has made one: {occasion_ms}"
            )
        standing.fired.add(occasion_ms)

    def _on_command(self, line: LedgerEntry, command: Command) -> None:
        if not isinstance(command, SetSchedule | DeleteSchedule | PauseSchedule | ResumeSchedule | FireSchedule):
            return
        name = f"{command.namespace}/{command.name}"
        standing = self._schedules.get(name)
        if isinstance(command, SetSchedule):
            self._set(line, name, command, standing)
        elif standing is None:
            return
        elif isinstance(command, DeleteSchedule):
            self._on_delete(name, standing)
        elif isinstance(command, PauseSchedule):
            if not standing.paused:
                standing.paused, standing.generation = True, line.at
        elif isinstance(command, ResumeSchedule):
            if standing.paused and command.generation == standing.generation:
                standing.paused, standing.generation, standing.next_ms = False, line.at, command.next_ms
        else:
            self._fire(line, name, command, standing)

    def _set(self, line: LedgerEntry, name: str, command: SetSchedule, standing: ScheduleModel | None) -> None:
        if standing is None:
            self._schedules[name] = ScheduleModel(command.spec, line.at, command.next_ms)
            return
        if standing.spec.rule != command.spec.rule:
            standing.next_ms = command.next_ms
        standing.spec, standing.generation = command.spec, line.at

    def _fire(self, line: LedgerEntry, name: str, fire: FireSchedule, standing: ScheduleModel) -> None:
        """Refused ones change nothing."""
        if standing.paused or fire.generation != standing.generation or fire.due_ms != standing.next_ms:
            return
        if max(fire.due_ms, fire.fires_ms) > line.wall_ms or not fire.next_ms:
            return
        every_ms = standing.every_ms
        decided = (fire.next_ms - fire.due_ms) // every_ms
        if fire.missed < MAX_MISSED_COUNT and decided != fire.missed + bool(fire.fires_ms):
            raise Violation(
                self.name,
                f"entry {line.at} goes on from {fire.due_ms} to {fire.next_ms} of {name}: {decided} occasions, of "
                f"which {fire.missed} are said to be missed",
            )
        last_missed_ms = fire.next_ms - every_ms * (2 if fire.fires_ms else 1)
        late_ms = MISFIRE_GRACE_MS if not fire.fires_ms or standing.spec.catch_up != "last" else 0
        if fire.missed and last_missed_ms > line.wall_ms - late_ms + MARGIN_MS:
            raise Violation(
                self.name, f"entry {line.at} passes over the occasion {last_missed_ms} of {name}, which was not late"
            )
        standing.next_ms, standing.last_ms = fire.next_ms, max(standing.last_ms, fire.fires_ms)

    def _on_delete(self, name: str, standing: ScheduleModel) -> None:
        now_s = self._world.now
        if not standing.paused and (now_s - self._world.healed_at) * 1000 > DECIDED_WITHIN_MS:
            late_ms = WALL_START_MS + now_s * 1000 - standing.next_ms
            if late_ms > DECIDED_WITHIN_MS + standing.every_ms:
                raise Violation(self.name, f"the occasion {standing.next_ms} of {name} was due {late_ms:.0f} ms ago")
        del self._schedules[name]


def _occurrence_of(event: TaskEvent) -> tuple[str, int] | None:
    terms = event.record.options
    if terms is None or not terms.schedule or not terms.occasion_ms:
        return None
    return terms.schedule, terms.occasion_ms
