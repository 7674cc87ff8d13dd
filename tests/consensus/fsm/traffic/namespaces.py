"""Generates random namespace settings, pauses, throttles and priority changes."""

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


def order_command(rng: Random, machine: StateMachine, task: TaskId) -> Command:
    kind, name = rng.choice(PAUSABLE)
    paused = rng.choice((*PAUSABLE[:1], *machine.pauses))
    commands: tuple[Command, ...] = (
        SetPriority(task, rng.choice((-100, 0, 40)), rng.choice((None, None, 5_000))),
        SetPriority(task, rng.choice((-100, 0, 40))),
        Pause(kind, name, "maintenance"),  # type: ignore[arg-type]
        Pause("peer", "b", drain_ms=rng.choice((0, 2_000))),
        *[Resume(*paused)] * 3,  # type: ignore[arg-type]
        SetNamespace(
            rng.choice(("default", "tenant", "")),
            weight=rng.choice((1, 3)),
            live=rng.choice((0, 0, 30)),
            running=rng.choice((0, 0, 3)),
            rate=rng.choice((0, 0, 2)),
            burst=rng.choice((0, 6)),
            closed=rng.random() < 0.1,
            queues=rng.choice(({}, {"slow": 4, "default": 1})),
        ),
    )
    return rng.choice(commands)


def throttle(rng: Random) -> Throttle | None:
    return rng.choice(
        (
            None,
            Throttle("k", running=rng.choice((1, 2))),
            Throttle("r", starts=2, per_ms=rng.choice((0, 500, 3_000))),
            Throttle("both", 2, 3, 1_000),
        )
    )
