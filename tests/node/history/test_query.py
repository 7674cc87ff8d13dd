"""A filter means the same everywhere: to the naive reader of records, to the state, and to the file."""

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
    """Ended in another order than they came."""
    seqs = draw(st.permutations(range(1, draw(st.integers(1, 8)) + 1)))
    made = []
    for end, seq in enumerate(seqs, start=1):
        ended = row(end, seq=seq, queue=draw(WORDS), state=draw(FINAL_STATES))
        fields: dict[str, Any] = {
            "namespace": draw(WORDS),
            "handler": draw(WORDS),
            "reason": draw(st.sampled_from(["", "a"])),
            "labels": draw(MAYBE_LABELS),
            "terms": draw(MAYBE_OPTIONS),
            "error": draw(MAYBE_ERROR),
            "submitted_stamp": draw(TIMES) << 16,
            "ended_stamp": draw(TIMES) << 16,
        }
        made.append(msgspec.structs.replace(ended, **fields))
    return made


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


def reference_matches(wanted: TaskFilter, task: Task) -> bool:
    """Word for word what the guide says: all that is said must hold."""
    said: dict[str, Any] = {name: value for name, value in msgspec.structs.asdict(wanted).items() if value is not None}
    facts = {
        "namespace": task.namespace,
        "queue": task.queue,
        "state": task.state,
        "handler": task.handler,
        "reason": task.reason,
        "group": task.options.group if task.options else "",
        "schedule": task.options.schedule if task.options else "",
        "error": task.error.type if task.error else "",
    }
    at = {"submitted": task.submitted_stamp >> 16, "ended": task.ended_stamp >> 16}
    for name, value in said.items():
        if name in facts and facts[name] != value:
            return False
        if name == "labels" and not set(value) <= set((task.labels or {}).items()):
            return False
        if name.endswith("_before_ms") and not at[name.split("_")[0]] < value:
            return False
        if name.endswith("_after_ms") and not at[name.split("_")[0]] > value:
            return False
    return True


@given(rows(), FILTERS, WINDOWS, st.integers(1, 5))
def test_the_file_lists_what_the_naive_reader_would(
    tasks: list[Task], wanted: TaskFilter, window: SeqRange, limit: int
) -> None:
    expected = [task for task in tasks if reference_matches(wanted, task) and window.above < task.seq < window.below]
    expected.sort(key=lambda task: task.seq, reverse=window.order == "newest")
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder) / FILE_NAME
        writing = HistoryWriter(open_for_writing(file))
        reading = HistoryReader(file)
        try:
            writing.execute(HistoryBatch(list(tasks), [(1, len(tasks))], 0))
            assert reading.query(wanted, window, limit, (0, 0)) == expected[:limit]
        finally:
            reading.close()
            writing.close()


@given(rows(), FILTERS)
def test_the_record_is_judged_as_the_naive_reader_would(tasks: list[Task], wanted: TaskFilter) -> None:
    """But for the reason, of which the state knows more."""
    without = msgspec.structs.replace(wanted, reason=None)
    assert [without.matches(task) for task in tasks] == [reference_matches(without, task) for task in tasks]


@given(rows(), st.sets(st.integers(1, 8)))
def test_ids_mean_these_tasks(tasks: list[Task], chosen: set[int]) -> None:
    ids = frozenset(task.id for task in tasks if task.seq in chosen)
    assert {task.id for task in tasks if TaskFilter(ids=ids).matches(task)} == ids
    assert not any(TaskFilter(ids=frozenset([TaskId("none")])).matches(task) for task in tasks)
