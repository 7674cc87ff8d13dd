"""Tests of edge cases that random simulations rarely reach."""

import msgspec
import pytest

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import Done, PeerDescriptor, Refused
from quorate.netsim.runner.play import run_until_tombstones_deleted
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.peer_config import HANDLERS
from quorate.netsim.world.workers import SLOTS
from quorate.netsim.world.world import World
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.task import NewTask, Retry, State, Succeeded
from tests.netsim.cluster import (
    ReplyRecorder,
    cluster,
    leader_id,
    others,
    running,
    submit_tasks,
    wait_for_reply,
    workers_of,
)


def held_task(peer: Peer, *, args: bytes = b"{}") -> NewTask:
    return NewTask(id=peer.new_id(), handler="sim.work", args=args, held=True)


@pytest.mark.slow
def test_leader_accepts_writes_while_writing_snapshot() -> None:
    world = cluster()
    leader = leader_id(world)
    peer = running(world, leader)
    for _ in range(30):
        assert wait_for_reply(
            world, submit_tasks(world, leader, [held_task(peer, args=b'"%s"' % (b"x" * 200_000)) for _ in range(9)])
        )
    world.run(2.0)  # Let the snapshot that these writes have triggered finish.
    assert wait_for_reply(world, submit_tasks(world, leader, [held_task(peer)]))
    world.hosts[leader].disk.flush_s = (0.02, 0.02)
    taken = peer.raft.counters.snapshots_taken
    peer.raft.compaction.request_snapshot()
    world.wake(leader)
    world.run(0.1)
    assert peer.raft.compaction.in_progress is not None
    reply = submit_tasks(world, leader, [held_task(peer)])
    assert world.run_until(lambda: reply.answered, 0.3)
    assert peer.raft.counters.snapshots_taken == taken, "invalid test setup: the snapshot finished too early"


@pytest.mark.exhaustive
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_read_takes_one_round_trip_without_waiting_for_heartbeat(role: str) -> None:
    world = cluster(seed=5)
    leader = leader_id(world)
    reader = leader if role == "leader" else others(world, leader)[0]
    for _ in range(5):
        world.run(0.05)
        seen: list[int | None] = []
        peer = running(world, reader)
        peer.read(peer.now() + 5.0, seen.append)
        world.wake(reader)
        assert world.run_until(lambda seen=seen: bool(seen), 0.01)  # type: ignore[misc]


def test_handler_registered_during_session_renewal_is_announced_to_cluster() -> None:
    world = cluster()
    world.network.delay_s = (0.02, 0.03)
    peer_id = others(world, leader_id(world))[0]
    peer = running(world, peer_id)
    for _ in range(200):
        world.run(0.01)
        if peer.proctor._in_flight:
            break
    else:
        pytest.fail("no session renewal was observed in progress")
    peer.describe(PeerDescriptor(http="", slots=SLOTS, handlers=(*HANDLERS, "new.handler")))
    world.wake(peer_id)
    assert world.run_until(lambda: "new.handler" in peer.machine.handlers, 5.0)


def test_peer_does_not_reclaim_task_while_its_earlier_attempt_still_runs() -> None:
    """If the peer claimed the task, it would have to requeue it, and repeating both steps would flood the Raft log."""
    world = cluster(peers=1)
    work = workers_of(world, "a")
    work.run_s, work.failure_rate = (60.0, 60.0), 0.0
    work.cancel = lambda *_attempt: None  # type: ignore[method-assign]  # the handler ignores cancellation
    peer = running(world, "a")
    task = NewTask(
        id=peer.new_id(), handler="sim.work", args=b"{}", timeout_ms=1_000, retry=Retry(max=3, schedule=(0.1,))
    )
    assert wait_for_reply(world, submit_tasks(world, "a", [task]))
    world.run(20.0)
    assert peer.machine.tasks[task.id].attempt == 1
    assert world.run_until(lambda: peer.machine.tasks[task.id].attempt == 2, 60.0), (
        "the task was not claimed after its thread became free"
    )


