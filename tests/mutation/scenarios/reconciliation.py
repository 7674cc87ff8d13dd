"""Islands that come back: in whatever order, and killed or cut off again while they tell."""

from collections.abc import Sequence

from msgspec.structs import replace

from quorate.consensus.protocol.commands import Done
from quorate.consensus.protocol.ports import PeerId
from quorate.netsim.workload.outbox import merge_handler_for
from quorate.netsim.world.workers import fences_in
from quorate.scheduling.model.options import IslandOptions, OnConflict
from quorate.scheduling.model.task import Task, TaskId, TaskOptions
from tests.mutation.scenarios.harness import ReplyRecorder, ScenarioCluster, require

KEY = "both"
TASK_COUNT = 60


def islands_that_did_the_same_come_back_in_either_order() -> None:
    """The one that was done first stands, whoever tells first; and both are on record."""
    stands = [_winning_peer(order) for order in ((0, 1), (1, 0))]
    require(stands[0] == stands[1], "healing_order", f"{stands[0]} stands, and {stands[1]} if they heal the other way")


def _winning_peer(order: Sequence[int]) -> PeerId:
    """Whose result the task ends with."""
    stage = ScenarioCluster(131, peers=5)
    islands = stage.others(stage.leader())[:2]
    cuts = [stage.isolate(peer) for peer in islands]
    stage.run(3.0)
    for peer in islands:
        _submit_to_outbox(stage, peer, 1, "keep_first", KEY)
        stage.run_until(
            lambda peer=peer: stage.peer(peer).island.offline_log.pending_upload > 0,  # type: ignore[misc]
            5.0,
            "the island has done it",
        )
    for n in order:
        stage.world.unblock_links(cuts[n])
        stage.run_until(lambda n=n: not stage.peer(islands[n]).island.offline_log.episodes, 20.0, "it has told all")  # type: ignore[misc]  # mypy: default of a lambda
    records = stage.peer(stage.leader()).machine.reconciliation
    require(len(records.conflicts()) == 1, "deeds_accounted", "two islands did the same, and there is no conflict")
    task = _wait_until_ended(stage, records.conflicts()[0].task)
    stage.finish()
    return task.peer


def killed_and_cut_off_again_while_it_tells() -> None:
    """It goes on where it was: nothing is lost, and nothing counts twice."""
    stage = ScenarioCluster(132)
    island = stage.others(stage.leader())[0]
    cut = stage.isolate(island)
    stage.run(3.0)
    tasks = _submit_to_outbox(stage, island, TASK_COUNT, "keep_first")
    stage.run_until(
        lambda: stage.peer(island).island.offline_log.pending_upload >= TASK_COUNT, 20.0, "the island has done all"
    )
    for again in range(3):
        stage.world.unblock_links(cut)
        stage.run_until(lambda: bool(_uploaded_count(stage)), 20.0, "the log hears of it")
        if again < 2:
            stage.world.kill(island)
            cut = stage.isolate(island)
            stage.world.start(island)
            stage.run(0.5)
    stage.run_until(lambda: not stage.peer(island).island.offline_log.episodes, 20.0, "it has told all")
    for task in tasks:
        found = _wait_until_ended(stage, task)
        require(found.peer == island, "deeds_accounted", f"{task} was done on the island, and again by {found.peer}")
    stage.finish()


def what_all_sides_did_is_merged_though_an_island_is_killed_and_cut_off_again() -> None:
    """Both islands come back at once, so that two handlers merge at the same time. Each result goes in once."""
    stage = ScenarioCluster(133, peers=5)
    leader = stage.leader()
    islands = stage.others(leader)[:2]
    cuts = [stage.isolate(peer) for peer in islands]
    stage.run(3.0)
    (task,) = _submit_to_outbox(stage, leader, 1, "merge", KEY)
    stage.run_until(lambda: stage.find(leader, task) is not None, 5.0, "the cluster has it")
    for peer in islands:
        _submit_to_outbox(stage, peer, 1, "merge", KEY)
        stage.run_until(
            lambda peer=peer: stage.peer(peer).island.offline_log.pending_upload > 0,  # type: ignore[misc]
            5.0,
            "the island has done it",
        )
    for cut in cuts:
        stage.world.unblock_links(cut)
    conflicts = stage.peer(leader).machine.reconciliation.conflicts
    stage.run_until(lambda: [one.phase for one in conflicts()] == ["merging"] * 2, 10.0, "both are being merged")
    stage.world.kill(islands[0])
    cut = stage.isolate(islands[0])
    stage.world.start(islands[0])
    stage.run(4.0)
    stage.world.unblock_links(cut)
    stage.finish()
    parts = fences_in(_wait_until_ended(stage, task).result or b"")
    require(len(parts) == 3, "healing_order", f"three did it, and the result is of {parts}")


def _uploaded_count(stage: ScenarioCluster) -> int:
    return sum([record.taken for record in stage.peer(stage.leader()).machine.reconciliation.episodes()])


def _submit_to_outbox(
    stage: ScenarioCluster, peer_id: PeerId, count: int, rule: OnConflict, key: str = ""
) -> list[TaskId]:
    """Into the outbox of that peer, which may run them."""
    stage.workers(peer_id).run_s, stage.workers(peer_id).failure_rate = (0.02, 0.05), 0.0
    terms = TaskOptions(island=IslandOptions(run=True, on_conflict=rule, merge=merge_handler_for(rule)))
    tasks = [replace(stage.new_task(peer_id, key=key), options=terms) for _ in range(count)]
    stage.record.outbox_keys.update({task.id: key for task in tasks if key})
    asked = ReplyRecorder()
    stage.peer(peer_id).outbox.accept(tasks, asked)
    stage.world.wake(peer_id)
    stage.run_until(asked.answered, 5.0, "the outbox has them")
    assert isinstance(asked.outcome, Done)
    return [task.id for task in tasks]


def _wait_until_ended(stage: ScenarioCluster, task: TaskId) -> Task:
    stage.run_until(lambda: stage.ended_everywhere(task), 20.0, "the task has ended everywhere")
    found = stage.find(stage.ids[0], task)
    assert found is not None
    return found
