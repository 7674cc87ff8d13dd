"""The SQL query and the in-memory task filter both agree with a simple reference implementation."""

import tempfile
from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.consensus.fsm import SeqRange, TaskFilter
from quorate.consensus.fsm.queries.tasks import SEARCHED_BYTES
from quorate.node.history.buffer import Spans
from quorate.node.history.database import FILE_NAME, open_for_writing
from quorate.node.history.reader import CountQuery, HistoryReader, _build_count_query, build_list_query
from quorate.node.history.store import row_matches
from quorate.node.history.writer import HistoryBatch, HistoryWriter
from quorate.scheduling.messages import coded
from quorate.scheduling.model.failures import failure_group_of
from quorate.scheduling.model.history import RetentionFloor
from quorate.scheduling.model.lifecycle import is_skipped
from quorate.scheduling.model.runtime import TaskRuntime
from quorate.scheduling.model.task import Lineage, State, Task, TaskError, TaskId, TaskOptions
from tests.node.history.harness import NO_FLOOR
from tests.node.history.rows import row

WORDS = st.sampled_from(["a", "b"])
TIMES = st.integers(1, 9)
NAMES = st.sampled_from(["a", "b", "default"])
"""Namespaces and queues. The partial indexes leave out `default`."""
FINAL_STATES = st.sampled_from([State.SUCCEEDED, State.FAILED, State.CANCELLED])
MAYBE_LABELS = st.none() | st.dictionaries(st.sampled_from(["x", "y"]), WORDS, max_size=2)
MAYBE_OPTIONS = st.none() | st.builds(TaskOptions, schedule=st.sampled_from(["", "a"]))
ROLES = st.sampled_from(["top_level", "child"])
RUNTIMES = st.builds(TaskRuntime, workflow_role=ROLES, was_retried=st.booleans(), failed_while_awaited=st.booleans())
MAYBE_ERROR = st.none() | st.builds(TaskError, WORDS, st.just("it broke"))


@st.composite
def rows(draw: st.DrawFn) -> list[Task]:
    """Generate tasks whose finish order differs from their submission order."""
    seqs = draw(st.permutations(range(1, draw(st.integers(1, 8)) + 1)))
    tasks = []
    for end, seq in enumerate(seqs, start=1):
        ended = row(end, seq=seq, queue=draw(NAMES), state=draw(FINAL_STATES))
        fields: dict[str, Any] = {
            "namespace": draw(NAMES),
            "handler": draw(WORDS),
            "reason": draw(st.sampled_from(["", "a", "dependency_failed: a"])),
            "labels": draw(MAYBE_LABELS),
            "options": draw(MAYBE_OPTIONS),
            "lineage": draw(st.none() | st.builds(Lineage, WORDS, NAMES, WORDS, NAMES)),
            "runtime": draw(st.none() | RUNTIMES),
            "error": draw(MAYBE_ERROR),
            "submitted_stamp": draw(TIMES) << 16,
            "ended_stamp": draw(TIMES) << 16,
            "ended_age": draw(TIMES),
        }
        tasks.append(msgspec.structs.replace(ended, **fields))
    return tasks


FILTERS = st.builds(
    TaskFilter,
    namespace=st.none() | NAMES,
    queue=st.none() | NAMES,
    state=st.none() | FINAL_STATES,
    handler=st.none() | WORDS,
    labels=st.lists(st.tuples(st.sampled_from(["x", "y"]), WORDS), max_size=2).map(tuple),
    schedule=st.none() | WORDS,
    parent=st.none() | WORDS,
    root=st.none() | WORDS,
    reason=st.none() | st.sampled_from(["a", "b"]),
    workflows=st.booleans(),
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
        "schedule": task.options.schedule if task.options else "",
        "parent": task.lineage and task.lineage.parent,
        "root": task.lineage and task.lineage.root,
        "error": task.error.type if task.error else "",
    }
    times = {"submitted": task.submitted_stamp >> 16, "ended": task.ended_stamp >> 16}
    roles = ["top_level", "child"] if conditions.keys() & {"handler", "parent", "root"} else ["top_level"]
    if task_filter.workflows and (task.runtime is None or task.runtime.workflow_role not in roles):
        return False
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


