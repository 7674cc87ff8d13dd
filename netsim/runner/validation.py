"""The validation of scenarios that goes beyond the types and ranges of single fields.

Validation rejects fields that would be ignored and tasks that could never finish, so that an error in a scenario is not
mistaken for a bug in the cluster.
"""

from collections.abc import Collection
from itertools import combinations_with_replacement

import msgspec

from quorate.netsim.scenario.scenario import (
    MAX_OPERATIONS,
    MAX_WORKERS,
    Conditions,
    Fault,
    Flow,
    Operation,
    Scenario,
    TaskFlow,
    peer_names,
    worker_names,
)
from quorate.netsim.workload import sessions, shards, temporary
from quorate.netsim.workload.clients import CLIENTS
from quorate.netsim.workload.generators import GENERATORS
from quorate.netsim.world.failpoints import ALL_FAILPOINTS
from quorate.netsim.world.faults.registry import FAULT_KINDS

PARAMS_TAGS = {
    "set_schedule": "schedule",
    "deploy": "deploy",
    "submit_unique": "unique",
    "run_workflow": "workflow",
    "send_updates": "workflow",
    "set_namespace": "namespace",
    "kv_put": "kv",
    "prioritize": "priority",
    "intervene": "intervention",
    "roll_out": "rollout",
    "acquire": "lock",
    "arrive": "barrier",
    "vote": "vote",
    "increment": "counter",
    "submit_outbox": "outbox",
    "backup": "backup",
}
"""The `type` of the parameters of each operation that takes parameters."""
KEYLESS_OPERATIONS = frozenset({"read", "list", "subscribe", "reopen_peer_session", "backup", "intervene"})
ROLES = ("leader", "follower", "all", "others")
REMOVE = "remove the field"


class ScenarioProblem(ValueError):
    """A field is invalid. The arguments are its path, a description of the problem, and a hint."""


def is_valid(scenario: Scenario) -> bool:
    try:
        validate(msgspec.convert(msgspec.to_builtins(scenario), Scenario))
    except (msgspec.ValidationError, ScenarioProblem):
        return False
    return True


def validate(scenario: Scenario) -> None:
    """Raise `ScenarioProblem` for the first invalid name, time or combination of fields."""
    _check_conditions(scenario.conditions)
    _check_workload(scenario)
    for n, fault in enumerate(scenario.faults):
        _check_time(f"faults[{n}].at", fault.at, scenario.seconds)
        _check_fault(f"faults[{n}]", fault, scenario.conditions)
    for n, operation in enumerate(scenario.operations):
        _check_time(f"operations[{n}].at", operation.at, scenario.seconds)
        _check_operation(f"operations[{n}]", operation, scenario.conditions)


def _check_time(field: str, at: float, seconds: float) -> None:
    """Reject a time outside the scenario's duration, because the event would silently never happen."""
    _require(
        0.0 <= at <= seconds, field, f"got {at}", f"use a time from 0 to {seconds:g}, the duration of this scenario"
    )


def _check_conditions(conditions: Conditions) -> None:
    peers = peer_names(conditions.peers)
    (election_min_s, election_max_s) = conditions.election_s
    _require_range("conditions.spares", conditions.spares, 0, conditions.peers - 1)
    _require_range("conditions.workers", conditions.workers, int(conditions.only_workers_run_tasks), MAX_WORKERS)
    _require_range("conditions.heartbeat_s", conditions.heartbeat_s, 0.001, election_min_s / 3.01)
    _require_range("conditions.election_s", election_max_s, election_min_s + 0.001, 10.0)
    for name in ("delay_s", "flush_s", "run_s"):
        minimum, maximum = getattr(conditions, name)
        _require(minimum <= maximum, f"conditions.{name}", f"got {maximum} after {minimum}", "put the minimum first")
    for region, members in conditions.regions.items():
        for peer in members:
            field = f"conditions.regions.{region}"
            first = conditions.region_of(peer)
            _require_choice(field, peer, peers)
            _require(first == region, field, f"peer {peer} is already in region {first}", "list each peer only once")
    for name in ("resources", "versions", "outdated"):
        for peer in getattr(conditions, name):
            _require_choice(f"conditions.{name}.{peer}", peer, peers)
    regions = sorted(conditions.regions)
    for region in conditions.leader_regions:
        _require_choice("conditions.leader_regions", region, regions)
    pairs = ["-".join(pair) for pair in combinations_with_replacement(regions, 2)]
    for pair in conditions.region_delay_s:
        _require_choice(f"conditions.region_delay_s.{pair}", pair, pairs)


