"""Tests of generating, from a random seed, the schedule of faults to inject into a real cluster."""

import itertools

import pytest

from quorate.netsim.live import drill
from quorate.netsim.live.plan import END_MARGIN_S, FAMILIES, NETWORK_FAMILIES, kinds_of, plan
from quorate.netsim.scenario.scenario import Fault

PEERS = ("a", "b", "c")
ALL = tuple(FAMILIES)


def end_of(fault: Fault) -> float:
    return fault.at + (fault.for_s or 0.0)


def test_seed_determines_fault_schedule() -> None:
    assert plan(7, PEERS, 60, ALL) == plan(7, PEERS, 60, ALL)
    assert plan(7, PEERS, 60, ALL) != plan(8, PEERS, 60, ALL)


@pytest.mark.parametrize("seed", range(20))
def test_plan_schedules_at_most_one_network_fault_and_one_other_fault_at_a_time(seed: int) -> None:
    for sequence, is_network in zip(plan(seed, PEERS, 60, ALL), (False, True), strict=True):
        assert {fault.do in kinds_of(NETWORK_FAMILIES) for fault in sequence} == {is_network}
        assert len(sequence) > 5
        for earlier, later in itertools.pairwise(sequence):
            assert end_of(earlier) < later.at
        assert end_of(sequence[-1]) <= 60 - END_MARGIN_S


@pytest.mark.parametrize("families", [ALL, ("kill",), ("slow", "freeze")])
def test_every_fault_kind_of_the_requested_families_is_scheduled(families: tuple[str, ...]) -> None:
    assert {fault.do for sequence in plan(1, PEERS, 120, families) for fault in sequence} == set(kinds_of(families))


@pytest.mark.parametrize("seed", range(20))
def test_failure_drill_injects_faults_into_one_local_peer_at_a_time(seed: int) -> None:
    faults = drill.plan(seed, ["b", "c"], 60, ("freeze", "kill"))
    assert faults
    for earlier, later in itertools.pairwise(faults):
        assert end_of(earlier) + drill.FAULT_GAP_S[0] <= later.at
    assert {name for fault in faults for name in fault.on} <= {"b", "c", "leader"}
    assert all(len(fault.on) == 1 for fault in faults)
    assert not drill.plan(seed, [], 60, ("freeze",)), "a drill without local peers injects no faults"
