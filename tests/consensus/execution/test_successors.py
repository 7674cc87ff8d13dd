"""Tests for the prediction of the tasks that an attempt's result makes ready."""

from quorate.consensus.execution.planner import find_successors
from quorate.scheduling.model.options import HandlerCall, TaskOptions
from tests.consensus.fsm.harness import id_of, new, running

WITH_FAILURE_HANDLER = TaskOptions(on_failure=HandlerCall("elsewhere", b"{}"))


def test_successors_are_sorted_by_priority() -> None:
    log = running()
    log.submit(new(2, after=(1,)), new(3, after=(1,), priority=5))
    successors = find_successors(log.machine, id_of(1), [new(4, priority=2)])
    assert [task.id for task in successors] == [id_of(3), id_of(4), id_of(2)]


def test_successor_with_a_failure_handler_is_left_to_the_planners() -> None:
    """If task 1 fails after all, the claim would start the failure handler on a peer that may not have it."""
    log = running()
    assert find_successors(log.machine, id_of(1), [new(2, options=WITH_FAILURE_HANDLER)]) == []
    log.submit(new(3, after=(1,), options=WITH_FAILURE_HANDLER))
    assert find_successors(log.machine, id_of(1), []) == []
