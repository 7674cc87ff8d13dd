"""What is wrong with a scenario though every value has the right type.

Law: what could only be ignored, or could never end, is named here before it is played, so that no mistake in a scenario
looks like one of the cluster.
"""

import math
from collections.abc import Iterator
from itertools import combinations_with_replacement
from typing import NamedTuple

import msgspec

from quorate.consensus.protocol.levels import NEWEST, OLDEST
from quorate.netsim.scenario.operations import (
    RATE_BOUND,
    BarrierParams,
    CounterParams,
    GroupParams,
    KvParams,
    LatchParams,
    LockParams,
    NamespaceParams,
    OutboxParams,
    PriorityParams,
    RateLimitParams,
    RolloutParams,
    ScheduleParams,
    TaskOptionsSpec,
    VoteParams,
)
from quorate.netsim.scenario.scenario import (
    CONTROL_OPERATIONS,
    COORDINATION_OPERATIONS,
    MAX_FAULTS,
    MAX_OPERATIONS,
    MAX_PEERS,
    MAX_SECONDS,
    OUTBOX_OPERATIONS,
    Conditions,
    Fault,
    Flow,
    Load,
    Operation,
    Scenario,
    TaskFlow,
    peer_names,
)
from quorate.netsim.workload.dags import leaves
from quorate.netsim.workload.generators import GENERATORS
from quorate.netsim.world.faults.registry import FAULT_KINDS

MAX_RATE = 10_000.0
MAX_DELAY_S = 600.0
MAX_KEY_LENGTH = 2_000
OPERATIONS = (
    "submit",
    "cancel",
    "retry",
    "read",
    "look",
    "list",
    "wait",
    "follow",
    *CONTROL_OPERATIONS,
    *OUTBOX_OPERATIONS,
    *COORDINATION_OPERATIONS,
)
PARAMS_TYPES: dict[str, type[msgspec.Struct]] = {
    "recur": ScheduleParams,
    "tenant": NamespaceParams,
    "group": GroupParams,
    "keep": KvParams,
    "prioritize": PriorityParams,
    "roll_out": RolloutParams,
    "hold": LockParams,
    "arrive": BarrierParams,
    "count_down": LatchParams,
    "ballot": VoteParams,
    "pace": RateLimitParams,
    "count": CounterParams,
    "put": OutboxParams,
}
"""What an operation may ask in detail."""
KEYLESS_OPERATIONS = frozenset({"read", "list", "follow"})
"""What speaks of nothing in particular."""
ROLES = ("leader", "follower", "all", "others")
ANY_PEER = "any"


class ScenarioProblem(NamedTuple):
    field: str
    message: str
    hint: str


def find_problems(scenario: Scenario) -> Iterator[ScenarioProblem]:
    """Limits, names, times; none: it can be played."""
    yield from _check_range("seconds", scenario.seconds, 0.001, MAX_SECONDS)
    yield from _check_range("conditions.peers", scenario.conditions.peers, 1, MAX_PEERS)
    yield from _check_range("conditions.spares", scenario.conditions.spares, 0, scenario.conditions.peers - 1)
    if len(scenario.faults) > MAX_FAULTS:
        yield ScenarioProblem("faults", f"got {len(scenario.faults)}, expected at most {MAX_FAULTS}", "leave some out")
    if len(scenario.operations) > MAX_OPERATIONS:
        yield ScenarioProblem(
            "operations", f"got {len(scenario.operations)}, expected at most {MAX_OPERATIONS}", "leave some out"
        )
    yield from _check_conditions(scenario.conditions)
    yield from _check_versions(scenario)
    if scenario.load is not None:
        yield from _check_load(scenario.load, scenario.seconds)
    peers = peer_names(scenario.conditions.peers)
    for n, fault in enumerate(scenario.faults):
        yield from _check_time(f"faults[{n}].at", fault.at, scenario.seconds)
        yield from _check_fault(f"faults[{n}]", fault, peers)
    for n, operation in enumerate(scenario.operations):
        yield from _check_time(f"operations[{n}].at", operation.at, scenario.seconds)
        yield from _check_operation(f"operations[{n}]", operation, scenario.conditions)


def _check_time(field: str, at: float, seconds: float) -> Iterator[ScenarioProblem]:
    """What would come after the end would never come, and nobody would be told."""
    if not 0.0 <= at <= seconds:
        yield ScenarioProblem(
            field, f"got {at}", f"write a number from 0 to {seconds:g}, the `seconds` of this scenario"
        )


