"""Compare the task dependencies in each kind of group (sequential, pipeline, etc.) with a reference model."""

from collections.abc import Callable

from hypothesis import given
from hypothesis import strategies as st

from quorate.scheduling.policy.modes import PlannedTask, map_reduce, parallel, pipelined, sequential, worker_pool

MayRun = Callable[[PlannedTask, dict[str, bool]], bool]
"""A predicate for whether a task in a group can run. Its second argument maps finished tasks to their success."""


def ready(planned: list[PlannedTask], ended: dict[str, bool]) -> set[str]:
    """Return the tasks in the group whose dependencies are satisfied."""
    found = set()
    for member in planned:
        needs = [planned[index].ref for index in member.needs]
        follows = [planned[index].ref for index in member.follows]
        if member.ref not in ended and all(ended.get(ref) for ref in needs) and all(ref in ended for ref in follows):
            found.add(member.ref)
    return found


def doomed(planned: list[PlannedTask], ended: dict[str, bool]) -> set[str]:
    return {
        member.ref
        for member in planned
        if member.ref not in ended and any(ended.get(planned[index].ref) is False for index in member.needs)
    }


def check_against_model(planned: list[PlannedTask], may_run: MayRun, data: st.DataObject) -> None:
    """Finish a group's tasks in random order with random outcomes.

    After each task, check that the tasks that are ready to run are those that the reference model expects.
    """
    assert len({member.ref for member in planned}) == len(planned)
    assert all(index < at for at, member in enumerate(planned) for index in (*member.needs, *member.follows))
    ended: dict[str, bool] = {}
    while len(ended) < len(planned):
        for ref in doomed(planned, ended):
            ended[ref] = False
        now = ready(planned, ended)
        assert now == {member.ref for member in planned if member.ref not in ended and may_run(member, ended)}
        if len(ended) < len(planned):
            assert now or doomed(planned, ended), "the group is stuck"
        if now:
            ended[data.draw(st.sampled_from(sorted(now)))] = data.draw(st.integers(0, 9)) > 0


@given(st.integers(1, 8), st.data())
def test_sequential_step_waits_for_earlier_steps_to_succeed(steps: int, data: st.DataObject) -> None:
    def may_run(member: PlannedTask, ended: dict[str, bool]) -> bool:
        return all(ended.get(f"step-{n}") for n in range(1, int(member.ref.removeprefix("step-"))))

    check_against_model(sequential(steps), may_run, data)


@given(st.integers(1, 8), st.data())
def test_parallel_tasks_and_workers_have_no_dependencies(tasks: int, data: st.DataObject) -> None:
    check_against_model(parallel(tasks), lambda _member, _ended: True, data)
    check_against_model(worker_pool(tasks), lambda _member, _ended: True, data)


@given(st.integers(1, 6), st.integers(1, 4), st.integers(1, 3), st.data())
def test_pipeline_item_waits_for_previous_stage_and_buffer_space(
    items: int, stages: int, buffer: int, data: st.DataObject
) -> None:

    def may_run(member: PlannedTask, ended: dict[str, bool]) -> bool:
        item, stage = member.item, member.handler_index
        if stage and not ended.get(f"item-{item + 1}.stage-{stage}"):
            return False
        if stage + 1 == stages:
            return True
        # The buffer has space once the item `buffer` positions ahead has finished the next stage.
        ahead = f"item-{item + 1 - buffer}.stage-{stage + 2}"
        return item < buffer or ahead in ended

    check_against_model(pipelined(items, stages, buffer), may_run, data)


@given(st.integers(1, 6), st.integers(2, 4), st.integers(1, 3), st.data())
def test_pipeline_never_exceeds_its_buffer(items: int, stages: int, buffer: int, data: st.DataObject) -> None:
    planned = pipelined(items, stages, buffer)
    ended: dict[str, bool] = {}
    while now := ready(planned, ended):
        for stage in range(1, stages):
            left = sum(f"item-{n + 1}.stage-{stage}" in ended for n in range(items))
            through = sum(f"item-{n + 1}.stage-{stage + 1}" in ended for n in range(items))
            assert left - through <= buffer
        ended[data.draw(st.sampled_from(sorted(now)))] = True
    assert len(ended) == len(planned)


@given(st.integers(1, 9), st.integers(0, 4), st.data())
def test_combine_and_reduce_tasks_wait_for_their_inputs(items: int, chunk: int, data: st.DataObject) -> None:
    def may_run(member: PlannedTask, ended: dict[str, bool]) -> bool:
        if member.stage == "map":
            return True
        if member.stage == "combine":
            first = (int(member.ref.removeprefix("combine-")) - 1) * chunk
            return all(f"map-{n + 1}" in ended for n in range(first, min(first + chunk, items)))
        input_stage = "combine" if chunk else "map"
        expected = -(-items // chunk) if chunk else items
        return sum(ref.startswith(input_stage) for ref in ended) == expected

    check_against_model(map_reduce(items, chunk), may_run, data)
