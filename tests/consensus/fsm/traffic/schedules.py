"""Random commands about recurring tasks, right and wrong ones, for `traffic.py`."""

from random import Random

from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.commands import (
    Command,
    DeleteSchedule,
    FireSchedule,
    PauseSchedule,
    ResumeSchedule,
    SetSchedule,
    TriggerSchedule,
)
from quorate.scheduling.cron.schedule import Overlap, ScheduleSpec
from quorate.scheduling.model.task import NewTask, TaskId, TaskOptions

NAMES = ("nightly", "often")
OVERLAPS: tuple[Overlap, ...] = ("allow", "skip", "queue", "replace")


def schedule_command(chance: Random, machine: StateMachine, wall_ms: int, fresh: TaskId) -> Command:
    """Of any kind; `fresh`: an id that nobody has yet."""
    name = chance.choice(NAMES)
    known = machine.schedules.get("default", name)
    match chance.choice("sffffffttdpr"):
        case "s":
            return SetSchedule("default", name, random_spec(chance), wall_ms + chance.randrange(500))
        case "t":
            key = chance.choice(("", "", f"k{chance.randrange(4)}"))
            return TriggerSchedule("default", name, fresh, chance.random() < 0.3, key)
        case "d":
            return DeleteSchedule("default", chance.choice((name, "nobody")))
        case "p":
            return PauseSchedule("default", name)
        case "r":
            generation = 0 if known is None else known.generation - (chance.random() < 0.4)
            return ResumeSchedule("default", name, generation, wall_ms + chance.randrange(500))
    if known is None:
        return SetSchedule("default", name, random_spec(chance), wall_ms)
    due_ms = known.next_ms - (chance.random() < 0.1)
    fires_ms = chance.choice((due_ms, due_ms, due_ms, 0, due_ms + 200))
    next_ms = max(due_ms, fires_ms) + chance.choice((0, 100, 700, 700))
    generation = known.generation - (chance.random() < 0.1)
    return FireSchedule(
        "default", name, generation, due_ms, fires_ms, next_ms, fresh, chance.choice((0, wall_ms + 300)), 1
    )


def random_spec(chance: Random) -> ScheduleSpec:
    terms = chance.choice((None, TaskOptions(at_deadline="cancel")))
    task = NewTask(TaskId(""), chance.choice("hg"), b'{"n":1}', held=chance.random() < 0.1, options=terms)
    after_ms = chance.choice((0, 900))
    return ScheduleSpec(
        chance.choice(("every 1s", "@daily")),
        "UTC",
        task,
        overlap=chance.choice(OVERLAPS),
        deadline_after_ms=after_ms,
        config=chance.choice(("", "", "", "c", "nobody")),
    )