def test_due_timer_causes_no_busy_loop_during_leadership_transfer() -> None:
    world = cluster()
    leader = leader_id(world)
    host, peer = world.hosts[leader], running(world, leader)
    due = NewTask(id=peer.new_id(), handler="sim.work", args=b"{}", not_before_ms=host.clock.wall_ms() + 300)
    assert wait_for_reply(world, submit_tasks(world, leader, [due]))
    steps = 0

    def count(stepped: SimHost) -> None:
        nonlocal steps
        steps += stepped is host

    world.watchers.append(count)
    with world.fault("partition", others(world, leader)[0]):
        world.run(0.1)
        assert wait_for_reply(world, submit_tasks(world, leader, [held_task(peer)]))
        assert peer.raft.transfer(others(world, leader)[0])
        world.run(0.55)
    assert steps < 500


@pytest.mark.exhaustive
@pytest.mark.parametrize("size_bytes", [16 * 1024 * 1024 - 4_000, 17 * 1024 * 1024])
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_oversized_command_is_rejected_and_peer_keeps_running(role: str, size_bytes: int) -> None:
    """A small submission can become a large Raft command, because the peer adds its dependencies' results to it."""
    world = cluster()
    leader = leader_id(world)
    via = leader if role == "leader" else others(world, leader)[0]
    reply = submit_tasks(world, via, [held_task(running(world, via), args=b"x" * size_bytes)])
    assert wait_for_reply(world, reply)
    assert isinstance(reply.outcome, Refused)
    assert reply.outcome.reason == "too_large"
    assert wait_for_reply(world, submit_tasks(world, via, [held_task(running(world, via))]))


def run_until_archived(world: World, peer_id: str, task: NewTask, state: State = State.SUCCEEDED) -> None:
    """Submit a task and simulate until it has finished and moved from the replicated state to the task history."""
    assert wait_for_reply(world, submit_tasks(world, peer_id, [task]))
    peer = running(world, peer_id)
    assert world.run_until(lambda: (found := peer.find(task.id)) is not None and found.state is state, 10.0)
    run_until_tombstones_deleted(world)
    assert task.id not in peer.machine.tombstones


def test_dependency_on_duplicate_submission_points_to_the_original_task() -> None:
    world = cluster()
    workers_of(world, "a").failure_rate = workers_of(world, "b").failure_rate = workers_of(world, "c").failure_rate = (
        0.0
    )
    peer = running(world, "a")
    first = NewTask(id=peer.new_id(), handler="sim.work", args=b"{}", key="k", digest=b"d" * 16)
    run_until_archived(world, "a", first)
    repeated = msgspec.structs.replace(first, id=peer.new_id())
    args = b'{"x":{"$result":"%s"}}' % repeated.id.encode()
    after = NewTask(id=peer.new_id(), handler="sim.work", args=args, after=(repeated.id,), held=True)
    reply = submit_tasks(world, "a", [repeated, after])
    assert wait_for_reply(world, reply)
    assert reply.outcome == Done([first.id, after.id])
    taken = peer.machine.tasks[after.id]
    assert taken.after == (first.id,)
    assert taken.args == b'{"x":{"$result":"%s"}}' % first.id.encode()


def test_failed_dependency_can_be_retried_after_it_is_archived() -> None:
    world = cluster()
    for peer_id in world.ids:
        workers_of(world, peer_id).failure_rate = 1.0
    peer = running(world, "a")
    failed = NewTask(id=peer.new_id(), handler="sim.work", args=b"{}")
    run_until_archived(world, "a", failed, State.FAILED)
    dependent = NewTask(
        id=peer.new_id(), handler="sim.work", args=b"{}", after=(failed.id,), run_after_failure=True, held=True
    )
    assert wait_for_reply(world, submit_tasks(world, "a", [dependent]))
    reply = ReplyRecorder()
    peer.retry(failed.id, peer.now() + 5.0, reply)
    world.wake("a")
    assert wait_for_reply(world, reply)
    assert reply.outcome == Done()


