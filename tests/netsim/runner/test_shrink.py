"""Tests of shrinking a failing scenario."""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from quorate.netsim.runner.shrink import shrink
from quorate.netsim.scenario.scenario import (
    Conditions,
    Fault,
    Flow,
    Load,
    Operation,
    ParallelFlow,
    Scenario,
    SequentialFlow,
    TaskFlow,
)

LARGE = Scenario(
    name="large",
    seed=3,
    seconds=40.0,
    conditions=Conditions(peers=5, delay_s=(0.01, 0.2), pending_ops=7),
    load=Load(rate=20.0),
    faults=tuple(
        Fault(at=n + 0.123456, do="kill" if n % 3 else "partition", on=("a", "b"), for_s=1.23456) for n in range(30)
    ),
    operations=tuple(
        Operation(
            at=n / 10 + 0.01234,
            do="submit",
            key=f"k{n}",
            flow=SequentialFlow(parts=(TaskFlow(run_s=0.5), ParallelFlow(parts=(TaskFlow(), TaskFlow(failures=2))))),
        )
        for n in range(200)
    ),
)


def leaves(flow: Flow | None) -> list[TaskFlow]:
    if flow is None:
        return []
    return [flow] if isinstance(flow, TaskFlow) else [leaf for part in flow.parts for leaf in leaves(part)]


def needs_two_faults_and_one_failing_task(scenario: Scenario) -> bool:
    kinds = {fault.do for fault in scenario.faults if "a" in fault.on}
    return kinds >= {"kill", "partition"} and any(
        leaf.failures for operation in scenario.operations for leaf in leaves(operation.flow)
    )


def test_shrink_keeps_only_what_the_failure_needs() -> None:
    small = shrink(LARGE, needs_two_faults_and_one_failing_task, runs=2_000)
    assert small.finished
    found = small.scenario
    assert {fault.do for fault in found.faults} == {"kill", "partition"}
    assert [fault.on for fault in found.faults] == [("a",), ("a",)]
    assert [operation.flow for operation in found.operations] == [TaskFlow(failures=2)]
    assert (found.load, found.conditions.peers, found.conditions.pending_ops) == (None, 1, Conditions().pending_ops)
    assert found.seconds < LARGE.seconds
    assert all(fault.at == round(fault.at) for fault in found.faults)


def test_shrink_returns_last_scenario_that_still_failed() -> None:
    seen = []

    def fails(scenario: Scenario) -> bool:
        failed = len(scenario.faults) >= 3 and scenario.seconds > 12.0
        if failed:
            seen.append(scenario)
        return failed

    small = shrink(LARGE, fails, runs=2_000)
    assert small.scenario == seen[-1]
    assert len(small.scenario.faults) == 3


def test_shrink_is_deterministic() -> None:
    def once() -> list[Scenario]:
        tried: list[Scenario] = []

        def fails(scenario: Scenario) -> bool:
            tried.append(scenario)
            return needs_two_faults_and_one_failing_task(scenario)

        shrink(LARGE, fails, runs=500)
        return tried

    first = once()
    assert first == once()
    assert len(first) == len({repr(scenario) for scenario in first}), "the same candidate was played twice"


@pytest.mark.parametrize("runs", [0, 1, 10])
def test_shrink_returns_smallest_failing_scenario_so_far_when_budget_runs_out(runs: int) -> None:
    played = []

    def fails(scenario: Scenario) -> bool:
        played.append(scenario)
        return needs_two_faults_and_one_failing_task(scenario)

    small = shrink(LARGE, fails, runs=runs)
    assert (len(played), small.runs, small.finished) == (runs, runs, False)
    assert needs_two_faults_and_one_failing_task(small.scenario)


def test_shrink_stops_when_time_is_up() -> None:
    assert shrink(LARGE, always, 300, until=0.0).scenario == LARGE


def test_shrink_returns_empty_scenario_when_every_scenario_fails() -> None:
    small = shrink(LARGE, always, 300).scenario
    assert (small.faults, small.operations, small.load, small.conditions) == ((), (), None, Conditions(peers=1))


@pytest.mark.slow
def test_shrink_does_not_change_scenario_that_is_already_minimal() -> None:
    only: Callable[[Scenario], bool] = lambda scenario: scenario == LARGE  # noqa: E731
    assert shrink(LARGE, only, runs=3_000).scenario == LARGE


def test_shrink_keeps_peer_targeted_by_the_fault_that_causes_the_failure() -> None:
    five = replace(LARGE, faults=(Fault(at=1.0, do="kill", on=("e",)),), operations=(), load=None)
    small = shrink(five, lambda scenario: any(fault.on == ("e",) for fault in scenario.faults), 300)
    assert small.scenario.conditions.peers == 5


def always(_scenario: Scenario) -> bool:
    return True
