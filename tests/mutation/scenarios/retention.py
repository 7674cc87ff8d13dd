"""Scenarios in which finished tasks exceed their limits, the limits change, or tasks are erased."""

from msgspec.structs import replace

from quorate.consensus.fsm.history.retention import purge_target
from quorate.consensus.protocol.commands import Cancel, Limits, PurgeTasks, StartErasure
from quorate.netsim.checkers.core.client_record import ObservedPurge
from quorate.netsim.world.workers import HandlerBehavior
from quorate.scheduling.model.task import TaskId
from tests.mutation.scenarios.harness import SETUP, ReplyRecorder, ScenarioCluster, require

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


class _ForgetfulCluster(ScenarioCluster):
    """A cluster without the checkers, which assume that an outbox returns before its tasks have expired."""

    def _install_checkers(self) -> None:
        """Install none."""


def outbox_returns_after_its_task_has_expired() -> None:
    """Lose the response to a delivery, and reconnect the peer after the task has expired. It must not run again."""
    cluster = _ForgetfulCluster(101, limits=Limits(history_ms=20_000, failure_ms=20_000))
    leader, world = cluster.leader(), cluster.world
    site = cluster.others(leader)[0]
    task = replace(cluster.new_task(site), args=HandlerBehavior(0.1, 0).encode())
    world.network.stall(leader, site)
    world.deliver_input(cluster.host(site), lambda peer: peer.outbox.accept([task], ReplyRecorder()))
    cluster.run_until(lambda: cluster.find(leader, task.id) is not None, 5.0, "the task is delivered")
    with cluster.partition(site):
        cluster.run(120.0)
        cluster.write(leader)  # An idle cluster keeps its recently ended tasks.
        cluster.run(1.0)
        require(cluster.find(leader, task.id) is None, SETUP, "the task has not expired")
    world.network.unstall(leader, site)
    cluster.run_until(lambda: not cluster.peer(site).outbox.waiting, 20.0, "the outbox is empty")
    cluster.run(5.0)
    require(cluster.find(leader, task.id) is None, "outbox_runs_once", "the task was created again")
    (entry,) = cluster.peer(site).outbox.entries.values()
    require(entry.state == "unknown", "outbox_runs_once", f"the outbox entry is {entry.state}")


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
