"""Tests of generating, from a random seed, the schedule of faults to inject into a real cluster."""

import itertools

import pytest

from quorate.netsim.live import drill
from quorate.netsim.live.plan import END_MARGIN_S, FAMILIES, FAULT_DESCRIPTIONS, NETWORK_FAMILIES, SHARD_OUTAGES, plan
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
    faults = plan(seed, PEERS, 60, ALL)
    network_kinds = {kind for family in NETWORK_FAMILIES for kind in FAMILIES[family]}
    for sequence in ([f for f in faults if f.do in network_kinds], [f for f in faults if f.do not in network_kinds]):
        assert len(sequence) > 5
        for earlier, later in itertools.pairwise(sequence):
            assert end_of(earlier) < later.at
        assert end_of(sequence[-1]) <= 60 - END_MARGIN_S


def test_every_fault_kind_is_scheduled_and_described() -> None:
    kinds = {kind for family in FAMILIES.values() for kind in family}
    assert {fault.do for fault in plan(1, PEERS, 120, ALL)} == kinds
    assert set(FAULT_DESCRIPTIONS) == {*kinds, *SHARD_OUTAGES.values()}


def test_only_requested_fault_families_are_scheduled() -> None:
    assert {fault.do for fault in plan(1, PEERS, 60, ("kill",))} == {"kill"}
    assert {fault.do for fault in plan(1, PEERS, 60, ("slow", "freeze"))} == {"slow_link", "bandwidth_limit", "freeze"}


@pytest.mark.parametrize("seed", range(20))
def test_failure_drill_injects_faults_into_one_local_peer_at_a_time(seed: int) -> None:
    faults = drill.plan(seed, ["b", "c"], 60, ("freeze", "kill"))
    assert faults
    for earlier, later in itertools.pairwise(faults):
        assert end_of(earlier) + drill.FAULT_GAP_S[0] <= later.at
    assert {name for fault in faults for name in fault.on} <= {"b", "c", "leader"}
    assert all(len(fault.on) == 1 for fault in faults)
    assert not drill.plan(seed, [], 60, ("freeze",)), "a drill without local peers injects no faults"
