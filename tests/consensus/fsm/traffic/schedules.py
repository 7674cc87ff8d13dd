"""Generates random valid and invalid schedule commands."""

from random import Random

from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.commands import (
    Command,
    DeleteSchedule,
    ExpireDeclarations,
    FireSchedule,
    IdempotentCommand,
    PauseSchedule,
    ResumeSchedule,
    SetSchedule,
    TriggerSchedule,
)
from quorate.consensus.protocol.levels import pack
from quorate.scheduling.cron.schedule import DeclaredSchedule, ScheduleSpec
from quorate.scheduling.model.schedules import Overlap
from quorate.scheduling.model.task import NewTask, TaskId, TaskOptions

NAMES = ("nightly", "often")
OVERLAPS: tuple[Overlap, ...] = ("allow", "skip", "queue", "replace")


def schedule_command(rng: Random, machine: StateMachine, wall_ms: int, unused_id: TaskId) -> Command:
    """Return a random schedule command. Any task that it creates gets the ID `unused_id`."""
    name = rng.choice(NAMES)
    known = machine.schedules.get("default", name)
    match rng.choice("sffffffttdpr"):
        case "s":
            return SetSchedule("default", name, random_spec(rng), wall_ms + rng.randrange(500))
        case "t":
            key = rng.choice(("", "", f"k{rng.randrange(4)}"))
            trigger = TriggerSchedule("default", name, unused_id, rng.random() < 0.3)
            return IdempotentCommand(f"{key}/{name}", pack(trigger), lookup_index=machine.index) if key else trigger
        case "d" if wall_ms % 3 == 0:
            return ExpireDeclarations("abc"[wall_ms // 3 % 3], rng.choice((True, False)))
        case "d":
            return DeleteSchedule("default", rng.choice((name, "unknown")))
        case "p":
            return PauseSchedule("default", name)
        case "r":
            generation = 0 if known is None else known.generation - (rng.random() < 0.4)
            return ResumeSchedule("default", name, generation, wall_ms + rng.randrange(500))
    if known is None:
        return SetSchedule("default", name, random_spec(rng), wall_ms)
    due_ms = known.next_ms - (rng.random() < 0.1)
    fires_ms = rng.choice((due_ms, due_ms, due_ms, 0, due_ms + 200))
    next_ms = max(due_ms, fires_ms) + rng.choice((0, 100, 700, 700))
    generation = known.generation - (rng.random() < 0.1)
    return FireSchedule(
        "default", name, generation, due_ms, fires_ms, next_ms, unused_id, rng.choice((0, wall_ms + 300)), 1
    )


def declared_schedules(rng: Random) -> tuple[DeclaredSchedule, ...]:
    """Return the schedules in a peer's code. Some take over a schedule that a client has created."""
    names = rng.choice(((), (), (), ("declared",), ("declared",), ("declared", "nightly")))
    return tuple(DeclaredSchedule("default", name, random_spec(Random(rng.randrange(3)))) for name in names)


def random_spec(rng: Random) -> ScheduleSpec:
    options = rng.choice((None, TaskOptions(at_deadline="cancel")))
    task = NewTask(TaskId(""), rng.choice("hg"), b'{"n":1}', held=rng.random() < 0.1, options=options)
    after_ms = rng.choice((0, 900))
    return ScheduleSpec(
        rng.choice(("every 1s", "@daily")),
        "UTC",
        task,
        overlap=rng.choice(OVERLAPS),
        deadline_after_ms=after_ms,
        config=rng.choice(("", "", "", "c", "unknown")),
    )
