"""Random failures for a machine: decisions of strategies, snoozes, failure handlers, breakers."""

from random import Random

from quorate.consensus.protocol.commands import Limits, PlannedRecovery, ResetBreaker, SetError, SnoozeAttempt
from quorate.scheduling.model.breaker import BreakerRule
from quorate.scheduling.model.declaration import Declaration, Signature
from quorate.scheduling.model.options import HandlerCall, PrecomputedRecovery
from quorate.scheduling.model.task import TaskError
from quorate.scheduling.policy.recovery import PRECOMPUTED_ACTIONS

QUICK = BreakerRule(failures=2, percent=50, window_ms=1_000, open_ms=300, probes=1)


def failed(chance: Random) -> SetError | SnoozeAttempt:
    """The end of an attempt that did not succeed."""
    if chance.random() < 0.2:
        return SnoozeAttempt(chance.choice((0, 300)), "not yet")
    planned = PlannedRecovery(
        failure=chance.choice(("handler_error", "timeout", "resources")),
        action=chance.choice(("retry", "retry", "fail", "hold", "failure_handler")),
        strategy=chance.choice(("built-in", "own")),
        delay_ms=chance.choice((0, 200)),
        counts=chance.random() < 0.9,
    )
    error = TaskError("Broken", "it broke", chance.choice(("", "7")))
    return SetError(error, chance.choice((None, 100)), chance.choice((None, planned)))


def on_failure(chance: Random) -> HandlerCall | None:
    return HandlerCall(chance.choice("hg"), b'{"failed":true}') if chance.random() < 0.5 else None


def precomputed_recovery(chance: Random) -> tuple[PrecomputedRecovery, ...]:
    """What strategies may have decided beforehand."""
    failures = chance.sample(list(PRECOMPUTED_ACTIONS), chance.randrange(len(PRECOMPUTED_ACTIONS)))
    return tuple(
        [
            PrecomputedRecovery(one, chance.choice(("", *PRECOMPUTED_ACTIONS[one])), "own", chance.choice((0, 200)))
            for one in failures
        ]
    )


def limits(chance: Random) -> Limits:
    return Limits(
        poison_limit=chance.choice((1, 2, 5)),
        handler_breaker=chance.choice((None, QUICK)),
        peer_breaker=chance.choice((None, QUICK)),
    )


def declared(chance: Random) -> tuple[Declaration, ...]:
    """Two peers may say different things of one handler."""
    signature = Signature(("a",), ("a", "b"), ("a",))
    return chance.choice(((), (Declaration("h", signature, breaker=chance.choice((None, QUICK))), Declaration("g"))))


def reset(chance: Random) -> ResetBreaker:
    return ResetBreaker(chance.choice(("handler", "peer")), chance.choice(("h", "g", "a", "nobody")))
