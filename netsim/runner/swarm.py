"""Generate scenarios from seeds by swarm testing (Groce et al., ISSTA 2012).

Each seed uses its own subset of fault kinds and its own weights, rates and limits. Omitting some faults lets the
remaining ones drive the cluster into deeper states.

Invariant: the same seed and profile always produce the same self-contained scenario.
"""

from collections.abc import Callable
from typing import NamedTuple

from msgspec.structs import replace

from quorate.consensus.protocol.levels import NEWEST
from quorate.netsim.runner.aimed import generate_aimed_scenario
from quorate.netsim.runner.profiles import Profile, combine_profiles, pick_parents
from quorate.netsim.scenario.scenario import Fault, Load, Operation, Scenario, peer_names
from quorate.netsim.scenario.streams import FAILPOINT_ORDER, PROFILE_STREAMS
from quorate.netsim.workload.dags import random_flow
from quorate.netsim.workload.generators import add_task_options, generate_controls
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.failpoints import ISLAND_FAILPOINTS
from quorate.netsim.world.faults.registry import FAULT_KINDS

FIRST_FAULT_S = 1.5
"""Faults start after this time, by which a leader has usually been elected."""
FIRST_OPERATION_S = 0.2
OMIT_PROBABILITY = 0.35
"""Probability that a given fault kind is left out of a generated scenario."""

MIX = (
    ("submit", 0.40),
    ("get", 0.22),
    ("read", 0.18),
    ("list", 0.05),
    ("twin", 0.06),
    ("cancel", 0.06),
    ("retry", 0.03),
)
"""The default fraction of the workload for each operation type. `twin` sends one submission to two peers at once."""
READS = frozenset({"get", "read", "list"})
WAIT_PROBABILITY = 0.15
"""Probability that a client waits for a submitted task."""
MAX_WAIT_DELAY_S = 1.5
"""Maximum number of seconds after submitting a task at which a simulated client starts waiting for its result."""
MAX_SUBSCRIBERS = 3
RECENT_KEYS = 30
"""Operations on existing tasks choose among this many recent submissions."""

Amount = float | str | None


class FaultRanges(NamedTuple):
    """The ranges from which the duration, amount and targets of one fault kind are generated."""

    for_s: tuple[float, float] | None
    amount: Callable[[SeededEntropy], Amount] = lambda _rng: None
    has_other_side: bool = False
    multi_target: bool = False
    """Whether the fault may target several peers."""
    is_cluster_wide: bool = False


_POINTS = [point for point in FAILPOINT_ORDER if point not in (*ISLAND_FAILPOINTS, "lease.expire")]
"""The failpoints that most workloads reach."""
_JUMPS_S = (3.0, -3.0, 8.0, -8.0, 3_600.0, -3_600.0, 172_800.0, -172_800.0, 31_536_000.0, -1_749_000_000.0)
"""Jumps around the tolerance, jumps that are followed within a run, two days, a year ahead, and back to 1970."""
FAULT_RANGES: dict[str, FaultRanges] = {
    "partition": FaultRanges((0.3, 3.0), multi_target=True),
    "partial": FaultRanges((0.3, 3.0), has_other_side=True),
    "one_way": FaultRanges((0.3, 3.0), has_other_side=True),
    "drop": FaultRanges(None, has_other_side=True),
    "half_open": FaultRanges((0.2, 2.0), has_other_side=True),
    "stall": FaultRanges((0.05, 1.5), has_other_side=True),
    "slow_link": FaultRanges((0.3, 3.0), lambda rng: round(rng.between(0.02, 0.3), 3), has_other_side=True),
    "stale_frames": FaultRanges(None, lambda rng: round(rng.between(0.05, 0.8), 3), has_other_side=True),
    "freeze": FaultRanges((0.1, 6.0)),
    "starve": FaultRanges((1.0, 9.0), lambda rng: round(rng.between(0.05, 0.4), 3)),
    "kill": FaultRanges((0.0, 2.0)),
    "kill_at": FaultRanges((0.5, 5.0), lambda rng: rng.choice(_POINTS)),
    "power": FaultRanges((0.0, 2.0)),
    "power_at": FaultRanges((0.5, 5.0), lambda rng: rng.choice(_POINTS)),
    "torn_write": FaultRanges((0.0, 2.0)),
    "kill_all": FaultRanges((0.1, 2.0), is_cluster_wide=True),
    "power_all": FaultRanges((0.1, 2.0), is_cluster_wide=True),
    "restart_alone": FaultRanges((0.5, 4.0)),
    "rolling_restart": FaultRanges((1.0, 4.0), lambda rng: round(rng.between(0.05, 0.8), 3), is_cluster_wide=True),
    "kill_twice": FaultRanges((0.5, 2.0), lambda rng: round(rng.between(0.01, 0.4), 3)),
    "version": FaultRanges((0.05, 1.0), lambda rng: float(NEWEST - rng.with_probability(0.35))),
    "transfer": FaultRanges(None, is_cluster_wide=True),
    "campaign": FaultRanges(None),
    "member": FaultRanges(None, lambda rng: ("voter", "voter", "nonvoter", "out")[rng.below(4)]),
    "revoke": FaultRanges(None),
    "impostor": FaultRanges(None),
    "overload": FaultRanges(None, lambda rng: float(20 + rng.below(180))),
    "wipe": FaultRanges((0.0, 1.0)),
    "revert": FaultRanges((0.1, 3.0), lambda rng: "stopped" if rng.with_probability(0.5) else "running"),
    "clone": FaultRanges((0.5, 6.0)),
    "bit_rot": FaultRanges((0.0, 1.0), lambda rng: float(1 + rng.below(8))),
    "disk_slow": FaultRanges((0.3, 3.0), lambda rng: round(rng.between(0.005, 0.3), 4)),
    "disk_hang": FaultRanges((0.5, 9.0), lambda rng: "history" if rng.with_probability(0.25) else "all"),
    "disk_error": FaultRanges((0.1, 2.0)),
    "disk_full": FaultRanges((0.3, 2.0), lambda rng: "enospc" if rng.with_probability(0.5) else "floor"),
    "clock_jump": FaultRanges((0.5, 5.0), lambda rng: round(rng.between(-3_600.0, 3_600.0), 1)),
    "clock_jump_all": FaultRanges((0.5, 9.0), lambda rng: rng.choice(_JUMPS_S), is_cluster_wide=True),
    "clock_rate": FaultRanges((0.5, 5.0), lambda rng: round(rng.between(0.99, 1.01), 4)),
}