def _check_workload(scenario: Scenario) -> None:
    """Check the random workload, and that the conditions allow the operations that the scenario lists or generates."""
    conditions = scenario.conditions
    load = scenario.load
    used = {operation.do for operation in scenario.operations}
    if conditions.raft_only and (load or not used <= {"read", *sessions.OPERATIONS}):
        hint = f"remove `load`, and use only the operations read, {', '.join(sessions.OPERATIONS)}"
        raise ScenarioProblem("conditions.raft_only", "the scenario has requests that would not be checked", hint)
    if conditions.workflows_only and (load or not used <= {"run_workflow"}):
        hint = "remove `load`, and use only the operation run_workflow"
        raise ScenarioProblem("conditions.workflows_only", "the scenario has requests that would not be checked", hint)
    if load is not None:
        used.update(load.controls)
        for name in load.controls:
            _require_choice(f"load.controls.{name}", name, GENERATORS)
        seconds = scenario.load_seconds
        text = f"got {load.rate:g} per second for {seconds:g} s, expected at most {MAX_OPERATIONS} operations in total"
        _require(load.rate * seconds <= MAX_OPERATIONS, "load.rate", text, "lower the rate or the duration")
    if used & {*temporary.OPERATIONS, "workers"} and not conditions.workers:
        raise ScenarioProblem("conditions.workers", "the scenario starts or stops workers", "set it to their number")
    if conditions.workers and (conditions.raft_only or conditions.workflows_only or conditions.has_small_history):
        raise ScenarioProblem("conditions.workers", "the checkers of this scenario do not cover workers", REMOVE)
    if used & {"roll_out", "rollouts"} and not any("2" in versions for versions in conditions.versions.values()):
        text = "the scenario rolls out handler version 2, but no peer has it"
        raise ScenarioProblem("conditions.versions", text, "install it on a peer, as in versions: {b: ['1', '2']}")
    if used & {*shards.OPERATIONS, "namespace_moves"} and not conditions.sharded:
        raise ScenarioProblem("conditions.sharded", "the scenario moves namespaces between shards", "set it to true")
    if used & {"run_workflow", "send_updates", "updates", "workflows", "ignored_children"} and not conditions.workflows:
        raise ScenarioProblem("conditions.workflows", "no peer can run the scenario's workflows", "set it to true")


def _check_fault(path: str, fault: Fault, conditions: Conditions) -> None:
    _require_choice(f"{path}.do", fault.do, FAULT_KINDS)
    kind = FAULT_KINDS[fault.do]
    peers = (*peer_names(conditions.peers), *worker_names(conditions.workers if kind.applies_to_workers else 0))
    is_aimed_at_any = conditions.workers and "trigger" in fault.on and not kind.applies_to_workers
    _require(not is_aimed_at_any, f"{path}.on", f"{fault.do} cannot apply to a worker", "name a peer, not `trigger`")
    got = "none" if fault.amount is None else repr(fault.amount)
    expected = kind.amount.check(fault.amount)
    _require(not expected, f"{path}.amount", f"got {got}, expected {expected}", "correct the value")
    _require(not fault.to or kind.has_other_side, f"{path}.to", f"{fault.do} does not use `to`", REMOVE)
    _require(not fault.on or not kind.is_cluster_wide, f"{path}.on", f"{fault.do} does not use `on`", REMOVE)
    _require(fault.for_s is None or kind.for_s, f"{path}.for_s", f"{fault.do} has no duration", REMOVE)
    if fault.when:
        _require_choice(f"{path}.when", fault.when, sorted(ALL_FAILPOINTS))
    for field in ("on", "to"):
        for name in getattr(fault, field):
            _require_choice(f"{path}.{field}", name, (*peers, *ROLES, "trigger") if fault.when else (*peers, *ROLES))


def _check_operation(path: str, operation: Operation, conditions: Conditions) -> None:
    do = operation.do
    has_key = operation.key or operation.do in KEYLESS_OPERATIONS
    _require_choice(f"{path}.do", do, CLIENTS)
    _require_choice(f"{path}.via", operation.via, (*peer_names(conditions.peers), "any", "leader", "follower"))
    _require(has_key, f"{path}.key", "the key is missing", f"name the target of {do}, as in key: k1")
    if do in temporary.OPERATIONS:
        _require_choice(f"{path}.key", operation.key, worker_names(conditions.workers))
    if operation.flow is not None:
        _require(do == "submit", f"{path}.flow", f"{do} does not take a flow", REMOVE)
        _check_flow(f"{path}.flow", operation.flow, conditions)
    if operation.params is not None and (tag := operation.params.__struct_config__.tag) != PARAMS_TAGS.get(do):
        hint = f"use type: {PARAMS_TAGS[do]}" if do in PARAMS_TAGS else REMOVE
        raise ScenarioProblem(f"{path}.params", f"{do} does not accept parameters of type {tag}", hint)


def _check_flow(path: str, flow: Flow, conditions: Conditions) -> None:
    if not isinstance(flow, TaskFlow):
        _require(flow.parts, f"{path}.parts", "the list is empty", "add at least one part")
        for n, part in enumerate(flow.parts):
            _check_flow(f"{path}.parts[{n}]", part, conditions)
    elif (options := flow.options) and not any(
        (not options.regions or conditions.region_of(peer) in options.regions)
        and all(conditions.resources.get(peer, {}).get(name, 0) >= amount for name, amount in options.requires.items())
        for peer in peer_names(conditions.peers)
    ):
        text = "no peer satisfies the task's region and resource requirements"
        raise ScenarioProblem(path, text, "relax the requirements or change `conditions`")


def _require(condition: object, field: str, message: str, hint: str) -> None:
    if not condition:
        raise ScenarioProblem(field, message, hint)


def _require_choice(field: str, value: str, names: Collection[str]) -> None:
    if value not in names:
        hint = f"use one of {', '.join(names)}" if names else "define the regions in `conditions.regions`"
        raise ScenarioProblem(field, f"got {value!r}", hint)


def _require_range(field: str, value: float, minimum: float, maximum: float) -> None:
    _require(minimum <= value <= maximum, field, f"got {value}", f"use a number from {minimum:g} to {maximum:g}")
