"""Scenarios drawn from seeds. Every seed takes its own mix of fault kinds, weights, pace, sizes and limits (swarm
testing: Groce et al., ISSTA 2012): what some seeds leave out gives the rest room to go further.

Law: pure. The same seed and profile give the same scenario; whatever the run will need beyond it is named by the
scenario itself.
"""

from collections.abc import Callable
from typing import NamedTuple

from msgspec.structs import replace

from quorate.consensus.protocol.levels import NEWEST
from quorate.netsim.runner.crossover import combine_profiles, pick_parents
from quorate.netsim.runner.profiles import Profile
from quorate.netsim.scenario.scenario import Fault, Load, Operation, Scenario, peer_names
from quorate.netsim.workload.dags import random_flow
from quorate.netsim.workload.generators import add_task_options, generate_controls
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.failpoints import ALL_FAILPOINTS, ISLAND_FAILPOINTS
from quorate.netsim.world.faults.registry import FAULT_KINDS

FIRST_FAULT_S = 1.5
"""By then a leader has been elected, mostly."""
FIRST_OPERATION_S = 0.2
OMIT_PROBABILITY = 0.35
"""The share of kinds a seed does without."""

MIX = (
    ("submit", 0.40),
    ("look", 0.22),
    ("read", 0.18),
    ("list", 0.05),
    ("twin", 0.06),
    ("cancel", 0.06),
    ("retry", 0.03),
)
"""What clients ask, by share. `twin`: a submission sent to two peers at once under one key."""
READS = frozenset({"look", "read", "list"})
WAIT_PROBABILITY = 0.15
"""The share of submissions for which somebody waits."""
MAX_WAIT_DELAY_S = 1.5
"""At most, after it was asked for."""
MAX_SUBSCRIBERS = 3
RECENT_KEYS = 30
"""Of which of the last submissions the other operations speak."""

Amount = float | str | None


class FaultRanges(NamedTuple):
    """How one kind is drawn: how long it lasts, its amount, whether it has another side."""

    for_s: tuple[float, float] | None
    amount: Callable[[SeededEntropy], Amount] = lambda _draw: None
    has_other_side: bool = False
    multi_target: bool = False
    """It may hit several at once."""
    is_cluster_wide: bool = False


_POINTS = sorted(ALL_FAILPOINTS.difference(ISLAND_FAILPOINTS))
FAULT_RANGES: dict[str, FaultRanges] = {
    "partition": FaultRanges((0.3, 3.0), multi_target=True),
    "partial": FaultRanges((0.3, 3.0), has_other_side=True),
    "one_way": FaultRanges((0.3, 3.0), has_other_side=True),
    "drop": FaultRanges(None, has_other_side=True),
    "half_open": FaultRanges((0.2, 2.0), has_other_side=True),
    "stall": FaultRanges((0.05, 1.5), has_other_side=True),
    "slow_link": FaultRanges((0.3, 3.0), lambda draw: round(draw.between(0.02, 0.3), 3), has_other_side=True),
    "leftovers": FaultRanges(None, lambda draw: round(draw.between(0.05, 0.8), 3), has_other_side=True),
    "freeze": FaultRanges((0.1, 6.0)),
    "starve": FaultRanges((1.0, 9.0), lambda draw: round(draw.between(0.05, 0.4), 3)),
    "kill": FaultRanges((0.0, 2.0)),
    "kill_at": FaultRanges((0.5, 5.0), lambda draw: _POINTS[draw.below(len(_POINTS))]),
    "power": FaultRanges((0.0, 2.0)),
    "power_at": FaultRanges((0.5, 5.0), lambda draw: _POINTS[draw.below(len(_POINTS))]),
    "torn": FaultRanges((0.0, 2.0)),
    "everybody_kill": FaultRanges((0.1, 2.0), is_cluster_wide=True),
    "everybody_power": FaultRanges((0.1, 2.0), is_cluster_wide=True),
    "rolling": FaultRanges((1.0, 4.0), lambda draw: round(draw.between(0.05, 0.8), 3), is_cluster_wide=True),
    "twice": FaultRanges((0.5, 2.0), lambda draw: round(draw.between(0.01, 0.4), 3)),
    "version": FaultRanges((0.05, 1.0), lambda draw: float(NEWEST - draw.with_probability(0.35))),
    "handover": FaultRanges(None, is_cluster_wide=True),
    "member": FaultRanges(None, lambda draw: ("voter", "voter", "nonvoter", "out")[draw.below(4)]),
    "overload": FaultRanges(None, lambda draw: float(20 + draw.below(180))),
    "wipe": FaultRanges((0.0, 1.0)),
    "bit_rot": FaultRanges((0.0, 1.0), lambda draw: float(1 + draw.below(8))),
    "disk_slow": FaultRanges((0.3, 3.0), lambda draw: round(draw.between(0.005, 0.3), 4)),
    "disk_error": FaultRanges((0.1, 2.0)),
    "disk_full": FaultRanges((0.3, 2.0), lambda draw: "enospc" if draw.with_probability(0.5) else "floor"),
    "clock_jump": FaultRanges((0.5, 5.0), lambda draw: round(draw.between(-3_600.0, 3_600.0), 1)),
    "clock_rate": FaultRanges((0.5, 5.0), lambda draw: round(draw.between(0.99, 1.01), 4)),
}


