"""Generate random operations on locks, barriers, votes and other coordination primitives."""

from collections.abc import Callable, Iterator

from msgspec.structs import replace

from quorate.netsim.scenario.operations import (
    BarrierParams,
    CounterParams,
    LockParams,
    VoteParams,
)
from quorate.netsim.scenario.scenario import Conditions, Operation
from quorate.netsim.world.clock import SeededEntropy
from quorate.scheduling.policy.votes import Choice, VoteRule

Time = float
OperationGenerator = Callable[[SeededEntropy, Time, int, Conditions], Iterator[Operation]]
"""A function that yields random client operations for a scenario.

It takes a random number generator, the start time, the number of times it was called before, and the scenario's
`Conditions`.
"""

CLOCK_RATES = (0.98, 1.02)
"""Range of client clock speeds.

Even combined with peer clock drift, it stays within the drift that leases tolerate.
"""
TTLS_S = (1.0, 3.0)
FREEZE_S = (0.2, 6.0)
"""Range of client freeze durations. Most freezes outlast the session TTL."""


def _locks(rng: SeededEntropy, at: Time, _count: int, _conditions: Conditions) -> Iterator[Operation]:
    params = LockParams(
        clock_rate=round(rng.between(*CLOCK_RATES), 4),
        ttl_s=round(rng.between(*TTLS_S), 1),
        freeze_s=round(rng.between(*FREEZE_S), 2) if rng.with_probability(0.25) else 0.0,
        crashes=rng.with_probability(0.12),
        priority=5 * rng.below(2) if rng.with_probability(0.4) else 0,
        wait_s=round(rng.between(0.0, 1.0), 2) if rng.with_probability(0.15) else 600.0,
        for_s=round(rng.between(0.02, 0.3), 3),
        times=1 + rng.below(3),
    )
    kind, name = rng.below(12), f"l{rng.below(3)}"
    if kind < 6:
        also = tuple(f"l{n}" for n in range(3) if n > int(name[1:]) and rng.with_probability(0.3))
        params = replace(
            params,
            also=also,
            shared=not also and rng.with_probability(0.3),
            delay_s=0.5 if rng.with_probability(0.2) else 0.0,
        )
    elif kind < 8:
        params, name = replace(params, kind="semaphore", permits=1 + rng.below(3)), "places"
    elif kind < 10:
        params, name = replace(params, kind="election", for_s=3 * params.for_s), "office"
    elif kind == 10:
        max_hold_s = round(rng.between(0.2, 1.0), 2)
        params, name = (
            replace(params, kind="ring", max_hold_s=max_hold_s, for_s=3 * params.for_s, priority=rng.below(3)),
            "round",
        )
    else:
        params, name = replace(params, kind="membership", for_s=5 * params.for_s), "crew"
    if round(params.for_s * 1000) % 8 == 0:  # Some of these holders are too slow to confirm the revocation.
        params = replace(params, is_revoked=True, for_s=4 * params.ttl_s if params.times == 1 else params.for_s)
    yield Operation(at=at, do="acquire", key=name, params=params)


def _barriers(rng: SeededEntropy, at: Time, count: int, _conditions: Conditions) -> Iterator[Operation]:
    parties, rounds = 2 + rng.below(3), 1 + rng.below(3)
    timeout_s, breaks = round(rng.between(1.0, 8.0), 1), rng.with_probability(0.5)
    missing, late_s = rng.with_probability(0.15), rng.between(0.0, 4.0) if rng.with_probability(0.4) else 0.0
    for n in range(parties - missing):
        params = BarrierParams(
            party=f"p{n}",
            parties=parties,
            rounds=rounds,
            timeout_s=timeout_s,
            on_death="break" if breaks else "shrink",
            clock_rate=round(rng.between(*CLOCK_RATES), 4),
            ttl_s=round(rng.between(*TTLS_S), 1),
            freeze_s=round(rng.between(*FREEZE_S), 2) if rng.with_probability(0.1) else 0.0,
            crashes=rng.with_probability(0.1),
        )
        yield Operation(
            at=round(at + rng.random() * 0.6 + (0.0 if n else late_s), 4),
            do="arrive",
            key=f"barrier{count}",
            params=params,
        )


def _counters(rng: SeededEntropy, at: Time, _count: int, _conditions: Conditions) -> Iterator[Operation]:
    yield Operation(
        at=at, do="increment", key=f"c{rng.below(2)}", params=CounterParams(twice=rng.with_probability(0.4))
    )


def _double_barriers(rng: SeededEntropy, at: Time, count: int, _conditions: Conditions) -> Iterator[Operation]:
    parties, on_death = 2 + rng.below(3), "break" if rng.with_probability(0.5) else "shrink"
    for n in range(parties):
        params = BarrierParams(
            party=f"p{n}",
            parties=parties,
            rounds=1 + count % 2,
            timeout_s=6.0,
            on_death="break" if on_death == "break" else "shrink",
            inside_s=round(rng.between(0.01, 1.5), 2),
            clock_rate=round(rng.between(*CLOCK_RATES), 4),
            crashes=rng.with_probability(0.05),
            freeze_s=round(rng.between(*FREEZE_S), 2) if rng.with_probability(0.1) else 0.0,
        )
        yield Operation(at=round(at + rng.random() * 0.6, 4), do="arrive", key=f"doors{count}", params=params)


RULES: tuple[VoteRule, ...] = ("majority", "weighted", "unanimous")
VOTES: tuple[Choice, ...] = ("yes", "yes", "no", "yes", "abstain")


def _votes(rng: SeededEntropy, at: Time, count: int, _conditions: Conditions) -> Iterator[Operation]:
    params = VoteParams(
        voters=2 + rng.below(4),
        rule=RULES[rng.below(len(RULES))],
        veto=rng.with_probability(0.3),
        timeout_s=round(rng.between(0.5, 4.0), 1),
    )
    for n in range(params.voters):
        ballot = replace(params, voter=n, choice=VOTES[rng.below(len(VOTES))], crashes=rng.with_probability(0.1))
        yield Operation(at=round(at + rng.random(), 4), do="vote", key=f"vote{count}", params=ballot)


def _rings(rng: SeededEntropy, at: Time, _count: int, _conditions: Conditions) -> Iterator[Operation]:
    params = LockParams(
        kind="ring",
        priority=rng.below(4),
        max_hold_s=round(rng.between(0.3, 1.0), 2),
        for_s=round(rng.between(0.2, 0.6), 2),
        crashes=rng.with_probability(0.1),
        times=1 + rng.below(3),
    )
    yield Operation(at=at, do="acquire", key="round", params=params)


COORDINATION_GENERATORS: dict[str, OperationGenerator] = {
    "locks": _locks,
    "barriers": _barriers,
    "counters": _counters,
    "double_barriers": _double_barriers,
    "votes": _votes,
    "rings": _rings,
}
