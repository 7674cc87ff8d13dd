"""Tests of the guarantees in `docs/concepts/guarantees.md` that need a whole cluster.

Each test creates the situation that is most likely to break one guarantee.
"""

import pytest

from quorate.consensus.protocol.commands import Cancel, Done, Refused, Unknown
from quorate.netsim.runner.play import play, run_until_tombstones_deleted
from quorate.netsim.world.workers import SimWorkers
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import State, TaskId
from quorate.testing.scripted import serve_scripts
from tests.mutation import runs
from tests.mutation.scenarios.retention import every_history_is_deleted
from tests.netsim.cluster import (
    ReplyRecorder,
    cluster,
    ended_everywhere,
    has_session,
    leader_id,
    others,
    running,
    submit,
    wait_for_reply,
    workers_of,
)


def test_acknowledged_task_survives_power_loss_of_all_peers() -> None:
    world = cluster()
    reply = submit(world, "a", held=True)
    assert world.run_until(lambda: reply.answered, 10.0)
    for peer in world.ids:
        world.lose_power(peer)
    for peer in world.ids:
        world.start(peer)
    task = reply.task
    assert world.run_until(lambda: all(p.find(task) is not None for p in map(world.running, world.ids) if p), 15.0)


def test_submission_is_not_acknowledged_before_majority_has_flushed_it() -> None:
    world = cluster()
    leader = leader_id(world)
    for peer in others(world, leader):
        world.hosts[peer].disk.flush_s = (100.0, 100.0)
    reply = submit(world, leader, deadline_s=5.0)
    world.run(4.0)
    assert not isinstance(reply.outcome, Done)


def test_leader_does_not_count_its_own_unflushed_log_towards_quorum() -> None:
    world = cluster()
    leader = leader_id(world)
    for peer in (leader, others(world, leader)[0]):
        world.hosts[peer].disk.flush_s = (100.0, 100.0)
    reply = submit(world, leader, deadline_s=5.0)
    world.run(4.0)
    assert not isinstance(reply.outcome, Done)


def test_partitioned_follower_rejects_submission_by_request_deadline() -> None:
    """The follower never forwarded the request, so it can report with certainty that nothing was committed."""
    world = cluster()
    isolated = others(world, leader_id(world))[0]
    with world.fault("partition", isolated):
        world.run(5.0)
        reply = submit(world, isolated, deadline_s=3.0)
        assert world.run_until(lambda: reply.answered, 3.1)
        assert isinstance(reply.outcome, Refused)
        assert reply.outcome.reason == "no_quorum"


def test_partitioned_leader_reports_unknown_outcome() -> None:
    """The submission is in the leader's log and could still commit. Retrying with its idempotency key is safe."""
    world = cluster()
    leader = leader_id(world)
    with world.fault("partition", leader):
        reply = submit(world, leader, key="k", digest=b"d" * 16, deadline_s=4.0)
        assert world.run_until(lambda: reply.answered, 4.1)
        assert isinstance(reply.outcome, Unknown)
        elsewhere = others(world, leader)[0]
        again = submit(world, elsewhere, key="k", digest=b"d" * 16)
        assert world.run_until(lambda: again.answered, 10.0)
    assert isinstance(again.outcome, Done)
    assert world.run_until(ended_everywhere(world, again.task), 20.0)


def test_same_idempotency_key_returns_same_task_after_cluster_restart() -> None:
    world = cluster()
    first = submit(world, "a", key="k", digest=b"d" * 16)
    assert world.run_until(lambda: first.answered, 10.0)
    assert world.run_until(ended_everywhere(world, first.task), 30.0)
    run_until_tombstones_deleted(world)
    for peer in world.ids:
        world.kill(peer)
    for peer in world.ids:
        world.start(peer)
    assert world.run_until(lambda: all(has_session(world, p) for p in world.ids), 15.0)
    for peer in world.ids:
        again = submit(world, peer, key="k", digest=b"d" * 16)
        assert wait_for_reply(world, again)
        assert again.task == first.task
    reused = submit(world, "b", key="k", digest=b"e" * 16)
    assert world.run_until(lambda: reused.answered, 10.0)
    assert isinstance(reused.outcome, Refused)
    assert reused.outcome.reason == "key_reused"