def generate_scenario(seed: int, profile: Profile) -> Scenario:
    """Generate a random scenario from a seed, within the ranges that the profile defines."""
    rng = SeededEntropy(f"{seed} swarm {PROFILE_STREAMS.get(profile.name, profile.name)}")
    if profile.parent_count is not None:
        profile = combine_profiles(profile, pick_parents(rng, _random_int(rng, profile.parent_count)))
    peers = _random_int(rng, profile.peers)
    conditions = replace(
        profile.conditions,
        peers=peers,
        snapshot_entries=_random_int(rng, profile.snapshot_entries),
        keep_entries=_random_int(rng, profile.keep_entries),
        segment_bytes=_random_int(rng, profile.segment_bytes),
        step_delay_s=round(rng.between(*profile.step_delay_s), 5),
    )
    if conditions.raft_only:
        return generate_aimed_scenario(seed, profile, conditions, rng)
    rate = round(rng.between(*profile.rate), 1)
    return Scenario(
        name=f"{profile.name} {seed}",
        seed=seed,
        seconds=profile.seconds,
        conditions=conditions,
        load=Load(rate=rate, reads=profile.reads, option_share=profile.option_share, controls=profile.controls),
        faults=_faults(rng, profile, peer_names(peers)),
    )


def _random_int(rng: SeededEntropy, pair: tuple[int, int]) -> int:
    return pair[0] + rng.below(pair[1] - pair[0] + 1)


def _faults(rng: SeededEntropy, profile: Profile, ids: tuple[str, ...]) -> tuple[Fault, ...]:
    weights: dict[str, float] = {}
    for kind, weight in profile.faults.items():
        scaled = weight * rng.between(0.5, 1.5)
        if kind in profile.always or not rng.with_probability(OMIT_PROBABILITY):
            weights[kind] = scaled
    weights = weights or dict(profile.faults)
    interval_s = rng.between(*profile.fault_interval_s)
    at, generated = FIRST_FAULT_S, []
    while (at := at + rng.random() * 2.0 * interval_s) < profile.seconds:
        generated.append(_fault(rng, round(at, 4), _pick(rng, weights), ids, profile))
    if not generated:
        generated.append(_fault(rng, FIRST_FAULT_S, _pick(rng, weights), ids, profile))
    return tuple(generated)


def _pick(rng: SeededEntropy, weights: dict[str, float]) -> str:
    return rng.weighted_choice([(weight, name) for name, weight in weights.items()])


