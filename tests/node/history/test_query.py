"""The SQL query and the in-memory task filter both agree with a simple reference implementation."""

import tempfile
from pathlib import Path
from typing import Any

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from quorate.consensus.fsm import SeqRange, TaskFilter
from quorate.node.history.database import FILE_NAME, open_for_writing
from quorate.node.history.reader import HistoryReader
from quorate.node.history.writer import HistoryBatch, HistoryWriter
from quorate.scheduling.model.task import State, Task, TaskError, TaskId, TaskOptions
from tests.node.history.rows import row

WORDS = st.sampled_from(["a", "b"])
TIMES = st.integers(1, 9)
FINAL_STATES = st.sampled_from([State.SUCCEEDED, State.FAILED, State.CANCELLED])
MAYBE_LABELS = st.none() | st.dictionaries(st.sampled_from(["x", "y"]), WORDS, max_size=2)
MAYBE_OPTIONS = st.none() | st.builds(
    TaskOptions, group=st.sampled_from(["", "a", "b"]), schedule=st.sampled_from(["", "a"])
)
MAYBE_ERROR = st.none() | st.builds(TaskError, WORDS, st.just("it broke"))


@st.composite
def rows(draw: st.DrawFn) -> list[Task]:
    """Generate tasks whose finish order differs from their submission order."""
    seqs = draw(st.permutations(range(1, draw(st.integers(1, 8)) + 1)))
    tasks = []
    for end, seq in enumerate(seqs, start=1):
        ended = row(end, seq=seq, queue=draw(WORDS), state=draw(FINAL_STATES))
        fields: dict[str, Any] = {
            "namespace": draw(WORDS),
            "handler": draw(WORDS),
            "reason": draw(st.sampled_from(["", "a"])),
            "labels": draw(MAYBE_LABELS),
            "options": draw(MAYBE_OPTIONS),
            "error": draw(MAYBE_ERROR),
            "submitted_stamp": draw(TIMES) << 16,
            "ended_stamp": draw(TIMES) << 16,
        }
        tasks.append(msgspec.structs.replace(ended, **fields))
    return tasks


FILTERS = st.builds(
    TaskFilter,
    namespace=st.none() | WORDS,
    queue=st.none() | WORDS,
    state=st.none() | FINAL_STATES,
    handler=st.none() | WORDS,
    labels=st.lists(st.tuples(st.sampled_from(["x", "y"]), WORDS), max_size=2).map(tuple),
    group=st.none() | WORDS,
    schedule=st.none() | WORDS,
    reason=st.none() | st.sampled_from(["a", "b"]),
    error=st.none() | WORDS,
    submitted_before_ms=st.none() | TIMES,
    submitted_after_ms=st.none() | TIMES,
    ended_before_ms=st.none() | TIMES,
    ended_after_ms=st.none() | TIMES,
)
WINDOWS = st.builds(SeqRange, st.integers(0, 4), st.integers(3, 10), st.sampled_from(["newest", "oldest"]))


def reference_matches(task_filter: TaskFilter, task: Task) -> bool:
    """Return whether the task satisfies every condition that the filter sets."""
    conditions: dict[str, Any] = {
        name: value for name, value in msgspec.structs.asdict(task_filter).items() if value is not None
    }
    attributes = {
        "namespace": task.namespace,
        "queue": task.queue,
        "state": task.state,
        "handler": task.handler,
        "reason": task.reason,
        "group": task.options.group if task.options else "",
        "schedule": task.options.schedule if task.options else "",
        "error": task.error.type if task.error else "",
    }
    times = {"submitted": task.submitted_stamp >> 16, "ended": task.ended_stamp >> 16}
    for name, value in conditions.items():
        if name in attributes and attributes[name] != value:
            return False
        if name == "labels" and not set(value) <= set((task.labels or {}).items()):
            return False
        if name.endswith("_before_ms") and not times[name.split("_")[0]] < value:
            return False
        if name.endswith("_after_ms") and not times[name.split("_")[0]] > value:
            return False
    return True


@given(rows(), FILTERS, WINDOWS, st.integers(1, 5))
def test_sql_query_returns_same_tasks_as_reference_implementation(
    tasks: list[Task], task_filter: TaskFilter, window: SeqRange, limit: int
) -> None:
    expected = [
        task for task in tasks if reference_matches(task_filter, task) and window.above < task.seq < window.below
    ]
    expected.sort(key=lambda task: task.seq, reverse=window.order == "newest")
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory) / FILE_NAME
        writer = HistoryWriter(open_for_writing(file))
        reader = HistoryReader(file)
        try:
            writer.execute(HistoryBatch(list(tasks), [(1, len(tasks))], 0))
            assert reader.query(task_filter, window, limit, (0, 0)) == expected[:limit]
        finally:
            reader.close()
            writer.close()


@given(rows(), FILTERS)
def test_in_memory_filter_selects_same_tasks_as_reference_implementation(
    tasks: list[Task], task_filter: TaskFilter
) -> None:
    """The `reason` filter (why a task is waiting) is omitted, because only the state machine can evaluate it."""
    without = msgspec.structs.replace(task_filter, reason=None)
    assert [without.matches(task) for task in tasks] == [reference_matches(without, task) for task in tasks]


@given(rows(), st.sets(st.integers(1, 8)))
def test_id_filter_selects_exactly_those_tasks(tasks: list[Task], chosen: set[int]) -> None:
    ids = frozenset(task.id for task in tasks if task.seq in chosen)
    assert {task.id for task in tasks if TaskFilter(ids=ids).matches(task)} == ids
    assert not any(TaskFilter(ids=frozenset([TaskId("none")])).matches(task) for task in tasks)
