"""Tests of running tasks in a minority partition (an island) and reconciling the results afterwards."""

from functools import partial

import msgspec
import pytest

from quorate.consensus.protocol.commands import Done
from quorate.netsim.runner.play import play, run_until_tombstones_deleted
from quorate.netsim.scenario.scenario import Fault, Operation, Scenario
from quorate.netsim.world import workers
from quorate.netsim.world.workers import HandlerBehavior, StartedAttempt
from quorate.netsim.world.world import World
from quorate.scheduling.model.options import Constraint, OnPartition, PartitionOptions
from quorate.scheduling.model.task import TERMINAL_STATES, Failed, NewTask, Retry, State, Task, TaskId, TaskOptions
from tests.netsim.cluster import (
    ReplyRecorder,
    cluster,
    leader_id,
    others,
    running,
    submit,
    submit_tasks,
    wait_for_reply,
    workers_of,
)

RUN = TaskOptions(partition=PartitionOptions(run=True))


def accept(world: World, peer_id: str, run_s: float = 0.1, key: str = "", options: TaskOptions = RUN) -> TaskId:
    """Submit a task to a peer's outbox and return its ID."""
    peer, reply = running(world, peer_id), ReplyRecorder()
    args = msgspec.json.encode(HandlerBehavior(run_s, 0))
    task = NewTask(peer.new_id(), "sim.work", args, key=key, digest=b"same" if key else b"", options=options)
    peer.outbox.accept([task], reply)
    world.wake(peer_id)
    assert wait_for_reply(world, reply)
    assert isinstance(reply.outcome, Done)
    return task.id


def runs_of(world: World, task: TaskId) -> list[str]:
    """Return the peers that started the task."""
    return [start.peer for start in starts_of(world, task)]


def starts_of(world: World, task: TaskId) -> list[StartedAttempt]:
    """Return the task's attempts, listing those assigned through Raft before those started without a quorum."""
    offline = [start for _, start in world.offline_attempts]
    return [start for start in (*world.started_attempts, *offline) if start.attempt.task == task]


def wait_for_offline_results(world: World, peer_id: str, *tasks: TaskId) -> bool:
    """Simulate until the peer without a quorum has stored a result for each task. Return False on timeout."""
    results = running(world, peer_id).island.offline_log.results
    return world.run_until(lambda: all(task in results for task in tasks), 10.0)


@pytest.mark.parametrize("peers", [3, 5])
def test_peer_detects_network_partition_after_two_to_three_seconds(peers: int) -> None:
    world = cluster(peers=peers)
    for island in (leader_id(world), others(world, leader_id(world))[0]):
        with world.fault("partition", island):
            world.run(2.0)
            assert not running(world, island).island.active
            world.run(1.0)
            assert running(world, island).island.active
            assert workers_of(world, island).lease_losses, "handlers must be notified when the partition is detected"
            status = running(world, island).status()
            assert (status.island, status.ready, status.checks["quorum"].ok) == ((island,), False, False)
            assert not any(running(world, peer).island.active for peer in others(world, island))
        world.run(3.0)
        assert not running(world, island).island.active


def test_majority_without_leader_does_not_consider_itself_a_minority_partition() -> None:
    world = cluster(peers=5)
    first, second = leader_id(world), others(world, leader_id(world))[0]
    world.kill(first)
    world.kill(second)
    for _ in range(40):
        world.run(0.1)
        assert not any(host.peer.island.active for host in world.live() if host.peer is not None)


def test_offline_task_runs_once_on_the_peer_that_accepted_it() -> None:
    world = cluster(peers=5)
    two = others(world, leader_id(world))[:2]
    with world.fault("partition", *two):
        world.run(3.5)
        assert running(world, two[0]).island.members == tuple(two)
        tasks = [accept(world, two[1], run_s=1.0) for _ in range(20)]
        twins = [accept(world, peer, key="k") for peer in two]
        assert wait_for_offline_results(world, two[1], *tasks, twins[1])
        assert [runs_of(world, task) for task in tasks] == [[two[1]]] * 20
        assert [runs_of(world, task) for task in twins] == [[peer] for peer in two]
        assert not any(start.attempt.fence for task in tasks for start in starts_of(world, task))
    assert all_ended(world, *tasks)
    assert world.run_until(lambda: not any(running(world, peer).outbox.waiting for peer in two), 20.0)


