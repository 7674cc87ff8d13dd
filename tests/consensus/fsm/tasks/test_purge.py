"""Ended tasks that were forgotten before their time: the same on every peer, for ever, and their keys free."""

import itertools

from hypothesis import given
from hypothesis import strategies as st

from quorate.consensus.fsm.records.core import PURGED_BLOCK_SIZE
from quorate.consensus.fsm.store.purged import spans_of
from quorate.consensus.protocol.commands import Cancel, Done, Limits, PurgeTasks, RetryTask, SetLimits
from quorate.scheduling.model.task import TaskId
from tests.consensus.fsm.harness import LogHarness, check_invariants, copy_of, encode, id_of, new

TOMBSTONE_GONE_MS = 20_000


def ended(log: LogHarness, *numbers: int, key: str = "") -> dict[int, int]:
    """Tasks that have come and succeeded: number -> `end_seq`."""
    for number in numbers:
        log.submit(new(number, key=key))
        log.run(number)
    return {number: log.machine.tombstones[id_of(number)].end_seq for number in numbers}


def started() -> LogHarness:
    log = LogHarness()
    log.open(slots=999)
    return log


def purge(log: LogHarness, *named: tuple[int, int]) -> list[str]:
    return log.done(PurgeTasks(tuple((id_of(number), end) for number, end in named), log.machine.index))


def test_a_forgotten_task_is_gone_at_once_and_every_history_is_told() -> None:
    log = started()
    ends = ended(log, 1, 2)
    assert purge(log, (1, ends[1])) == [""]
    assert log.changes[-1].purged == [ends[1]]
    assert id_of(1) not in log.machine.tombstones
    assert [log.machine.is_purged(ends[number]) for number in (1, 2)] == [True, False]
    check_invariants(log.machine)


def test_its_key_is_free_again() -> None:
    """Promise 6 ends with the memory of the first answer."""
    log = started()
    ends = ended(log, 1, key="k")
    assert log.submit(new(2, key="k")) == [id_of(1)], "until then it is the first answer"
    purge(log, (1, ends[1]))
    assert log.submit(new(3, key="k")) == [id_of(3)]


def test_forgetting_twice_is_forgetting_once() -> None:
    log = started()
    ends = ended(log, 1)
    assert purge(log, (1, ends[1])) == purge(log, (1, ends[1])) == [""]
    assert log.changes[-1].purged == []


def test_what_lives_is_needed_changed_or_unknown_is_not_forgotten_and_each_is_decided_alone() -> None:
    log = started()
    ends = ended(log, 1, 2, 5)
    log.submit(new(3), new(4, after=(2,), held=True), new(6))
    log.claim(6)
    log.fail(6)
    first_end = log.machine.tombstones[id_of(6)].end_seq
    log.done(RetryTask(id_of(6)))
    log.run(6)
    told = purge(log, (3, 1), (2, ends[2]), (6, first_end), (9, 4_000), (5, ends[5]))
    assert told == ["not_ended", "needed", "changed", "not_found", ""]
    assert log.changes[-1].purged == [ends[5]]
    check_invariants(log.machine)


def test_who_looked_before_history_moved_on_has_to_look_again() -> None:
    """The state cannot tell any more whether that end is still the last one."""
    log = started()
    ends = ended(log, 1)
    looked_at = log.machine.index - 3
    log.wait(TOMBSTONE_GONE_MS)
    log.wait(1)
    log.rejected(PurgeTasks(((id_of(1), ends[1]),), looked_at), "stale_lookup")
    assert purge(log, (1, ends[1])) == [""]


def test_a_forgotten_task_gets_no_further_round_though_somebody_still_has_its_record() -> None:
    log = started()
    log.submit(new(1))
    log.claim(1)
    log.fail(1)
    record = log.machine.tombstones[id_of(1)].record
    assert record is not None
    purge(log, (1, record.end_seq))
    log.rejected(RetryTask(id_of(1), encode(record), log.machine.index), "not_found")
    log.rejected(Cancel(id_of(1)), "not_found")


def test_history_forgets_an_end_behind_which_the_task_lives_on() -> None:
    """Whoever never hears of the next end, because that was forgotten, would otherwise tell this one for ever."""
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


def test_a_restored_machine_has_forgotten_the_same() -> None:
    log = started()
    ends = ended(log, *range(1, 30))
    purge(log, *[(number, ends[number]) for number in (3, 4, 5, 29)])
    other = copy_of(log.machine)
    assert other.purged_spans() == [(ends[3], ends[5]), (ends[29], ends[29])]
    assert other.state_hash == log.machine.state_hash
    assert other.next_due() == log.machine.next_due()


def test_what_retention_has_dropped_takes_no_room() -> None:
    """One block for the ends that history may still have, and one that is half gone."""
    log = started()
    log.done(SetLimits(Limits(history_rows=10)))
    rows = 2 * PURGED_BLOCK_SIZE
    store = log.machine._store
    ends = ended(log, 1)
    purge(log, (1, ends[1]))
    store.now.end_seq += rows
    ends = ended(log, 2)
    purge(log, (2, ends[2]))
    assert list(store.purged.records) == [ends[2] // PURGED_BLOCK_SIZE]
    assert purge(log, (3, 5)) == ["not_found"], "long gone"


@given(st.lists(st.sets(st.integers(1, 60), max_size=12), max_size=6))
def test_it_agrees_with_a_set_of_numbers(batches: list[set[int]]) -> None:
    """The naive model: a set of ends."""
    log = started()
    ends = ended(log, *range(1, 61))
    model: set[int] = set()
    for batch in batches:
        outcome = log.do(PurgeTasks(tuple((id_of(n), ends[n]) for n in sorted(batch)), log.machine.index))
        assert outcome == Done([""] * len(batch))
        assert set(log.changes[-1].purged) == {ends[n] for n in batch} - model
        model |= {ends[n] for n in batch}
    for machine in (log.machine, copy_of(log.machine)):
        assert {end for first, last in machine.purged_spans() for end in range(first, last + 1)} == model
        assert {end for end in range(200) if machine.is_purged(end)} == model
        assert {TaskId(task) for task in machine.tombstones} == {id_of(n) for n in range(1, 61) if ends[n] not in model}


@given(st.sets(st.integers(0, 40)))
def test_numbers_as_spans_are_the_same_numbers(numbers: set[int]) -> None:
    spans = list(spans_of(sorted(numbers)))
    assert [n for first, last in spans for n in range(first, last + 1)] == sorted(numbers)
    assert all(after[0] > before[1] + 1 for before, after in itertools.pairwise(spans))