def test_frozen_worker_has_lower_fencing_token_and_cannot_commit() -> None:
    world = cluster(seed=3)
    for host in world.hosts.values():
        assert isinstance(host.work, SimWorkers)
        host.work.run_s, host.work.failure_rate = (0.5, 0.6), 0.0
    frozen = others(world, leader_id(world))[0]
    submitted = [submit(world, frozen) for _ in range(8)]
    assert world.run_until(lambda: all(a.answered for a in submitted), 10.0)
    peer = world.running(frozen)
    assert peer is not None
    assert world.run_until(lambda: peer.attempts.held > 0, 5.0)
    world.freeze(frozen)
    world.run(12.0)
    world.thaw(frozen)
    for reply in submitted:
        assert world.run_until(ended_everywhere(world, reply.task), 30.0)
    finished: dict[TaskId, list[tuple[int, int]]] = {}
    for run in world.finished_attempts:
        finished.setdefault(run.task, []).append((run.attempt, run.fence))
    twice = {task: sorted(attempts) for task, attempts in finished.items() if len(attempts) > 1}
    assert twice, "invalid test setup: the freeze interrupted no attempt"
    for task, attempts in twice.items():
        found = world.live()[0].peer.find(task)  # type: ignore[union-attr]  # live hosts have a peer
        assert found is not None
        assert [fence for _, fence in attempts] == sorted({fence for _, fence in attempts})
        assert found.fence == attempts[-1][1]


def test_stale_result_does_not_end_newer_attempt() -> None:
    world = cluster(seed=8)
    frozen = others(world, leader_id(world))[0]
    workers_of(world, frozen).run_s, workers_of(world, frozen).failure_rate = (1.0, 1.1), 0.0
    for peer in others(world, frozen):
        workers_of(world, peer).run_s, workers_of(world, peer).failure_rate = (30.0, 31.0), 0.0
    reply = submit(world, frozen)
    assert world.run_until(lambda: running(world, frozen).attempts.held > 0, 5.0)
    world.freeze(frozen)
    world.run(12.0)
    world.thaw(frozen)
    assert world.run_until(lambda: bool(world.finished_attempts), 5.0), "the frozen attempt never finished"
    world.run(3.0)
    task = running(world, leader_id(world)).machine.tasks.get(reply.task)
    assert task is not None, f"the attempt under fence {world.finished_attempts[0].fence} has ended the task"
    assert (task.state, task.attempt, task.fence > world.finished_attempts[0].fence) == (State.RUNNING, 2, True)
    assert world.run_until(ended_everywhere(world, reply.task), 40.0)
    found = running(world, frozen).find(reply.task)
    assert found is not None
    assert found.fence == task.fence


@pytest.mark.exhaustive
@pytest.mark.parametrize("link_s", [0.001, 0.1])
def test_peer_detects_its_lease_expiry_before_its_task_is_reassigned(link_s: float) -> None:
    """The peer that holds the lease must notice the expiry in time, even though its own clock runs 4% slow.

    It still receives Raft heartbeats, so its clock is the only sign that the lease has expired.
    """
    for since_s in (0.0, 0.4, 0.8, 1.2, 1.6):  # The lease begins with the opening of the session, or with a keepalive.
        lost_at, reassigned_at = _expire_lease_with_slow_clock(link_s, since_s)
        assert lost_at < reassigned_at


def _expire_lease_with_slow_clock(link_s: float, since_s: float) -> tuple[float, float]:
    """Let a peer's lease expire, and return when its handlers learned of that and when its task was reassigned."""
    world = cluster(seed=4)
    world.network.delay_s = (link_s / 2, link_s)
    slow = others(world, leader_id(world))[0]
    world.hosts[slow].clock.set_rate(0.96)
    work = workers_of(world, slow)
    work.run_s = (60.0, 61.0)
    # The queue is empty, so the receiving peer claims the task in the same entry.
    reply = submit(world, slow)
    assert world.run_until(lambda: running(world, slow).attempts.held > 0, 10.0)
    world.run(since_s)
    losses = work.lease_losses
    world.network.delay_s = (0.0001, 0.001)  # Let the other peers expire the session as early as possible.
    first, other = others(world, slow)
    with world.fault("stall", slow, to=(first,)), world.fault("stall", slow, to=(other,)):
        elsewhere = running(world, first)

        def reassigned() -> bool:
            task = elsewhere.machine.tasks.get(reply.task)
            return task is None or task.peer != slow or task.state is not State.RUNNING

        assert world.run_until(lambda: work.lease_losses > losses, 20.0)
        lost_at = world.now
        assert not reassigned(), "the task was reassigned while its holder considered its session valid"
        assert world.run_until(reassigned, 20.0)
        return lost_at, world.now


