"""Tests that purging a finished task deletes it on every peer, despite crashes, restarts and snapshots."""

from msgspec.json import encode

from quorate.consensus.fsm.history.retention import purge_target
from quorate.consensus.protocol.commands import Done, PurgeTasks
from quorate.consensus.replica.lookup import look_up_retry
from quorate.consensus.replica.settings import PeerSettings
from quorate.netsim.world.workers import HandlerBehavior
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import TaskId
from tests.netsim.cluster import ReplyRecorder, commit, ended_everywhere, leader_id, others, running, submit


def start_cluster(seed: int) -> World:
    world = World(seed)
    world.settings_of = lambda peer: PeerSettings(
        me=peer, voters=world.ids, cluster="sim", snapshot_entries=15, keep_entries=2
    )
    for peer in world.ids:
        world.start(peer)
    assert world.run_until(lambda: world.leader() is not None, 15.0)
    return world


def run_task(world: World, peer: str, *, key: str = "") -> TaskId:
    reply = submit(world, peer, key=key, digest=b"1" if key else b"")
    assert world.run_until(lambda: reply.answered, 10.0)
    assert world.run_until(ended_everywhere(world, reply.task), 30.0)
    return reply.task


def purge(world: World, peer_id: str, tasks: list[TaskId]) -> None:
    peer = running(world, peer_id)
    found = [peer.find(task) for task in tasks]
    named = tuple(purge_target(task) for task in found if task is not None)
    assert commit(world, peer_id, PurgeTasks(named, peer.machine.index)) == Done([""] * len(tasks))


def finds(world: World, peer: str, tasks: list[TaskId]) -> list[bool]:
    """Return, for each task, whether the peer can find it."""
    return [running(world, peer).find(task) is not None for task in tasks]


def test_offline_peer_learns_of_purge_from_snapshot() -> None:
    world = start_cluster(61)
    offline = others(world, leader_id(world))[0]
    tasks = [run_task(world, leader_id(world), key=f"k{n}") for n in range(4)]
    world.run(1.0)
    world.kill(offline)
    purge(world, leader_id(world), tasks[1:3])
    for _ in range(12):
        reply = submit(world, leader_id(world), held=True)
        assert world.run_until(lambda reply=reply: reply.answered, 10.0)  # type: ignore[misc]  # lambda default
        world.run(2.0)
    world.start(offline)
    assert world.run_until(
        lambda: running(world, offline).machine.index >= running(world, leader_id(world)).raft.commit_index, 20.0
    )
    world.run(3.0)
    for peer in world.ids:
        assert finds(world, peer, tasks) == [True, False, False, True], peer
        assert world.hosts[peer].history.find_key("default", "k1") is None, peer
    assert len({running(world, peer).machine.state_hash for peer in world.ids}) == 1


def test_purge_survives_immediate_restart_of_all_peers() -> None:
    world = start_cluster(62)
    tasks = [run_task(world, leader_id(world)) for _ in range(3)]
    world.run(30.0)
    purge(world, leader_id(world), tasks[:2])
    for peer in world.ids:
        world.kill(peer)
    for peer in world.ids:
        world.start(peer)
    assert world.run_until(lambda: world.leader() is not None, 15.0)
    world.run(5.0)
    for peer in world.ids:
        assert finds(world, peer, tasks) == [False, False, True], peer
        assert running(world, peer).replica.history_complete


def test_idempotency_key_of_purged_task_can_be_reused_on_any_peer() -> None:
    world = start_cluster(63)
    first = run_task(world, leader_id(world), key="once")
    world.run(40.0)
    purge(world, leader_id(world), [first])
    world.run(1.0)
    replies = [submit(world, peer, key="once", digest=b"2", held=True) for peer in world.ids]
    assert world.run_until(lambda: all(reply.answered for reply in replies), 15.0)
    (second,) = {reply.task for reply in replies}
    assert second != first


def test_purge_removes_all_history_rows_of_retried_task() -> None:
    """A task fails, is retried and is purged. A peer that missed the retry must also delete its record of the task."""
    world = start_cluster(64)
    offline = others(world, leader_id(world))[0]
    first = submit(world, offline, key="once", digest=b"1", args=encode(HandlerBehavior(0.01, failures=1)))
    assert world.run_until(lambda: first.answered, 10.0)
    assert world.run_until(ended_everywhere(world, first.task), 30.0)
    world.run(1.0)
    world.kill(offline)
    leader = running(world, leader_id(world))
    again = ReplyRecorder()
    leader.retry(first.task, leader.now() + 10.0, again)
    world.wake(leader.id)
    assert world.run_until(lambda: again.answered, 10.0)
    assert again.outcome == Done()
    assert world.run_until(lambda: first.task in leader.machine.tombstones, 30.0)
    purge(world, leader.id, [first.task])
    for _ in range(12):
        reply = submit(world, leader_id(world), held=True)
        assert world.run_until(reply.is_answered, 10.0)
        world.run(2.0)
    world.start(offline)
    assert world.run_until(lambda: running(world, offline).machine.index >= leader.raft.commit_index, 20.0)
    world.run(3.0)
    for peer in world.ids:
        assert finds(world, peer, [first.task]) == [False], peer
        assert world.hosts[peer].history.find_key("default", "once") is None, peer


def test_retry_succeeds_although_the_tombstone_expires_after_its_lookup() -> None:
    world = start_cluster(65)
    leader = running(world, leader_id(world))
    first = submit(world, leader.id, args=encode(HandlerBehavior(0.01, failures=1)))
    assert world.run_until(lambda: first.answered and first.task in leader.machine.tombstones, 10.0)
    failed = leader.find(first.task)
    assert failed is not None
    command = look_up_retry(leader.replica, failed, None)
    assert world.run_until(lambda: first.task not in leader.machine.tombstones, 600.0)
    commit(world, leader.id, command)
