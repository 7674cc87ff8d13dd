"""Tests that a minority of badly skewed wall clocks cannot affect the cluster's decisions."""

import pytest

from quorate.consensus.leader.transfer import TransferPolicy
from quorate.netsim.runner.play import play
from quorate.netsim.scenario.operations import OutboxParams
from quorate.netsim.scenario.scenario import Fault, Operation, Scenario
from quorate.netsim.world.clock import WALL_START_MS
from quorate.scheduling.model.hlc import wall_ms_of
from tests.netsim.cluster import cluster, ended_everywhere, leader_id, others, running, submit, wait_for_reply
from tests.netsim.integration.test_schedules import create_schedule, occurrences, schedule_at

pytestmark = pytest.mark.exhaustive

DAY_MS = 86_400_000


def test_log_timestamps_do_not_follow_a_jump_of_the_leaders_wall_clock() -> None:
    world = cluster(seed=31)
    world.run(2.5)
    leader = leader_id(world)
    world.hosts[leader].clock.wall_offset_ms += DAY_MS
    assert wait_for_reply(world, submit(world, leader), 5.0)
    assert wall_ms_of(running(world, leader).machine.stamp) <= WALL_START_MS + world.now * 1000
    assert leader_id(world) != leader


@pytest.mark.parametrize("can_transfer", [True, False])
def test_leader_with_fast_clock_skips_no_scheduled_run(can_transfer: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    if not can_transfer:
        monkeypatch.setattr(TransferPolicy, "candidates", lambda _self: [])
    world = cluster(seed=31)
    create_schedule(world, "every 1s", catch_up="none")
    world.run(2.5)
    skewed, steps = leader_id(world), world.steps
    world.hosts[skewed].clock.wall_offset_ms += DAY_MS
    world.run(10.0)
    assert (leader_id(world) != skewed) == can_transfer
    assert schedule_at(world, skewed).missed == 0
    assert len(occurrences(world, skewed)) in (12, 13)
    assert world.steps - steps < 3_000, "the skewed clock caused a busy loop"


def test_restart_counter_still_increases_after_disk_wipe_with_clock_set_back() -> None:
    """A peer with an empty disk derives its incarnation (restart counter) from the wall clock.

    With the clock a day behind, that number starts below the one used before the wipe, so the peer must raise it.
    """
    world = cluster(seed=20)
    wiped = others(world, leader_id(world))[0]
    earlier = running(world, wiped).replica.proposer.incarnation
    world.wipe(wiped)
    world.hosts[wiped].clock.wall_offset_ms -= DAY_MS
    peer = world.start(wiped)
    handshake_incarnation = peer.hello().incarnation
    assert handshake_incarnation < earlier
    assert world.run_until(lambda: peer.proctor.trusted(peer.now()), 5.0)
    assert peer.hello().incarnation == handshake_incarnation, "the handshake incarnation must not change"
    reply = submit(world, wiped)
    assert wait_for_reply(world, reply, 5.0)
    assert world.run_until(ended_everywhere(world, reply.task), 5.0)
    world.kill(wiped)
    assert world.start(wiped).replica.proposer.incarnation > peer.replica.proposer.incarnation > earlier


@pytest.mark.parametrize("year", [1970, 2080, 2099, 2165])
def test_peer_whose_first_start_had_a_wrong_clock_joins_once_it_is_corrected(year: int) -> None:
    world = cluster(seed=20)
    wiped, without_clock = others(world, leader_id(world))
    world.hosts[without_clock].clock.wall_offset_ms -= WALL_START_MS
    world.wipe(wiped)
    error_ms = (year - 1970) * 365 * DAY_MS - WALL_START_MS
    world.hosts[wiped].clock.wall_offset_ms += error_ms
    world.start(wiped)
    world.run(1.0)
    world.kill(wiped)
    world.hosts[wiped].clock.wall_offset_ms -= error_ms
    peer = world.start(wiped)
    assert world.run_until(lambda: peer.proctor.trusted(peer.now()), 5.0)
    assert peer.raft.is_reachable(without_clock)
    assert running(world, without_clock).replica.rejected_frames == 0


def test_task_in_outbox_survives_correction_of_peer_restart_counter() -> None:
    faults = (
        Fault(at=2.0, do="clock_jump", on=("c",), amount=-3_000.0),
        Fault(at=2.0, do="partition", on=("c",), for_s=2.0),
        Fault(at=2.0, do="disk_slow", on=("c",), amount=0.3),
        Fault(at=2.1, do="wipe", on=("c",), for_s=0.0),
    )
    submission = Operation(at=3.0, do="submit_outbox", via="c", key="letter", params=OutboxParams())
    outcome = play(Scenario(seconds=10.0, faults=faults, operations=(submission,)))
    assert outcome.violation is None
    assert outcome.faults["wipe"] == outcome.failpoints["outbox.delivered"] == 1


@pytest.mark.parametrize("offset_ms", [DAY_MS, -DAY_MS])
def test_follower_with_skewed_wall_clock_takes_the_time_from_the_other_peers(offset_ms: int) -> None:
    world = cluster(seed=31)
    skewed = others(world, leader_id(world))[0]
    world.hosts[skewed].clock.wall_offset_ms += offset_ms
    world.run(2.0)
    assert running(world, skewed).wall_ms() - WALL_START_MS == pytest.approx(world.now * 1000, abs=1_100)


@pytest.mark.parametrize("seed", [1, 31])
@pytest.mark.parametrize("offset_ms", [DAY_MS, -DAY_MS])
def test_two_peers_with_skewed_clocks_do_not_pass_leadership_back_and_forth(
    offset_ms: int, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = cluster(seed=seed, peers=5)
    world.run(2.5)
    leader = running(world, leader_id(world))
    skewed, term = (leader.id, others(world, leader.id)[0]), leader.raft.term
    monkeypatch.setattr(TransferPolicy, "_region_rank", lambda _self, peer: int(peer not in skewed))
    for peer in skewed:
        world.hosts[peer].clock.wall_offset_ms += offset_ms
    world.run(5.0)
    assert leader_id(world) not in skewed
    assert leader.raft.term - term <= 5