@given(rows(), FILTERS, st.integers(0, 8), st.integers(0, 4), st.integers(0, 4))
def test_sql_count_agrees_with_reference_implementation(
    tasks: list[Task], task_filter: TaskFilter, last_end_seq: int, expired_end_seq: int, age: int
) -> None:
    floor = RetentionFloor(age, 0, {(False, "default"): expired_end_seq, (True, "a"): 9})
    retained = [task for task in tasks if floor.retains(task) and task.end_seq <= last_end_seq]
    retained.sort(key=lambda task: task.seq, reverse=True)
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory) / FILE_NAME
        with closing(HistoryWriter(open_for_writing(file))) as writer, closing(HistoryReader(file)) as reader:
            writer.execute(HistoryBatch(list(tasks), [], 0))
            for each in (task_filter, TaskFilter(), TaskFilter(labels=task_filter.labels)):
                for limit in (None, 1, 3):
                    examined = [task for task in retained if reference_matches(each, task)][:limit]
                    are_skipped = [is_skipped(task.state, task.reason) for task in examined if task.end_seq != 2]
                    expected = len(are_skipped), sum(are_skipped), len(examined) == limit
                    assert reader.count(CountQuery(each, floor, last_end_seq, limit), Spans([(2, 2)])) == expected
            groups = [TaskFilter(failure_group=name) for name in map(failure_group_of, tasks) if name]
            for each in (TaskFilter(retried=True), TaskFilter(open_failures=True), *groups):
                count = reader.count(CountQuery(each, floor, last_end_seq), Spans())
                assert count.total == sum(map(each.matches, retained))


def test_link_that_must_stay_within_a_tenant_is_not_counted_in_sql() -> None:
    task, scope = TaskId("a"), frozenset({"shop"})
    for task_filter in (TaskFilter(parent=task, lineage_scope=scope), TaskFilter(root=task, lineage_scope=scope)):
        assert CountQuery(task_filter, NO_FLOOR, 1).needs_records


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
            assert reader.query(task_filter, window, limit, NO_FLOOR) == expected[:limit]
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


def test_search_finds_the_wording_of_a_coded_error(tmp_path: Path) -> None:
    errors = [TaskError.detected("PeerLost", coded(code, peer="b")) for code in ("peer.lost", "peer.left")]
    tasks = [msgspec.structs.replace(row(n, state=State.FAILED), error=error) for n, error in enumerate(errors, 1)]
    file = tmp_path / FILE_NAME
    with closing(HistoryWriter(open_for_writing(file))) as writer, closing(HistoryReader(file)) as reader:
        writer.execute(HistoryBatch(list(tasks), [(1, len(tasks))], 0))
        assert reader.query(TaskFilter(search="b was lost"), SeqRange(), 10, NO_FLOOR) == tasks[:1]


