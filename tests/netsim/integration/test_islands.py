"""Peers that see each other and reach no majority: what they run, and what the cluster has afterwards."""

import msgspec
import pytest

from quorate.consensus.protocol.commands import Done
from quorate.netsim.runner.play import play
from quorate.netsim.scenario.scenario import Fault, Operation, Scenario
from quorate.netsim.world.workers import HandlerBehavior, StartedAttempt
from quorate.netsim.world.world import World
from quorate.scheduling.model.options import Constraint, IslandOptions, OnPartition
from quorate.scheduling.model.task import TERMINAL_STATES, NewTask, Retry, State, Task, TaskId, TaskOptions
from tests.netsim.cluster import ReplyRecorder, cluster, leader_id, others, running, submit, wait_for_reply, workers_of

RUN = TaskOptions(island=IslandOptions(run=True))


def accept(world: World, peer_id: str, run_s: float = 0.1, key: str = "", terms: TaskOptions = RUN) -> TaskId:
    """A task in the outbox of that peer."""
    peer, asked = running(world, peer_id), ReplyRecorder()
    args = msgspec.json.encode(HandlerBehavior(run_s, 0))
    task = NewTask(peer.new_id(), "sim.work", args, key=key, digest=b"same" if key else b"", options=terms)
    peer.outbox.accept([task], asked)
    world.wake(peer_id)
    assert wait_for_reply(world, asked)
    assert isinstance(asked.outcome, Done)
    return task.id


def runs_of(world: World, task: TaskId) -> list[str]:
    """The peers that began it, in order."""
    return [began.peer for began in starts_of(world, task)]


def starts_of(world: World, task: TaskId) -> list[StartedAttempt]:
    """Those that the log had granted before the others."""
    unfenced = [began for _, began in world.offline_attempts]
    return [began for began in (*world.started_attempts, *unfenced) if began.attempt.task == task]


def wait_for_offline_results(world: World, peer_id: str, *tasks: TaskId) -> bool:
    """It has the deeds of all of them on its disk."""
    deeds = running(world, peer_id).island.offline_log.results
    return world.run_until(lambda: all(task in deeds for task in tasks), 10.0)


@pytest.mark.parametrize("peers", [3, 5])
def test_a_peer_is_on_an_island_three_seconds_after_the_cut_and_never_before_two(peers: int) -> None:
    world = cluster(peers=peers)
    for island in (leader_id(world), others(world, leader_id(world))[0]):
        with world.partition(island):
            world.run(2.0)
            assert not running(world, island).island.active
            world.run(1.0)
            assert running(world, island).island.active
            assert workers_of(world, island).lease_losses, "its handlers are told at the same moment"
            said = running(world, island).status()
            assert (said.island, said.ready, said.checks["quorum"].ok) == ((island,), False, False)
            assert not any(running(world, peer).island.active for peer in others(world, island))
        world.run(3.0)
        assert not running(world, island).island.active


def test_an_election_is_no_island() -> None:
    """The peers that see each other are a majority: whoever leads is about to be found."""
    world = cluster(peers=5)
    first, second = leader_id(world), others(world, leader_id(world))[0]
    world.kill(first)
    world.kill(second)
    for _ in range(40):
        world.run(0.1)
        assert not any(machine.peer.island.active for machine in world.live() if machine.peer is not None)


def test_the_peers_of_an_island_share_the_work_and_none_of_it_runs_twice() -> None:
    world = cluster(peers=5)
    two = others(world, leader_id(world))[:2]
    with world.partition(*two):
        world.run(3.5)
        tasks = [accept(world, two[1], run_s=1.0) for _ in range(20)]
        twin = accept(world, two[0], key="k"), accept(world, two[1], key="k")
        assert wait_for_offline_results(world, two[1], *tasks)
        for task in tasks:
            assert len(runs_of(world, task)) == 1
        assert {runs_of(world, task)[0] for task in tasks} == set(two)
        assert len(runs_of(world, twin[0]) + runs_of(world, twin[1])) == 1, "one key is one task"
        assert not any(began.attempt.fence for task in tasks for began in starts_of(world, task))


def finished(world: World, peer_id: str, task: TaskId) -> Task | None:
    found = running(world, peer_id).find(task)
    return found if found is not None and found.state in TERMINAL_STATES else None


def all_ended(world: World, *tasks: TaskId) -> bool:
    return world.run_until(lambda: all(finished(world, p, t) for p in world.ids for t in tasks), 20.0)


