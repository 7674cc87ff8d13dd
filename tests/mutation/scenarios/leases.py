"""Scenarios for keepalives, session expiry and idle clusters."""

from quorate.consensus.leader.leader import CLOCK_CHECKPOINT_MS
from quorate.consensus.protocol.commands import Acquire, ForceRelease, OpenClientSession
from quorate.consensus.protocol.ports import PeerId
from quorate.scheduling.model.task import TaskId
from tests.mutation.scenarios.harness import SETUP, ReplyRecorder, ScenarioCluster, require

SESSION = "program"
TTL_S = 3.0


def _hold_lock(cluster: ScenarioCluster, peer_id: PeerId, renew_s: float = TTL_S) -> None:
    """Acquire a lock. By default, its session expires without having been logged as silent."""
    cluster.commit(peer_id, OpenClientSession(SESSION, round(TTL_S * 1000), renew_ms=round(renew_s * 1000)))
    cluster.commit(peer_id, Acquire("lock", "default", ("door",), SESSION, "", "key"))


def _send_keepalive(cluster: ScenarioCluster, peer_id: PeerId) -> ReplyRecorder:
    reply = ReplyRecorder()
    cluster.world.deliver_input(
        cluster.host(peer_id), lambda peer: peer.client_keepalives.renew(SESSION, peer.now() + 5.0, reply)
    )
    return reply


def _keep_alive(cluster: ScenarioCluster, peer_id: PeerId, seconds: int) -> None:
    for _ in range(seconds):
        reply = _send_keepalive(cluster, peer_id)
        cluster.run(1.0)
        require(reply.done, "progress", f"a keepalive failed: {reply.outcome}")


def _set_flush_time(cluster: ScenarioCluster, peer_id: PeerId, seconds: float) -> None:
    cluster.host(peer_id).disk.flush_s = (seconds, seconds)


def _is_live(cluster: ScenarioCluster, peer_id: PeerId) -> bool:
    return cluster.peer(peer_id).machine.coordination.renewable_session(SESSION) is not None


def _start_long_task(cluster: ScenarioCluster, peer_id: PeerId, run_s: float) -> tuple[TaskId, PeerId]:
    """Start a task that runs for `run_s` seconds, and return it with the peer that runs it."""
    for peer in cluster.ids:
        cluster.workers(peer).run_s, cluster.workers(peer).failure_rate = (run_s, run_s + 1), 0.0
    reply = cluster.submit(peer_id, [cluster.new_task(peer_id)])
    cluster.run(1.0)
    return reply.task, cluster.peer(peer_id).machine.tasks[reply.task].peer


def idle_cluster_appends_nothing() -> None:
    """Leave a cluster alone after some tasks, while a client holds a lock and a long task runs."""
    cluster = ScenarioCluster(171)
    follower = cluster.others(cluster.leader())[0]
    for peer in cluster.ids:
        cluster.workers(peer).failure_rate = 0.0
    finished = cluster.submit(follower, [cluster.new_task(follower)])
    cluster.run_until(lambda: finished.done and cluster.ended_everywhere(finished.task), 5.0, "the task ends")
    _start_long_task(cluster, follower, 60.0)
    _hold_lock(cluster, follower, 1.0)
    _keep_alive(cluster, follower, 2)

    def writes() -> list[tuple[int, int]]:
        return [(cluster.peer(peer).raft.last_index, cluster.peer(peer).raft.counters.flushes) for peer in cluster.ids]

    before = writes()
    _keep_alive(cluster, follower, 40)
    require(writes() == before, "idle_writes", f"(last index, flushes) changed from {before} to {writes()}")
    cluster.finish()


def keepalive_to_partitioned_leader() -> None:
    """Send a keepalive to a leader that has just lost its quorum. It must not be confirmed."""
    cluster = ScenarioCluster(172)
    leader = cluster.leader()
    _hold_lock(cluster, leader)
    with cluster.partition(leader):
        reply = _send_keepalive(cluster, leader)
        cluster.run_until(reply.answered, 6.0, "the keepalive is answered")
    require(not reply.done, "lease_safety", "a leader without a quorum confirmed a keepalive")
    cluster.finish()


