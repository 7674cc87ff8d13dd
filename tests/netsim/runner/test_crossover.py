"""Features meet in crossed profiles that no other profile brings together."""

import pytest

from quorate.netsim.runner.crossover import combine_profiles
from quorate.netsim.runner.play import run
from quorate.netsim.runner.profiles import PROFILES
from quorate.netsim.runner.swarm import generate_scenario
from quorate.netsim.workload.generators import GENERATORS
from quorate.netsim.world.faults.registry import FAULT_KINDS

CROSSED = PROFILES["crossed"]


def test_every_kind_of_work_meets_every_kind_of_fault() -> None:
    met: set[tuple[str, str]] = set()
    for seed in range(1_500):
        scenario = generate_scenario(seed, CROSSED)
        assert scenario.load is not None
        met.update((work, fault.do) for work in scenario.load.controls for fault in scenario.faults)
    assert not {(work, kind) for work in GENERATORS for kind in FAULT_KINDS} - met


def test_a_cross_has_what_each_parent_needs_and_the_first_decides() -> None:
    cross = combine_profiles(CROSSED, [PROFILES[name] for name in ("narrow", "members", "overload")])
    assert (cross.peers, cross.conditions.spares) == (PROFILES["members"].peers, 2)
    assert cross.conditions.pending_ops == PROFILES["narrow"].conditions.pending_ops
    assert {"member", "overload"} <= set(cross.always)


FALSE_ALARMS = {
    "a removed peer is no island": 60,
    "a schedule is set by a clock that is behind": 218,
    "a voter is out and in again between two commits": 264,
    "an attempt begins in the step in which trust ends": 659,
    "a worker of a pool reaches no majority": 1151,
    "a process dies behind the syncs of its first batch": 1175,
    "the favourites of a task are frozen": 2426,
    "a region lacks a version": 3014,
    "five peers die with one task": 3024,
}
"""Mistakes of the simulator itself, and the seed that showed each."""


@pytest.mark.parametrize("what", FALSE_ALARMS)
def test_no_promise_is_said_to_be_broken_where(what: str) -> None:
    run(FALSE_ALARMS[what], CROSSED)
