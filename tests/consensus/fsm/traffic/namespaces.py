"""What of random traffic is about order: namespaces, pauses, throttles, priorities."""

from random import Random

from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.commands import Command, Pause, Resume, SetNamespace, SetPriority
from quorate.scheduling.model.options import Throttle
from quorate.scheduling.model.task import TaskId

NAMESPACES = ("default", "default", "tenant")
PAUSABLE = (
    ("cluster", ""),
    ("namespace", "tenant"),
    ("queue", "default/slow"),
    ("handler", "g"),
    ("peer", "b"),
    ("peer", ""),
)


def order_command(chance: Random, machine: StateMachine, task: TaskId) -> Command:
    kind, name = chance.choice(PAUSABLE)
    paused = chance.choice((*PAUSABLE[:1], *machine.pauses))
    commands: tuple[Command, ...] = (
        SetPriority(task, chance.choice((-100, 0, 40)), chance.choice((None, None, 5_000))),
        SetPriority(task, chance.choice((-100, 0, 40))),
        Pause(kind, name, "a look"),  # type: ignore[arg-type]  # of the kinds above
        Pause("peer", "b", drain_ms=chance.choice((0, 2_000))),
        *[Resume(*paused)] * 3,  # type: ignore[arg-type]
        SetNamespace(
            chance.choice(("default", "tenant", "")),
            weight=chance.choice((1, 3)),
            live=chance.choice((0, 0, 30)),
            running=chance.choice((0, 0, 3)),
            rate=chance.choice((0, 0, 2)),
            burst=chance.choice((0, 6)),
            closed=chance.random() < 0.1,
            queues=chance.choice(({}, {"slow": 4, "default": 1})),
        ),
    )
    return chance.choice(commands)


def throttle(chance: Random) -> Throttle | None:
    return chance.choice(
        (
            None,
            Throttle("k", running=chance.choice((1, 2))),
            Throttle("r", starts=2, per_ms=chance.choice((0, 500, 3_000))),
            Throttle("both", 2, 3, 1_000),
        )
    )
