"""Tests of recurring schedules under leader failures, clock jumps and differing time zone databases."""

from collections import Counter
from datetime import timedelta, timezone, tzinfo

import pytest

from quorate.consensus.fsm.records.schedules import ScheduleRecord
from quorate.consensus.leader.cron import MAX_BACKOFF_S, MAX_IN_FLIGHT
from quorate.consensus.protocol.commands import (
    SetNamespace,
    SetSchedule,
)
from quorate.netsim.world.world import World
from quorate.scheduling.cron.calendar import next_ms, parse_rule
from quorate.scheduling.cron.schedule import ScheduleSpec
from quorate.scheduling.model.schedules import CatchUp, Overlap
from quorate.scheduling.model.task import NewTask, State, Task, TaskId
from tests.netsim.cluster import (
    cluster,
    commit,
    has_session,
    leader_id,
    others,
    running,
)

TEMPLATE = NewTask(TaskId(""), "sim.work", b"{}")


def create_schedule(
    world: World,
    rule: str,
    *,
    zone: str = "UTC",
    overlap: Overlap = "allow",
    catch_up: CatchUp = "all",
    window_ms: int = 3_600_000,
    jitter_ms: int = 0,
) -> None:
    spec = ScheduleSpec(rule, zone, TEMPLATE, jitter_ms, overlap, catch_up, window_ms)
    leader = leader_id(world)
    table = world.hosts[leader].zones(zone)
    assert table is not None
    first_ms = next_ms(parse_rule(rule), table, world.hosts[leader].clock.wall_ms())
    assert first_ms is not None
    commit(world, leader, SetSchedule("default", "beat", spec, first_ms))


def schedule_at(world: World, peer_id: str) -> ScheduleRecord:
    found = running(world, peer_id).machine.schedules.get("default", "beat")
    assert found is not None
    return found


def created_tasks(world: World, peer_id: str) -> list[Task]:
    """Return all finished and unfinished tasks that the cron schedule has created, as seen by one peer."""
    peer = running(world, peer_id)
    known = {task.id: task for task in peer.machine.tasks.values()}
    for tombstone in peer.machine.tombstones.values():
        if tombstone.record is not None:
            known[tombstone.id] = tombstone.record
    history = world.hosts[peer_id].history
    for row in history.latest_rows():
        known.setdefault(row.id, row)
    return [task for task in known.values() if task.options is not None and task.options.schedule == "default/beat"]


def occurrences(world: World, peer_id: str) -> list[int]:
    return sorted(task.options.occurrence_ms for task in created_tasks(world, peer_id) if task.options is not None)


def all_up(world: World) -> bool:
    return all(has_session(world, peer) for peer in world.ids)


@pytest.mark.exhaustive
@pytest.mark.parametrize("seed", range(3))
def test_each_scheduled_run_fires_once_despite_leader_crashes(seed: int) -> None:
    world = cluster(seed=20 + seed)
    create_schedule(world, "every 10s")
    for _ in range(6):
        leader = leader_id(world)
        at_ms = schedule_at(world, leader).next_ms
        clock = world.hosts[leader].clock
        assert world.run_until(lambda clock=clock, at_ms=at_ms: clock.wall_ms() >= at_ms - 1, 20.0)  # type: ignore[misc]
        world.run(0.001 * seed)
        world.kill(leader)
        world.run(2.5)
        world.start(leader)
        assert world.run_until(lambda: all_up(world), 15.0)
    world.run(5.0)
    seen = occurrences(world, leader_id(world))
    assert len(seen) >= 6
    assert [count for count in Counter(seen).values() if count > 1] == []
    assert seen == list(range(seen[0], seen[-1] + 1, 10_000)), "an occurrence was lost"


@pytest.mark.slow
@pytest.mark.parametrize("jump_ms", [45_000, -45_000])
def test_each_scheduled_run_fires_once_despite_clock_jumps(jump_ms: int) -> None:
    """First the leader's wall clock jumps, and then all wall clocks jump together."""
    world = cluster(seed=31)
    create_schedule(world, "every 10s")
    world.run(25.0)
    world.hosts[leader_id(world)].clock.wall_offset_ms += jump_ms
    world.run(25.0)
    for peer in world.ids:
        world.hosts[peer].clock.wall_offset_ms += jump_ms
    world.run(100.0)
    assert world.run_until(lambda: world.leader() is not None, 10.0)
    seen = occurrences(world, leader_id(world))
    assert [count for count in Counter(seen).values() if count > 1] == []
    assert len(seen) >= 8
    assert seen == list(range(seen[0], seen[-1] + 1, 10_000)), "an occurrence was lost"


@pytest.mark.slow
def test_each_scheduled_run_fires_once_despite_cluster_restart() -> None:
    world = cluster(seed=32)
    create_schedule(world, "every 10s")
    world.run(15.0)
    for peer in world.ids:
        world.kill(peer)
    world.run(90.0)
    for peer in world.ids:
        world.start(peer)
    assert world.run_until(lambda: all_up(world), 15.0)
    world.run(5.0)
    seen = occurrences(world, leader_id(world))
    assert len(seen) >= 10
    assert seen == list(range(seen[0], seen[-1] + 1, 10_000))