def _check_conditions(conditions: Conditions) -> Iterator[ScenarioProblem]:
    for name in ("delay_s", "flush_s", "run_s"):
        least, most = getattr(conditions, name)
        yield from _check_range(f"conditions.{name}", least, 0.0, MAX_DELAY_S)
        yield from _check_range(f"conditions.{name}", most, least, MAX_DELAY_S)
    yield from _check_range("conditions.history_flush_s", conditions.history_flush_s, 0.0, MAX_DELAY_S)
    yield from _check_range("conditions.deadline_s", conditions.deadline_s, 0.001, MAX_DELAY_S)
    yield from _check_range("conditions.turn_s", conditions.turn_s, 0.0, MAX_DELAY_S)
    yield from _check_range("conditions.leader_rest_s", conditions.leader_rest_s, 0.0, MAX_SECONDS)
    yield from _check_range("conditions.drift", conditions.drift, 0.0, RATE_BOUND / 2)
    yield from _check_range("conditions.first_level", conditions.first_level, OLDEST, NEWEST)
    yield from _check_topology(conditions)
    for name in ("snapshot_entries", "keep_entries", "pending_ops", "segment_bytes", "events_kept"):
        yield from _check_range(f"conditions.{name}", getattr(conditions, name), 1, 1 << 40)


def _check_versions(scenario: Scenario) -> Iterator[ScenarioProblem]:
    asked = {operation.do for operation in scenario.operations}
    asked |= {"roll_out"} if scenario.load is not None and "rollouts" in scenario.load.controls else set()
    if "roll_out" in asked and not any("2" in versions for versions in scenario.conditions.versions.values()):
        to_do = "give it to some, as in versions: {b: ['1', '2']}"
        yield ScenarioProblem(
            "conditions.versions", "version 2 of the handler is rolled out, and no peer has it", to_do
        )


def _check_topology(conditions: Conditions) -> Iterator[ScenarioProblem]:
    """Who is where, and has what."""
    names = peer_names(conditions.peers)
    taken: dict[str, str] = {}
    for region, peers in conditions.regions.items():
        for peer in peers:
            field = f"conditions.regions.{region}"
            if peer not in names:
                yield ScenarioProblem(field, f"got {peer!r}", f"write some of {join_names(names)}")
            if peer in taken:
                yield ScenarioProblem(
                    field, f"got {peer}, which is in {taken[peer]} already", "leave it out of one of them"
                )
            taken[peer] = region
    for name in ("resources", "versions"):
        for peer in getattr(conditions, name):
            if peer not in names:
                yield ScenarioProblem(
                    f"conditions.{name}.{peer}", "there is no such peer", f"write some of {join_names(names)}"
                )
    regions = sorted(conditions.regions)
    for region in conditions.leader_regions:
        if region not in regions:
            yield ScenarioProblem("conditions.leader_regions", f"got {region!r}", _region_hint(regions))
    between = tuple("-".join(pair) for pair in combinations_with_replacement(regions, 2))
    for pair, added in conditions.region_delay_s.items():
        field = f"conditions.region_delay_s.{pair}"
        if pair not in between:
            to_do = f"write some of {join_names(between)}" if between else _region_hint(regions)
            yield ScenarioProblem(field, "there are no such two regions", to_do)
        yield from _check_range(field, added, 0.0, MAX_DELAY_S)


def _region_hint(regions: list[str]) -> str:
    return f"write some of {join_names(tuple(regions))}" if regions else "name them in `conditions.regions`"


def _check_load(load: Load, seconds: float) -> Iterator[ScenarioProblem]:
    yield from _check_range("load.rate", load.rate, 0.001, MAX_RATE)
    if load.reads is not None:
        yield from _check_range("load.reads", load.reads, 0.0, 1.0)
    if load.until_s is not None:
        yield from _check_range("load.until_s", load.until_s, 0.0, MAX_SECONDS)
        seconds = min(seconds, load.until_s)
    yield from _check_range("load.wants", load.wants, 0.0, 1.0)
    for name, rate in load.controls.items():
        if name not in GENERATORS:
            yield ScenarioProblem(
                f"load.controls.{name}", "there is no such kind", f"write some of {join_names(tuple(GENERATORS))}"
            )
        yield from _check_range(f"load.controls.{name}", rate, 0.001, MAX_RATE)
    if load.rate * seconds > MAX_OPERATIONS:
        asked = f"got {load.rate:g} a second for {seconds:g} s"
        yield ScenarioProblem(
            "load.rate", f"{asked}, expected at most {MAX_OPERATIONS} operations in all", "ask for less"
        )


