"""Generate the fault schedule of a live run from its seed.

Invariants: equal arguments give the same schedule on every host. At most one process or disk fault and one network
fault are active at a time. Targets such as "leader" are resolved at injection time.
"""

import random
from collections.abc import Collection, Iterator, Sequence

from quorate.netsim.scenario.scenario import Fault

FAMILIES: dict[str, tuple[str, ...]] = {
    "kill": ("kill",),
    "freeze": ("freeze",),
    "partition": ("partition", "one_way", "partial"),
    "slow": ("slow_link", "bandwidth_limit"),
    "drop": ("drop",),
    "disk": ("disk_full", "wipe", "corrupt_wal"),
}
"""The fault kinds selected by each `--faults` value. Kinds that the simulator also has use the same name."""
NETWORK_FAMILIES = ("partition", "slow", "drop")

DURATIONS_S = {
    "kill": (0.1, 2.5),
    "partition": (0.5, 6.0),
    "one_way": (0.5, 5.0),
    "partial": (1.0, 6.0),
    "slow_link": (1.0, 4.0),
    "bandwidth_limit": (1.0, 4.0),
    "drop": (0.0, 0.0),
    "disk_full": (3.0, 3.0),
    "wipe": (2.0, 2.0),
    "corrupt_wal": (3.0, 3.0),
}
FREEZE_DURATIONS_S = ((0.75, 1.5), (2.0, 4.0), (4.0, 8.0))
"""The longest freezes can exceed the 5 s session TTL, so the peer resumes with stale leases."""
FAULT_GAP_S = (0.3, 2.0)
"""The minimum and maximum number of seconds between two consecutive faults in a generated sequence."""
FREQUENT_KINDS = frozenset(("kill", "freeze"))
"""Fault kinds that are scheduled twice as often as the others."""
FIRST_AT_S = 1.0
END_MARGIN_S = 0.5


def kinds_of(families: Collection[str]) -> list[str]:
    return [kind for family, kinds in FAMILIES.items() if family in families for kind in kinds]


def plan(seed: int, peers: Sequence[str], seconds: float, families: Sequence[str]) -> list[list[Fault]]:
    """Generate the sequence of process and disk faults and the sequence of network faults, which run concurrently."""
    network = set(families) & set(NETWORK_FAMILIES)
    return [
        list(_plan_sequence(random.Random(f"live {name} {seed}"), peers, seconds, kinds_of(selected)))
        for name, selected in (("peers", set(families) - network), ("links", network))
    ]


def _plan_sequence(rng: random.Random, peers: Sequence[str], seconds: float, kinds: list[str]) -> Iterator[Fault]:
    remaining_kinds: list[str] = []
    at = FIRST_AT_S
    while kinds:
        at += rng.uniform(*FAULT_GAP_S)
        if not remaining_kinds:  # Use every kind before repeating any, so that short runs have good coverage.
            remaining_kinds = [*kinds, *(kind for kind in kinds if kind in FREQUENT_KINDS)]
            rng.shuffle(remaining_kinds)
        fault = _generate(rng, remaining_kinds.pop(), peers, round(at, 3))
        at += fault.for_s or 0.0
        if at > seconds - END_MARGIN_S:
            return
        yield fault


def _generate(rng: random.Random, kind: str, peers: Sequence[str], at: float) -> Fault:
    shuffled = tuple(rng.sample(peers, len(peers)))
    on: tuple[str, ...] = rng.choice([("leader",), shuffled[:1]])
    to: tuple[str, ...] = ("others",) if kind in kinds_of(NETWORK_FAMILIES) else ()
    amount: float | str | None = None
    match kind:
        case "kill":
            on = rng.choice([("leader",), ("leader",), shuffled[:1], shuffled[: len(peers) // 2 + 1], tuple(peers)])
        case "partition":
            amount = rng.choice(["hold", "hold", "reset"])
        case "one_way":
            on, to = rng.choice([(on, to), (to, on)])
        case "partial":
            on = shuffled[:1]
            to = shuffled[1:2]
        case "slow_link":
            amount = round(rng.uniform(0.02, 0.4), 3)
        case "bandwidth_limit":
            amount = rng.choice([2_000.0, 8_000.0, 32_000.0])
        case "disk_full" | "corrupt_wal":
            amount = float(rng.randrange(1 << 30))  # Selects the remaining disk space or the corrupted byte.
    for_s = rng.uniform(*(rng.choice(FREEZE_DURATIONS_S) if kind == "freeze" else DURATIONS_S[kind]))
    return Fault(at=at, do=kind, on=on, to=to, for_s=round(for_s, 3), amount=amount)
