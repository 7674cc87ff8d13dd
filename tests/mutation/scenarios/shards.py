"""Scenarios for the ownership of namespaces."""

from msgspec.structs import replace

from quorate.consensus.protocol.commands import ActivateShard, TransferNamespace
from quorate.netsim.scenario.scenario import LOCAL_SHARD, OTHER_SHARDS
from quorate.scheduling.model.options import IslandOptions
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
        options = TaskOptions(island=IslandOptions(run=True))
        island.islands.outbox.accept(
            [replace(cluster.new_task(island.id), namespace=NAMESPACE, options=options)], ReplyRecorder()
        )
        cluster.world.wake(island.id)
        cluster.run_until(lambda: island.islands.island.offline_log.pending_upload > 0, 5.0, "the island has a result")
        for command in (ActivateShard(), TransferNamespace(NAMESPACE, OTHER_SHARDS[0], leader.machine.index)):
            leader.propose(command, leader.now() + 5.0, reply := ReplyRecorder())
            cluster.world.wake(leader.id)
            cluster.run_until(reply.answered, 5.0, "the command is answered")
            require(reply.done, SETUP, f"{command} failed: {reply.outcome}")
    cluster.finish()
    (entry,) = island.islands.outbox.entries.values()
    require(entry.reason.startswith("cross_shard"), "outbox_delivered", f"the outbox entry is {entry.state}")
