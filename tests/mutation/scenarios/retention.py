"""Scenarios in which finished tasks exceed their limits, the limits change, or tasks are erased."""

from msgspec.structs import replace

from quorate.consensus.fsm.history.retention import purge_target
from quorate.consensus.protocol.commands import Cancel, Limits, PurgeTasks, StartErasure
from quorate.netsim.checkers.core.client_record import ObservedPurge
from quorate.netsim.world.workers import HandlerBehavior
from quorate.scheduling.model.task import TaskId
from tests.mutation.scenarios.harness import SETUP, ScenarioCluster, require

LARGE_ARGS = b"{" + b" " * 10_000 + b"}"


def _run_large_task(cluster: ScenarioCluster) -> TaskId:
    leader = cluster.leader()
    task = replace(cluster.new_task(leader), args=LARGE_ARGS)
    cluster.abandon([cluster.submit(leader, [task])])  # The task may expire before the final checks.
    cluster.run_until(lambda: cluster.ended_everywhere(task.id), 20.0, "the task ends")
    return task.id


def power_loss_while_history_is_unwritten() -> None:
    """Stall all history writes, as a full disk does, until a tombstone has expired early. Then cut the power.

    The log must still contain the task, because nothing else does.
    """
    cluster = ScenarioCluster(96, limits=Limits(tombstone_bytes=1_000), keep_entries=1)
    for peer in cluster.ids:
        cluster.host(peer).history.flush_s = 600.0
    cluster.run(1.0)
    task = _run_large_task(cluster)
    cluster.run_until(
        lambda: not any(task in cluster.peer(peer).machine.tombstones for peer in cluster.ids), 5.0, "it expires"
    )
    for peer in cluster.ids:
        cluster.peer(peer).raft.compaction.request_snapshot()
    cluster.run(2.0)
    for peer in cluster.ids:
        cluster.world.kill(peer)
        cluster.host(peer).history.flush_s = 0.02
    cluster.finish()
    require(cluster.ended_everywhere(task), "durability", "the result of the task was lost")


def every_history_is_deleted() -> None:
    """Delete the history of all peers. Each must report the lost tasks, and keep those that are still in its state."""
    cluster = ScenarioCluster(97, keep_entries=1)
    old = [_run_large_task(cluster) for _ in range(3)]
    cluster.run(20.0)
    recent = _run_large_task(cluster)
    for peer in cluster.ids:
        cluster.peer(peer).raft.compaction.request_snapshot()
    cluster.run(2.0)
    for peer in cluster.ids:
        cluster.world.kill(peer)
        cluster.host(peer).history.wipe()
    cluster.world.heal_everything()
    cluster.run(20.0)
    _run_large_task(cluster)
    require(all(recent not in cluster.peer(peer).machine.tombstones for peer in cluster.ids), SETUP, "it is recent")
    require(cluster.ended_everywhere(recent), "retention_kept", "a task that was still in the state was lost")
    lost = [cluster.peer(peer).replica.backfill.lost_rows for peer in cluster.ids]
    require(lost == [len(old)] * 3, "retention_kept", f"the peers report {lost} lost rows, expected {len(old)} each")


def _restart_with_limits(cluster: ScenarioCluster, limits: Limits, *peers: str) -> None:
    settings_of = cluster.world.settings_of
    changed = {peer: replace(settings_of(peer), limits=limits) for peer in peers}
    cluster.world.settings_of = lambda peer: changed.get(peer) or settings_of(peer)
    for peer in peers:
        cluster.world.kill(peer)
    cluster.world.heal_everything()
    cluster.run(10.0)


def voters_have_different_retention() -> None:
    """Restart two voters with a short retention, and let one of them lead while the third is down."""
    cluster = ScenarioCluster(98)
    task = _run_large_task(cluster)
    _restart_with_limits(cluster, Limits(history_ms=1_000, failure_ms=1_000), "a", "b")
    cluster.world.kill("c")
    cluster.run(20.0)
    cluster.finish()
    require(cluster.ended_everywhere(task), "retention_kept", "the task has expired by the shorter retention")


def purged_task_is_slow_to_stop() -> None:
    """Cancel, purge and erase a running task whose handler takes a while to stop."""
    cluster = ScenarioCluster(100)
    leader = cluster.leader()
    machine = cluster.peer(leader).machine
    task = replace(cluster.new_task(leader), args=HandlerBehavior(60.0, 0).encode())
    cluster.abandon([cluster.submit(leader, [task])])
    cluster.run(1.0)
    cluster.commit(leader, Cancel(task.id))
    cluster.run(0.2)  # The stack of the handler is added to the task.
    cancelled = cluster.find(leader, task.id)
    assert cancelled is not None
    cluster.record.purge_requested.add(task.id)
    cluster.commit(leader, PurgeTasks((purge_target(cancelled),), machine.index))
    require(cluster.find(leader, task.id) is None, SETUP, "the task was not purged")
    cluster.record.purged[task.id] = ObservedPurge(machine.index, len(cluster.record.requests), 0)
    cluster.commit(leader, StartErasure())
    require(task.id in machine.stopping, SETUP, "the handler has already stopped")
    cluster.finish()