def generate_scenario(seed: int, profile: Profile) -> Scenario:
    """One scenario within the bounds of a profile."""
    dice = SeededEntropy(f"{seed} swarm {profile.name}")
    if profile.parent_count is not None:
        profile = combine_profiles(profile, pick_parents(dice, _random_int(dice, profile.parent_count)))
    peers = _random_int(dice, profile.peers)
    conditions = replace(
        profile.conditions,
        peers=peers,
        snapshot_entries=_random_int(dice, profile.snapshot_entries),
        keep_entries=_random_int(dice, profile.keep_entries),
        segment_bytes=_random_int(dice, profile.segment_bytes),
        turn_s=round(dice.between(*profile.step_delay_s), 5),
    )
    rate = round(dice.between(*profile.rate), 1)
    return Scenario(
        name=f"{profile.name} {seed}",
        seed=seed,
        seconds=profile.seconds,
        conditions=conditions,
        load=Load(rate=rate, reads=profile.reads, wants=profile.option_share, controls=profile.controls),
        faults=_faults(dice, profile, peer_names(peers)),
    )


def _random_int(dice: SeededEntropy, pair: tuple[int, int]) -> int:
    return pair[0] + dice.below(pair[1] - pair[0] + 1)


def _faults(dice: SeededEntropy, profile: Profile, ids: tuple[str, ...]) -> tuple[Fault, ...]:
    weights: dict[str, float] = {}
    for kind, weight in profile.faults.items():
        own = weight * dice.between(0.5, 1.5)
        if kind in profile.always or not dice.with_probability(OMIT_PROBABILITY):
            weights[kind] = own
    weights = weights or dict(profile.faults)
    pace = dice.between(*profile.fault_interval_s)
    at, made = FIRST_FAULT_S, []
    while (at := at + dice.random() * 2.0 * pace) < profile.seconds:
        made.append(_fault(dice, round(at, 4), _pick(dice, weights), ids, profile))
    if not made:
        made.append(_fault(dice, FIRST_FAULT_S, _pick(dice, weights), ids, profile))
    return tuple(made)


def _pick(dice: SeededEntropy, weights: dict[str, float]) -> str:
    point = dice.random() * sum(weights.values())
    for kind, weight in weights.items():
        point -= weight
        if point < 0:
            return kind
    return next(iter(weights))


