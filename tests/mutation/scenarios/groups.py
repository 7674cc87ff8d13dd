"""Groups: sagas that are undone, failures that are tolerated, items of a bag, and what follows at a restart."""

from msgspec.structs import replace

from quorate.consensus.fsm import housekeeping
from quorate.consensus.fsm.records.groups import GroupRecord
from quorate.consensus.protocol.commands import Refused
from quorate.consensus.protocol.commands.groups import CancelGroup, ResumeSaga
from quorate.netsim.scenario.operations import GroupParams, GroupStepParams
from quorate.netsim.workload.groups import build_group
from quorate.scheduling.model.task import State, TaskId, TaskOptions
from tests.mutation.patch import Patch
from tests.mutation.scenarios.harness import SETUP, ReplyRecorder, ScenarioCluster, require

COMPENSABLE_STEP = GroupStepParams(run_s=0.2, undo_fails=0)
FAILING_STEP = GroupStepParams(run_s=0.05, failures=99)


def _submit_group(stage: ScenarioCluster, peer: str, ask: GroupParams) -> TaskId:
    """It is taken in."""
    asked = ReplyRecorder()
    group, tasks, items = build_group(ask, f"group {len(stage.replies)} {stage.world.now}", stage.peer(peer).new_id)
    stage.peer(peer).groups.submit(group, tasks, items, stage.peer(peer).now() + 10.0, asked)
    stage.world.wake(peer)
    stage.run_until(asked.answered, 10.0, "the group is taken in")
    return asked.task


def _call(stage: ScenarioCluster, peer: str, command: CancelGroup | ResumeSaga) -> None:
    asked = ReplyRecorder()
    stage.peer(peer).propose(command, stage.peer(peer).now() + 10.0, asked)
    stage.world.wake(peer)
    stage.run_until(asked.answered, 10.0, "it is done")
    require(asked.done, "progress", f"it was refused: {asked.outcome}")


def _group(stage: ScenarioCluster, peer: str, group: TaskId) -> GroupRecord:
    found = stage.peer(peer).machine.groups.get(group)
    assert found is not None
    return found


def _wait_for_phase(stage: ScenarioCluster, group: TaskId, phase: str) -> None:
    """On every peer that lives."""

    def everywhere() -> bool:
        states = [machine.peer.machine for machine in stage.world.live() if machine.peer is not None]
        return all((found := state.groups.get(group)) is not None and found.phase == phase for state in states)

    stage.run_until(everywhere, 40.0, f"the group is {phase}")


def a_saga_of_three_that_fails() -> None:
    """What two steps did is undone, the later first, one after the other."""
    stage = ScenarioCluster(101)
    group = _submit_group(
        stage, stage.leader(), GroupParams(mode="saga", steps=(COMPENSABLE_STEP, COMPENSABLE_STEP, FAILING_STEP))
    )
    _wait_for_phase(stage, group, "ended")
    require(_group(stage, stage.ids[0], group).compensated == 2, "saga_end", "not both steps were undone")
    stage.finish()


def a_saga_cancelled_while_a_step_runs() -> None:
    """Nobody knows how far the step came: it is undone, after it was stopped, and then the one before it."""
    stage = ScenarioCluster(102)
    leader = stage.leader()
    slow = replace(COMPENSABLE_STEP, run_s=1.5)
    group = _submit_group(stage, leader, GroupParams(mode="saga", steps=(COMPENSABLE_STEP, slow, COMPENSABLE_STEP)))
    stage.run_until(lambda: _group(stage, leader, group).succeeded == 1, 10.0, "the first step succeeds")
    running = stage.peer(leader).machine.groups
    stage.run_until(lambda: State.RUNNING in running.live_counts(group), 10.0, "the second step runs")
    _call(stage, leader, CancelGroup(group))
    _wait_for_phase(stage, group, "ended")
    require(_group(stage, leader, group).compensated == 2, "saga_end", "an interrupted step was not undone")
    stage.finish()


def a_compensation_that_fails_until_a_person_helps() -> None:
    """The saga waits; told to try again it tries again, and goes on with the step before only then."""
    stage = ScenarioCluster(103)
    leader = stage.leader()
    stubborn = replace(COMPENSABLE_STEP, undo_fails=3)
    group = _submit_group(stage, leader, GroupParams(mode="saga", steps=(COMPENSABLE_STEP, stubborn, FAILING_STEP)))
    _wait_for_phase(stage, group, "parked")
    stage.run(3.0)
    require(_group(stage, leader, group).compensated == 0, "saga_end", "what could not be undone is told as undone")
    _call(stage, leader, ResumeSaga(group, resolved=False))
    _wait_for_phase(stage, group, "parked")
    require(_group(stage, leader, group).resolved == 0, "saga_end", "a step is told as undone by hand, and is not")
    _call(stage, leader, ResumeSaga(group, resolved=True))
    _wait_for_phase(stage, group, "ended")
    told = _group(stage, leader, group)
    require(
        (told.compensated, told.resolved) == (1, 1),
        "saga_end",
        "one step was undone by hand, and one by its compensation",
    )
    stage.finish()