def test_missed_scheduled_runs_are_counted_and_skipped_when_catch_up_is_disabled() -> None:
    world = cluster(seed=33)
    create_schedule(world, "every 10s", catch_up="none")
    world.run(15.0)
    for peer in world.ids:
        world.kill(peer)
    world.run(200.0)
    for peer in world.ids:
        world.start(peer)
    assert world.run_until(lambda: all_up(world), 15.0)
    world.run(5.0)
    schedule = schedule_at(world, leader_id(world))
    assert 10 <= schedule.missed <= 15
    seen = occurrences(world, leader_id(world))
    assert len(seen) + schedule.missed == (schedule.next_ms - seen[0]) // 10_000


def fixed_offset_zone(hours: int) -> tzinfo:
    return timezone(timedelta(hours=hours))


@pytest.mark.slow
def test_different_time_zone_databases_do_not_cause_divergence() -> None:
    """Only the leader computes a schedule's next run time. The other peers receive that time through the log."""
    world = cluster(seed=34)
    for hours, peer in enumerate(world.ids):
        tables = {"Test/Zone": fixed_offset_zone(hours)}
        world.hosts[peer].zones = tables.get
        world.kill(peer)
        world.start(peer)
        assert world.run_until(lambda: all_up(world), 15.0)
    create_schedule(world, "*/2 * * * *", zone="Test/Zone", catch_up="all")
    for _ in range(3):
        world.run(130.0)
        leader = leader_id(world)
        world.kill(leader)
        world.run(3.0)
        world.start(leader)
        assert world.run_until(lambda: all_up(world), 15.0)
    world.run(2.0)
    seen = occurrences(world, leader_id(world))
    assert len(seen) >= 3
    assert len(set(seen)) == len(seen)
    applied = {running(world, peer).machine.index for peer in world.ids}
    assert world.run_until(lambda: len({running(world, peer).machine.index for peer in world.ids}) == 1, 5.0), applied
    assert len({running(world, peer).machine.state_hash for peer in world.ids}) == 1


def test_schedule_reports_a_problem_when_leader_does_not_know_its_time_zone() -> None:
    world = cluster(seed=35)
    leader = leader_id(world)
    world.hosts[leader].zones = {"Test/Zone": fixed_offset_zone(1)}.get
    create_schedule(world, "* * * * *", zone="Test/Zone")
    world.run(70.0)
    schedule = schedule_at(world, leader)
    assert "Test/Zone" in str(schedule.problem)
    assert schedule.next_ms == 0
    assert len(occurrences(world, leader)) == 1


def test_stalled_schedule_catches_up_once_new_leader_knows_its_time_zone() -> None:
    world = cluster(seed=35)
    leader = leader_id(world)
    world.hosts[leader].zones = {"Test/Zone": fixed_offset_zone(1)}.get
    create_schedule(world, "* * * * *", zone="Test/Zone")
    assert world.run_until(lambda: bool(schedule_at(world, leader).problem), 70.0)
    for peer in others(world, leader):
        world.hosts[peer].zones = {"Test/Zone": fixed_offset_zone(1)}.get
        world.kill(peer)
        world.start(peer)
        assert world.run_until(lambda: all_up(world), 15.0)
    world.run(130.0)
    assert leader_id(world) == leader, "the leader changed unexpectedly"
    assert len(occurrences(world, leader)) == 1
    world.kill(leader)
    successor = others(world, leader)[0]
    assert world.run_until(lambda: len(occurrences(world, successor)) >= 4, 100.0)
    seen = occurrences(world, successor)
    assert seen == list(range(seen[0], seen[-1] + 1, 60_000)), "each missed occurrence must fire once"
    assert schedule_at(world, successor).problem == ""


def test_jitter_delays_task_and_never_starts_it_early() -> None:
    world = cluster(seed=37)
    create_schedule(world, "every 10s", jitter_ms=5_000)
    world.run(80.0)
    leader = leader_id(world)
    waits = set()
    for task in created_tasks(world, leader):
        assert task.options is not None
        if task.state in (State.SUCCEEDED, State.FAILED):
            late_ms = (task.started_stamp >> 16) - task.options.occurrence_ms
            assert 0 <= late_ms < 7_000
            waits.add(late_ms // 1000)
    assert len(waits) > 1, "all tasks started with the same delay"


@pytest.mark.slow
def test_schedules_whose_tasks_are_rejected_do_not_block_other_schedules() -> None:
    """Schedules in a namespace that rejects new tasks must not starve a schedule in another namespace.

    The leader fires due schedules in batches, and the test blocks more schedules than fit in one batch. The blocked
    schedules must fire once their namespace accepts tasks again.
    """
    world = cluster(seed=33)
    leader = leader_id(world)
    spec = ScheduleSpec("every 10s", "UTC", TEMPLATE, 0, "allow", "all", 3_600_000)
    first_ms = world.hosts[leader].clock.wall_ms() + 10_000
    for number in range(MAX_IN_FLIGHT + 20):
        commit(world, leader, SetSchedule("shut", f"n{number}", spec, first_ms))
    commit(world, leader, SetNamespace("shut", closed=True))
    create_schedule(world, "every 10s")
    world.run(65.0)
    seen = occurrences(world, leader_id(world))
    assert len(seen) >= 4
    assert seen == list(range(seen[0], seen[-1] + 1, 10_000)), "an occurrence was lost"
    schedules = running(world, leader_id(world)).machine.schedules
    assert {schedule.fired for schedule in schedules.in_namespace("shut")} == {0}
    commit(world, leader_id(world), SetNamespace("shut"))
    world.run(MAX_BACKOFF_S + 5.0)
    schedules = running(world, leader_id(world)).machine.schedules
    assert min(schedule.fired for schedule in schedules.in_namespace("shut")) > 0
