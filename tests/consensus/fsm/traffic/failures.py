"""Generates random failures, recovery decisions, snoozes and breaker settings."""

from random import Random

from quorate.consensus.protocol.commands import Limits, PlannedRecovery, ResetBreaker, SetError, SnoozeAttempt
from quorate.scheduling.model.breaker import BreakerRule
from quorate.scheduling.model.declaration import Declaration, Signature
from quorate.scheduling.model.options import HandlerCall, PrecomputedRecovery
from quorate.scheduling.model.task import TaskError
from quorate.scheduling.policy.recovery import PRECOMPUTED_ACTIONS

QUICK = BreakerRule(failures=2, percent=50, window_ms=1_000, open_ms=300, probes=1)


def failed(rng: Random) -> SetError | SnoozeAttempt:
    """Return a random unsuccessful attempt outcome."""
    if rng.random() < 0.2:
        return SnoozeAttempt(rng.choice((0, 300)), "not yet")
    planned = PlannedRecovery(
        failure=rng.choice(("handler_error", "timeout", "resources")),
        action=rng.choice(("retry", "retry", "fail", "hold", "failure_handler")),
        strategy=rng.choice(("built-in", "own")),
        delay_ms=rng.choice((0, 200)),
        counts=rng.random() < 0.9,
    )
    error = TaskError("Broken", "it broke", rng.choice(("", "7")))
    return SetError(error, rng.choice((None, 100)), rng.choice((None, planned)))


def on_failure(rng: Random) -> HandlerCall | None:
    return HandlerCall(rng.choice("hg"), b'{"failed":true}') if rng.random() < 0.5 else None


def precomputed_recovery(rng: Random) -> tuple[PrecomputedRecovery, ...]:
    failures = rng.sample(list(PRECOMPUTED_ACTIONS), rng.randrange(len(PRECOMPUTED_ACTIONS)))
    return tuple(
        [
            PrecomputedRecovery(failure, rng.choice(("", *PRECOMPUTED_ACTIONS[failure])), "own", rng.choice((0, 200)))
            for failure in failures
        ]
    )


def limits(rng: Random) -> Limits:
    return Limits(
        poison_limit=rng.choice((1, 2, 5)),
        handler_breaker=rng.choice((None, QUICK)),
        peer_breaker=rng.choice((None, QUICK)),
    )


def declared(rng: Random) -> tuple[Declaration, ...]:
    """Return random handler declarations, which may differ between peers."""
    signature = Signature(("a",), ("a", "b"), ("a",))
    return rng.choice(((), (Declaration("h", signature, breaker=rng.choice((None, QUICK))), Declaration("g"))))


def reset(rng: Random) -> ResetBreaker:
    return ResetBreaker(rng.choice(("handler", "peer")), rng.choice(("h", "g", "a", "unknown")))
