"""The workflow cache stays within its limits, and reports each workflow that it drops exactly once."""

import pytest

from quorate.scheduling.model.types import TaskId
from quorate.scheduling.workflows.cache import WorkflowCache


class Cache(WorkflowCache[str]):
    """Holds three workflows or 100 bytes. The item of a workflow is its ID in upper case."""

    def __init__(self, max_count: int = 3, **sizes_bytes: int) -> None:
        super().__init__(max_count, 100, lambda _task, item: self.evicted.append(item))
        self.evicted: list[str] = []
        for now, (name, size_bytes) in enumerate(sizes_bytes.items()):
            self.add(TaskId(name), name.upper(), size_bytes, now)

    @property
    def reasons(self) -> dict[str, int]:
        return {reason: count for reason, count in self.evictions.items() if count}


def test_limit_on_the_count_evicts_the_oldest() -> None:
    cache = Cache(a=1, b=2, c=3, d=4)
    assert (cache.evicted, cache.reasons) == (["A"], {"full": 1})
    assert (len(cache), cache.size_bytes, cache.get(TaskId("a")), cache.get(TaskId("b"))) == (3, 9, None, "B")


@pytest.mark.parametrize(("size_bytes", "evicted"), [(40, []), (41, ["A"]), (71, ["A", "B"]), (100, ["A", "B"])])
def test_limit_on_the_size_evicts_as_many_as_necessary(size_bytes: int, evicted: list[str]) -> None:
    assert Cache(a=30, b=30, c=size_bytes).evicted == evicted


def test_oversized_workflow_displaces_no_other() -> None:
    cache = Cache(a=30, b=30, c=30, d=101)
    assert (cache.evicted, cache.size_bytes) == (["D"], 90)


def test_cache_with_a_count_of_zero_keeps_nothing() -> None:
    assert Cache(0, a=1).evicted == ["A"]


def test_continued_workflow_is_not_evicted_and_returns_as_the_newest() -> None:
    cache = Cache(a=1, b=2, c=3)
    assert cache.take(TaskId("a")) == "A"
    assert (cache.evicted, cache.size_bytes) == ([], 5)
    with pytest.raises(KeyError):
        cache.take(TaskId("a"))
    cache.add(TaskId("a"), "A", 1, 10)
    cache.add(TaskId("d"), "D", 1, 11)
    assert cache.evicted == ["B"]


def test_second_function_of_a_workflow_evicts_the_first() -> None:
    cache = Cache(a=60)
    cache.add(TaskId("a"), "second", 70, 1)
    assert (cache.evicted, cache.reasons) == (["A"], {"stale": 1})
    assert (cache.get(TaskId("a")), cache.size_bytes) == ("second", 70)


def test_eviction_of_an_absent_workflow_does_nothing() -> None:
    cache = Cache(a=1)
    cache.evict(TaskId("a"), "stale")
    cache.evict(TaskId("a"), "memory")
    assert (cache.evicted, cache.reasons, cache.size_bytes) == (["A"], {"stale": 1}, 0)


def test_idle_eviction_keeps_what_was_added_since() -> None:
    cache = Cache(a=1, b=1, c=1)
    cache.evict_idle(added_before=1)
    assert cache.evicted == ["A"]
    cache.evict_idle(added_before=10)
    assert (len(cache), cache.reasons) == (0, {"idle": 3})


def test_evict_all_takes_a_filter() -> None:
    cache = Cache(a=1, b=1, c=1)
    cache.evict_all("worker", lambda item: item == "B")
    cache.evict_all("memory")
    assert (cache.evicted, cache.reasons) == (["B", "A", "C"], {"worker": 1, "memory": 2})
