"""Scenarios for leadership transfer and draining."""

from msgspec.structs import replace

from quorate.consensus.protocol.commands import Pause, Resume
from quorate.consensus.protocol.config import LeaderConfig
from quorate.consensus.protocol.ports import PeerId
from tests.mutation.scenarios.harness import SETUP, ReplyRecorder, ScenarioCluster, require

MIN_TENURE_S = 10.0
DRAIN_CHECK = "drain"
TRANSFER_CHECK = "automatic_transfer"
SLOW_S = 0.4


def _start_with_tenured_leader(seed: int, rules: LeaderConfig) -> tuple[ScenarioCluster, PeerId]:
    """Start a cluster and wait until its leader has been in office long enough to be replaced automatically."""
    cluster = ScenarioCluster(seed, leadership=rules)
    leader = cluster.leader()
    cluster.run(rules.min_tenure_s + 1.0)
    require(cluster.leader() == leader, SETUP, "leadership changed for no reason")
    return cluster, leader


def _run_with_writes(cluster: ScenarioCluster, seconds: float) -> None:
    """Run with one write per second, because only a flush reveals that a disk is slow."""
    until = cluster.world.now + seconds
    while cluster.world.now < until:
        cluster.submit(cluster.ids[0])
        cluster.run(min(1.0, until - cluster.world.now))


def slow_leader_disk() -> None:
    """Slow down the leader's disk. Leadership must move to a healthy peer and stay there."""
    cluster, slow = _start_with_tenured_leader(131, LeaderConfig(min_tenure_s=MIN_TENURE_S))
    cluster.host(slow).disk.added_s.append(SLOW_S)
    _run_with_writes(cluster, 12.0)
    require(cluster.leader() != slow, TRANSFER_CHECK, f"{slow} leads on a disk that takes {SLOW_S} s for each flush")
    term = cluster.peer(cluster.leader()).raft.term
    cluster.run(2 * MIN_TENURE_S)
    require(
        cluster.peer(cluster.leader()).raft.term == term,
        TRANSFER_CHECK,
        "leadership moved away from a healthy leader",
    )
    cluster.host(slow).disk.added_s.clear()
    cluster.finish()


def leader_event_loop_lags() -> None:
    """Delay the leader's event loop by less than the election timeout. Leadership must still move."""
    cluster, slow = _start_with_tenured_leader(132, LeaderConfig(min_tenure_s=MIN_TENURE_S))
    cluster.host(slow).step_delays_s.append(SLOW_S)
    cluster.run(15.0)
    require(cluster.leader() != slow, TRANSFER_CHECK, f"{slow} still leads with an event-loop lag of {SLOW_S} s")
    cluster.host(slow).step_delays_s.clear()
    cluster.finish()


def every_leader_gets_slow_disk() -> None:
    """Slow down the disk of each new leader. Each must still lead for the minimum time before it is replaced."""
    cluster, _ = _start_with_tenured_leader(133, LeaderConfig(min_tenure_s=MIN_TENURE_S))
    first = cluster.peer(cluster.leader()).raft.term
    rounds = 10
    for _ in range(rounds):
        disk = cluster.host(cluster.leader()).disk
        disk.added_s.append(SLOW_S)
        _run_with_writes(cluster, MIN_TENURE_S * 0.7)
        disk.added_s.clear()
    changes = cluster.peer(cluster.leader()).raft.term - first
    max_changes = rounds * 0.7 + 1
    require(
        0 < changes <= max_changes,
        "minimum_tenure",
        f"leadership changed {changes} times, expected 1 to {max_changes:g}",
    )
    cluster.finish()


def preferred_leader_region() -> None:
    """Put one peer in the region preferred for leaders. It must become leader, and do so again after a restart."""
    cluster, _ = _start_with_tenured_leader(134, LeaderConfig(min_tenure_s=MIN_TENURE_S, regions=("west",)))
    target = cluster.others(cluster.leader())[0]
    info = replace(cluster.world.info, region="west")
    cluster.peer(target).describe(info)
    for _ in range(2):
        cluster.run(2 * MIN_TENURE_S + 5.0)
        require(
            cluster.leader() == target,
            TRANSFER_CHECK,
            f"{cluster.leader()} leads, not {target} of the preferred region",
        )
        cluster.world.kill(target)
        cluster.run(3.0)
        cluster.world.start(target).describe(info)
    cluster.finish()


def manual_leadership_transfer() -> None:
    """Request a leadership transfer through a follower.

    The request must succeed only after the target peer has become leader, and must fail if the target is offline.
    """
    cluster = ScenarioCluster(135)
    leader = cluster.leader()
    via, target = cluster.others(leader)
    reply = _transfer(cluster, via, target)
    cluster.run_until(reply.answered, 5.0, "the transfer is answered")
    current_leader = cluster.peer(via).raft.leader
    require(
        reply.done and current_leader == target,
        "transfer_outcome",
        f"the transfer returned {reply.outcome}, but the leader is {current_leader}",
    )
    with cluster.partition(leader):
        cluster.run_until(
            lambda: leader not in cluster.peer(target).raft.connected_peers(), 10.0, "the partition is detected"
        )
        rejected_reply = _transfer(cluster, via, leader)
        cluster.run_until(rejected_reply.answered, 5.0, "the transfer is answered")
        require(
            rejected_reply.rejected,
            "transfer_outcome",
            f"a transfer to partitioned peer {leader} returned {rejected_reply.outcome}",
        )
    cluster.finish()


def _transfer(cluster: ScenarioCluster, via: PeerId, to: PeerId) -> ReplyRecorder:
    reply, peer = ReplyRecorder(), cluster.peer(via)
    peer.transfers.request(to, peer.now() + 10.0, reply)
    cluster.world.wake(via)
    return reply


def drain_of_leader() -> None:
    """Drain the leader. It must transfer leadership, requeue its tasks and stay idle, even across a restart."""
    cluster = ScenarioCluster(136)
    drained = cluster.leader()
    other = cluster.others(drained)[0]
    long_work = [replace(cluster.new_task(drained), args=b'{"run_s":60.0,"failures":0}') for _ in range(9)]
    cluster.submit(drained, long_work)
    cluster.run_until(lambda: cluster.peer(drained).attempts.held > 0, 5.0, "the peer runs a task")
    cluster.commit(other, Pause("peer", drained, "a new disk", drain_ms=3_000))
    cluster.run_until(lambda: _peer_state(cluster, other, drained) == "drained", 10.0, f"{drained} is drained")
    require(cluster.leader() != drained, DRAIN_CHECK, f"drained peer {drained} is the leader")
    cluster.world.kill(drained)
    cluster.world.start(drained)
    cluster.submit(drained, [cluster.new_task(drained) for _ in range(50)])
    for _ in range(40):
        cluster.run(0.25)
        require(cluster.peer(drained).attempts.held == 0, DRAIN_CHECK, f"drained peer {drained} runs a task")
        require(cluster.leader() != drained, DRAIN_CHECK, f"drained peer {drained} is the leader")
    cluster.commit(other, Resume("peer", drained))
    cluster.run_until(lambda: _peer_state(cluster, other, drained) == "serving", 5.0, f"{drained} accepts tasks again")
    cluster.submit(drained, [cluster.new_task(drained) for _ in range(50)])
    cluster.run_until(lambda: cluster.peer(drained).attempts.held > 0, 10.0, "the resumed peer runs a task")
    cluster.finish()


def _peer_state(cluster: ScenarioCluster, seen_by: PeerId, peer: PeerId) -> str:
    return next(member.state for member in cluster.peer(seen_by).status().members if member.id == peer)
