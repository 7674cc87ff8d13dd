"""The actions of operators on circuit breakers and rollouts."""

from typing import Any

from msgspec.structs import replace

from quorate.consensus.protocol import commands as c
from tests.consensus.fsm.fuzzer import peers
from tests.consensus.fsm.fuzzer.cluster import BREAKERS, ROLLOUTS, VERSIONS, new_breaker_rule
from tests.consensus.fsm.fuzzer.fuzzer import Fuzzer, action


@action(BREAKERS, 3)
def set_breakers(fuzzer: Fuzzer) -> None:
    rng, limits = fuzzer.rng, fuzzer.machine.limits
    if rng.random() < 0.15:
        fuzzer.propose(c.ResetBreaker(*rng.choice((("handler", "job"), ("handler", "flow"), ("peer", "a")))))
    elif rng.random() < 0.1 or not (limits.handler_breaker or limits.peer_breaker):
        names = ("handler_breaker", "peer_breaker")
        rules = {name: new_breaker_rule(fuzzer) if fuzzer.maybe(name, 0.9, 1.5) else None for name in names}
        fuzzer.propose(c.SetLimits(replace(limits, **rules)))


@action(ROLLOUTS, 5)
def roll_out(fuzzer: Fuzzer) -> None:
    rng, name = fuzzer.rng, fuzzer.rng.choice(("job", "job", "flow", "flow", "trial", "test"))
    known = fuzzer.machine.rollouts.get(name)
    match rng.choice("ssfdccc") if known or rng.random() < 0.1 else "s":
        case "s":
            is_handler = name in peers.HANDLERS and rng.random() < 0.9
            kind: Any = "handler" if is_handler else rng.choice(("flag", "strategy", "strategy", "policy"))
            old, new = rng.choice((("1", "2"),) * 7 + (("2", "3"), ("2", "2")))
            scope = ("tenant",) * (rng.random() < 0.15), ("a",) * (rng.random() < 0.2)
            rule = new_breaker_rule(fuzzer) if rng.random() < 0.7 else None
            fuzzer.propose(c.SetRollout(name, kind, old, new, rng.choice((0, 5_000, 5_000, 10_000)), *scope, rule))
        case "f":
            fuzzer.propose(c.FinishRollout(name, rng.choice(("promoted", "rolled_back")), "", "ann"))
        case "d":
            fuzzer.propose(c.DeleteRollout(name))
        case _:
            peers.claim(fuzzer)
            fuzzer.entry.commands[:] = [
                replace(each, versions={task: rng.choice(VERSIONS) for task, _ in each.tasks})
                if isinstance(each, c.Claim)
                else each
                for each in fuzzer.entry.commands
            ]
