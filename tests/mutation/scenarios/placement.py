"""Scenarios in which a task is claimed on behalf of another peer."""

from collections.abc import Callable
from unittest.mock import patch

from quorate.consensus.protocol.messages import ConfirmClaims
from quorate.consensus.protocol.ports import PeerId
from quorate.scheduling.model.task import State, Task
from tests.mutation.scenarios.harness import ScenarioCluster, require

PROMPT_S = 1.0
"""The time in which a task must finish. It is far below the session TTL of five seconds."""


def _cluster(seed: int) -> tuple[ScenarioCluster, PeerId, PeerId, PeerId]:
    """Start a cluster with fast handlers that never fail. Return it with its leader and its two followers."""
    cluster = ScenarioCluster(seed)
    for peer in cluster.ids:
        cluster.workers(peer).run_s, cluster.workers(peer).failure_rate = (0.01, 0.01), 0.0
    leader = cluster.leader()
    cluster.run(1.5)
    first, second = cluster.others(leader)
    return cluster, leader, first, second


def _run_tasks(cluster: ScenarioCluster, via: PeerId, within_s: float = PROMPT_S) -> None:
    """Submit one task per peer at once, and require that each succeeds promptly as if nothing had happened."""
    tasks = [cluster.new_task(via) for _ in cluster.ids]
    cluster.submit(via, tasks)

    def succeeded() -> list[Task]:
        found = [cluster.find(via, task.id) for task in tasks]
        return [task for task in found if task is not None and task.state is State.SUCCEEDED]

    is_prompt = cluster.world.run_until(lambda: len(succeeded()) == len(tasks), within_s)
    require(is_prompt, "prompt_start", "a task waited for a peer that could not start it")
    for task in succeeded():
        require((task.attempt, task.peer_failures) == (1, 0), "prompt_start", "a withdrawn claim was counted")
    is_withdrawn = any(b"withdrawn" in task.timeline for task in succeeded())
    require(is_withdrawn, "claim_withdrawn", "the claim for the unavailable peer was not withdrawn")


def _chosen_follower_fails(seed: int, fail: Callable[[ScenarioCluster, PeerId, PeerId], object]) -> None:
    for accepts_on_leader in (True, False):
        cluster, leader, other, failing = _cluster(seed)
        fail(cluster, leader, failing)
        _run_tasks(cluster, leader if accepts_on_leader else other)
        cluster.run(7.0)
        cluster.finish()


def chosen_peer_is_frozen() -> None:
    """Freeze a follower just before tasks are submitted. Its task must move to another peer before its lease ends."""
    _chosen_follower_fails(131, lambda cluster, _, peer: cluster.world.freeze(peer))


def chosen_peer_is_partitioned() -> None:
    """Disconnect a follower just before tasks are submitted."""
    _chosen_follower_fails(132, lambda cluster, _, peer: cluster.isolate(peer))


def chosen_peer_cannot_reply() -> None:
    """Let a follower receive the log but not answer. It must not start the task that the leader then withdraws."""
    _chosen_follower_fails(133, lambda cluster, leader, peer: cluster.world.network.block(peer, leader))


def chosen_peer_has_no_free_worker() -> None:
    """Take away a follower's workers before it can report the change."""
    _chosen_follower_fails(134, lambda cluster, _, peer: cluster.peer(peer).set_slots(0))


def chosen_leader_is_frozen() -> None:
    """Freeze the leader before it sees the claim made for it. The next leader must withdraw the claim."""
    cluster, leader, follower, _ = _cluster(135)
    cluster.world.freeze(leader)
    _run_tasks(cluster, follower, within_s=3.5)
    cluster.finish()


def chosen_peer_has_restarted() -> None:
    """Submit tasks while a follower that has restarted is connected, but has not yet replaced its session."""
    for accepts_on_leader in (True, False):
        cluster, leader, other, restarted = _cluster(138)
        _submit_during_restart(cluster, leader if accepts_on_leader else other, restarted)
        cluster.finish()


def _submit_during_restart(cluster: ScenarioCluster, via: PeerId, restarted: PeerId) -> None:
    peer = cluster.peer(via)
    old = peer.machine.sessions[restarted].incarnation
    cluster.world.kill(restarted)
    cluster.run(0.1)
    cluster.world.start(restarted)
    cluster.world.run_until(lambda: peer.raft.is_reachable(restarted), 3.0)
    is_between = peer.raft.is_reachable(restarted) and peer.machine.sessions[restarted].incarnation == old
    require(is_between, "setup", "the peer did not connect before it replaced its session")
    tasks = [cluster.new_task(via) for _ in cluster.ids]
    cluster.submit(via, tasks)
    cluster.run(PROMPT_S)
    for task in tasks:
        found = cluster.find(via, task.id)
        is_undisturbed = found is not None and (found.state, found.attempt) == (State.SUCCEEDED, 1)
        is_withdrawn = found is not None and b"withdrawn" in found.timeline
        require(is_undisturbed and not is_withdrawn, "prompt_start", "a task was claimed for a process that had ended")


def confirmation_is_lost() -> None:
    """Drop the leader's confirmations. The chosen peers must withdraw the claims themselves."""
    cluster, leader, _, _ = _cluster(136)
    replica = cluster.peer(leader).replica
    send = replica.send
    with patch.object(replica, "send", lambda to, message: isinstance(message, ConfirmClaims) or send(to, message)):
        _run_tasks(cluster, leader)
    cluster.finish()
