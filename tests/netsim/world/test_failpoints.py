"""Fault points in a world: counted by name, and a kill armed at one strikes there, once."""

from collections import Counter

import pytest

from quorate.consensus.protocol.ports import Create, Remove, Rename, Sync, Write
from quorate.netsim.runner import soak
from quorate.netsim.runner.play import play
from quorate.netsim.world.failpoints import ALL_FAILPOINTS, DISK_FAILPOINTS, Killed, SimFailpoints


class _World:
    def __init__(self) -> None:
        self.reached: Counter[str] = Counter()


class _Machine:
    id = "b"
    armed: str | None = None


def test_a_point_is_counted_each_time() -> None:
    world = _World()
    points = SimFailpoints(world, _Machine())
    points.hit("journal.append")
    points.hit("journal.append")
    assert world.reached == {"journal.append": 2}


def test_an_armed_kill_strikes_at_its_point_and_only_once() -> None:
    machine = _Machine()
    points = SimFailpoints(_World(), machine)
    machine.armed = "journal.rotate"
    points.hit("journal.append")
    with pytest.raises(Killed, match=r"b was killed at journal\.rotate"):
        points.hit("journal.rotate")
    points.hit("journal.rotate")
    assert machine.armed is None


def test_no_handler_of_ordinary_errors_survives_a_kill() -> None:
    assert not issubclass(Killed, Exception)


@pytest.mark.parametrize(
    "op",
    [Create("f", 1), Write("f", 0, b"x"), Sync("f"), Rename("f", "g"), Remove("g")],
    ids=lambda op: type(op).__name__,
)
def test_every_operation_of_a_disk_is_a_point(op: Create | Write | Sync | Rename | Remove) -> None:
    world = _World()
    SimFailpoints(world, _Machine()).before_disk_op(op)
    assert world.reached == {DISK_FAILPOINTS[type(op)]: 1}


def test_scenario_files_reach_every_point() -> None:
    """Some are reached only after the state has forgotten what ended, or after a thousand entries: longer than drawn
    runs last.
    """
    reached: Counter[str] = Counter()
    for job in soak.scenario_jobs(0):
        outcome = play(job.build_scenario())
        assert outcome.violation is None
        reached.update(outcome.report.points)
    assert [point for point in sorted(ALL_FAILPOINTS) if not reached[point]] == []