def keepalive_after_uncommitted_expiry() -> None:
    """Send a keepalive while the session's expiry is in the log but not committed. It must not be confirmed.

    In the second round, a new leader commits the expiry that its predecessor appended.
    """
    for kills_leader in (False, True):
        cluster = ScenarioCluster(173)
        leader = cluster.leader()
        followers = cluster.others(leader)
        _hold_lock(cluster, leader)
        cluster.run(TTL_S - 0.5)
        for follower in followers:
            _set_flush_time(cluster, follower, 2.0)
        cluster.run(1.0)
        for follower in followers:
            _set_flush_time(cluster, follower, 0.001)
        raft = cluster.peer(leader).raft
        require(raft.commit_index < raft.last_index, SETUP, "the expiry is not pending")
        reply = _send_keepalive(cluster, followers[0])
        cluster.run(0.3)
        if kills_leader:
            cluster.world.kill(leader)
        cluster.run_until(reply.answered, 6.0, "the keepalive is answered")
        cluster.run(2.0)
        require(not _is_live(cluster, followers[0]), SETUP, "the session did not expire")
        require(not reply.done, "lease_safety", "a keepalive was confirmed after the leader had proposed the expiry")
        cluster.finish()


def leader_dies_after_confirming_keepalives() -> None:
    """Kill the leader, which alone has seen the keepalives. Its sessions last a full TTL and then expire."""
    cluster = ScenarioCluster(174)
    leader = cluster.leader()
    follower = cluster.others(leader)[0]
    _hold_lock(cluster, follower)
    _keep_alive(cluster, follower, 5)
    reply = _send_keepalive(cluster, follower)
    cluster.run_until(reply.answered, 1.0, "the keepalive is answered")
    cluster.isolate(leader)  # The old leader keeps running, so that `LeaseSafety` can check its own session.
    cluster.run(TTL_S - 0.1)
    require(_is_live(cluster, follower), "lease_safety", "the session expired within one TTL of a keepalive")
    cluster.run_until(lambda: not _is_live(cluster, follower), 10.0, "the session expires")
    cluster.run_until(lambda: leader not in cluster.peer(follower).machine.sessions, 10.0, "the old leader expires")
    cluster.finish()


def leaders_restart_while_client_is_dead() -> None:
    """Restart the leader again and again while a client is silent. Its session must still expire on time."""
    for restarts, late_s in ((1, 0.1), (5, 3.0)):
        cluster = ScenarioCluster(180)
        cluster.commit(cluster.leader(), OpenClientSession(SESSION, 30_000, renew_ms=1_000))
        opened_at = cluster.world.now
        cluster.run(25.0 - 4.0 * restarts)
        for _ in range(restarts):
            leader, restarted_at = cluster.leader(), cluster.world.now
            cluster.world.kill(leader)
            cluster.run(2.0)
            cluster.world.start(leader)
            cluster.run(restarted_at + 4.0 - cluster.world.now)
        cluster.run(opened_at + 29.9 - cluster.world.now)
        require(_is_live(cluster, cluster.leader()), "lease_safety", "the session expired before its TTL")
        cluster.run(0.1 + late_s)
        require(not _is_live(cluster, cluster.leader()), "progress", f"{restarts} elections postponed the expiry")
        cluster.finish()


def silent_client_returns_before_election() -> None:
    """Renew a session that the log records as silent, and kill the leader. The renewal must last a full TTL."""
    cluster = ScenarioCluster(181)
    leader = cluster.leader()
    follower = cluster.others(leader)[0]
    _hold_lock(cluster, follower, 1.0)
    cluster.run(TTL_S - 0.5)
    require(cluster.peer(follower).machine.coordination.sessions[SESSION].silent_at, SETUP, "no silence was logged")
    reply = _send_keepalive(cluster, follower)
    cluster.run_until(lambda: reply.done, 0.3, "the keepalive is confirmed")
    cluster.world.kill(leader)
    cluster.run(TTL_S - 0.3)
    require(_is_live(cluster, follower), "lease_safety", "the session expired within one TTL of a keepalive")
    cluster.finish()


