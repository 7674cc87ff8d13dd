"""Semantic validation of scenarios.

Validation rejects fields that would be ignored and tasks that could never finish, so that an error in a scenario is not
mistaken for a bug in the cluster.
"""

import math
from collections.abc import Iterable, Iterator
from itertools import combinations_with_replacement
from typing import NamedTuple

import msgspec

from quorate.consensus.protocol.levels import NEWEST, OLDEST
from quorate.netsim.scenario.operations import (
    RATE_BOUND,
    BarrierParams,
    CounterParams,
    DeployParams,
    KvParams,
    LockParams,
    NamespaceParams,
    OutboxParams,
    PriorityParams,
    RolloutParams,
    ScheduleParams,
    TaskOptionsSpec,
    UniqueParams,
    VoteParams,
    WorkflowParams,
)
from quorate.netsim.scenario.scenario import (
    CONTROL_OPERATIONS,
    COORDINATION_OPERATIONS,
    MAX_FAULTS,
    MAX_OPERATIONS,
    MAX_PEERS,
    MAX_SECONDS,
    OUTBOX_OPERATIONS,
    SESSION_OPERATIONS,
    SHARD_OPERATIONS,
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
from quorate.netsim.world.failpoints import ALL_FAILPOINTS
from quorate.netsim.world.faults.registry import FAULT_KINDS

MAX_RATE = 10_000.0
MAX_DELAY_S = 600.0
MAX_KEY_LENGTH = 2_000
OPERATIONS = (
    "submit",
    "cancel",
    "retry",
    "read",
    "get",
    "list",
    "wait",
    "subscribe",
    *CONTROL_OPERATIONS,
    *OUTBOX_OPERATIONS,
    *COORDINATION_OPERATIONS,
    *SESSION_OPERATIONS,
)
PARAMS_TYPES: dict[str, type[msgspec.Struct]] = {
    "set_schedule": ScheduleParams,
    "deploy": DeployParams,
    "submit_unique": UniqueParams,
    "run_workflow": WorkflowParams,
    "set_namespace": NamespaceParams,
    "kv_put": KvParams,
    "prioritize": PriorityParams,
    "roll_out": RolloutParams,
    "acquire": LockParams,
    "arrive": BarrierParams,
    "vote": VoteParams,
    "increment": CounterParams,
    "submit_outbox": OutboxParams,
}
"""The parameter type of each operation that takes parameters."""
KEYLESS_OPERATIONS = frozenset({"read", "list", "subscribe", "reopen_peer_session"})
ROLES = ("leader", "follower", "all", "others")
ANY_PEER = "any"


class ScenarioProblem(NamedTuple):
    field: str
    message: str
    hint: str


def find_problems(scenario: Scenario) -> Iterator[ScenarioProblem]:
    """Yield every invalid limit, name and time in a scenario."""
    yield from _check_range("seconds", scenario.seconds, 0.001, MAX_SECONDS)
    yield from _check_range("conditions.peers", scenario.conditions.peers, 1, MAX_PEERS)
    yield from _check_range("conditions.spares", scenario.conditions.spares, 0, scenario.conditions.peers - 1)
    for name, limit in (("faults", MAX_FAULTS), ("operations", MAX_OPERATIONS)):
        if (count := len(getattr(scenario, name))) > limit:
            yield ScenarioProblem(name, f"got {count}, expected at most {limit}", f"remove some {name}")
    yield from _check_conditions(scenario.conditions)
    yield from _check_prerequisites(scenario)
    yield from _check_raft_only(scenario)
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
    """Reject a time outside the scenario's duration, because the event would silently never happen."""
    if not 0.0 <= at <= seconds:
        yield ScenarioProblem(field, f"got {at}", f"use a time from 0 to {seconds:g}, the duration of this scenario")


def _check_conditions(conditions: Conditions) -> Iterator[ScenarioProblem]:
    for name in ("delay_s", "flush_s", "run_s"):
        minimum, maximum = getattr(conditions, name)
        yield from _check_range(f"conditions.{name}", minimum, 0.0, MAX_DELAY_S)
        yield from _check_range(f"conditions.{name}", maximum, minimum, MAX_DELAY_S)
    yield from _check_range("conditions.history_flush_s", conditions.history_flush_s, 0.0, MAX_DELAY_S)
    yield from _check_range("conditions.deadline_s", conditions.deadline_s, 0.001, MAX_DELAY_S)
    yield from _check_range("conditions.step_delay_s", conditions.step_delay_s, 0.0, MAX_DELAY_S)
    yield from _check_range("conditions.leader_min_tenure_s", conditions.leader_min_tenure_s, 0.0, MAX_SECONDS)
    yield from _check_range("conditions.large_share", conditions.large_share, 0.0, 1.0)
    yield from _check_range("conditions.drift", conditions.drift, 0.0, RATE_BOUND / 2)
    yield from _check_range("conditions.initial_level", conditions.initial_level, OLDEST, NEWEST)
    yield from _check_range("conditions.heartbeat_s", conditions.heartbeat_s, 0.001, conditions.election_s[0] / 3.01)
    yield from _check_range("conditions.election_s", conditions.election_s[1], conditions.election_s[0] + 0.001, 10.0)
    yield from _check_range("conditions.session_ttl_s", conditions.session_ttl_s, 0.1, MAX_SECONDS)
    yield from _check_topology(conditions)
    for name in ("snapshot_entries", "keep_entries", "pending_ops", "segment_bytes", "events_kept", "tombstone_bytes"):
        yield from _check_range(f"conditions.{name}", getattr(conditions, name), 1, 1 << 40)


def _check_prerequisites(scenario: Scenario) -> Iterator[ScenarioProblem]:
    """Check that the conditions allow the operations that the scenario lists or generates."""
    conditions, used = scenario.conditions, {operation.do for operation in scenario.operations}
    used.update(scenario.load.controls if scenario.load else ())
    if used & {"roll_out", "rollouts"} and not any("2" in versions for versions in conditions.versions.values()):
        message = "the scenario rolls out handler version 2, but no peer has it"
        yield ScenarioProblem("conditions.versions", message, "install it on a peer, as in versions: {b: ['1', '2']}")
    if used & {*SHARD_OPERATIONS, "namespace_moves"} and not conditions.sharded:
        message = "the scenario moves namespaces, but has no shards"
        yield ScenarioProblem("conditions.sharded", message, "set it to true")
    if used & {"run_workflow", "workflows"} and not conditions.workflows:
        yield ScenarioProblem("conditions.workflows", "no peer can run the scenario's workflows", "set it to true")


def _check_raft_only(scenario: Scenario) -> Iterator[ScenarioProblem]:
    unchecked = {operation.do for operation in scenario.operations} - {"read", *SESSION_OPERATIONS}
    if scenario.conditions.raft_only and (unchecked or scenario.load is not None):
        hint = f"remove `load`, and use only the operations read, {', '.join(SESSION_OPERATIONS)}"
        yield ScenarioProblem("conditions.raft_only", "the scenario has requests that would not be checked", hint)


def _check_topology(conditions: Conditions) -> Iterator[ScenarioProblem]:
    """Check the regions, resources and handler versions that are assigned to peers."""
    names = peer_names(conditions.peers)
    region_of: dict[str, str] = {}
    for region, peers in conditions.regions.items():
        for peer in peers:
            field = f"conditions.regions.{region}"
            if peer not in names:
                yield ScenarioProblem(field, f"got {peer!r}", _choose_from(names))
            if peer in region_of:
                yield ScenarioProblem(
                    field, f"peer {peer} is already in region {region_of[peer]}", "list each peer in only one region"
                )
            region_of[peer] = region
    for name in ("resources", "versions", "outdated"):
        for peer in getattr(conditions, name):
            if peer not in names:
                yield ScenarioProblem(f"conditions.{name}.{peer}", "unknown peer", _choose_from(names))
    regions = sorted(conditions.regions)
    for region in conditions.leader_regions:
        if region not in regions:
            yield ScenarioProblem("conditions.leader_regions", f"got {region!r}", _region_hint(regions))
    between = tuple("-".join(pair) for pair in combinations_with_replacement(regions, 2))
    for pair, added in conditions.region_delay_s.items():
        field = f"conditions.region_delay_s.{pair}"
        if pair not in between:
            hint = _choose_from(between) if between else _region_hint(regions)
            yield ScenarioProblem(field, "unknown pair of regions", hint)
        yield from _check_range(field, added, 0.0, MAX_DELAY_S)


def _region_hint(regions: list[str]) -> str:
    return _choose_from(regions) if regions else "define the regions in `conditions.regions`"


def _check_load(load: Load, seconds: float) -> Iterator[ScenarioProblem]:
    yield from _check_range("load.rate", load.rate, 0.001, MAX_RATE)
    if load.reads is not None:
        yield from _check_range("load.reads", load.reads, 0.0, 1.0)
    if load.until_s is not None:
        yield from _check_range("load.until_s", load.until_s, 0.0, MAX_SECONDS)
        seconds = min(seconds, load.until_s)
    yield from _check_range("load.option_share", load.option_share, 0.0, 1.0)
    for name, rate in load.controls.items():
        if name not in GENERATORS:
            yield ScenarioProblem(f"load.controls.{name}", "unknown generator", _choose_from(GENERATORS))
        yield from _check_range(f"load.controls.{name}", rate, 0.001, MAX_RATE)
    if load.rate * seconds > MAX_OPERATIONS:
        requested = f"got {load.rate:g} per second for {seconds:g} s"
        yield ScenarioProblem(
            "load.rate",
            f"{requested}, expected at most {MAX_OPERATIONS} operations in total",
            "lower the rate or the duration",
        )


def _check_fault(path: str, fault: Fault, peers: tuple[str, ...]) -> Iterator[ScenarioProblem]:
    if fault.do not in FAULT_KINDS:
        yield ScenarioProblem(f"{path}.do", f"got {fault.do!r}", _choose_from(FAULT_KINDS))
    elif expected := FAULT_KINDS[fault.do].check_amount(fault.amount):
        got = "none" if fault.amount is None else repr(fault.amount)
        yield ScenarioProblem(f"{path}.amount", f"got {got}, expected {expected}", "correct the value")
    else:
        yield from _check_unused_fields(path, fault)
    if fault.for_s is not None:
        yield from _check_range(f"{path}.for_s", fault.for_s, 0.0, MAX_SECONDS)
    if fault.when and fault.when not in ALL_FAILPOINTS:
        yield ScenarioProblem(f"{path}.when", f"got {fault.when!r}", "use the name of a failpoint, such as wal.append")
    roles = (*ROLES, "trigger") if fault.when else ROLES
    for field in ("on", "to"):
        for name in getattr(fault, field):
            if name not in peers and name not in roles:
                yield ScenarioProblem(
                    f"{path}.{field}",
                    f"got {name!r}",
                    f"use a peer ({', '.join(peers)}) or a role ({', '.join(roles)})",
                )


def _check_unused_fields(path: str, fault: Fault) -> Iterator[ScenarioProblem]:
    kind = FAULT_KINDS[fault.do]
    if fault.to and not kind.has_other_side:
        yield ScenarioProblem(f"{path}.to", f"{fault.do} does not use `to`", "remove the field")
    if fault.on and kind.is_cluster_wide:
        yield ScenarioProblem(f"{path}.on", f"{fault.do} does not use `on`", "remove the field")
    if fault.for_s is not None and not kind.has_duration:
        yield ScenarioProblem(f"{path}.for_s", f"{fault.do} has no duration", "remove the field")


def _check_operation(path: str, operation: Operation, conditions: Conditions) -> Iterator[ScenarioProblem]:
    peers = peer_names(conditions.peers)
    if operation.do not in OPERATIONS:
        yield ScenarioProblem(f"{path}.do", f"got {operation.do!r}", _choose_from(OPERATIONS))
    if operation.via not in peers and operation.via not in (ANY_PEER, *ROLES[:2]):
        yield ScenarioProblem(
            f"{path}.via", f"got {operation.via!r}", f"use one of {', '.join(peers)}, any, leader or follower"
        )
    if len(operation.key) > MAX_KEY_LENGTH:
        yield ScenarioProblem(f"{path}.key", f"got {len(operation.key)} characters", f"use at most {MAX_KEY_LENGTH}")
    if not operation.key and operation.do in OPERATIONS and operation.do not in KEYLESS_OPERATIONS:
        yield ScenarioProblem(f"{path}.key", "the key is missing", f"name the target of {operation.do}, as in key: k1")
    if operation.flow is not None:
        yield from _check_flow(f"{path}.flow", operation.flow, operation.do, conditions)
    expected = PARAMS_TYPES.get(operation.do)
    if operation.params is not None and not (expected and isinstance(operation.params, expected)):
        got = operation.params.__struct_config__.tag
        hint = f"use type: {expected.__struct_config__.tag}" if expected else "remove the field"
        yield ScenarioProblem(f"{path}.params", f"{operation.do} does not accept parameters of type {got}", hint)


def _check_flow(path: str, flow: Flow, do: str, conditions: Conditions) -> Iterator[ScenarioProblem]:
    if do != "submit":
        yield ScenarioProblem(path, f"{do} does not take a flow", "remove the field")
    yield from _check_parts(path, flow)
    if not all(leaf.options is None or _is_placeable(leaf.options, conditions) for leaf in leaves(flow)):
        yield ScenarioProblem(
            path,
            "no peer satisfies a task's region and resource requirements",
            "relax the requirements or change `conditions`",
        )


def _is_placeable(options: TaskOptionsSpec, conditions: Conditions) -> bool:
    """Return whether any peer satisfies the task's region and resource requirements."""
    region = {peer: name for name, peers in conditions.regions.items() for peer in peers}
    return any(
        (not options.regions or region.get(peer) in options.regions)
        and all(conditions.resources.get(peer, {}).get(name, 0) >= amount for name, amount in options.requires.items())
        for peer in peer_names(conditions.peers)
    )


def _check_parts(path: str, flow: Flow) -> Iterator[ScenarioProblem]:
    if isinstance(flow, TaskFlow):
        return
    if not flow.parts:
        yield ScenarioProblem(f"{path}.parts", "the list is empty", "add at least one part")
    for n, part in enumerate(flow.parts):
        yield from _check_parts(f"{path}.parts[{n}]", part)


def _choose_from(names: Iterable[str]) -> str:
    return f"use one of {', '.join(names)}"


def _check_range(field: str, value: float, minimum: float, maximum: float) -> Iterator[ScenarioProblem]:
    if not math.isfinite(value) or not minimum <= value <= maximum:
        yield ScenarioProblem(field, f"got {value}", f"use a number from {minimum:g} to {maximum:g}")
