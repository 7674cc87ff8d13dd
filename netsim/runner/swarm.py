"""Generate scenarios from seeds by swarm testing (Groce et al., ISSTA 2012).

Each seed uses its own subset of fault kinds and its own weights, rates and limits. Omitting some faults lets the
remaining ones drive the cluster into deeper states.

Invariant: the same seed and profile always produce the same self-contained scenario.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from quorate.netsim.runner.aimed import add_aimed_episodes
from quorate.netsim.runner.dense import add_dense_workflows
from quorate.netsim.runner.profiles import Profile, combine_profiles, pick_parents
from quorate.netsim.runner.small_history import add_floods
from quorate.netsim.scenario.scenario import Fault, Load, Operation, Past, Scenario, peer_names, worker_names
from quorate.netsim.scenario.streams import PROFILE_STREAMS
from quorate.netsim.workload.dags import random_flow
from quorate.netsim.workload.generators import add_task_options, generate_controls
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.faults.registry import FAULT_KINDS

FIRST_FAULT_S = 1.5
"""Faults start after this time, by which a leader has usually been elected."""
FIRST_OPERATION_S = 0.2
OMIT_PROBABILITY = 0.35
"""Probability that a given fault kind is left out of a generated scenario."""

MIX = {"submit": 0.40, "get": 0.22, "read": 0.18, "list": 0.05, "twin": 0.06, "cancel": 0.06, "retry": 0.03}
"""The default fraction of the workload for each operation type. `twin` sends one submission to two peers at once."""
READS = frozenset({"get", "read", "list"})
WAIT_PROBABILITY = 0.15
"""Probability that a client waits for a submitted task."""
MAX_WAIT_DELAY_S = 1.5
"""Maximum number of seconds after submitting a task at which a simulated client starts waiting for its result."""
MAX_SUBSCRIBERS = 3
RECENT_KEYS = 30
"""Operations on existing tasks choose among this many recent submissions."""
LATER_YEARS = (0, 14, 64, 90, 240)
"""These lead past 2**31 seconds, near the highest tokens of a recovery, past 2**42 ms, and past 2**63 ns."""
INDEX_BITS = (16, 31, 32, 40, 47)
TERM_BITS = (8, 16, 23)
RECOVERED_SHARE = 0.75
WORKERS = (1, 3)
WORKER_FAULT_INTERVAL_S = 2.0
WORKER_DURATION_FACTORS = (1.0, 1.0, 4.0)
"""The last one makes many faults so long that the worker is removed."""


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
        step_delay_s=rng.rounded(*profile.step_delay_s, 5),
        past=_random_past(seed, profile.old_share),
    )
    if profile.worker_faults:
        workers = _random_int(rng, WORKERS)
        conditions = replace(conditions, workers=workers, only_workers_run_tasks=rng.with_probability(0.6))
    scenario = Scenario(name=f"{profile.name} {seed}", seed=seed, seconds=profile.seconds, conditions=conditions)
    if conditions.raft_only:
        return add_aimed_episodes(scenario, profile, rng)
    if conditions.workflows_only:
        return add_dense_workflows(scenario, profile, rng)
    if conditions.has_small_history:
        flooded = add_floods(replace(scenario, faults=_faults(rng, profile, peer_names(peers))), rng)
        controls = generate_controls(flooded, profile.controls, peer_names(peers))
        return replace(flooded, operations=(*flooded.operations, *controls))
    load = Load(rng.rounded(*profile.rate, 1), profile.reads, None, profile.option_share, profile.controls)
    faults = (
        *_faults(rng, profile, peer_names(peers)),
        *_worker_faults(rng, profile, worker_names(conditions.workers)),
    )
    return replace(scenario, load=load, faults=faults)


def _random_past(seed: int, old_share: float) -> Past | None:
    """Choose a past with its own generator, so that it does not change the faults and operations of a seed."""
    rng = SeededEntropy(f"{seed} start")
    if not rng.with_probability(old_share):
        return None
    return Past(
        years=rng.choice(LATER_YEARS),
        index=(1 << rng.choice(INDEX_BITS)) - rng.below(50),  # The run crosses the limit of that many bits.
        term=(1 << rng.choice(TERM_BITS)) - rng.below(3),
        is_recovered=rng.with_probability(RECOVERED_SHARE),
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
    times = rng.arrivals(FIRST_FAULT_S, profile.seconds, interval_s)
    faults = tuple(_fault(rng, at, _pick(rng, weights), ids, profile) for at in times)
    return faults or (_fault(rng, FIRST_FAULT_S, _pick(rng, weights), ids, profile),)


def _worker_faults(rng: SeededEntropy, profile: Profile, names: tuple[str, ...]) -> Iterator[Fault]:
    for at in rng.arrivals(FIRST_FAULT_S, profile.seconds, WORKER_FAULT_INTERVAL_S) if names else ():
        do = _pick(rng, profile.worker_faults)
        kind = FAULT_KINDS[do]
        on: tuple[str, ...] = (rng.choice(names),)
        to: tuple[str, ...] = ()
        if kind.has_other_side and do != "partition":
            to = (rng.choice(("leader", "follower")),)
            if rng.with_probability(0.5):
                on, to = to, on
        for_s = None if kind.for_s is None else round(rng.choice(WORKER_DURATION_FACTORS) * rng.between(*kind.for_s), 3)
        yield Fault(at=at, do=do, on=on, to=to, for_s=for_s, amount=kind.amount.draw(rng))


def _pick(rng: SeededEntropy, weights: dict[str, float]) -> str:
    return rng.weighted_choice([(weight, name) for name, weight in weights.items()])


def _fault(rng: SeededEntropy, at: float, do: str, ids: tuple[str, ...], profile: Profile) -> Fault:
    kind = FAULT_KINDS[do]
    on = () if kind.is_cluster_wide else _pick_targets(rng, ids, multi_target=do == "partition")
    is_pair = on and kind.has_other_side and do != "partition"
    to = (rng.choice([peer for peer in ids if peer not in on] or ids),) if is_pair else ()
    for_s = None if kind.for_s is None else round(profile.duration_factor * rng.between(*kind.for_s), 3)
    amount = kind.amount.draw(rng)
    if do == "kill_at" and profile.failpoints:
        amount = rng.choice(profile.failpoints)
    return Fault(at=at, do=do, on=on, to=to, for_s=for_s, amount=amount)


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
    if (load := scenario.load) is None:
        return scenario
    ids = peer_names(scenario.conditions.peers)
    generated = list(_task_operations(scenario, load, ids))
    if load.option_share:
        generated = add_task_options(scenario, generated, load.option_share)
    generated += generate_controls(scenario, load.controls, ids)
    generated += _slow_operations(scenario, generated, ids)
    return replace(scenario, load=None, operations=(*scenario.operations, *generated))


def _task_operations(scenario: Scenario, load: Load, ids: tuple[str, ...]) -> Iterator[Operation]:
    rng = SeededEntropy(f"{scenario.seed} load")
    mix = _mix(load.reads)
    keys: list[str] = []
    for at in rng.arrivals(FIRST_OPERATION_S, scenario.load_seconds, 1.0 / load.rate):
        do = _pick(rng, mix)
        via = rng.choice(ids)
        if do in ("submit", "twin") or not keys:
            keys.append(f"k{len(keys) + 1}")
            flow = random_flow(rng, scenario.conditions.run_s)
            other = rng.choice(ids)
            for peer in (via, other) if do == "twin" and other != via else (via,):
                yield Operation(at=at, do="submit", via=peer, key=keys[-1], flow=flow)
        else:
            yield Operation(
                at=at, do=do, via=via, key="" if do in ("read", "list") else rng.choice(keys[-RECENT_KEYS:])
            )


def _slow_operations(scenario: Scenario, generated: list[Operation], ids: tuple[str, ...]) -> list[Operation]:
    """Generate the operations that subscribe to events or wait for tasks.

    They use their own random number generator, so that they do not change the other operations that a seed produces.
    """
    rng = SeededEntropy(f"{scenario.seed} slow clients")
    slow = [
        Operation(at=rng.rounded(FIRST_OPERATION_S, scenario.load_seconds / 2, 4), do="subscribe", via=rng.choice(ids))
        for _ in range(rng.below(MAX_SUBSCRIBERS + 1))
    ]
    for operation in generated:
        at = round(operation.at + rng.random() * MAX_WAIT_DELAY_S, 4)
        if operation.do == "submit" and rng.with_probability(WAIT_PROBABILITY) and at < scenario.seconds:
            slow.append(Operation(at=at, do="wait", via=rng.choice(ids), key=operation.key))
    return [operation for operation in slow if operation.at < scenario.seconds]


def _mix(reads: float | None) -> dict[str, float]:
    """Return the operation weights, scaled so that read operations make up the fraction `reads`."""
    if reads is None:
        return MIX
    share = sum(weight for do, weight in MIX.items() if do in READS)
    return {do: weight * (reads / share if do in READS else (1 - reads) / (1 - share)) for do, weight in MIX.items()}
