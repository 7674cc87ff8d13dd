"""Forgetting ended tasks is the same on every peer: through kills, restarts, snapshots, and after an absence."""

from msgspec.json import encode

from quorate.consensus.protocol.commands import Done, PurgeTasks
from quorate.consensus.replica.settings import PeerSettings
from quorate.netsim.world.workers import HandlerBehavior
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import TaskId
from tests.netsim.cluster import ReplyRecorder, ended_everywhere, leader_id, others, running, submit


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
    asked = submit(world, peer, key=key, digest=b"1" if key else b"")
    assert world.run_until(lambda: asked.answered, 10.0)
    assert world.run_until(ended_everywhere(world, asked.task), 30.0)
    return asked.task


def purge(world: World, at: str, tasks: list[TaskId]) -> None:
    peer = running(world, at)
    found = [peer.find(task) for task in tasks]
    asked = ReplyRecorder()
    named = tuple((task.id, task.end_seq) for task in found if task is not None)
    peer.propose(PurgeTasks(named, peer.machine.index), peer.now() + 10.0, asked)
    world.wake(at)
    assert world.run_until(lambda: asked.answered, 15.0)
    assert asked.outcome == Done([""] * len(tasks)), asked.outcome


def finds(world: World, peer: str, tasks: list[TaskId]) -> list[bool]:
    """By the peer as it answers, which is what its disk has by then."""
    return [running(world, peer).find(task) is not None for task in tasks]


def test_a_peer_that_was_away_forgets_what_was_forgotten_meanwhile() -> None:
    """It comes back to a snapshot: the entry that said so is in nobody's log any more."""
    world = start_cluster(61)
    away = others(world, leader_id(world))[0]
    tasks = [run_task(world, leader_id(world), key=f"k{n}") for n in range(4)]
    world.run(1.0)
    world.kill(away)
    purge(world, leader_id(world), tasks[1:3])
    for _ in range(12):
        asked = submit(world, leader_id(world), held=True)
        assert world.run_until(lambda asked=asked: asked.answered, 10.0)  # type: ignore[misc]  # mypy: default of a lambda
        world.run(2.0)
    world.start(away)
    assert world.run_until(
        lambda: running(world, away).machine.index >= running(world, leader_id(world)).raft.commit_index, 20.0
    )
    world.run(3.0)
    for peer in world.ids:
        assert finds(world, peer, tasks) == [True, False, False, True], peer
        assert world.hosts[peer].history.find_key("default", "k1") is None, peer
    assert len({running(world, peer).machine.state_hash for peer in world.ids}) == 1


def test_it_is_still_forgotten_when_all_have_started_again_from_what_they_had() -> None:
    """A kill right behind the answer: a history that had not yet done it is told again."""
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
        assert running(world, peer).history_complete


def test_the_key_of_a_forgotten_task_makes_a_new_one_at_any_peer() -> None:
    """As if it had never been used, also where nobody remembers the first by a stub."""
    world = start_cluster(63)
    first = run_task(world, leader_id(world), key="once")
    world.run(40.0)
    purge(world, leader_id(world), [first])
    world.run(1.0)
    asked = [submit(world, peer, key="once", digest=b"2", held=True) for peer in world.ids]
    assert world.run_until(lambda: all(one.answered for one in asked), 15.0)
    (second,) = {one.task for one in asked}
    assert second != first


def test_a_task_that_was_tried_again_is_forgotten_with_all_its_ends() -> None:
    """A peer that was away since the first of them must not take that one for the last."""
    world = start_cluster(64)
    away = others(world, leader_id(world))[0]
    first = submit(world, away, key="once", digest=b"1", args=encode(HandlerBehavior(0.01, failures=1)))
    assert world.run_until(lambda: first.answered, 10.0)
    assert world.run_until(ended_everywhere(world, first.task), 30.0)
    world.run(1.0)
    world.kill(away)
    leader = running(world, leader_id(world))
    again = ReplyRecorder()
    leader.retry(first.task, leader.now() + 10.0, again)
    world.wake(leader.id)
    assert world.run_until(lambda: again.answered, 10.0)
    assert again.outcome == Done([first.task])
    assert world.run_until(lambda: first.task in leader.machine.tombstones, 30.0)
    purge(world, leader.id, [first.task])
    for _ in range(12):
        asked = submit(world, leader_id(world), held=True)
        assert world.run_until(asked.is_answered, 10.0)
        world.run(2.0)
    world.start(away)
    assert world.run_until(lambda: running(world, away).machine.index >= leader.raft.commit_index, 20.0)
    world.run(3.0)
    for peer in world.ids:
        assert finds(world, peer, [first.task]) == [False], peer
        assert world.hosts[peer].history.find_key("default", "once") is None, peer
