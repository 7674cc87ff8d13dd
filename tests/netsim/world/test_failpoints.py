"""Tests of counting and arming failpoints."""

from collections import Counter

import pytest

from quorate.consensus.protocol.ports import Create, Remove, Rename, Sync, Write
from quorate.netsim.runner.play import play
from quorate.netsim.scenario.streams import FAILPOINT_ORDER
from quorate.netsim.world.cluster import SimProcess
from quorate.netsim.world.failpoints import ALL_FAILPOINTS, DISK_FAILPOINTS, Killed
from quorate.netsim.world.world import World
from quorate.testing.scripted import serve_scripts
from tests.netsim.soak.jobs import scenario_jobs


def test_every_failpoint_can_be_chosen_by_random_scenario_generation() -> None:
    assert sorted(FAILPOINT_ORDER) == sorted(ALL_FAILPOINTS)


def test_every_failpoint_hit_is_counted() -> None:
    world = World(0)
    points = SimProcess(world, world.hosts["b"])
    points.hit("wal.append")
    points.hit("wal.append")
    assert world.reached == {"wal.append": 2}


def test_armed_failpoint_kills_the_peer_only_once() -> None:
    world = World(0)
    host = world.hosts["b"]
    points = SimProcess(world, host)
    host.armed = "wal.rotate"
    points.hit("wal.append")
    with pytest.raises(Killed, match=r"b was killed at wal\.rotate"):
        points.hit("wal.rotate")
    points.hit("wal.rotate")
    assert host.armed is None


def test_simulated_kill_is_not_caught_by_except_exception_clause() -> None:
    assert not issubclass(Killed, Exception)


@pytest.mark.parametrize(
    "op",
    [Create("f", 1), Write("f", 0, b"x"), Sync("f"), Rename("f", "g"), Remove("g")],
    ids=lambda op: type(op).__name__,
)
def test_every_disk_operation_is_a_failpoint(op: Create | Write | Sync | Rename | Remove) -> None:
    world = World(0)
    SimProcess(world, world.hosts["b"])
    world.hosts["b"].disk.before_op(op)
    assert world.reached == {DISK_FAILPOINTS[type(op)]: 1}


@pytest.mark.slow
def test_scenario_files_reach_every_failpoint() -> None:
    """Random simulations are too short to reach some failpoints, such as those that need 1,000 log entries."""
    reached: Counter[str] = Counter()
    for job in scenario_jobs(0):
        outcome = play(job.build_scenario(), runtime=serve_scripts)
        assert outcome.violation is None
        reached.update(outcome.failpoints)
    assert [point for point in sorted(ALL_FAILPOINTS) if not reached[point]] == []
