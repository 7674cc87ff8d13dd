"""What programs outside the cluster do with locks, barriers, votes and the like, drawn from seeds."""

from collections.abc import Callable, Iterator

from msgspec.structs import replace

from quorate.netsim.scenario.operations import (
    BarrierParams,
    CounterParams,
    LatchParams,
    LockParams,
    RateLimitParams,
    VoteParams,
)
from quorate.netsim.scenario.scenario import Conditions, Operation
from quorate.netsim.world.clock import SeededEntropy
from quorate.scheduling.policy.votes import Choice, VoteRule

Time = float
OperationGenerator = Callable[[SeededEntropy, Time, int, Conditions], Iterator[Operation]]
"""(stream, moment, how many before it, conditions) -> what is asked from that moment on."""

CLOCK_RATES = (0.98, 1.02)
"""Rates, beside those of peers within the bound of promise 4."""
TTLS_S = (1.0, 3.0)
FREEZE_S = (0.2, 6.0)
"""Some for less than their session lasts, most for more."""


def _locks(dice: SeededEntropy, at: Time, _count: int, _conditions: Conditions) -> Iterator[Operation]:
    ask = LockParams(
        clock=round(dice.between(*CLOCK_RATES), 4),
        ttl_s=round(dice.between(*TTLS_S), 1),
        stands_still_s=round(dice.between(*FREEZE_S), 2) if dice.with_probability(0.25) else 0.0,
        dies=dice.with_probability(0.12),
        priority=5 * dice.below(2) if dice.with_probability(0.4) else 0,
        wait_s=round(dice.between(0.0, 1.0), 2) if dice.with_probability(0.15) else 600.0,
        for_s=round(dice.between(0.02, 0.3), 3),
        times=1 + dice.below(3),
    )
    kind, name = dice.below(12), f"l{dice.below(3)}"
    if kind < 6:
        also = tuple(f"l{n}" for n in range(3) if n > int(name[1:]) and dice.with_probability(0.3))
        ask = replace(
            ask,
            also=also,
            shared=not also and dice.with_probability(0.3),
            delay_s=0.5 if dice.with_probability(0.2) else 0.0,
        )
    elif kind < 8:
        ask, name = replace(ask, kind="semaphore", permits=1 + dice.below(3)), "places"
    elif kind < 10:
        ask, name = replace(ask, kind="election", for_s=3 * ask.for_s), "office"
    elif kind == 10:
        turn_s = round(dice.between(0.2, 1.0), 2)
        ask, name = replace(ask, kind="ring", turn_s=turn_s, for_s=3 * ask.for_s, priority=dice.below(3)), "round"
    else:
        ask, name = replace(ask, kind="membership", for_s=5 * ask.for_s), "crew"
    yield Operation(at=at, do="hold", key=name, ask=ask)


def _barriers(dice: SeededEntropy, at: Time, count: int, _conditions: Conditions) -> Iterator[Operation]:
    parties, rounds = 2 + dice.below(3), 1 + dice.below(3)
    patience_s, breaks = round(dice.between(1.0, 8.0), 1), dice.with_probability(0.5)
    missing, late_s = dice.with_probability(0.15), dice.between(0.0, 4.0) if dice.with_probability(0.4) else 0.0
    for n in range(parties - missing):
        ask = BarrierParams(
            party=f"p{n}",
            parties=parties,
            rounds=rounds,
            patience_s=patience_s,
            on_death="break" if breaks else "shrink",
            clock=round(dice.between(*CLOCK_RATES), 4),
            ttl_s=round(dice.between(*TTLS_S), 1),
            stands_still_s=round(dice.between(*FREEZE_S), 2) if dice.with_probability(0.1) else 0.0,
            dies=dice.with_probability(0.1),
        )
        yield Operation(
            at=round(at + dice.random() * 0.6 + (0.0 if n else late_s), 4), do="arrive", key=f"barrier{count}", ask=ask
        )


def _counters(dice: SeededEntropy, at: Time, _count: int, _conditions: Conditions) -> Iterator[Operation]:
    yield Operation(at=at, do="count", key=f"c{dice.below(2)}", ask=CounterParams(twice=dice.with_probability(0.4)))


def _double_barriers(dice: SeededEntropy, at: Time, count: int, _conditions: Conditions) -> Iterator[Operation]:
    """Barriers with a way in and a way out."""
    parties, on_death = 2 + dice.below(3), "break" if dice.with_probability(0.5) else "shrink"
    for n in range(parties):
        ask = BarrierParams(
            party=f"p{n}",
            parties=parties,
            rounds=1 + count % 2,
            patience_s=6.0,
            on_death="break" if on_death == "break" else "shrink",
            inside_s=round(dice.between(0.01, 1.5), 2),
            clock=round(dice.between(*CLOCK_RATES), 4),
            dies=dice.with_probability(0.05),
            stands_still_s=round(dice.between(*FREEZE_S), 2) if dice.with_probability(0.1) else 0.0,
        )
        yield Operation(at=round(at + dice.random() * 0.6, 4), do="arrive", key=f"doors{count}", ask=ask)


def _latches(dice: SeededEntropy, at: Time, count: int, _conditions: Conditions) -> Iterator[Operation]:
    parties = 1 + dice.below(4)
    for n in range(parties - dice.with_probability(0.1)):
        ask = LatchParams(party=f"p{n}", parties=parties)
        yield Operation(at=round(at + dice.random(), 4), do="count_down", key=f"latch{count}", ask=ask)
    for _ in range(1 + dice.below(2)):
        ask = LatchParams(parties=parties)
        yield Operation(at=round(at + dice.random() * 2.0, 4), do="count_down", key=f"latch{count}", ask=ask)


RULES: tuple[VoteRule, ...] = ("majority", "weighted", "unanimous")
VOTES: tuple[Choice, ...] = ("yes", "yes", "no", "yes", "abstain")


def _votes(dice: SeededEntropy, at: Time, count: int, _conditions: Conditions) -> Iterator[Operation]:
    ask = VoteParams(
        voters=2 + dice.below(4),
        rule=RULES[dice.below(len(RULES))],
        veto=dice.with_probability(0.3),
        patience_s=round(dice.between(0.5, 4.0), 1),
    )
    for n in range(ask.voters):
        one = replace(ask, voter=n, choice=VOTES[dice.below(len(VOTES))], dies=dice.with_probability(0.1))
        yield Operation(at=round(at + dice.random(), 4), do="ballot", key=f"vote{count}", ask=one)


def _rate_limits(dice: SeededEntropy, at: Time, _count: int, _conditions: Conditions) -> Iterator[Operation]:
    ask = RateLimitParams(times=1 + dice.below(6))
    yield Operation(at=at, do="pace", key="gateway", ask=ask)


def _rings(dice: SeededEntropy, at: Time, _count: int, _conditions: Conditions) -> Iterator[Operation]:
    ask = LockParams(
        kind="ring",
        priority=dice.below(4),
        turn_s=round(dice.between(0.3, 1.0), 2),
        for_s=round(dice.between(0.2, 0.6), 2),
        dies=dice.with_probability(0.1),
        times=1 + dice.below(3),
    )
    yield Operation(at=at, do="hold", key="round", ask=ask)


COORDINATION_GENERATORS: dict[str, OperationGenerator] = {
    "locks": _locks,
    "barriers": _barriers,
    "counters": _counters,
    "doors": _double_barriers,
    "latches": _latches,
    "votes": _votes,
    "paces": _rate_limits,
    "rings": _rings,
}
"""By kind."""
