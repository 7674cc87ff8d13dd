"""Tests of the `crossed` simulation profile, which mixes the workloads and faults of other profiles."""

import pytest

from quorate.netsim.runner import profiles
from quorate.netsim.runner.profiles import PROFILES, combine_profiles
from quorate.netsim.runner.swarm import generate_scenario
from quorate.netsim.workload.generators import GENERATORS
from quorate.netsim.world.faults.registry import FAULT_KINDS
from tests.netsim.cluster import run

CROSSED = PROFILES["crossed"]


def test_every_workload_is_combined_with_every_fault() -> None:
    covered: set[tuple[str, str]] = set()
    for seed in range(1_500):
        scenario = generate_scenario(seed, CROSSED)
        assert scenario.load is not None
        covered.update((work, fault.do) for work in scenario.load.controls for fault in scenario.faults)
    unsharded = GENERATORS.keys() - PROFILES["shards"].controls.keys()
    unsharded -= {"backups", "ignored_children", "repeats"}  # The `procedures` profile combines these with its faults.
    unsharded -= {"interventions", "recalls", "workers"}
    kinds = FAULT_KINDS.keys() - {"campaign"}  # Only the profile without tasks forces elections.
    kinds.remove("faulty_release")  # It needs an available older voter, which other faults would take away.
    kinds -= {"restore", "recover", "replace"}
    assert not {(work, kind) for work in unsharded for kind in kinds} - covered


def test_merging_simulation_profiles_prefers_the_first_when_their_settings_conflict() -> None:
    combined = combine_profiles(CROSSED, [PROFILES[name] for name in ("tight-limits", "members", "overload")])
    assert (combined.peers, combined.conditions.spares) == (PROFILES["members"].peers, 2)
    assert combined.conditions.pending_ops == PROFILES["tight-limits"].conditions.pending_ops
    assert {"member", "overload"} <= set(combined.always)


FALSE_ALARMS = {
    "a removed peer has no quorum": 60,
    "a peer with a slow clock creates a schedule": 218,
    "a voter is removed and added between two commits": 264,
    "an attempt starts in the step in which its lease expires": 659,
    "a pool worker loses the quorum": 1151,
    "a process crashes after syncing its first batch": 1175,
    "the preferred peers of a task are frozen": 2426,
    "a region lacks a version": 3014,
    "five peers crash while running the same task": 3024,
}
"""Situations that are prone to false positives in the checkers, each with a seed that produces it."""


@pytest.mark.slow
@pytest.mark.parametrize("case", FALSE_ALARMS)
def test_checkers_report_no_false_positive(case: str, monkeypatch: pytest.MonkeyPatch) -> None:
    # A seed selects profiles by position, and these seeds were found before the following ones were added.
    added = ("deploys", "replaced-runs")
    monkeypatch.setattr(profiles, "PROFILES", {name: PROFILES[name] for name in PROFILES if name not in added})
    run(FALSE_ALARMS[case], CROSSED)