@pytest.mark.parametrize("jump_ms", [3_600_000, -3_600_000])
def test_wall_clock_jump_expires_no_lease(jump_ms: int) -> None:
    world = cluster(seed=9)
    for peer in world.ids:
        workers_of(world, peer).run_s, workers_of(world, peer).failure_rate = (15.0, 16.0), 0.0
    submitted = [submit(world, peer) for peer in world.ids]
    assert world.run_until(lambda: sum(running(world, p).attempts.held for p in world.ids) == 3, 5.0)
    world.hosts[leader_id(world)].clock.wall_offset_ms += jump_ms
    world.run(3.0)
    # That leader transferred leadership before writing. Now test a leader that has no transfer target.
    leader = running(world, leader_id(world))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(leader.leader.transfer_policy, "candidates", list)
        world.hosts[leader.id].clock.wall_offset_ms += jump_ms
        world.run(3.0)
    for reply in submitted:
        assert world.run_until(ended_everywhere(world, reply.task), 30.0)
    assert [finished.attempt for finished in world.finished_attempts] == [1, 1, 1]
    assert not any(workers_of(world, peer).lease_losses for peer in world.ids)


def test_partitioned_leader_serves_no_linearizable_read() -> None:
    world = cluster(seed=6)
    leader = leader_id(world)
    peer = world.running(leader)
    assert peer is not None
    with world.fault("partition", leader):
        seen: list[int | None] = []
        peer.read(peer.now() + 3.0, seen.append)
        world.wake(leader)
        assert world.run_until(lambda: bool(seen), 3.1)
    assert seen == [None]


def test_partitioned_follower_serves_no_linearizable_read() -> None:
    world = cluster(seed=6)
    follower = others(world, leader_id(world))[0]
    with world.fault("partition", follower):
        seen: list[int | None] = []
        running(world, follower).read(running(world, follower).now() + 3.0, seen.append)
        world.wake(follower)
        assert world.run_until(lambda: bool(seen), 3.1)
    assert seen == [None]


def test_lagging_replica_catches_up_before_read() -> None:
    world = cluster(seed=11)
    slow = others(world, leader_id(world))[0]
    world.hosts[slow].disk.flush_s = (1.0, 1.0)
    reply = submit(world, leader_id(world), held=True)
    assert world.run_until(lambda: reply.answered, 10.0)
    reader = running(world, slow)
    assert reader.find(reply.task) is None, "invalid test setup: the replica does not lag"
    seen: list[bool] = []

    def answered(_index: int | None) -> None:
        seen.append(reader.find(reply.task) is not None)

    reader.read(reader.now() + 9.0, answered)
    world.wake(slow)
    assert world.run_until(lambda: bool(seen), 9.1)
    assert seen == [True]


def test_stale_read_reports_its_age() -> None:
    """A stale read's age is the time since the last contact with the leader or, on the leader, with a quorum."""
    world = cluster(seed=12)
    leader = leader_id(world)
    for isolated in (leader, others(world, leader)[0]):
        with world.fault("partition", isolated):
            world.run(7.0)
            assert running(world, isolated).status().stale_s >= 6.5
        world.run(3.0)
        assert running(world, isolated).status().stale_s < 1.0


def test_state_machine_rejection_reaches_client() -> None:
    world = cluster(seed=13)
    for peer_id in world.ids:
        peer = running(world, peer_id)
        reply, unknown_id = ReplyRecorder(), peer.new_id()
        peer.propose(Cancel(unknown_id), peer.now() + 5.0, reply)
        world.wake(peer_id)
        assert world.run_until(reply.is_answered, 5.1)
        assert isinstance(reply.outcome, Refused)
        assert reply.outcome.reason == "not_found"
        assert peer.find(unknown_id) is None


