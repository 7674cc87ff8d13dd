"""Scenarios for starting handlers, passing results to them and timing them out."""

from msgspec import json
from msgspec.structs import replace

from quorate.consensus.fsm.history.tombstones import TOMBSTONE_MS
from quorate.consensus.protocol.commands import Cancel
from quorate.netsim.scenario.operations import WorkflowParams
from quorate.netsim.scenario.scenario import Conditions, Operation, Scenario
from quorate.netsim.world.workers import HandlerBehavior
from quorate.scheduling.model.options import Throttle
from quorate.scheduling.model.task import State, TaskOptions
from tests.mutation.scenarios.harness import ScenarioCluster, play_or_raise, require

NEVER = (600.0, 601.0)


def handler_hangs_past_timeout() -> None:
    """Hang a handler on a healthy peer. Its attempt must fail after the timeout and the grace period."""
    cluster = ScenarioCluster(91)
    leader = cluster.leader()
    for peer in cluster.ids:
        cluster.workers(peer).run_s = NEVER
    task = replace(cluster.new_task(leader), timeout_ms=1_000)
    cluster.submit(leader, [task])
    cluster.run_until(lambda: cluster.ended_everywhere(task.id), 20.0, "the attempt times out")
    found = cluster.find(leader, task.id)
    require(found is not None and found.state is State.FAILED, "attempt_timeout", "the timed-out task did not fail")
    cluster.finish()


def cancelled_handlers_stop_slowly() -> None:
    """Cancel tasks that share a throttle. The next one must not start while the previous handler still runs."""
    cluster = ScenarioCluster(91)
    leader = cluster.leader()
    peer, options = cluster.peer(leader), TaskOptions(throttle=Throttle("shared", running=1))
    for each in cluster.ids:
        cluster.workers(each).run_s = NEVER
    tasks = [replace(cluster.new_task(leader), options=options) for _ in range(4)]
    cluster.submit(leader, tasks)
    for task in tasks:
        cluster.run(2.0)
        peer.propose(Cancel(task.id, ""), peer.now() + 5.0, lambda _outcome, _index: None)
        cluster.world.wake(leader)
    cluster.finish()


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


_LOSING = WorkflowParams(actions=("step", "sleep", "child"), run_s=0.3, loses_worker=True)
LOST_WORKERS = Scenario(
    name="workflows lose their workers",
    seconds=5.0,
    conditions=Conditions(workflows=True),
    operations=(
        Operation(at=2.0, do="run_workflow", key="sync", params=_LOSING),
        Operation(at=2.0, do="run_workflow", key="async", params=replace(_LOSING, is_async=True)),
    ),
)


def workflows_lose_their_workers() -> None:
    """Lose every attempt that shares a worker. Each next attempt must have the group size that the loss gave it."""
    play_or_raise(LOST_WORKERS)


def dependent_outlives_result_retention() -> None:
    """Let one of a task's two dependencies finish long before the other.

    The early result would normally expire from the state machine, but it must be kept for the dependent task.
    """
    cluster = ScenarioCluster(92)
    leader = cluster.leader()
    for peer in cluster.ids:
        cluster.workers(peer).run_s, cluster.workers(peer).failure_rate = (0.01, 0.02), 0.0
    quick, slow = cluster.new_task(leader), cluster.new_task(leader)
    last = cluster.new_task(leader, after=(quick.id, slow.id))
    slow = replace(slow, not_before_ms=cluster.host(leader).clock.wall_ms() + 2 * TOMBSTONE_MS)
    reply = cluster.submit(leader, [quick, slow, last])
    cluster.run_until(reply.answered, 5.0, "the request is answered")
    cluster.run(2 * TOMBSTONE_MS / 1000 - 1.0)
    cluster.write(leader)  # An idle cluster deletes expired tombstones with its next entry.
    require(cluster.find(leader, last.id) is not None, "durability", "the dependent is gone")
    cluster.run_until(lambda: cluster.ended_everywhere(last.id), 20.0, "the dependent task finishes")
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
