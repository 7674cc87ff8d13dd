"""Tests for task queries."""

from hypothesis import given
from hypothesis import strategies as st

from quorate.consensus.fsm import TaskFilter
from quorate.scheduling.model.task import State
from tests.consensus.fsm.harness import LogHarness, id_of, is_due, new, ready_head


def five() -> LogHarness:
    log = LogHarness()
    log.submit(
        new(1, queue="slow"), new(2, held=True), new(3, handler="g"), new(4, namespace="n"), new(5, queue="slow")
    )
    return log


def test_task_listing_applies_filters_in_oldest_first_and_newest_first_order() -> None:
    machine = five().machine
    for task_filter, numbers in (
        (TaskFilter(), [1, 2, 3, 4, 5]),
        (TaskFilter(queue="slow"), [1, 5]),
        (TaskFilter(state=State.HELD), [2]),
        (TaskFilter(handler="g"), [3]),
        (TaskFilter(namespace="n"), [4]),
        (TaskFilter(namespace="n", queue="slow"), []),
    ):
        newest = machine.select_newest(task_filter, 1 << 40, 10).tasks
        assert [task.id for task in newest] == [id_of(number) for number in reversed(numbers)]


def test_task_listing_returns_cursor_when_page_is_full_or_scan_limit_is_reached() -> None:
    machine = five().machine
    first = machine.select_newest(TaskFilter(), 6, 2)
    assert [task.seq for task in first.tasks] == [5, 4]
    assert first.stopped_at == 4
    rest = machine.select_newest(TaskFilter(), first.stopped_at, 10)
    assert ([task.seq for task in rest.tasks], rest.stopped_at) == ([3, 2, 1], None)
    bounded = machine.select_newest(TaskFilter(handler="g"), 6, 10, scan=2)
    assert (bounded.tasks, bounded.stopped_at) == ([], 4)
    assert [task.seq for task in machine.select_newest(TaskFilter(), 4, 2).tasks] == [3, 2]


@given(st.lists(st.tuples(st.integers(-100, 100), st.sampled_from("ghi"), st.integers(0, 400_000)), max_size=30))
def test_ready_tasks_of_different_handlers_are_returned_in_one_priority_order(
    requests: list[tuple[int, str, int]],
) -> None:
    log = LogHarness()
    keys = []
    for number, (priority, handler, gap_ms) in enumerate(requests, start=1):
        log.wait(gap_ms)
        log.submit(new(number, priority=priority, handler=handler))
        keys.append((-priority, number, handler))
    for handlers in (("g",), ("i", "g"), ("g", "h", "i", "g")):
        expected = [id_of(number) for _, number, handler in sorted(keys) if handler in handlers]
        assert [task.id for task in ready_head(log.machine, handlers, 100)] == expected
        assert [task.id for task in ready_head(log.machine, handlers, 3)] == expected[:3]


def test_next_due_returns_earliest_monotonic_timer_and_earliest_wall_clock_timer() -> None:
    log = LogHarness()
    assert log.machine.next_due() == (None, None)
    log.submit(new(1, not_before_ms=log.wall_ms + 60_000))
    start_ms = log.task(1).not_before_ms
    assert log.machine.next_due() == (None, start_ms)
    assert not is_due(log.machine, 1 << 40, start_ms - 1)
    assert is_due(log.machine, 0, start_ms)
    log.open()
    log.submit(new(2, timeout_ms=10))
    log.claim(2)
    timeout = log.elapsed + 10 + log.machine.limits.attempt_grace_ms
    assert log.machine.next_due() == (timeout, start_ms)
    assert is_due(log.machine, timeout, 0)


def test_finished_task_is_found_by_idempotency_key_until_its_in_memory_record_expires() -> None:
    log = LogHarness()
    log.submit(new(1, key="k"))
    assert log.machine.by_key("default", "k") == id_of(1)
    log.cancel(1)
    assert log.machine.by_key("default", "k") == id_of(1)
    log.wait(16_000)
    assert log.machine.by_key("default", "k") is None