def test_lagging_peer_accepts_dependency_on_task_it_has_not_yet_replicated() -> None:
    world = cluster()
    leader = leader_id(world)
    lagging, other = others(world, leader)
    world.network.block(leader, lagging)
    first = held_task(running(world, leader))
    assert wait_for_reply(world, submit_tasks(world, other, [first]))
    assert running(world, lagging).find(first.id) is None, "invalid test setup: the replica does not lag"
    peer = running(world, lagging)
    dependent = NewTask(id=peer.new_id(), handler="sim.work", args=b"{}", after=(first.id,))
    reply = submit_tasks(world, lagging, [dependent])
    world.run(0.05)
    world.network.unblock(leader, lagging)
    assert wait_for_reply(world, reply)
    assert reply.outcome == Done([dependent.id])


def test_unknown_dependency_is_rejected_with_its_id() -> None:
    world = cluster()
    for peer_id in world.ids:
        peer = running(world, peer_id)
        unknown_id = peer.new_id()
        reply = submit_tasks(
            world, peer_id, [NewTask(id=peer.new_id(), handler="sim.work", args=b"{}", after=(unknown_id,))]
        )
        assert wait_for_reply(world, reply)
        assert isinstance(reply.outcome, Refused)
        assert (reply.outcome.reason, reply.outcome.field) == ("unknown_dependency", "after")
        assert unknown_id in reply.outcome.detail


@pytest.mark.parametrize("same", [True, False])
def test_task_submitted_by_handler_is_deduplicated_against_archived_tasks(same: bool) -> None:
    """Reusing an idempotency key returns the original task if the content matches, and is rejected otherwise."""
    world = cluster()
    for peer_id in world.ids:
        workers_of(world, peer_id).failure_rate = 0.0
    peer = running(world, "a")
    first = NewTask(id=peer.new_id(), handler="sim.work", args=b"{}", key="k", digest=b"d" * 16)
    run_until_archived(world, "a", first)
    for peer_id in world.ids:
        workers_of(world, peer_id).run_s = (50.0, 50.0)
    parent = NewTask(id=peer.new_id(), handler="sim.work", args=b"{}")
    assert wait_for_reply(world, submit_tasks(world, "a", [parent]))
    peer = running(world, peer.machine.tasks[parent.id].peer)
    assert world.run_until(lambda: peer.attempts.held == 1, 5.0)
    staged = msgspec.structs.replace(first, id=peer.new_id(), digest=(b"d" if same else b"e") * 16)
    peer.on_work_done(parent.id, peer.machine.tasks[parent.id].fence, Succeeded(b"1", (staged,)))
    world.wake(peer.id)
    world.run(1.0)
    record = peer.find(parent.id)
    assert record is not None
    assert peer.find(staged.id) is None
    if same:
        assert record.state is State.SUCCEEDED
    else:
        assert record.error is not None
        assert (record.error.type, record.error.code) == ("StagedRefused", "key_reused")


@pytest.mark.parametrize("up", [3, 2])
def test_log_timestamps_stay_correct_when_leaders_wall_clock_is_ahead(up: int) -> None:
    """Log timestamps never decrease, so a single timestamp far in the future would start all delayed tasks early."""
    world = cluster(seed=2)
    leader = leader_id(world)
    ahead, correct = others(world, leader)
    world.hosts[ahead].clock.wall_offset_ms = 3_600_000
    world.run(2.0)
    if up == 2:
        world.kill(leader)
        assert world.run_until(lambda: world.leader() is not None, 5.0)
    for _ in range(3):
        elected = leader_id(world)
        if elected != ahead:
            running(world, elected).raft.transfer(ahead)
            world.wake(elected)
        world.run(2.0)
    late_ms = wall_ms_of(running(world, correct).machine.stamp) - world.hosts[correct].clock.wall_ms()
    assert late_ms < 1_000
    assert leader_id(world) != ahead
    assert wait_for_reply(world, submit_tasks(world, correct, [held_task(running(world, correct))]))
