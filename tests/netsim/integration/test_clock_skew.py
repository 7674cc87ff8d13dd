"""One wall clock of three is far off. What is decided by it can never be taken back, so nothing is."""

import pytest

from quorate.consensus.leader.transfer import TransferPolicy
from quorate.netsim.runner.play import play
from quorate.netsim.scenario.operations import OutboxParams
from quorate.netsim.scenario.scenario import Fault, Operation, Scenario
from quorate.netsim.world.clock import WALL_START_MS
from quorate.scheduling.model.hlc import wall_ms_of
from tests.netsim.cluster import cluster, ended_everywhere, leader_id, others, running, submit, wait_for_reply
from tests.netsim.integration.test_schedules import create_schedule, occurrences, schedule_at

DAY_MS = 86_400_000


def test_a_leader_whose_clock_jumps_ahead_stamps_nothing_by_it() -> None:
    """Until it next heard what time it is elsewhere it did, and all deadlines of that day had passed, on every peer."""
    world = cluster(seed=31)
    world.run(2.5)
    leader = leader_id(world)
    world.hosts[leader].clock.wall_offset_ms += DAY_MS
    assert wait_for_reply(world, submit(world, leader), 5.0)
    assert wall_ms_of(running(world, leader).machine.stamp) <= WALL_START_MS + world.now * 1000
    assert leader_id(world) != leader


@pytest.mark.parametrize("may_hand_on", [True, False])
def test_no_occasion_is_passed_over_by_a_clock_that_is_ahead(
    may_hand_on: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It handed on, as it must, and told its successor that a day's occasions were missed: nothing fired for a day."""
    if not may_hand_on:
        monkeypatch.setattr(TransferPolicy, "candidates", lambda _self: [])
    world = cluster(seed=31)
    create_schedule(world, "every 1s", catch_up="none")
    world.run(2.5)
    wrong, steps = leader_id(world), world.steps
    world.hosts[wrong].clock.wall_offset_ms += DAY_MS
    world.run(10.0)
    assert (leader_id(world) != wrong) == may_hand_on
    assert schedule_at(world, wrong).missed == 0
    assert len(occurrences(world, wrong)) in (12, 13)
    assert world.steps - steps < 3_000, "what is due by the wrong clock keeps nobody busy"


def test_a_new_disk_in_a_machine_whose_clock_is_behind_comes_to_work() -> None:
    """Its lives were numbered below those of the old disk, and all that it said was refused, after any restart too."""
    world = cluster(seed=20)
    wiped = others(world, leader_id(world))[0]
    earlier = running(world, wiped).proposer.incarnation
    world.wipe(wiped)
    world.hosts[wiped].clock.wall_offset_ms -= DAY_MS
    peer = world.start(wiped)
    greets_as = peer.hello().incarnation
    assert greets_as < earlier
    assert world.run_until(lambda: peer.proctor.trusted(peer.now()), 5.0)
    assert peer.hello().incarnation == greets_as, "to its connections it is the same process"
    asked = submit(world, wiped)
    assert wait_for_reply(world, asked, 5.0)
    assert world.run_until(ended_everywhere(world, asked.task), 5.0)
    world.kill(wiped)
    assert world.start(wiped).proposer.incarnation > peer.proposer.incarnation > earlier


def test_what_its_outbox_has_accepted_meanwhile_is_not_refused_for_that() -> None:
    faults = (
        Fault(at=2.0, do="clock_jump", on=("c",), amount=-3_000.0),
        Fault(at=2.0, do="partition", on=("c",), for_s=2.0),
        Fault(at=2.0, do="disk_slow", on=("c",), amount=0.3),
        Fault(at=2.1, do="wipe", on=("c",), for_s=0.0),
    )
    letter = Operation(at=3.0, do="put", via="c", key="letter", ask=OutboxParams())
    outcome = play(Scenario(seconds=10.0, faults=faults, operations=(letter,)))
    assert outcome.violation is None
    assert outcome.report.faults["wipe"] == outcome.report.points["letter.taken"] == 1


@pytest.mark.parametrize("off_ms", [DAY_MS, -DAY_MS])
def test_a_follower_reckons_the_first_occasion_of_a_schedule_by_the_time_of_the_cluster(off_ms: int) -> None:
    world = cluster(seed=31)
    wrong = others(world, leader_id(world))[0]
    world.hosts[wrong].clock.wall_offset_ms += off_ms
    world.run(2.0)
    assert running(world, wrong).wall_ms() - WALL_START_MS == pytest.approx(world.now * 1000, abs=1_100)


@pytest.mark.parametrize("seed", [1, 31])
@pytest.mark.parametrize("off_ms", [DAY_MS, -DAY_MS])
def test_two_wrong_clocks_of_five_do_not_hand_on_to_each_other(
    off_ms: int, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In the region that is preferred they did, fifty times a second."""
    world = cluster(seed=seed, peers=5)
    world.run(2.5)
    leader = running(world, leader_id(world))
    wrong, term = (leader.id, others(world, leader.id)[0]), leader.raft.term
    monkeypatch.setattr(TransferPolicy, "_region_rank", lambda _self, peer: int(peer not in wrong))
    for peer in wrong:
        world.hosts[peer].clock.wall_offset_ms += off_ms
    world.run(5.0)
    assert leader_id(world) not in wrong
    assert leader.raft.term - term <= 5
