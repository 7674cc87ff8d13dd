"""Generate short scenarios with a few workflows and nothing else, in which everything happens at once.

The faults are aimed at the moments at which a workflow starts, writes or ends an attempt, and at snapshots. Most
cancellations are aimed at the start of an action.

Invariant: every disruption can meet every moment. The tables below describe no particular bug.
"""

from msgspec.structs import replace

from quorate.netsim.runner.aimed import Weighted, choose_subset, disrupt, draft, log_uniform
from quorate.netsim.runner.profiles import Profile
from quorate.netsim.scenario.operations import WorkflowParams
from quorate.netsim.scenario.scenario import Fault, Operation, Scenario, peer_names
from quorate.netsim.workload.generators import generate_workflow
from quorate.netsim.world.clock import SeededEntropy

START_S = 0.7
"""Faults and operations start after this time, at about which the first leader is elected."""
SUBMISSION_S = 0.3
"""The workflows are submitted within this time, so that they share log entries and faults."""
THROTTLE_PROBABILITY = 0.2
THROTTLED_COUNT = 3
"""How many workflows share a throttle, if any do."""
TOPOLOGIES: Weighted[tuple[int, int]] = ((4, (1, 5)), (1, (2, 3)), (4, (3, 3)))
"""The numbers of peers and workflows. Each peer applies every entry, so a smaller cluster affords more workflows."""
UNKNOWN_WRITE_SHARES = (0.0, 0.1, 0.3, 0.5)
CACHE_PROBABILITY = 0.75
EVICTION_GAPS_S = (0.03, 0.2, 1.0)
"""The mean times between evictions, of which each seed uses one."""
LARGE_PROBABILITY = 0.15

MOMENTS: Weighted[str] = (
    (2, ""), (2, "claim.grant"), (2, "work.start"), (3, "work.done"), (2, "work.finish"), (3, "batch.propose"),
    (3, "batch.reply"), (2, "snapshot.begin"), (2, "snapshot.taken"),
)  # fmt: skip
"""The failpoints at which a disruption begins. The empty name stands for a random time."""
LOCAL_DISRUPTIONS: Weighted[tuple[Fault, ...]] = (
    # The state is restored from a snapshot, and the attempts are lost.
    (3, (draft("kill", "trigger"),)),
    (1, (draft("power", "trigger"),)),
    # Attempts time out or lose their session, and continue afterwards.
    (2, (draft("freeze", "trigger"),)),
    # Several commands share a log entry, and events overtake the outcome of an attempt.
    (2, (draft("disk_slow", "all"),)),
    (1, (draft("starve", "trigger"),)),
)
NETWORK_DISRUPTIONS: Weighted[tuple[Fault, ...]] = (
    # Writes and outcomes arrive late, or are sent again to a new leader.
    (2, (draft("stall", "trigger"),)),
    (1, (draft("drop", "trigger"),)),
    (1, (draft("transfer", ""),)),
    (1, (draft("stall", "leader"), draft("campaign", "all"))),
    # The workflows of a peer continue elsewhere, and it needs a snapshot when it returns.
    (3, (draft("partition", "one"), draft("drop", "some", "one"))),
)


def add_dense_workflows(scenario: Scenario, profile: Profile, rng: SeededEntropy) -> Scenario:
    """Complete an empty scenario of a profile with `Conditions.workflows_only`."""
    peers, count = rng.weighted_choice(TOPOLOGIES)
    conditions = replace(
        scenario.conditions,
        peers=peers,
        delay_s=(0.0002, log_uniform(rng, 0.001, 0.02)),
        flush_s=(0.0002, log_uniform(rng, 0.001, 0.02)),
        workflow_cache=rng.with_probability(CACHE_PROBABILITY),
        unknown_write_share=rng.choice(UNKNOWN_WRITE_SHARES),
        large_share=float(rng.with_probability(LARGE_PROBABILITY)),
    )
    times = sorted(rng.rounded(START_S, START_S + SUBMISSION_S, 4) for _ in range(count))
    operations = [
        Operation(at=at, do="run_workflow", key=f"workflow{number}", params=generate_workflow(rng, longest_s=0.1))
        for number, at in enumerate(times)
    ]
    moments = choose_subset(rng, MOMENTS)
    disruptions = choose_subset(rng, [*LOCAL_DISRUPTIONS, *(NETWORK_DISRUPTIONS if peers > 1 else ())])
    faults: list[Fault] = []
    for at in rng.arrivals(START_S, profile.seconds, rng.between(*profile.fault_interval_s)):
        moment = rng.weighted_choice(moments)
        templates = rng.weighted_choice(disruptions)
        if not moment:
            templates = tuple(replace(each, on=("one",)) if each.on == ("trigger",) else each for each in templates)
        faults += disrupt(rng, at, moment, templates, peer_names(peers))
    if conditions.workflow_cache:
        for at in rng.arrivals(START_S, profile.seconds, rng.choice(EVICTION_GAPS_S)):
            faults.append(Fault(at=at, do="evict", on=(rng.choice(peer_names(peers)),)))
    if rng.with_probability(THROTTLE_PROBABILITY):
        operations[-THROTTLED_COUNT:] = [_add_throttle(rng, operation) for operation in operations[-THROTTLED_COUNT:]]
    return replace(scenario, conditions=conditions, faults=tuple(faults), operations=tuple(operations))


def _add_throttle(rng: SeededEntropy, operation: Operation) -> Operation:
    params = operation.params_as(WorkflowParams)
    actions = list(params.actions)
    if rng.with_probability(0.4):
        actions.insert(rng.below(len(actions)), "deadlock")
    return replace(operation, params=replace(params, throttle="shared", actions=tuple(actions)))
