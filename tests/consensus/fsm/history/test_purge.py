"""Tests for purging ended tasks."""

import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.consensus.fsm.history.retention import spans_of
from quorate.consensus.fsm.records.core import PURGED_BLOCK_SIZE
from quorate.consensus.protocol.commands import Cancel, Done, Limits, PurgedTask, PurgeTasks, RetryTask, SetLimits
from quorate.scheduling.model.footprint import Footprint
from quorate.scheduling.model.task import TaskId
from tests.consensus.fsm.harness import LogHarness, check_invariants, copy_of, encode, id_of, new

TOMBSTONE_GONE_MS = 20_000


def ended(log: LogHarness, *numbers: int, key: str = "") -> dict[int, int]:
    """Run tasks to success, and map each task's number to its position in the history (`end_seq`)."""
    for number in numbers:
        log.submit(new(number, key=key))
        log.run(number)
    return {number: log.machine.tombstones[id_of(number)].end_seq for number in numbers}


def started() -> LogHarness:
    log = LogHarness()
    log.open(slots=999)
    return log


def target(number: int, end_seq: int, *, is_failure: bool = False) -> PurgedTask:
    return PurgedTask(id_of(number), (Footprint(end_seq, end_seq, "default", is_failure, 500, tasks=1),))


def purge(log: LogHarness, *named: tuple[int, int]) -> list[str]:
    return log.done(PurgeTasks(tuple(target(number, end) for number, end in named), log.machine.index))


def test_purge_deletes_finished_task_from_memory_and_from_task_history() -> None:
    log = started()
    ends = ended(log, 1, 2)
    assert purge(log, (1, ends[1])) == [""]
    assert log.changes[-1].purged == [ends[1]]
    assert id_of(1) not in log.machine.tombstones
    assert [log.machine.is_purged(ends[number]) for number in (1, 2)] == [True, False]
    check_invariants(log.machine)


def test_purge_frees_idempotency_key() -> None:
    log = started()
    ends = ended(log, 1, key="k")
    assert log.submit(new(2, key="k")) == [id_of(1)], "the key is in use until the purge"
    purge(log, (1, ends[1]))
    assert log.submit(new(3, key="k")) == [id_of(3)]


def test_purge_is_idempotent() -> None:
    log = started()
    ends = ended(log, 1)
    assert purge(log, (1, ends[1])) == purge(log, (1, ends[1])) == [""]
    assert log.changes[-1].purged == []


def test_purge_skips_tasks_that_are_unfinished_or_depended_on_or_retried_or_unknown() -> None:
    log = started()
    ends = ended(log, 1, 2, 5)
    log.submit(new(3), new(4, after=(2,), held=True), new(6))
    log.claim(6)
    log.fail(6)
    first_end = log.machine.tombstones[id_of(6)].end_seq
    log.done(RetryTask(id_of(6)))
    log.run(6)
    result = purge(log, (3, 1), (2, ends[2]), (6, first_end), (9, 4_000), (5, ends[5]))
    assert result == ["not_ended", "needed", "changed", "not_found", ""]
    assert log.changes[-1].purged == [ends[5]]
    check_invariants(log.machine)


def test_purge_based_on_outdated_read_of_task_history_is_rejected() -> None:
    log = started()
    ends = ended(log, 1)
    lookup_index = log.machine.index - 3
    log.wait(TOMBSTONE_GONE_MS)
    log.wait(1)
    log.rejected(PurgeTasks((target(1, ends[1]),), lookup_index), "stale_lookup")
    assert purge(log, (1, ends[1])) == [""]


def test_purged_task_cannot_be_retried() -> None:
    log = started()
    log.submit(new(1))
    log.claim(1)
    log.fail(1)
    record = log.machine.tombstones[id_of(1)].record
    assert record is not None
    log.purge(1)
    log.rejected(RetryTask(id_of(1), encode(record), log.machine.index), "not_found")
    log.rejected(Cancel(id_of(1)), "not_found")


