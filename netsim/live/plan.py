"""Generate the fault schedule of a live run from its seed.

Invariants: equal arguments give the same schedule on every host. At most one process or disk fault and one network
fault are active at a time. Targets such as "leader" are resolved at injection time.
"""

import itertools
import random
from collections.abc import Callable, Iterator, Sequence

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
SHARD_OUTAGES = {"kill": "kill_shard", "freeze": "freeze_shard"}
"""The additional fault kind that a `--faults` value selects in a sharded cluster."""
NETWORK_FAMILIES = ("partition", "slow", "drop")

FAULT_DESCRIPTIONS: dict[str, str] = {
    "kill": "kill -9 one peer, a majority or all peers, and restart them after a delay",
    "freeze": "pause a peer with SIGSTOP, sometimes for longer than the session TTL",
    "kill_shard": "kill -9 all peers of one shard while the other shards have no fault",
    "freeze_shard": "pause all peers of one shard while the other shards have no fault",
    "partition": "isolate one peer by blocking its traffic or resetting its connections",
    "one_way": "block one peer's traffic in one direction",
    "partial": "disconnect two peers from each other, but not from the rest",
    "slow_link": "add latency to all links of one peer",
    "bandwidth_limit": "limit the bandwidth of all links of one peer",
    "drop": "reset all connections of one peer once",
    "disk_full": "simulate a full disk with RLIMIT_FSIZE, and restart the peer when it exits",
    "wipe": "delete the data directory of one peer while all others are healthy",
    "corrupt_wal": "corrupt one WAL byte, check that the peer fails to start, and restore the byte",
}

FAULT_GAP_S = (0.3, 2.0)
"""The minimum and maximum number of seconds between two consecutive faults in a generated sequence."""
FREQUENT_KINDS = frozenset(("kill", "freeze"))
"""Fault kinds that are scheduled twice as often as the others."""
FIRST_AT_S = 1.0
END_MARGIN_S = 0.5


class FaultSkipped(Exception):
    """A scheduled fault could not be injected. The message gives the reason."""


def plan(seed: int, peers: Sequence[str], seconds: float, families: Sequence[str]) -> tuple[Fault, ...]:
    """Generate the faults of a run in time order."""
    network_families = [family for family in families if family in NETWORK_FAMILIES]
    peer_families = [family for family in families if family not in NETWORK_FAMILIES]
    sequences = [
        _plan_sequence(seed, name, peers, seconds, selected)
        for name, selected in (("peers", peer_families), ("links", network_families))
    ]
    return tuple(sorted(itertools.chain(*sequences), key=lambda fault: fault.at))


def _plan_sequence(
    seed: int, name: str, peers: Sequence[str], seconds: float, families: Sequence[str]
) -> Iterator[Fault]:
    rng = random.Random(f"live {name} {seed}")
    kinds = [kind for family in FAMILIES if family in families for kind in FAMILIES[family]]
    remaining_kinds: list[str] = []
    at = FIRST_AT_S
    while kinds:
        at += rng.uniform(*FAULT_GAP_S)
        if not remaining_kinds:  # Use every kind before repeating any, so that short runs have good coverage.
            remaining_kinds = [*kinds, *(kind for kind in kinds if kind in FREQUENT_KINDS)]
            rng.shuffle(remaining_kinds)
        fault = _GENERATORS[remaining_kinds.pop()](rng, tuple(peers), round(at, 3))
        if fault.at + (fault.for_s or 0.0) > seconds - END_MARGIN_S:
            return
        yield fault
        at += fault.for_s or 0.0


FaultGenerator = Callable[[random.Random, tuple[str, ...], float], Fault]


def _kill(rng: random.Random, peers: tuple[str, ...], at: float) -> Fault:
    majority = len(peers) // 2 + 1
    on = rng.choice(
        [("leader",), ("leader",), _sample_peers(rng, peers, 1), _sample_peers(rng, peers, majority), ("all",)]
    )
    return Fault(at=at, do="kill", on=on, for_s=_seconds(rng, 0.1, 2.5))


