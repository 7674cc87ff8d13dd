"""What an attempt staged, in a whole cluster whose peers die at every moment around its commit."""

import pytest

from quorate.consensus.protocol.commands import SaveCheckpoint
from quorate.netsim.world.world import World
from quorate.scheduling.model.effects import Checkpoint, CustomEvent, PutValue, checksum_of
from quorate.scheduling.model.task import NewTask, Succeeded, TaskId
from quorate.scheduling.model.ulid import derive
from tests.netsim.cluster import cluster, ended_everywhere, leader_id, others, running, submit, workers_of

RESULT = b'"with all of it"'


def start_attempt(world: World, peer: str) -> tuple[TaskId, int]:
    """An attempt that goes on until the test ends it: (task, fence)."""
    for name in world.ids:
        workers_of(world, name).run_s, workers_of(world, name).failure_rate = (60.0, 61.0), 0.0
    asked = submit(world, peer)
    assert world.run_until(lambda: bool(workers_of(world, peer).running), 10.0)
    ((task, fence),) = workers_of(world, peer).running
    assert task == asked.task
    return task, fence


def end_with_effects(world: World, peer: str, task: TaskId, fence: int) -> TaskId:
    """The handler returns; what it staged goes with its result. The id of the staged task."""
    child = derive(task, 0)
    ending = Succeeded(
        RESULT,
        (NewTask(child, "sim.work", b"{}", held=True),),
        effects=(PutValue("default", "k", b"1"), CustomEvent("paid"), checkpoint(b"9")),
    )
    work = workers_of(world, peer)
    work.running.pop((task, fence))
    work._done(task, fence, ending)
    return child


def checkpoint(state: bytes) -> Checkpoint:
    return Checkpoint(state, checksum_of(state))


@pytest.mark.parametrize("who", ["worker", "leader"])
def test_promise_2_what_an_attempt_staged_is_all_or_nothing_whenever_a_peer_is_killed(who: str) -> None:
    """Killed so many milliseconds after the handler returned: both ends come about, and never a half."""
    outcomes = set()
    for after_ms in (0, 1, 2, 4, 6, 10, 20, 40):
        world = cluster(seed=after_ms + 1)
        leader = leader_id(world)
        worker = others(world, leader)[0]
        task, fence = start_attempt(world, worker)
        child = end_with_effects(world, worker, task, fence)
        world.run(after_ms / 1000)
        world.kill(worker if who == "worker" else leader)
        for name in world.ids:
            if world.running(name) is not None:
                workers_of(world, name).run_s = (0.1, 0.2)
        assert world.run_until(ended_everywhere(world, task), 60.0)
        peer = running(world, world.live()[0].id)
        kept = peer.machine.kv
        found, value, saved = peer.find(task), kept.value("default", "k"), kept.checkpoints(task)
        assert found is not None
        told = [b"paid" in found.timeline, peer.find(child) is not None, value is not None, saved is not None]
        assert told == [found.result == RESULT] * 4, (after_ms, told, found.result)
        outcomes.add(found.result == RESULT)
    assert True in outcomes
    assert who == "leader" or False in outcomes, "the worker never died before its commit: this test shows nothing"


def test_a_checkpoint_is_handed_to_the_next_attempt_on_another_peer_after_a_death() -> None:
    world = cluster(seed=5)
    leader = leader_id(world)
    worker = others(world, leader)[0]
    task, fence = start_attempt(world, worker)
    answers: list[object] = []
    running(world, worker).handler_rpc.handle(SaveCheckpoint(task, fence, checkpoint(b"[7]")), answers.append)
    world.wake(worker)
    assert world.run_until(lambda: bool(answers), 5.0)
    world.kill(worker)
    rest = others(world, worker)
    assert world.run_until(lambda: any(workers_of(world, name).running for name in rest), 30.0)
    (attempt,) = [one for name in rest for one in workers_of(world, name).running.values()]
    assert (attempt.task, attempt.attempt, [saved.state for saved in attempt.saved]) == (task, 2, [b"[7]"])


def test_a_peer_that_was_frozen_past_its_session_saves_no_checkpoint() -> None:
    """Its fence is stale by then: the one of the newer attempt stays."""
    world = cluster(seed=6)
    worker = others(world, leader_id(world))[0]
    task, fence = start_attempt(world, worker)
    world.freeze(worker)
    rest = others(world, worker)
    assert world.run_until(lambda: any(workers_of(world, name).running for name in rest), 30.0)
    world.thaw(worker)
    answers: list[object] = []
    running(world, worker).handler_rpc.handle(SaveCheckpoint(task, fence, checkpoint(b"[7]")), answers.append)
    world.wake(worker)
    assert world.run_until(lambda: bool(answers), 15.0)
    assert "stale_fence" in str(answers)
    assert running(world, leader_id(world)).machine.kv.checkpoints(task) is None
