"""Tests of the leader's part in schedules that peers declare in code."""

from datetime import UTC

from msgspec.structs import replace

from quorate.consensus.leader.cron import DECLARATION_GRACE_S, STALLED_RETRY_S
from quorate.netsim.world.world import World
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.model.schedules import ScheduleDeclaration
from tests.netsim.cluster import cluster, leader_id, others, running
from tests.netsim.integration.test_schedules import occurrences, schedule_at

EXPIRED_S = DECLARATION_GRACE_S + 5 * STALLED_RETRY_S


def deploy(world: World, peer: str, *schedules: ScheduleDeclaration) -> None:
    world.hosts[peer].deployed = Declaration("sim.work", schedules=schedules)
    running(world, peer).describe(world.info_of(peer))
    world.wake(peer)
    world.run(0.5)


def test_schedule_keeps_firing_while_its_only_peer_is_down() -> None:
    world = cluster(seed=1)
    leader = leader_id(world)
    owner = others(world, leader)[0]
    deploy(world, owner, ScheduleDeclaration("beat", "every 10s"))
    world.kill(owner)
    world.run(EXPIRED_S)
    fired = occurrences(world, leader)
    assert len(fired) >= EXPIRED_S // 10
    assert fired == list(range(fired[0], fired[-1] + 1, 10_000))


def test_schedule_is_deleted_although_an_offline_peer_missed_its_removal() -> None:
    world = cluster(seed=2)
    leader = leader_id(world)
    offline = others(world, leader)[0]
    for peer in (leader, offline):
        deploy(world, peer, ScheduleDeclaration("beat", "@daily"))
    world.kill(offline)
    world.run(10.0)
    deploy(world, leader)
    assert not running(world, leader).machine.schedules.records


def test_older_release_takes_over_only_after_the_newer_one_has_stayed_away() -> None:
    world = cluster(seed=4)
    leader = leader_id(world)
    newer = others(world, leader)[0]
    world.info = replace(world.info, application="shop")
    deploy(world, leader, ScheduleDeclaration("beat", "@daily"))
    deploy(world, newer, ScheduleDeclaration("beat", "@hourly"))
    world.kill(newer)
    while newer in running(world, leader).machine.sessions:
        world.run(0.1)
    world.run(DECLARATION_GRACE_S - 1)
    assert schedule_at(world, leader).spec.rule == "@hourly"
    world.run(5.0)
    assert schedule_at(world, leader).spec.rule == "@daily"


def test_absence_of_a_permanent_peer_is_no_rollback() -> None:
    world = cluster(seed=4)
    leader = leader_id(world)
    newer = others(world, leader)[0]
    deploy(world, leader, ScheduleDeclaration("beat", "@daily"))
    deploy(world, newer, ScheduleDeclaration("beat", "@hourly"))
    world.kill(newer)
    world.run(4 * DECLARATION_GRACE_S)
    assert schedule_at(world, leader).spec.rule == "@hourly"


def test_schedule_reports_a_time_zone_that_the_leader_lacks_and_recovers() -> None:
    world = cluster(seed=3)
    leader = leader_id(world)
    deploy(world, leader, ScheduleDeclaration("beat", "* * * * *", zone="Etc/New"))
    assert "Etc/New" in str(schedule_at(world, leader).problem)
    for host in world.hosts.values():
        host.zones = lambda _name: UTC
    for peer in world.ids:
        world.kill(peer)
        world.start(peer)
    world.run(STALLED_RETRY_S + 70.0)
    assert not schedule_at(world, leader).problem
    assert occurrences(world, leader)