def _fault(rng: SeededEntropy, at: float, kind: str, ids: tuple[str, ...], profile: Profile) -> Fault:
    ranges = FAULT_RANGES[kind]
    on = () if ranges.is_cluster_wide else _pick_targets(rng, ids, ranges.multi_target)
    to: tuple[str, ...] = ()
    if ranges.has_other_side:
        others = [peer for peer in ids if peer not in on] or list(ids)
        to = (rng.choice(others),)
    for_s = round(profile.duration_factor * rng.between(*ranges.for_s), 3) if ranges.for_s is not None else None
    amount = ranges.amount(rng)
    if kind == "kill_at" and profile.failpoints:
        amount = rng.choice(profile.failpoints)
    return Fault(at=at, do=kind, on=on, to=to, for_s=for_s, amount=amount)


def _pick_targets(rng: SeededEntropy, ids: tuple[str, ...], multi_target: bool) -> tuple[str, ...]:
    """Pick the targets of a fault. One third of all faults target the current leader."""
    if rng.with_probability(0.33):
        return ("leader",)
    if multi_target and len(ids) > 3 and rng.with_probability(0.5):
        return tuple(peer for peer in ids if rng.with_probability(0.4)) or ids[:1]
    return (rng.choice(ids),)


# --- Workload


def expand_load(scenario: Scenario) -> Scenario:
    """Return a copy of the scenario that lists each operation that its random workload (`load`) would generate."""
    if scenario.load is None:
        return scenario
    load = scenario.load
    until = scenario.seconds if load.until_s is None else min(load.until_s, scenario.seconds)
    rng = SeededEntropy(f"{scenario.seed} load")
    ids = peer_names(scenario.conditions.peers)
    generated: list[Operation] = []
    keys: list[str] = []
    at, mix = FIRST_OPERATION_S, _mix(load.reads)
    while (at := at + rng.random() * 2.0 / load.rate) < until:
        generated += _operations(rng, mix, round(at, 4), keys, ids, scenario.conditions.run_s)
    if load.option_share:
        generated = add_task_options(scenario, generated, load.option_share)
    generated += generate_controls(scenario, load.controls, ids, until)
    generated += _slow_operations(scenario, generated, until, ids)
    return replace(scenario, load=None, operations=(*scenario.operations, *generated))


def _slow_operations(
    scenario: Scenario, generated: list[Operation], until: float, ids: tuple[str, ...]
) -> list[Operation]:
    """Generate the operations that subscribe to events or wait for tasks.

    They use their own random number generator, so that they do not change the other operations that a seed produces.
    """
    rng = SeededEntropy(f"{scenario.seed} slow clients")
    slow = [
        Operation(at=round(rng.between(FIRST_OPERATION_S, until / 2), 4), do="subscribe", via=rng.choice(ids))
        for _ in range(rng.below(MAX_SUBSCRIBERS + 1))
    ]
    for operation in generated:
        at = round(operation.at + rng.random() * MAX_WAIT_DELAY_S, 4)
        if operation.do == "submit" and rng.with_probability(WAIT_PROBABILITY) and at < scenario.seconds:
            slow.append(Operation(at=at, do="wait", via=rng.choice(ids), key=operation.key))
    return [operation for operation in slow if operation.at < scenario.seconds]


def _mix(reads: float | None) -> dict[str, float]:
    """Return the operation weights, scaled so that read operations make up the fraction `reads`."""
    mix = dict(MIX)
    if reads is None:
        return mix
    read_weight = sum(weight for do, weight in MIX if do in READS)
    return {
        do: weight * (reads / read_weight if do in READS else (1.0 - reads) / (1.0 - read_weight)) for do, weight in MIX
    }


def _operations(
    rng: SeededEntropy,
    mix: dict[str, float],
    at: float,
    keys: list[str],
    ids: tuple[str, ...],
    run_s: tuple[float, float],
) -> list[Operation]:
    do = _pick(rng, mix)
    via = rng.choice(ids)
    if do in ("submit", "twin") or not keys:
        keys.append(f"k{len(keys) + 1}")
        first = Operation(at=at, do="submit", via=via, key=keys[-1], flow=random_flow(rng, run_s))
        other = rng.choice(ids)
        return [first, replace(first, via=other)] if do == "twin" and other != via else [first]
    recent = keys[-RECENT_KEYS:]
    key = "" if do in ("read", "list") else rng.choice(recent)
    return [Operation(at=at, do=do, via=via, key=key)]


assert FAULT_RANGES.keys() == FAULT_KINDS.keys(), "every fault kind needs an entry in FAULT_RANGES"
