"""Scenarios for reconciling the work of islands (minority partitions) after they reconnect."""

from msgspec.structs import replace

from quorate.consensus.protocol.commands import Done
from quorate.consensus.protocol.ports import PeerId
from quorate.netsim.world.workers import MERGE_HANDLER, fences_in
from quorate.scheduling.model.options import OnConflict, PartitionOptions
from quorate.scheduling.model.task import Task, TaskId, TaskOptions
from tests.mutation.scenarios.harness import ReplyRecorder, ScenarioCluster, require

KEY = "both"
TASK_COUNT = 60


def offline_upload_is_interrupted() -> None:
    """Kill and disconnect a peer while it uploads the results that it computed without a quorum.

    No result may be lost or counted twice.
    """
    cluster = ScenarioCluster(132)
    island = cluster.others(cluster.leader())[0]
    links = cluster.isolate(island)
    cluster.run(3.0)
    tasks = _submit_to_outbox(cluster, island, TASK_COUNT, "keep_first")
    cluster.run_until(
        lambda: cluster.peer(island).island.offline_log.pending_upload >= TASK_COUNT,
        20.0,
        "the island has run all tasks",
    )
    for iteration in range(3):
        cluster.reconnect(links)
        cluster.run_until(lambda: bool(_uploaded_count(cluster)), 20.0, "the first offline results are committed")
        if iteration < 2:
            cluster.world.kill(island)
            links = cluster.isolate(island)
            cluster.world.start(island)
            cluster.run(0.5)
    cluster.run_until(
        lambda: not cluster.peer(island).island.offline_log.episodes, 20.0, "all offline results are uploaded"
    )
    for task in tasks:
        found = _wait_until_ended(cluster, task)
        require(
            found.peer == island,
            "offline_results",
            f"task {task} ran on the island and again on {found.peer}",
        )
    cluster.finish()


def concurrent_merges_with_island_restart() -> None:
    """Reconnect two isolated peers at once, and restart one while their conflicting task results are being merged.

    Each result must be merged exactly once.
    """
    cluster = ScenarioCluster(133, peers=5)
    leader = cluster.leader()
    islands = cluster.others(leader)[:2]
    partitions = [cluster.isolate(peer) for peer in islands]
    cluster.run(3.0)
    (task,) = _submit_to_outbox(cluster, leader, 1, "merge", KEY)
    cluster.run_until(lambda: cluster.find(leader, task) is not None, 5.0, "the task is committed")
    for peer in islands:
        _submit_to_outbox(cluster, peer, 1, "merge", KEY)
        cluster.run_until(
            lambda peer=peer: cluster.peer(peer).island.offline_log.pending_upload > 0,  # type: ignore[misc]
            5.0,
            "the island has run the task",
        )
    for links in partitions:
        cluster.reconnect(links)
    conflicts = cluster.peer(leader).machine.reconciliation.conflicts
    cluster.run_until(
        lambda: [item.phase for item in conflicts()] == ["merging"] * 2, 10.0, "both conflicts are being merged"
    )
    cluster.world.kill(islands[0])
    links = cluster.isolate(islands[0])
    cluster.world.start(islands[0])
    cluster.run(4.0)
    cluster.reconnect(links)
    cluster.finish()
    parts = fences_in(_wait_until_ended(cluster, task).result or b"")
    require(len(parts) == 3, "conflict_resolution", f"expected a merge of three results, got {parts}")


def _uploaded_count(cluster: ScenarioCluster) -> int:
    return sum([record.taken for record in cluster.peer(cluster.leader()).machine.reconciliation.episodes()])


def _submit_to_outbox(
    cluster: ScenarioCluster, peer_id: PeerId, count: int, rule: OnConflict, key: str = ""
) -> list[TaskId]:
    """Submit tasks that may run without a quorum to the peer's outbox, its local queue during network partitions."""
    cluster.workers(peer_id).run_s, cluster.workers(peer_id).failure_rate = (0.02, 0.05), 0.0
    options = TaskOptions(
        partition=PartitionOptions(run=True, on_conflict=rule, merge=MERGE_HANDLER if rule == "merge" else "")
    )
    tasks = [replace(cluster.new_task(peer_id, key=key), options=options) for _ in range(count)]
    cluster.record.outbox_keys.update({task.id: key for task in tasks if key})
    cluster.record.outbox_owners.update({task.id: peer_id for task in tasks})
    reply = ReplyRecorder()
    cluster.peer(peer_id).outbox.accept(tasks, reply)
    cluster.world.wake(peer_id)
    cluster.run_until(reply.answered, 5.0, "the outbox has stored the tasks")
    assert isinstance(reply.outcome, Done)
    return [task.id for task in tasks]


def _wait_until_ended(cluster: ScenarioCluster, task: TaskId) -> Task:
    cluster.run_until(lambda: cluster.ended_everywhere(task), 20.0, "the task has ended everywhere")
    found = cluster.find(cluster.ids[0], task)
    assert found is not None
    return found