@pytest.mark.parametrize("window", [SeqRange(), SeqRange(5, 500, "oldest")])
@pytest.mark.parametrize(
    ("task_filter", "search"),
    [
        (TaskFilter(), "ended_by_seq ("),
        (TaskFilter(namespace="default", queue="default", state=State.SUCCEEDED), "ended_by_seq ("),
        (TaskFilter(state=State.FAILED), "ended_by_state (state=? AND "),
        (TaskFilter(state=State.CANCELLED, handler="a", namespace="a"), "ended_by_state (state=? AND "),
        (TaskFilter(handler="a", state=State.SUCCEEDED), "ended_by_handler (handler=? AND "),
        (TaskFilter(handler="a", search="text"), "ended_by_handler (handler=? AND "),
        (TaskFilter(queue="a"), "ended_by_queue (queue=? AND "),
        (TaskFilter(namespace="a", queue="default"), "ended_by_namespace (namespace=? AND "),
        (TaskFilter(schedule="a"), "ended_by_schedule (schedule=? AND "),
        (TaskFilter(parent=TaskId("a"), state=State.FAILED), "ended_by_parent (parent=? AND "),
        (TaskFilter(root=TaskId("a"), namespace="a"), "ended_by_root (root=? AND "),
        (TaskFilter(error="a", state=State.FAILED), "ended_by_error (error=? AND "),
    ],
)
def test_list_query_searches_index_without_sorting(
    tmp_path: Path, task_filter: TaskFilter, window: SeqRange, search: str
) -> None:
    sql, values = build_list_query(task_filter, window, NO_FLOOR)
    with closing(open_for_writing(tmp_path / FILE_NAME)) as connection:
        # A sort would be a second step of the plan.
        (step,) = [detail for *_, detail in connection.execute(f"EXPLAIN QUERY PLAN {sql}", values)]
    assert step.startswith("SEARCH")
    assert f"INDEX {search}seq>? AND seq<?)" in step


def test_count_of_failed_tasks_reads_only_an_index(tmp_path: Path) -> None:
    sql, values = _build_count_query(CountQuery(TaskFilter(state=State.FAILED), NO_FLOOR, 1, limit=10), (0, 0))
    with closing(open_for_writing(tmp_path / FILE_NAME)) as connection:
        assert "COVERING INDEX" in str(connection.execute(f"EXPLAIN QUERY PLAN {sql}", values).fetchall())


@pytest.mark.parametrize("state", [None, State.FAILED])
def test_label_query_neither_sorts_nor_collects_all_labelled_tasks(tmp_path: Path, state: State | None) -> None:
    sql, values = build_list_query(TaskFilter(state=state, labels=(("x", "a"), ("y", "b"))), SeqRange(), NO_FLOOR)
    with closing(open_for_writing(tmp_path / FILE_NAME)) as connection:
        plan = [detail for *_, detail in connection.execute(f"EXPLAIN QUERY PLAN {sql}", values)]
    assert ("(state=? AND seq>?" if state else "(name=? AND value=? AND seq>?") in plan[0]
    assert all(step.startswith(("SEARCH", "CORRELATED")) for step in plan), plan


@pytest.mark.parametrize("text", ["needle", "größe 針", "100%_", "it's", "nul\x00byte"])
def test_sql_search_agrees_with_in_memory_search(tmp_path: Path, text: str) -> None:
    encoded = text.encode()
    matching: list[dict[str, Any]] = [
        {"handler": f"shop.{text}"},
        {"key": f"a{text}z"},
        {"args": b'{"note":"%s"}' % encoded},
        {"args": encoded.rjust(SEARCHED_BYTES)},
        {"error": TaskError(text, "")},
        {"error": TaskError("Error", f"no {text} found")},
    ]
    others: list[dict[str, Any]] = [
        {},
        {"key": text.upper().replace("%", "x")},
        {"key": text[:-1]},
        {"args": encoded.rjust(SEARCHED_BYTES + 1)},
        {"result": encoded},
        {"labels": {"note": text}},
        {"error": TaskError("Error", "", traceback=text)},
    ]
    # The other tasks are newer, so the query must not count them towards its limit.
    tasks = [msgspec.structs.replace(row(end), **fields) for end, fields in enumerate(matching + others, start=1)]
    task_filter, window, floor = TaskFilter(search=text), SeqRange(), NO_FLOOR
    with closing(HistoryWriter(open_for_writing(tmp_path / FILE_NAME))) as writer:
        writer.execute(HistoryBatch([*tasks], [(1, len(tasks))], 0))
    with closing(HistoryReader(tmp_path / FILE_NAME)) as reader:
        found = reader.query(task_filter, window, len(matching), floor)
    assert found[::-1] == tasks[: len(matching)]
    assert found[::-1] == [task for task in tasks if row_matches(task, task_filter, window, floor)]
