"""Random traffic about rollouts: begun, changed, settled and deleted, and peers with other versions of a handler."""

from random import Random

from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.commands import Command, DeleteRollout, FinishRollout, SetRollout
from quorate.scheduling.model.breaker import BreakerRule

VERSIONS = (("1",), ("1", "2"), ("1", "2"), ("2",), ("2", "3"))


def versions(chance: Random) -> dict[str, tuple[str, ...]]:
    """Of the handlers of a peer."""
    return {"h": chance.choice(VERSIONS)} if chance.random() < 0.5 else {}


def rollout_command(chance: Random, machine: StateMachine) -> Command:
    name = chance.choice(("h", "h", "trial", *machine.rollouts))
    if machine.rollouts and chance.random() < 0.5:
        settled = FinishRollout(name, chance.choice(("promoted", "rolled_back")), "as I say", "ann")
        return chance.choice((settled, DeleteRollout(name)))
    old, new = chance.choice((("1", "2"), ("1", "2"), ("2", "3"), ("2", "2")))
    return SetRollout(
        name,
        "handler" if name == "h" else chance.choice(("flag", "strategy", "policy")),
        old,
        new,
        chance.choice((0, 500, 5_000, 10_000)),
        chance.choice(((), (), ("tenant",))),
        chance.choice(((), (), ("a", "b"))),
        chance.choice((None, BreakerRule(failures=2, percent=30, window_ms=2_000))),
    )