def exactly_as_many_failures_as_a_group_tolerates() -> None:
    """It goes on, and is done."""
    stage = ScenarioCluster(104)
    leader = stage.leader()
    well = GroupStepParams(run_s=3.0)
    group = _submit_group(stage, leader, GroupParams(mode="parallel", steps=(FAILING_STEP, well), tolerance_percent=50))
    _wait_for_phase(stage, group, "ended")
    require(_group(stage, leader, group).outcome == "done", "group_outcome", "what it tolerates has ended it")
    stage.finish()


def a_group_that_is_tried_again() -> None:
    """Its counts are those of its members as they are now."""
    stage = ScenarioCluster(105)
    leader = stage.leader()
    group = _submit_group(stage, leader, GroupParams(mode="parallel", steps=(FAILING_STEP, GroupStepParams(run_s=4.0))))
    _wait_for_phase(stage, group, "ended")
    asked = ReplyRecorder()
    stage.peer(leader).groups.retry(group, stage.peer(leader).now() + 10.0, asked)
    stage.world.wake(leader)
    stage.run_until(asked.answered, 10.0, "the group is tried again")
    _wait_for_phase(stage, group, "running")
    _wait_for_phase(stage, group, "ended")
    stage.finish()


def a_child_of_a_group_that_has_ended() -> None:
    """It is refused, whoever sends it."""
    stage = ScenarioCluster(106)
    leader = stage.leader()
    group = _submit_group(stage, leader, GroupParams(mode="parallel", steps=(GroupStepParams(),)))
    _wait_for_phase(stage, group, "ended")
    late = replace(stage.new_task(leader, held=True), options=TaskOptions(group=group, stage="child"))
    asked = stage.submit(leader, [late])
    stage.run_until(asked.answered, 10.0, "the request is answered")
    outcome = asked.outcome
    closed = isinstance(outcome, Refused) and outcome.reason == "group_closed"
    require(closed, "group_outcome", f"a task may join what has ended: {outcome}")
    stage.finish()


def a_worker_that_dies_with_an_item() -> None:
    """The item goes back to the bag, and somebody works on it to its end."""
    stage = ScenarioCluster(107)
    leader = stage.leader()
    pool = GroupParams(mode="worker_pool", steps=(GroupStepParams(run_s=1.0), GroupStepParams(run_s=1.0)), items=6)
    group = _submit_group(stage, leader, pool)
    holders: list[str] = []

    def somebody_else_holds_one() -> bool:
        state = stage.peer(leader).machine
        for item in state.groups.work_queue(group):
            task = state.tasks.get(item.worker) if item.worker else None
            if task is not None and task.peer != leader:
                holders.append(task.peer)
        return bool(holders)

    stage.run_until(somebody_else_holds_one, 10.0, "a follower holds an item")
    stage.world.kill(holders[0])
    stage.run(8.0)
    stage.world.start(holders[0])
    _wait_for_phase(stage, group, "ended")
    told = _group(stage, leader, group)
    require((told.outcome, told.items_done) == ("done", 6), "bag_once", f"{told.items_done} of 6 items are done")
    stage.finish()


def all_restart_while_a_group_is_called_off() -> None:
    """What is left to be done is found again in what was stored. It is done one by one here, with snapshots between."""
    stage = ScenarioCluster(108, snapshot_entries=6, keep_entries=2)
    leader = stage.leader()
    group = _submit_group(
        stage, leader, GroupParams(mode="parallel", steps=(GroupStepParams(run_s=1.5),) * 40, at_once=1)
    )
    with Patch() as patch:
        patch.setattr(housekeeping, "BUDGET", 1)
        _call(stage, leader, CancelGroup(group))
        stage.run_until(lambda: _group(stage, leader, group).cancelled >= 20, 10.0, "half of it is cancelled")
        require(_group(stage, leader, group).phase == "cancelling", SETUP, "it is over already")
        for peer in stage.ids:
            stage.world.kill(peer)
        for peer in stage.ids:
            stage.world.start(peer)
        _wait_for_phase(stage, group, "ended")
    stage.finish()
