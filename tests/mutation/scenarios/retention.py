"""Scenarios in which finished tasks exceed their byte limits."""

from msgspec.structs import replace

from quorate.consensus.protocol.commands import Limits
from quorate.scheduling.model.task import TaskId
from tests.mutation.scenarios.harness import SETUP, ScenarioCluster, require

LARGE_ARGS = b"{" + b" " * 10_000 + b"}"


def _run_large_task(cluster: ScenarioCluster) -> TaskId:
    leader = cluster.leader()
    task = replace(cluster.new_task(leader), args=LARGE_ARGS)
    cluster.abandon([cluster.submit(leader, [task])])  # The task may expire before the final checks.
    cluster.run_until(lambda: cluster.ended_everywhere(task.id), 20.0, "the task ends")
    return task.id


def large_tasks_exceed_byte_limits() -> None:
    """Exceed both byte limits while a follower is down. All peers must then retain the same, newest tasks."""
    limits = Limits(history_bytes=100_000, tombstone_bytes=30_000)
    cluster = ScenarioCluster(95, limits=limits, snapshot_entries=20, keep_entries=5)
    follower = cluster.others(cluster.leader())[0]
    cluster.world.kill(follower)
    cluster.run(7.0)
    tasks = [_run_large_task(cluster) for _ in range(20)]
    cluster.run(6.0)
    cluster.finish()
    # Some tasks fail at random, and failures have their own limit.
    others = [task for task in tasks if (found := cluster.find(follower, task)) is None or found.error is None]
    retained = [[task for task in others if cluster.find(peer, task) is not None] for peer in cluster.ids]
    require(retained == [others[-8:]] * 3, "retention_bounded", f"the peers retain {list(map(len, retained))} tasks")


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
