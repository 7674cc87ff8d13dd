"""Scenarios for the ownership of namespaces."""

from msgspec.structs import replace

from quorate.consensus.protocol.commands import ActivateShard, Command, RecordOwners, ShardGroup, TransferNamespace
from quorate.netsim.scenario.scenario import LOCAL_SHARD, OTHER_SHARDS
from quorate.scheduling.model.options import PartitionOptions
from quorate.scheduling.model.shards import ShardMap
from quorate.scheduling.model.task import TaskOptions
from tests.mutation.scenarios.harness import SETUP, ReplyRecorder, ScenarioCluster, require

NAMESPACE = "moving"


def namespace_moves_while_island_uses_it() -> None:
    """Transfer a namespace while a partitioned peer runs a task in it. The peer's outbox must report the rejection."""
    shard_map = ShardMap(LOCAL_SHARD, (LOCAL_SHARD, *OTHER_SHARDS), {})
    cluster = ScenarioCluster(141, shard=LOCAL_SHARD, shard_map=shard_map)
    leader = cluster.peer(cluster.leader())
    island = cluster.peer(cluster.others(leader.id)[0])
    with cluster.partition(island.id):
        cluster.run(3.0)
        options = TaskOptions(partition=PartitionOptions(run=True))
        island.outbox.accept(
            [replace(cluster.new_task(island.id), namespace=NAMESPACE, options=options)], ReplyRecorder()
        )
        cluster.world.wake(island.id)
        cluster.run_until(lambda: island.island.offline_log.pending_upload > 0, 5.0, "the island has a result")
        _commit(cluster, ActivateShard())
        _commit(cluster, TransferNamespace(NAMESPACE, OTHER_SHARDS[0], leader.machine.index))
    cluster.finish()
    (entry,) = island.outbox.entries.values()
    require(entry.reason.startswith("cross_shard"), "outbox_delivered", f"the outbox entry is {entry.state}")


def group_is_replaced_while_tasks_wait() -> None:
    """Tell a group that an unrelated one and then a recovered one serves its shard. Only the second may stop it."""
    shard_map = ShardMap(LOCAL_SHARD, (LOCAL_SHARD, *OTHER_SHARDS), {})
    cluster = ScenarioCluster(142, shard=LOCAL_SHARD, shard_map=shard_map)
    leader = cluster.peer(cluster.leader())
    assert leader.machine.shards.local is not None
    own = leader.machine.shards.local.group
    _commit(cluster, ActivateShard())
    task = replace(cluster.new_task(leader.id), not_before_ms=leader.wall_ms() + 3_000)
    cluster.submit(leader.id, [task])
    for group in (own, ShardGroup(LOCAL_SHARD, "new"), ShardGroup(LOCAL_SHARD, "new", 1)):
        require(leader.machine.shards.check_owned("default") is None, "progress", "the group stopped too early")
        _commit(cluster, RecordOwners((), (group,)))
    cluster.run(5.0)
    late = cluster.submit(leader.id, [cluster.new_task(leader.id)])
    cluster.run(1.0)
    require(late.rejected, "namespace_ownership", "a replaced group accepted a task")
    _commit(cluster, ActivateShard(leader.wall_ms()))
    cluster.finish()


def _commit(cluster: ScenarioCluster, command: Command) -> None:
    leader = cluster.peer(cluster.leader())
    leader.propose(command, leader.now() + 5.0, reply := ReplyRecorder())
    cluster.world.wake(leader.id)
    cluster.run_until(reply.answered, 5.0, "the command is answered")
    require(reply.done, SETUP, f"{command} failed: {reply.outcome}")
