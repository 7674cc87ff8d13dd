"""Every mode beside a dumb executor of its description."""

from collections.abc import Callable

from hypothesis import given
from hypothesis import strategies as st

from quorate.scheduling.policy.modes import PlannedTask, map_reduce, parallel, pipelined, sequential, worker_pool

MayRun = Callable[[PlannedTask, dict[str, bool]], bool]
"""Of a member, given what has ended so far (by ref, and whether it succeeded)."""


def ready(planned: list[PlannedTask], ended: dict[str, bool]) -> set[str]:
    """As the state has it: every dependency has ended, and those it needs well."""
    found = set()
    for one in planned:
        needs = [planned[place].ref for place in one.needs]
        follows = [planned[place].ref for place in one.follows]
        if one.ref not in ended and all(ended.get(ref) for ref in needs) and all(ref in ended for ref in follows):
            found.add(one.ref)
    return found


def doomed(planned: list[PlannedTask], ended: dict[str, bool]) -> set[str]:
    return {
        one.ref
        for one in planned
        if one.ref not in ended and any(ended.get(planned[place].ref) is False for place in one.needs)
    }


def check_against_model(planned: list[PlannedTask], may_run: MayRun, data: st.DataObject) -> None:
    """Members end in any order, well or badly; at every moment the model names the same ones that may run."""
    assert len({one.ref for one in planned}) == len(planned)
    assert all(place < at for at, one in enumerate(planned) for place in (*one.needs, *one.follows))
    ended: dict[str, bool] = {}
    while len(ended) < len(planned):
        for ref in doomed(planned, ended):
            ended[ref] = False
        now = ready(planned, ended)
        assert now == {one.ref for one in planned if one.ref not in ended and may_run(one, ended)}
        if len(ended) < len(planned):
            assert now or doomed(planned, ended), "it stands still"
        if now:
            ended[data.draw(st.sampled_from(sorted(now)))] = data.draw(st.integers(0, 9)) > 0


@given(st.integers(1, 8), st.data())
def test_a_step_runs_when_all_before_it_have_succeeded(steps: int, data: st.DataObject) -> None:
    def may_run(one: PlannedTask, ended: dict[str, bool]) -> bool:
        return all(ended.get(f"step-{n}") for n in range(1, int(one.ref.removeprefix("step-"))))

    check_against_model(sequential(steps), may_run, data)


@given(st.integers(1, 8), st.data())
def test_parallel_tasks_and_workers_wait_for_nothing(tasks: int, data: st.DataObject) -> None:
    check_against_model(parallel(tasks), lambda _one, _ended: True, data)
    check_against_model(worker_pool(tasks), lambda _one, _ended: True, data)


@given(st.integers(1, 6), st.integers(1, 4), st.integers(1, 3), st.data())
def test_an_item_enters_a_stage_when_it_left_the_last_one_and_there_is_room_behind_it(
    items: int, stages: int, buffer: int, data: st.DataObject
) -> None:
    """The model counts what stands between two stages."""

    def may_run(one: PlannedTask, ended: dict[str, bool]) -> bool:
        item, stage = one.item, one.handler_index
        if stage and not ended.get(f"item-{item + 1}.stage-{stage}"):
            return False
        if stage + 1 == stages:
            return True
        # Room: the item `buffer` places ahead has gone through the next stage, or never will.
        ahead = f"item-{item + 1 - buffer}.stage-{stage + 2}"
        return item < buffer or ahead in ended

    check_against_model(pipelined(items, stages, buffer), may_run, data)


@given(st.integers(1, 6), st.integers(2, 4), st.integers(1, 3), st.data())
def test_never_more_than_the_buffer_waits_or_runs_ahead_of_a_stage(
    items: int, stages: int, buffer: int, data: st.DataObject
) -> None:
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
def test_a_combine_runs_when_its_chunk_has_ended_and_the_reduce_when_all_has(
    items: int, chunk: int, data: st.DataObject
) -> None:
    def may_run(one: PlannedTask, ended: dict[str, bool]) -> bool:
        if one.stage == "map":
            return True
        if one.stage == "combine":
            first = (int(one.ref.removeprefix("combine-")) - 1) * chunk
            return all(f"map-{n + 1}" in ended for n in range(first, min(first + chunk, items)))
        taken_in = "combine" if chunk else "map"
        expected = -(-items // chunk) if chunk else items
        return sum(ref.startswith(taken_in) for ref in ended) == expected

    check_against_model(map_reduce(items, chunk), may_run, data)