def _check_fault(at: str, fault: Fault, peers: tuple[str, ...]) -> Iterator[ScenarioProblem]:
    if fault.do not in FAULT_KINDS:
        yield ScenarioProblem(f"{at}.do", f"got {fault.do!r}", f"write one of {join_names(tuple(FAULT_KINDS))}")
    elif expected := FAULT_KINDS[fault.do].check_amount(fault.amount):
        got = "none" if fault.amount is None else repr(fault.amount)
        yield ScenarioProblem(f"{at}.amount", f"got {got}, expected {expected}", "correct the value")
    else:
        yield from _check_unused_fields(at, fault)
    if fault.for_s is not None:
        yield from _check_range(f"{at}.for_s", fault.for_s, 0.0, MAX_SECONDS)
    for field in ("on", "to"):
        for name in getattr(fault, field):
            if name not in peers and name not in ROLES:
                yield ScenarioProblem(
                    f"{at}.{field}",
                    f"got {name!r}",
                    f"write one of {join_names(peers)} or of the roles {join_names(ROLES)}",
                )


def _check_unused_fields(at: str, fault: Fault) -> Iterator[ScenarioProblem]:
    kind = FAULT_KINDS[fault.do]
    if fault.to and not kind.has_other_side:
        yield ScenarioProblem(f"{at}.to", f"{fault.do} strikes `on` and has no other side", "leave it out")
    if fault.on and kind.is_cluster_wide:
        yield ScenarioProblem(f"{at}.on", f"{fault.do} does not ask whom", "leave it out")
    if fault.for_s is not None and not kind.has_duration:
        yield ScenarioProblem(f"{at}.for_s", f"{fault.do} is over at once", "leave it out")


def _check_operation(at: str, operation: Operation, conditions: Conditions) -> Iterator[ScenarioProblem]:
    peers = peer_names(conditions.peers)
    if operation.do not in OPERATIONS:
        yield ScenarioProblem(f"{at}.do", f"got {operation.do!r}", f"write one of {join_names(OPERATIONS)}")
    if operation.via not in peers and operation.via not in (ANY_PEER, *ROLES[:2]):
        yield ScenarioProblem(
            f"{at}.via", f"got {operation.via!r}", f"write one of {join_names(peers)}, any, leader or follower"
        )
    if len(operation.key) > MAX_KEY_LENGTH:
        yield ScenarioProblem(f"{at}.key", f"got {len(operation.key)} characters", f"use at most {MAX_KEY_LENGTH}")
    if not operation.key and operation.do in OPERATIONS and operation.do not in KEYLESS_OPERATIONS:
        yield ScenarioProblem(f"{at}.key", "got none", f"say what to {operation.do}, as in key: k1")
    if operation.flow is not None:
        yield from _check_flow(f"{at}.flow", operation.flow, operation.do, conditions)
    expected = PARAMS_TYPES.get(operation.do)
    if operation.ask is not None and not (expected and isinstance(operation.ask, expected)):
        got = type(operation.ask).__name__.lower()
        to_do = f"write one of type {expected.__name__.lower()}" if expected else "leave it out"
        yield ScenarioProblem(f"{at}.ask", f"{operation.do} does not ask for {got}", to_do)


def _check_flow(at: str, flow: Flow, do: str, conditions: Conditions) -> Iterator[ScenarioProblem]:
    if do != "submit":
        yield ScenarioProblem(at, f"{do} submits nothing", "leave it out")
    yield from _check_parts(at, flow)
    if not all(leaf.wants is None or _is_placeable(leaf.wants, conditions) for leaf in leaves(flow)):
        yield ScenarioProblem(
            at, "a task wants a region and resources that no peer has", "ask for less, or change `conditions`"
        )


def _is_placeable(wants: TaskOptionsSpec, conditions: Conditions) -> bool:
    """Otherwise the task would wait for ever."""
    region = {peer: name for name, peers in conditions.regions.items() for peer in peers}
    return any(
        (not wants.regions or region.get(peer) in wants.regions)
        and all(conditions.resources.get(peer, {}).get(name, 0) >= amount for name, amount in wants.requires.items())
        for peer in peer_names(conditions.peers)
    )


def _check_parts(at: str, flow: Flow) -> Iterator[ScenarioProblem]:
    if isinstance(flow, TaskFlow):
        return
    if not flow.parts:
        yield ScenarioProblem(f"{at}.parts", "got no part", "give it at least one part")
    for n, part in enumerate(flow.parts):
        yield from _check_parts(f"{at}.parts[{n}]", part)


def _check_range(field: str, value: float, least: float, most: float) -> Iterator[ScenarioProblem]:
    if not math.isfinite(value) or not least <= value <= most:
        yield ScenarioProblem(field, f"got {value}", f"write a number from {least:g} to {most:g}")


def join_names(names: tuple[str, ...]) -> str:
    return ", ".join(names)
