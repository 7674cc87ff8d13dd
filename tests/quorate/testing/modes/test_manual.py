"""The manual mode, in which a task is recorded until the test runs it."""

from collections.abc import Iterator

import pytest

import quorate
from quorate.testing import Cluster, current_cluster, override_mode, run_tasks, submitted_tasks
from tests.quorate.testing.modes.test_inline import calls, note


@pytest.fixture(autouse=True)
def _manual() -> Iterator[None]:
    calls.clear()
    with override_mode("manual"):
        yield


def test_tasks_are_recorded_until_the_test_runs_them() -> None:
    assert submitted_tasks() == []
    first = note.submit(1)
    note.options(priority=5).submit(2)
    assert (first.state, calls) == ("ready", [])
    assert [task.args for task in submitted_tasks(note)] == [{"value": 1}, {"value": 2}]
    assert submitted_tasks("another") == []
    run_tasks()
    note.submit(3)
    assert [task.state for task in submitted_tasks()] == ["succeeded", "succeeded", "ready"]
    assert calls == [2, 1]


def test_waiting_for_a_result_runs_tasks() -> None:
    assert note.submit(1).result() == 1
    assert quorate.gather([note.submit(2), note.submit(3)]) == [2, 3]
    note.submit(4)
    assert [task.state for task in submitted_tasks()][-1] == "ready"


def test_keys_and_debounce_merge_recorded_tasks() -> None:
    for value in (1, 2):
        note.options(unique_key="u").submit(value)
        note.options(key="k").submit(3)
        note.options(unique_key="d", debounce=60).submit(10 * value)
    run_tasks()
    assert calls == [1, 3, 20]


def test_limited_time_runs_a_task_that_repeats_forever() -> None:
    @quorate.task("modes.poll")
    def poll() -> None:
        calls.append(0)
        poll.options(delay=60).submit()

    poll.submit()
    run_tasks(for_s=0)
    assert len(calls) == 1
    run_tasks(for_s=150)
    assert len(calls) == 3


def test_paused_queue_does_not_block_the_test() -> None:
    current_cluster().pause("queue", "default/default")
    note.submit(1)
    run_tasks()
    assert calls == []


def test_block_has_its_own_tasks_and_keys() -> None:
    note.options(unique_key="u").submit(1)
    with override_mode("inline"):
        note.options(unique_key="u").submit(2)
    assert calls == [2]
    assert [task.args for task in submitted_tasks()] == [{"value": 1}]


def test_cluster_fixture_takes_precedence(cluster: Cluster) -> None:
    cluster.register(note)
    note.submit(1).result()
    assert submitted_tasks() == []


def test_running_tasks_needs_a_valid_mode() -> None:
    with override_mode("off"), pytest.raises(RuntimeError, match="no test mode is active"):
        run_tasks()
    with pytest.raises(ValueError, match="expected one of inline, manual, off"):
        override_mode("eager")  # type: ignore[arg-type]
