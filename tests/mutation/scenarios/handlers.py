"""Scenarios for starting handlers, passing results to them and timing them out."""

from msgspec import json
from msgspec.structs import replace

from quorate.netsim.world.workers import HandlerBehavior
from quorate.scheduling.model.task import State
from tests.mutation.scenarios.harness import ScenarioCluster, require


def attempt_lost_with_its_worker() -> None:
    """Lose an attempt with its shared worker. The task has no retries, but must run again, isolated, and succeed."""
    cluster = ScenarioCluster(94)
    leader = cluster.leader()
    task = replace(cluster.new_task(leader), args=json.encode(HandlerBehavior(0.1, 0, loses_worker=True)), retry=None)
    cluster.submit(leader, [task])
    cluster.run_until(lambda: cluster.ended_everywhere(task.id), 20.0, "the task ends")
    found = cluster.find(leader, task.id)
    succeeded = found is not None and (found.state, found.attempt, found.failures) == (State.SUCCEEDED, 2, 0)
    require(succeeded, "suspects_isolated", "the task did not succeed in its second attempt without using a retry")
    cluster.finish()


def claim_granted_to_frozen_peer() -> None:
    """Assign a task to a peer that freezes until its session expires. On resuming, it must not start the task."""
    cluster = ScenarioCluster(93)
    frozen = cluster.others(cluster.leader())[0]
    for peer in cluster.ids:
        cluster.workers(peer).run_s, cluster.workers(peer).failure_rate = (0.5, 0.6), 0.0
    reply = cluster.submit(frozen, [cluster.new_task(frozen)])
    others = [cluster.peer(peer) for peer in cluster.others(frozen)]
    cluster.run_until(
        lambda: any(peer.machine.running_on(frozen) for peer in others), 5.0, "the peer's claim is granted"
    )
    require(not cluster.peer(frozen).attempts.held, "directed", "the attempt started before the freeze")
    cluster.world.freeze(frozen)
    cluster.run(8.0)
    cluster.world.thaw(frozen)
    cluster.run_until(reply.answered, 20.0, "the request is answered")
    cluster.run_until(lambda: cluster.ended_everywhere(reply.task), 20.0, "the task ends")
    cluster.finish()