def test_what_an_island_did_is_the_clusters_after_the_cut_through_a_power_loss_and_another_cut() -> None:
    """And it is not done again."""
    world = cluster()
    island = others(world, leader_id(world))[0]
    with world.partition(island):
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
    with world.partition(island):
        world.run(4.0)
    assert all_ended(world, *tasks)
    assert world.run_until(lambda: not running(world, island).island.offline_log.episodes, 10.0)
    for task in tasks:
        record = finished(world, leader_id(world), task)
        assert record is not None
        assert (record.state, record.peer, runs_of(world, task)) == (State.SUCCEEDED, island, [island])
    assert not running(world, island).outbox.waiting
    assert [name for name in world.hosts[island].disk.names() if name.startswith("island-")] == []


def test_a_branch_is_told_however_large_what_history_knows_of_its_tasks_is() -> None:
    """More of the cluster's own records than go into one operation: they travel in several."""
    world = cluster()
    leader = leader_id(world)
    island = others(world, leader)[0]
    large = msgspec.json.encode({"run_s": 0.01, "failures": 0, "more": "x" * 250_000})
    with world.partition(island):
        done = [submit(world, leader, key=f"k{n}", digest=b"same", args=large) for n in range(24)]
        assert all(wait_for_reply(world, asked) for asked in done)
        assert world.run_until(lambda: all(finished(world, leader, asked.task) for asked in done), 20.0)
        tasks = [accept(world, island, key=f"k{n}") for n in range(24)]
        assert wait_for_offline_results(world, island, *tasks)
        world.run(17.0)  # until the state itself has let go of them
    assert world.run_until(lambda: not running(world, island).island.offline_log.episodes, 10.0)
    (branch,) = running(world, leader).machine.reconciliation.episodes()
    assert (branch.uploaded, branch.conflicts) == (24, 24)


@pytest.mark.parametrize(("mode", "failures"), [("finish", 0), ("continue", 1)])
def test_what_runs_when_its_peer_is_cut_off_may_end_there_and_its_result_counts(
    mode: OnPartition, failures: int
) -> None:
    """Nobody else may run it, so that the cluster has begun nothing when it hears of the deed."""
    world = cluster()
    leader = leader_id(world)
    island = others(world, leader)[0]
    there = TaskOptions(island=IslandOptions(on_partition=mode), where=(Constraint("peer", "=", (island,)),))
    peer, asked = running(world, leader), ReplyRecorder()
    args = msgspec.json.encode(HandlerBehavior(5.0, failures))
    peer.submit([NewTask(peer.new_id(), "sim.work", args, retry=Retry(max=1), options=there)], peer.now() + 10.0, asked)
    world.wake(leader)
    assert wait_for_reply(world, asked)
    assert world.run_until(lambda: runs_of(world, asked.task) == [island], 5.0)
    with world.partition(island):
        world.run(14.0)
        assert wait_for_offline_results(world, island, asked.task)
    assert all_ended(world, asked.task)
    record = finished(world, leader, asked.task)
    assert record is not None
    assert (record.state, record.attempt) == (State.SUCCEEDED, 1 + failures)
    fences = [began.attempt.fence for began in starts_of(world, asked.task)]
    assert len(fences) == 1 + failures
    assert not any(fences[1:]), "what is begun on an island has no fence"


def test_a_letter_is_not_missed_on_the_empty_disk_that_took_the_place_of_its_own() -> None:
    """It was on one disk alone, and the peer counts its letters from 1 again."""
    scenario = Scenario(
        seed=3,
        seconds=6.0,
        faults=(Fault(at=3.0, do="wipe", on=("b",), for_s=0.5),),
        operations=tuple(Operation(at=at, do="put", via="b", key=f"k{at:g}") for at in (1.5, 2.0, 5.0)),
    )
    outcome = play(scenario)
    assert outcome.violation is None
    assert outcome.report.faults == {"wipe": 1}


def test_a_letter_whose_bits_have_rotted_is_said_to_be_unreadable_and_that_is_all_that_can_be_done() -> None:
    scenario = Scenario(
        seed=1,
        seconds=5.0,
        faults=(Fault(at=4.0, do="bit_rot", on=("b",), for_s=0.2),),
        operations=tuple(Operation(at=1.5 + n / 5, do="put", via="b", key=f"k{n}") for n in range(10)),
    )
    worlds: list[World] = []
    assert play(scenario, observers=(worlds.append,)).violation is None
    states = [letter.state for letter in running(worlds[0], "b").outbox.entries.values()]
    assert sorted(states) == ["taken"] * 9 + ["unreadable"]
