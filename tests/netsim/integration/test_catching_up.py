"""A peer that starts or lags has little to replay, reports its lag, and is not recorded as failed."""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from quorate.consensus.protocol.commands import Done
from quorate.netsim.scenario.scenario import Conditions
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import NewTask
from tests.netsim.cluster import (
    ReplyRecorder,
    cluster,
    has_session,
    leader_id,
    others,
    running,
    start_peers,
    submit,
    submit_tasks,
    wait_for_reply,
)

BACKLOG = 150
STEP_DELAY_S = 0.15
"""A slow peer applies one entry per step, so it needs over four session TTLs for the backlog."""


def write(world: World, entries: int) -> None:
    for _ in range(entries):
        assert wait_for_reply(world, submit(world, leader_id(world), held=True))


def write_bulk(world: World, entries: int, tasks: int) -> None:
    leader = running(world, leader_id(world))
    for _ in range(entries):
        batch = [NewTask(id=leader.new_id(), handler="sim.work", args=b"{}", held=True) for _ in range(tasks)]
        assert wait_for_reply(world, submit_tasks(world, leader.id, batch))
        world.run(0.1)


def create_stepwise_cluster(conditions: Conditions) -> World:
    world = World(1, conditions=conditions)
    settings_of = world.settings_of
    world.settings_of = lambda peer: replace(settings_of(peer), apply_entries=1)
    return start_peers(world)


def stop_gracefully(world: World, peer_id: str) -> None:
    peer, reply = running(world, peer_id), ReplyRecorder()
    peer.stop(peer.now() + 5.0, reply)
    world.wake(peer_id)
    assert wait_for_reply(world, reply)
    assert isinstance(reply.outcome, Done)
    world.kill(peer_id)


def list_failures(world: World) -> list[tuple[str, str]]:
    reports = running(world, leader_id(world)).machine.failures
    return [(failure.peer, failure.kind) for failure in reports.values()]


def leave_own_log(world: World, peer: str) -> None:
    write(world, BACKLOG)
    stop_gracefully(world, peer)


def miss_entries(world: World, peer: str) -> None:
    stop_gracefully(world, peer)
    write(world, BACKLOG)


def lose_disk(world: World, peer: str) -> None:
    leave_own_log(world, peer)
    world.wipe(peer)


def miss_snapshot(world: World, peer: str) -> None:
    stop_gracefully(world, peer)
    write(world, 5)
    running(world, leader_id(world)).raft.compaction.request_snapshot()
    write(world, BACKLOG)


@pytest.mark.exhaustive
@pytest.mark.parametrize("fall_behind", [leave_own_log, miss_entries, lose_disk, miss_snapshot])
def test_peer_that_applies_a_backlog_reports_it_and_is_not_a_failure(fall_behind: Callable[[World, str], None]) -> None:
    world = create_stepwise_cluster(Conditions(snapshot_entries=50_000, keep_entries=0))
    slow = others(world, leader_id(world))[0]
    fall_behind(world, slow)
    world.hosts[slow].step_delays_s.append(STEP_DELAY_S)
    peer = world.start(slow)
    world.run(6.0)
    leader = running(world, leader_id(world))
    lag = leader.raft.commit_index - peer.raft.applied_index
    assert lag > BACKLOG / 2
    assert peer.raft.lag == lag
    assert peer.status().checks["applied"].detail == f"{lag} committed log entries are not applied yet"
    assert not peer.status().checks["applied"].ok
    assert leader.raft.replication_lag()[slow] >= lag
    assert world.run_until(lambda: peer.status().ready, 60.0)
    assert list_failures(world) == []


def test_peer_whose_session_expired_does_not_reopen_it_while_it_lags() -> None:
    world = create_stepwise_cluster(Conditions(snapshot_entries=50_000))
    slow = others(world, leader_id(world))[0]
    world.hosts[slow].step_delays_s.append(STEP_DELAY_S)
    write(world, 2 * BACKLOG)
    assert world.run_until(lambda: not has_session(world, slow), 10.0)
    assert world.run_until(lambda: has_session(world, slow), 90.0)
    assert list_failures(world) == [(slow, "silent")]


def test_peer_opens_its_session_although_entries_keep_arriving() -> None:
    world = cluster()
    peer = others(world, leader_id(world))[0]
    stop_gracefully(world, peer)
    world.hosts[peer].disk.flush_s = (0.3, 0.3)
    world.start(peer)
    deadline = world.now + 4.0
    while not has_session(world, peer):
        assert world.now < deadline
        submit(world, leader_id(world), held=True)
        world.run(0.05)


def test_few_entries_with_many_tasks_trigger_a_snapshot() -> None:
    world = start_peers(World(1, conditions=Conditions(snapshot_entries=100)))
    write_bulk(world, entries=3, tasks=50)
    assert [peer.raft.counters.snapshots_taken for peer in world.live_peers()] == [0, 0, 0]
    write_bulk(world, entries=3, tasks=50)
    world.run(1.0)
    assert [peer.raft.counters.snapshots_taken for peer in world.live_peers()] == [1, 1, 1]


def test_member_with_an_empty_log_gets_the_snapshot_although_the_leader_retains_entries() -> None:
    world = start_peers(World(1, conditions=Conditions(snapshot_entries=100, keep_entries=10_000)))
    empty, lagging = others(world, leader_id(world))
    stop_gracefully(world, lagging)
    write_bulk(world, entries=6, tasks=50)
    world.start(lagging)
    assert world.run_until(lambda: has_session(world, lagging), 5.0)
    assert running(world, lagging).raft.counters.snapshots_installed == 0
    world.wipe(empty)
    world.start(empty)
    assert world.run_until(lambda: has_session(world, empty), 5.0)
    world.run(1.0)
    counters = running(world, empty).raft.counters
    assert (counters.snapshots_installed, counters.snapshots_taken) == (1, 0)