def revoked_holder_keeps_renewing() -> None:
    """Force the release of a lock whose holder never confirms. The lock is free after one TTL, and no sooner."""
    cluster = ScenarioCluster(182)
    follower = cluster.others(cluster.leader())[0]
    _hold_lock(cluster, follower)
    cluster.commit(follower, ForceRelease("lock", "default", "door", 0, "stuck", "ann"))
    coordination = cluster.peer(follower).machine.coordination
    _keep_alive(cluster, follower, 2)
    cluster.run(0.9)
    require(len(coordination.tickets), "lease_safety", "the lock was released before its holder's lease ended")
    _keep_alive(cluster, follower, 1)
    require(not len(coordination.tickets), "progress", "the revoked lock was not released")
    cluster.finish()


def frozen_leader_wakes_with_keepalive_waiting() -> None:
    """Freeze the only peer for several TTLs. The keepalive that it reads just after waking up must be confirmed."""
    cluster = ScenarioCluster(175, peers=1)
    leader = cluster.leader()
    _hold_lock(cluster, leader)
    cluster.world.freeze(leader)
    cluster.run(4 * TTL_S)
    cluster.world.thaw(leader)
    cluster.run(0.05)
    _keep_alive(cluster, leader, 2)
    require(not cluster.peer(leader).machine.failures, "progress", "the leader expired its own session")
    cluster.finish()


def peer_with_stalled_disk_holds_a_task() -> None:
    """Stall the disk of a peer that runs a task. It can still send keepalives, but must lose the task."""
    cluster = ScenarioCluster(176)
    leader = cluster.leader()
    task, holder = _start_long_task(cluster, cluster.others(leader)[0], 40.0)
    require(holder != leader, SETUP, "the leader runs the task")
    _set_flush_time(cluster, holder, 20.0)
    cluster.write(leader)
    cluster.run_until(lambda: cluster.peer(leader).machine.tasks[task].attempt > 1, 15.0, "the task is reassigned")
    _set_flush_time(cluster, holder, 0.001)
    cluster.finish()


def unrelated_failures_in_idle_cluster() -> None:
    """Kill two idle peers, one long after the other. The failures must not count as correlated."""
    cluster = ScenarioCluster(177, peers=5)
    leader = cluster.leader()
    for victim in cluster.others(leader)[:2]:
        cluster.world.kill(victim)
        cluster.run(10.0)
    correlated = [failure.correlated for failure in cluster.peer(leader).machine.failures.values()]
    require(correlated == [False, False], "poison", f"the failures are marked as correlated: {correlated}")
    cluster.finish()


def leader_changes_after_idle_period() -> None:
    """Replace the leader of an idle cluster. Cluster monotonic time must neither lose the idle period nor run ahead."""
    cluster = ScenarioCluster(178)
    leader = cluster.leader()
    follower = cluster.others(leader)[0]
    cluster.write(follower)
    started, before_ms = cluster.world.now, cluster.peer(follower).machine.elapsed
    cluster.run(30.0)
    cluster.world.kill(leader)
    cluster.write(follower)
    passed_s = (cluster.peer(follower).machine.elapsed - before_ms) / 1000
    real_s = cluster.world.now - started
    require(28.0 <= passed_s <= real_s, "monotonic_time", f"cluster time advanced by {passed_s} s in {real_s:.1f} s")
    cluster.finish()


def only_peer_restarts_during_long_timeout() -> None:
    """Restart the only peer while a timeout is running. The timeout loses at most one checkpoint interval."""
    cluster = ScenarioCluster(179, peers=1)
    leader = cluster.leader()
    cluster.commit(leader, OpenClientSession(SESSION, 3_600_000))
    cluster.commit(leader, Acquire("lock", "default", ("door",), SESSION, "", "key", hold_ms=3_000_000))
    cluster.run(CLOCK_CHECKPOINT_MS / 1000 + 5.0)
    cluster.world.kill(leader)
    cluster.world.start(leader)
    cluster.write(leader)
    elapsed = cluster.peer(leader).machine.elapsed
    require(elapsed >= CLOCK_CHECKPOINT_MS, "monotonic_time", f"cluster time fell back to {elapsed} ms")
    cluster.finish()
