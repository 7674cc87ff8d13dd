"""Generates random commands for task configs, and submissions that use them."""

from collections.abc import Callable
from random import Random

import msgspec

from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.commands import Command, DeleteConfig, PutConfig, Submit
from quorate.scheduling.model.configs import TaskConfig
from quorate.scheduling.model.task import NewTask, TaskOptions


def config_command(rng: Random, machine: StateMachine, tasks: Callable[[], tuple[NewTask, ...]]) -> Command:
    """Return a random command that changes or uses a task config. `tasks` is a function that creates new tasks."""
    match rng.choice("ssssscccd"):
        case "s":
            options = TaskOptions(config=_reference(rng, machine))
            return Submit(tuple(msgspec.structs.replace(task, options=options) for task in tasks()), machine.index)
        case "c":
            config = TaskConfig(retries=rng.randrange(3), active=rng.random() < 0.6)
            return PutConfig(rng.choice("cd"), config, expect=rng.choice((None, None, 0)))
    return DeleteConfig(rng.choice("cd"))


def _reference(rng: Random, machine: StateMachine) -> str:
    known = machine.configs.get("c")
    if known is None or rng.random() < 0.5:
        return ""
    return rng.choice((known.reference, known.reference, "c@1", "unknown@1"))