@pytest.mark.parametrize(
    "entry",
    [b"", b"\xc1", b"\xff" * 300, b"\x94\x01\x01\xc2\x91\x95\xa1x\x01\x01\x00\xc4\x01\xc1", b"\x91" * 100_000],
    ids=["nothing", "no-code", "noise", "no-command", "deep"],
)
def test_malformed_log_entry_stops_no_peer(entry: bytes) -> None:
    world = cluster(seed=14)
    leader = running(world, leader_id(world))
    assert leader.raft.propose(entry)
    at = leader.raft.last_index
    world.wake(leader.id)
    assert world.run_until(lambda: all(running(world, p).raft.applied_index >= at for p in world.ids), 5.0)
    reply = submit(world, "b")
    assert world.run_until(lambda: reply.answered, 5.0)
    assert world.run_until(ended_everywhere(world, reply.task), 20.0)


def test_writes_resume_within_two_seconds_of_leader_crash() -> None:
    for seed in range(5):
        world = cluster(seed=10 + seed)
        leader = leader_id(world)
        world.kill(leader)
        killed_at = world.now
        reply = submit(world, others(world, leader)[0])
        assert wait_for_reply(world, reply)
        assert isinstance(reply.outcome, Done)
        assert world.now - killed_at < 2.0, f"seed {seed}: {world.now - killed_at:.2f} s"


def test_wiped_peer_does_not_vote_until_readmitted() -> None:
    world = cluster(seed=7)
    wiped = others(world, leader_id(world))[0]
    reply = submit(world, "a", held=True)
    assert world.run_until(lambda: reply.answered, 10.0)
    world.wipe(wiped)
    peer = world.start(wiped)
    assert not peer.raft.is_voter(wiped)
    assert world.run_until(lambda: peer.raft.is_voter(wiped), 20.0), "the peer was never readmitted"
    assert peer.find(reply.task) is not None


def test_peers_still_serve_reads_after_all_task_history_databases_are_wiped() -> None:
    world = cluster(seed=9)
    reply = submit(world, "a")
    assert wait_for_reply(world, reply)
    assert world.run_until(ended_everywhere(world, reply.task), 20.0)
    run_until_tombstones_deleted(world)
    for peer in world.ids:
        world.kill(peer)
        world.hosts[peer].history.wipe()
    for peer in world.ids:
        world.start(peer)
    assert world.run_until(lambda: all(has_session(world, p) for p in world.ids), 15.0)
    reader = world.running("a")
    assert reader is not None
    seen: list[int | None] = []
    reader.read(reader.now() + 10.0, seen.append)
    world.wake("a")
    assert world.run_until(lambda: bool(seen), 10.1)
    assert seen[0] is not None


# --- Guarantee 14: retention


@pytest.mark.slow
def test_full_history_keeps_failures_and_fair_shares_and_reports_its_losses() -> None:
    violation = play(runs.SMALL_HISTORY, runtime=serve_scripts).violation
    assert violation is None, violation


@pytest.mark.slow
def test_only_the_largest_shares_of_a_full_history_lose_rows() -> None:
    worlds: list[World] = []
    # With some seeds, the failed workflows of `default` are briefly the largest share, and rightly lose a row too.
    violation = play(runs.SMALL_HISTORY_WITH_TWO_LOSERS, runtime=serve_scripts, observers=[worlds.append]).violation
    assert violation is None, violation
    for host in worlds[0].live():
        losers = {share.id for share in host.live_peer.machine.history_shares.values() if share.expired_early}
        assert losers == {(False, "busy"), (True, "failing")}


def test_peers_report_the_rows_that_none_of_them_has() -> None:
    every_history_is_deleted()


def test_backup_is_the_state_at_its_index_and_a_restored_cluster_continues() -> None:
    worlds: list[World] = []
    result = play(runs.RESTORED, runtime=serve_scripts, observers=[worlds.append])
    assert result.violation is None, result.violation
    assert result.faults == {"restore": 2}
    assert len(worlds[0].backups) >= 3