def _fault(dice: SeededEntropy, at: float, kind: str, ids: tuple[str, ...], profile: Profile) -> Fault:
    small = FAULT_RANGES[kind]
    on = () if small.is_cluster_wide else _pick_targets(dice, ids, small.multi_target)
    to: tuple[str, ...] = ()
    if small.has_other_side:
        others = [peer for peer in ids if peer not in on] or list(ids)
        to = (others[dice.below(len(others))],)
    for_s = round(profile.duration_factor * dice.between(*small.for_s), 3) if small.for_s is not None else None
    amount = small.amount(dice)
    if kind == "kill_at" and profile.failpoints:
        amount = profile.failpoints[dice.below(len(profile.failpoints))]
    return Fault(at=at, do=kind, on=on, to=to, for_s=for_s, amount=amount)


def _pick_targets(dice: SeededEntropy, ids: tuple[str, ...], side: bool) -> tuple[str, ...]:
    """A third of the time whoever leads by then."""
    if dice.with_probability(0.33):
        return ("leader",)
    if side and len(ids) > 3 and dice.with_probability(0.5):
        return tuple(peer for peer in ids if dice.with_probability(0.4)) or ids[:1]
    return (ids[dice.below(len(ids))],)


# --- load


def expand_load(scenario: Scenario) -> Scenario:
    """The same, with its load as operations one by one."""
    if scenario.load is None:
        return scenario
    load = scenario.load
    until = scenario.seconds if load.until_s is None else min(load.until_s, scenario.seconds)
    dice = SeededEntropy(f"{scenario.seed} load")
    ids = peer_names(scenario.conditions.peers)
    made: list[Operation] = []
    keys: list[str] = []
    at, mix = FIRST_OPERATION_S, _mix(load.reads)
    while (at := at + dice.random() * 2.0 / load.rate) < until:
        made += _operations(dice, mix, round(at, 4), keys, ids, scenario.conditions.run_s)
    if load.wants:
        made = add_task_options(scenario, made, load.wants)
    made += generate_controls(scenario, load.controls, ids, until)
    made += _slow_operations(scenario, made, until, ids)
    return replace(scenario, load=None, operations=(*scenario.operations, *made))


def _slow_operations(scenario: Scenario, made: list[Operation], until: float, ids: tuple[str, ...]) -> list[Operation]:
    """Clients that take their time. They draw from a stream of their own: what others ask does not depend on them."""
    dice = SeededEntropy(f"{scenario.seed} slow clients")
    slow = [
        Operation(at=round(dice.between(FIRST_OPERATION_S, until / 2), 4), do="follow", via=ids[dice.below(len(ids))])
        for _ in range(dice.below(MAX_SUBSCRIBERS + 1))
    ]
    for each in made:
        at = round(each.at + dice.random() * MAX_WAIT_DELAY_S, 4)
        if each.do == "submit" and dice.with_probability(WAIT_PROBABILITY) and at < scenario.seconds:
            slow.append(Operation(at=at, do="wait", via=ids[dice.below(len(ids))], key=each.key))
    return [each for each in slow if each.at < scenario.seconds]


def _mix(reads: float | None) -> dict[str, float]:
    """Weights of what clients ask; `reads`: the share of what only reads."""
    mix = dict(MIX)
    if reads is None:
        return mix
    reading = sum(weight for do, weight in MIX if do in READS)
    return {do: weight * (reads / reading if do in READS else (1.0 - reads) / (1.0 - reading)) for do, weight in MIX}


def _operations(
    dice: SeededEntropy,
    mix: dict[str, float],
    at: float,
    keys: list[str],
    ids: tuple[str, ...],
    run_s: tuple[float, float],
) -> list[Operation]:
    do = _pick(dice, mix)
    via = ids[dice.below(len(ids))]
    if do in ("submit", "twin") or not keys:
        keys.append(f"k{len(keys) + 1}")
        first = Operation(at=at, do="submit", via=via, key=keys[-1], flow=random_flow(dice, run_s))
        other = ids[dice.below(len(ids))]
        return [first, replace(first, via=other)] if do == "twin" and other != via else [first]
    recent = keys[-RECENT_KEYS:]
    key = "" if do in ("read", "list") else recent[dice.below(len(recent))]
    return [Operation(at=at, do=do, via=via, key=key)]


assert FAULT_RANGES.keys() == FAULT_KINDS.keys(), "every kind of fault has its small print here"