def test_key_that_two_outbox_entries_share_runs_once() -> None:
    world = cluster()
    island = others(world, leader_id(world))[0]
    with world.fault("partition", island):
        world.run(3.5)
        first, peer = accept(world, island, key="k", run_s=5.0), running(world, island)
        args = msgspec.json.encode(HandlerBehavior(0.1, 0))
        twin, other = (NewTask(peer.new_id(), "sim.work", args, key=key, digest=b"same", options=RUN) for key in "kl")
        peer.outbox.accept([twin, other], ReplyRecorder())
        world.wake(island)
        assert wait_for_offline_results(world, island, other.id)
    assert all_ended(world, first, other.id)
    assert world.run_until(lambda: not peer.outbox.waiting, 20.0)
    assert (runs_of(world, first), runs_of(world, twin.id)) == ([island], [])


def test_peer_with_a_full_offline_log_starts_no_more_tasks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.consensus.islands.offline_log.MAX_RESULTS", 3)
    world = cluster()
    island = others(world, leader_id(world))[0]
    with world.fault("partition", island):
        world.run(3.5)
        tasks = [accept(world, island) for _ in range(6)]
        world.run(3.0)
        assert sum(len(runs_of(world, task)) for task in tasks) == 3
    assert all_ended(world, *tasks)


def finished(world: World, peer_id: str, task: TaskId) -> Task | None:
    found = running(world, peer_id).find(task)
    return found if found is not None and found.state in TERMINAL_STATES else None


def all_ended(world: World, *tasks: TaskId) -> bool:
    return world.run_until(lambda: all(finished(world, p, t) for p in world.ids for t in tasks), 20.0)


def test_results_computed_without_quorum_survive_power_loss_and_second_partition() -> None:
    world = cluster()
    island = others(world, leader_id(world))[0]
    with world.fault("partition", island):
        world.run(3.5)
        tasks = [accept(world, island) for _ in range(3)]
        assert wait_for_offline_results(world, island, *tasks)
        world.lose_power(island)
        world.run(1.0)
        world.start(island)
        world.run(4.0)
        tasks.append(accept(world, island))
        assert wait_for_offline_results(world, island, *tasks)
    world.run(0.7)
    with world.fault("partition", island):
        world.run(4.0)
    assert all_ended(world, *tasks)
    assert world.run_until(lambda: not running(world, island).island.offline_log.episodes, 10.0)
    for task in tasks:
        record = finished(world, leader_id(world), task)
        assert record is not None
        assert (record.state, record.peer, runs_of(world, task)) == (State.SUCCEEDED, island, [island])
    assert not running(world, island).outbox.waiting
    assert [name for name in world.hosts[island].disk.names() if name.startswith("island-")] == []


def test_upload_of_results_computed_without_quorum_is_split_when_large() -> None:
    world = cluster()
    leader = leader_id(world)
    island = others(world, leader)[0]
    large = msgspec.json.encode({"run_s": 0.01, "failures": 0, "more": "x" * 250_000})
    with world.fault("partition", island):
        done = [submit(world, leader, key=f"k{n}", digest=b"same", args=large) for n in range(24)]
        assert all(wait_for_reply(world, reply) for reply in done)
        assert world.run_until(lambda: all(finished(world, leader, reply.task) for reply in done), 20.0)
        tasks = [accept(world, island, key=f"k{n}") for n in range(24)]
        assert wait_for_offline_results(world, island, *tasks)
        run_until_tombstones_deleted(world)
    assert world.run_until(lambda: not running(world, island).island.offline_log.episodes, 10.0)
    (episode,) = running(world, leader).machine.reconciliation.episodes()
    assert (episode.uploaded, episode.conflicts) == (24, 24)


