"""One wall clock of three is far ahead. What is decided by it can never be taken back, so nothing is."""

import pytest

from quorate.consensus.succession import Succession
from quorate.netsim.clock import WALL_START_MS
from quorate.scheduling.hlc import wall_ms_of
from tests.netsim.cluster import answered, cluster, leader_id, running, submit
from tests.netsim.test_occasions import occasions, recur, schedule_at

DAY_MS = 86_400_000


def test_a_leader_whose_clock_jumps_ahead_stamps_nothing_by_it() -> None:
    """Until it next heard what time it is elsewhere it did, and all deadlines of that day had passed, on every peer."""
    world = cluster(seed=31)
    world.run(2.5)
    leader = leader_id(world)
    world.machines[leader].clock.wall_offset_ms += DAY_MS
    assert answered(world, submit(world, leader), 5.0)
    assert wall_ms_of(running(world, leader).machine.stamp) <= WALL_START_MS + world.now * 1000
    assert leader_id(world) != leader


@pytest.mark.parametrize("may_hand_on", [True, False])
def test_no_occasion_is_passed_over_by_a_clock_that_is_ahead(
    may_hand_on: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It handed on, as it must, and told its successor that a day's occasions were missed: nothing fired for a day."""
    if not may_hand_on:
        monkeypatch.setattr(Succession, "able", lambda _self: [])
    world = cluster(seed=31)
    recur(world, "every 1s", catch_up="none")
    world.run(2.5)
    wrong, steps = leader_id(world), world.steps
    world.machines[wrong].clock.wall_offset_ms += DAY_MS
    world.run(10.0)
    assert (leader_id(world) != wrong) == may_hand_on
    assert schedule_at(world, wrong).missed == 0
    assert len(occasions(world, wrong)) in (12, 13)
    assert world.steps - steps < 3_000, "what is due by the wrong clock keeps nobody busy"