def test_manual_retry_removes_previous_failure_from_task_history() -> None:
    log = started()
    log.submit(new(1))
    log.claim(1)
    log.fail(1)
    first_end = log.machine.tombstones[id_of(1)].end_seq
    log.done(RetryTask(id_of(1)))
    assert log.changes[-1].purged == [first_end]
    assert purge(log, (1, first_end)) == ["not_ended"]
    log.run(1)
    assert purge(log, (1, first_end)) == ["changed"]
    assert purge(log, (1, log.machine.tombstones[id_of(1)].end_seq)) == [""]
    check_invariants(log.machine)


def test_record_of_purged_history_rows_survives_snapshot() -> None:
    log = started()
    ends = ended(log, *range(1, 30))
    purge(log, *[(number, ends[number]) for number in (3, 4, 5, 29)])
    other = copy_of(log.machine)
    assert other.purged_spans() == [(ends[3], ends[5]), (ends[29], ends[29])]
    assert other.state_hash == log.machine.state_hash
    assert other.next_due() == log.machine.next_due()


def test_state_machine_stops_tracking_purged_tasks_once_they_are_past_history_retention() -> None:
    log = started()
    log.done(SetLimits(Limits(history_rows=1)))
    rows = 2 * PURGED_BLOCK_SIZE
    store = log.machine._store
    ends = ended(log, 1)
    purge(log, (1, ends[1]))
    store.now.end_seq += rows
    ends = ended(log, 4, 2)
    purge(log, (2, ends[2]))
    assert list(store.history.purged.records) == [ends[2] // PURGED_BLOCK_SIZE]
    assert purge(log, (3, 5)) == ["not_found"], "outside history retention"


@pytest.mark.parametrize("is_failure_purged", [False, True])
def test_old_failure_keeps_only_the_block_of_the_bitmap_that_marks_it(is_failure_purged: bool) -> None:
    log = started()
    log.done(SetLimits(Limits(history_rows=1)))
    store = log.machine._store
    log.submit(new(1))
    log.claim(1)
    log.fail(1)
    if is_failure_purged:
        log.done(PurgeTasks((target(1, store.now.end_seq, is_failure=True),), log.machine.index))
    for number in (2, 4, 6):
        store.now.end_seq += PURGED_BLOCK_SIZE
        ends = ended(log, number + 1, number)
        assert purge(log, (number, ends[number])) == [""]
    assert sorted(store.history.purged.records) == ([0, 3] if is_failure_purged else [3])


@given(st.lists(st.sets(st.integers(1, 60), max_size=12), max_size=6))
def test_bitmap_of_purged_rows_behaves_like_a_python_set(batches: list[set[int]]) -> None:
    log = started()
    ends = ended(log, *range(1, 61))
    model: set[int] = set()
    for batch in batches:
        outcome = log.do(PurgeTasks(tuple(target(n, ends[n]) for n in sorted(batch)), log.machine.index))
        assert outcome == Done([""] * len(batch))
        assert set(log.changes[-1].purged) == {ends[n] for n in batch} - model
        model |= {ends[n] for n in batch}
    for machine in (log.machine, copy_of(log.machine)):
        assert {end for first, last in machine.purged_spans() for end in range(first, last + 1)} == model
        assert {end for end in range(200) if machine.is_purged(end)} == model
        assert {TaskId(task) for task in machine.tombstones} == {id_of(n) for n in range(1, 61) if ends[n] not in model}


@given(st.sets(st.integers(0, 40)))
def test_merging_numbers_into_ranges_covers_exactly_those_numbers(numbers: set[int]) -> None:
    spans = list(spans_of(sorted(numbers)))
    assert [n for first, last in spans for n in range(first, last + 1)] == sorted(numbers)
    assert all(after[0] > before[1] + 1 for before, after in itertools.pairwise(spans))


def test_ordered_purge_stops_at_the_first_task_that_has_to_stay() -> None:
    log = started()
    ends = ended(log, 1, 2, 3)
    targets = (target(1, ends[1]), target(2, ends[3]), target(3, ends[3]))
    assert log.done(PurgeTasks(targets, log.machine.index, stops_at_obstacle=True)) == ["", "changed"]
    assert list(log.machine.tombstones) == [id_of(2), id_of(3)]
