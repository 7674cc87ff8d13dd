"""Generates random rollout commands and handler versions."""

from random import Random

from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.commands import Command, DeleteRollout, FinishRollout, SetRollout
from quorate.scheduling.model.breaker import BreakerRule

VERSIONS = (("1",), ("1", "2"), ("1", "2"), ("2",), ("2", "3"))


def versions(rng: Random) -> dict[str, tuple[str, ...]]:
    """Return random handler versions for a peer."""
    return {"h": rng.choice(VERSIONS)} if rng.random() < 0.5 else {}


def rollout_command(rng: Random, machine: StateMachine) -> Command:
    name = rng.choice(("h", "h", "trial", *machine.rollouts))
    if machine.rollouts and rng.random() < 0.5:
        settled = FinishRollout(name, rng.choice(("promoted", "rolled_back")), "manual", "ann")
        return rng.choice((settled, DeleteRollout(name)))
    old, new = rng.choice((("1", "2"), ("1", "2"), ("2", "3"), ("2", "2")))
    return SetRollout(
        name,
        "handler" if name == "h" else rng.choice(("flag", "strategy", "policy")),
        old,
        new,
        rng.choice((0, 500, 5_000, 10_000)),
        rng.choice(((), (), ("tenant",))),
        rng.choice(((), (), ("a", "b"))),
        rng.choice((None, BreakerRule(failures=2, percent=30, window_ms=2_000))),
    )