@pytest.mark.parametrize(("mode", "failures"), [("finish", 0), ("continue", 1)])
def test_running_task_attempt_can_finish_during_network_partition(mode: OnPartition, failures: int) -> None:
    """The task is pinned to the partitioned peer, so the majority cannot start a competing attempt."""
    world = cluster()
    leader = leader_id(world)
    island = others(world, leader)[0]
    pinned = TaskOptions(partition=PartitionOptions(on_partition=mode), where=(Constraint("peer", "=", (island,)),))
    peer, reply = running(world, leader), ReplyRecorder()
    args = msgspec.json.encode(HandlerBehavior(5.0, failures))
    peer.submit(
        [NewTask(peer.new_id(), "sim.work", args, retry=Retry(max=1), options=pinned)], peer.now() + 10.0, reply
    )
    world.wake(leader)
    assert wait_for_reply(world, reply)
    assert world.run_until(lambda: runs_of(world, reply.task) == [island], 5.0)
    with world.fault("partition", island):
        world.run(14.0)
        assert wait_for_offline_results(world, island, reply.task)
    assert all_ended(world, reply.task)
    record = finished(world, leader, reply.task)
    assert record is not None
    assert (record.state, record.attempt) == (State.SUCCEEDED, 1 + failures)
    fences = [start.attempt.fence for start in starts_of(world, reply.task)]
    assert len(fences) == 1 + failures
    assert not any(fences[1:]), "offline attempts must have no fence"
    assert {start.attempt.seq for start in starts_of(world, reply.task)} == {record.seq}, "a retry has the same context"


def test_island_retries_after_the_delay_that_the_handler_requests(monkeypatch: pytest.MonkeyPatch) -> None:
    """The first attempt was claimed through Raft, and the others start on the island. `on` matches none of them."""
    monkeypatch.setattr(workers, "Failed", partial(Failed, retry_override="retry", delay_ms=10_000))
    world = cluster()
    leader = leader_id(world)
    island = others(world, leader)[0]
    where = (Constraint("peer", "=", (island,)),)
    options = TaskOptions(partition=PartitionOptions(on_partition="continue"), where=where)
    peer = running(world, leader)
    args = msgspec.json.encode(HandlerBehavior(5.0, 2))
    task = NewTask(peer.new_id(), "sim.work", args, retry=Retry(max=2, on=("KeyError",)), options=options)
    submit_tasks(world, leader, [task])
    assert world.run_until(lambda: runs_of(world, task.id) == [island], 5.0)
    with world.fault("partition", island):
        for seconds, attempts in [(14, 1), (2, 2), (13, 2), (3, 3)]:
            world.run(seconds)
            assert runs_of(world, task.id) == [island] * attempts
    assert [start.attempt.has_retry_left for start in starts_of(world, task.id)] == [True, True, False]


def test_checkers_allow_loss_of_tasks_that_were_stored_only_in_outbox_of_wiped_peer() -> None:
    scenario = Scenario(
        seed=3,
        seconds=6.0,
        faults=(Fault(at=3.0, do="wipe", on=("b",), for_s=0.5),),
        operations=tuple(Operation(at=at, do="submit_outbox", via="b", key=f"k{at:g}") for at in (1.5, 2.0, 5.0)),
    )
    outcome = play(scenario)
    assert outcome.violation is None
    assert outcome.faults == {"wipe": 1}


def test_corrupted_outbox_entry_is_reported_as_unreadable() -> None:
    scenario = Scenario(
        seed=1,
        seconds=5.0,
        faults=(Fault(at=4.0, do="bit_rot", on=("b",), for_s=0.2),),
        operations=tuple(Operation(at=1.5 + n / 5, do="submit_outbox", via="b", key=f"k{n}") for n in range(10)),
    )
    worlds: list[World] = []
    assert play(scenario, observers=(worlds.append,)).violation is None
    states = [entry.state for entry in running(worlds[0], "b").outbox.entries.values()]
    assert sorted(states) == ["delivered"] * 9 + ["unreadable"]