def _freeze(rng: random.Random, peers: tuple[str, ...], at: float) -> Fault:
    on = rng.choice([("leader",), _sample_peers(rng, peers, 1)])
    # The longest freezes can exceed the 5 s session TTL, so the peer resumes with stale leases.
    longest_s = rng.choice([1.5, 4.0, 8.0])
    return Fault(at=at, do="freeze", on=on, for_s=_seconds(rng, longest_s / 2, longest_s))


def _partition(rng: random.Random, peers: tuple[str, ...], at: float) -> Fault:
    on = rng.choice([("leader",), _sample_peers(rng, peers, 1)])
    mode = rng.choice(["hold", "hold", "reset"])
    return Fault(at=at, do="partition", on=on, to=("others",), for_s=_seconds(rng, 0.5, 6.0), amount=mode)


def _one_way(rng: random.Random, peers: tuple[str, ...], at: float) -> Fault:
    on = rng.choice([("leader",), _sample_peers(rng, peers, 1)])
    directions: list[tuple[tuple[str, ...], tuple[str, ...]]] = [(on, ("others",)), (("others",), on)]
    source, target = rng.choice(directions)
    return Fault(at=at, do="one_way", on=source, to=target, for_s=_seconds(rng, 0.5, 5.0))


def _partial(rng: random.Random, peers: tuple[str, ...], at: float) -> Fault:
    first, second = rng.sample(peers, 2)
    return Fault(at=at, do="partial", on=(first,), to=(second,), for_s=_seconds(rng, 1.0, 6.0), amount="hold")


def _slow_link(rng: random.Random, peers: tuple[str, ...], at: float) -> Fault:
    on = rng.choice([("leader",), _sample_peers(rng, peers, 1)])
    delay_s = _seconds(rng, 0.02, 0.4)
    return Fault(at=at, do="slow_link", on=on, to=("others",), for_s=_seconds(rng, 1.0, 4.0), amount=delay_s)


def _limit_bandwidth(rng: random.Random, peers: tuple[str, ...], at: float) -> Fault:
    bytes_per_s = float(rng.choice([2_000, 8_000, 32_000]))
    on = _sample_peers(rng, peers, 1)
    return Fault(at=at, do="bandwidth_limit", on=on, to=("others",), for_s=_seconds(rng, 1.0, 4.0), amount=bytes_per_s)


def _drop(rng: random.Random, peers: tuple[str, ...], at: float) -> Fault:
    return Fault(at=at, do="drop", on=rng.choice([("leader",), _sample_peers(rng, peers, 1)]), to=("others",))


def _disk_fault(kind: str, for_s: float) -> FaultGenerator:
    def generate(rng: random.Random, peers: tuple[str, ...], at: float) -> Fault:
        amount = float(rng.randrange(1 << 30))  # Selects the corrupted byte or the remaining disk space.
        return Fault(at=at, do=kind, on=_sample_peers(rng, peers, 1), for_s=for_s, amount=amount)

    return generate


def _sample_peers(rng: random.Random, peers: tuple[str, ...], count: int) -> tuple[str, ...]:
    return tuple(sorted(rng.sample(peers, count)))


def _seconds(rng: random.Random, low: float, high: float) -> float:
    return round(rng.uniform(low, high), 3)


_GENERATORS: dict[str, FaultGenerator] = {
    "kill": _kill,
    "freeze": _freeze,
    "partition": _partition,
    "one_way": _one_way,
    "partial": _partial,
    "slow_link": _slow_link,
    "bandwidth_limit": _limit_bandwidth,
    "drop": _drop,
    "disk_full": _disk_fault("disk_full", 3.0),
    "wipe": _disk_fault("wipe", 2.0),
    "corrupt_wal": _disk_fault("corrupt_wal", 3.0),
}
