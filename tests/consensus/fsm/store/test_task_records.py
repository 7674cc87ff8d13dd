"""Checks that packing saves memory and changes nothing else."""

import sys
import tracemalloc
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from quorate.consensus.fsm import SnapshotRestore, StateMachine
from quorate.consensus.fsm.store import indexes, tables, task_records
from quorate.consensus.fsm.store.store import MAX_UNHASHED
from quorate.scheduling.model.options import Throttle
from quorate.scheduling.model.task import NewTask, Retry, TaskOptions
from tests.consensus.fsm.fuzzer import Fuzzer
from tests.consensus.fsm.harness import START_MS, LogHarness, check_invariants, copy_of, id_of, new
from tests.consensus.fsm.test_determinism import encode_result

STEPS = 300
BACKLOG = 10_000
BATCH = 1_250
HANDLER = sys.intern("app.send_email")
"""Interning it during a measurement could reallocate the table of interned strings, which takes about 2 MB."""

WAITING: dict[str, tuple[Callable[[int], dict[str, Any]], int]] = {
    "ready": (lambda _: {}, 520),
    "scheduled": (lambda number: {"not_before_ms": 2 * START_MS + number}, 540),
    "held": (lambda _: {"held": True}, 480),
    "blocked by one task": (lambda _: {"after": (0,)}, 520),
    "blocked in a chain": (lambda number: {"after": (number - 1,)}, 620),
    "with options": (lambda _: {"labels": {"a": "b"}, "retry": Retry(3), "options": TaskOptions(strategy="s")}, 560),
}
"""The options of each kind of waiting task, and the bytes that it may take. A real peer adds 100 to 250 bytes."""


@pytest.fixture
def _always_pack(monkeypatch: pytest.MonkeyPatch) -> None:
    pack_after_every_entry(monkeypatch)


def pack_after_every_entry(monkeypatch: pytest.MonkeyPatch, cached: int = 0) -> None:
    monkeypatch.setattr(tables, "PACK_ABOVE", 0)
    monkeypatch.setattr("quorate.consensus.fsm.store.store.MAX_UNHASHED", 0)
    monkeypatch.setattr(task_records, "MAX_CACHED", cached)


def count_packed(machine: StateMachine) -> int:
    return sum(isinstance(task, bytes) for task in machine._store.tasks.records.stored.values())


@pytest.mark.exhaustive
@pytest.mark.parametrize(("seed", "cached", "unhashed"), [(0, 0, 0), (1, 3, 0), (2, 3, 10), (3, 1_000, 5)])
def test_packing_does_not_change_results(
    seed: int, cached: int, unhashed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = LogHarness()
    expected: list[bytes] = []
    fuzzer = Fuzzer(seed, log)
    while len(log.entries) < STEPS:
        fuzzer.step()
        expected += map(encode_result, log.changes[len(expected) :])
    assert not count_packed(log.machine)
    pack_after_every_entry(monkeypatch, cached)
    monkeypatch.setattr("quorate.consensus.fsm.store.store.MAX_UNHASHED", unhashed)
    machine, packed = LogHarness().machine, 0
    for index, (entry, result) in enumerate(zip(log.entries, expected, strict=True), start=1):
        assert encode_result(machine.apply(index, 1, entry)) == result
        packed += count_packed(machine)
        if index % 50 == 0:
            check_invariants(machine)
    assert packed
    assert (machine.dump(), machine.state_hash) == (log.machine.dump(), log.machine.state_hash)


@pytest.mark.usefixtures("_always_pack")
def test_snapshot_keeps_packed_tasks_that_change_while_it_is_written(log: LogHarness) -> None:
    log.submit(new(1), new(2), new(3, after=(1,)), new(4))
    assert count_packed(log.machine) == 4
    before, snapshot, restore = log.machine.dump(), log.machine.begin_snapshot(), SnapshotRestore()
    log.run(1)
    log.cancel(2)
    while (chunk := snapshot.chunk(1)) is not None:
        restore.feed(chunk)
    assert restore.finish().dump() == before


@pytest.mark.usefixtures("_always_pack")
def test_running_and_large_tasks_are_not_packed(log: LogHarness) -> None:
    log.submit(new(1), new(2, args=b"1" * tables.MAX_PACKED_BYTES), new(3))
    log.claim(1)
    assert count_packed(log.machine) == 1
    assert next(iter(log.machine.running_on("a"))) is log.task(1)


@pytest.mark.usefixtures("_always_pack")
def test_blocking_reason_accepts_an_outdated_copy_of_a_throttled_task(log: LogHarness) -> None:
    """The task list reads unfinished tasks, waits for the history, and only then renders the tasks."""
    log.submit(new(1, options=TaskOptions(throttle=Throttle("key", running=1))))
    copy = log.task(1)
    log.run(1)
    assert copy.state == "ready"
    assert log.machine.blocking_reason(copy) == ""


def test_reading_all_tasks_unpacks_a_bounded_number(monkeypatch: pytest.MonkeyPatch) -> None:
    pack_after_every_entry(monkeypatch, cached=5)
    log = LogHarness()
    log.submit(*[new(number) for number in range(20)])
    assert [task.id for task in log.machine.tasks.values()] == [id_of(number) for number in range(20)]
    assert count_packed(log.machine) == 15
    log.entry([])
    assert count_packed(log.machine) == 20


def test_unhashed_changes_leave_room_in_the_cache(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tables, "PACK_ABOVE", 0)
    log, changed = LogHarness(), MAX_UNHASHED - 1
    log.submit(*[new(number) for number in range(changed + 1)])
    assert log.machine.state_hash
    store = log.machine._store
    store.begin_entry()
    for number in range(changed):
        store.tasks.touch(log.task(number).id)
    store.end_entry()
    assert log.task(changed) is log.task(changed)


@pytest.mark.usefixtures("_always_pack")
def test_idempotency_keys_with_equal_hashes_stay_distinct(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(indexes, "hash", lambda _: 7, raising=False)
    log = LogHarness()
    for number in (1, 2, 3):
        assert log.submit(new(number, key=f"k{number}")) == [id_of(number)]
    log.cancel(2)
    assert log.submit(new(4, key="k1"), new(5, key="k2"), new(6, key="k3")) == [id_of(1), id_of(2), id_of(3)]
    assert log.machine.by_key("other", "k1") is None
    log.cancel(1)
    log.wait(60_000)
    assert [log.machine.by_key("default", key) for key in ("k1", "k2", "k3")] == [None, None, id_of(3)]
    check_invariants(log.machine)


@contextmanager
def trace_memory() -> Iterator[None]:
    tracemalloc.start()
    try:
        yield
    finally:
        tracemalloc.stop()


@pytest.mark.slow
@pytest.mark.parametrize("kind", WAITING)
def test_memory_per_waiting_task_is_bounded(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    assert tables.PACK_ABOVE <= 20_000, "a backlog of 100,000 tasks must consist of packed tasks"
    monkeypatch.setattr(tables, "PACK_ABOVE", BATCH)  # Tracing is too slow for a backlog of the real size.
    options_of, limit_bytes = WAITING[kind]
    log = LogHarness()
    log.submit(new(0, held=True))
    with trace_memory():
        for first in range(1, BACKLOG, BATCH):
            log.submit(*[client_task(number, options_of(number)) for number in range(first, first + BATCH)])
            log.entries[-1] = b""
            log.changes.clear()
        log.entry([])  # The events of the latest entry refer to its tasks.
        assert tracemalloc.get_traced_memory()[0] / len(log.machine.tasks) <= limit_bytes
    with trace_memory():
        restored = copy_of(log.machine, 64 * 1024)
        assert tracemalloc.get_traced_memory()[0] / len(restored.tasks) <= limit_bytes


def client_task(number: int, options: dict[str, Any]) -> NewTask:
    """Build a task as a peer does for the Python client, which gives every task an idempotency key."""
    identity = {"key": f"auto-{number:031x}", "digest": number.to_bytes(16), "principal": "anonymous"}
    return new(number, handler=HANDLER, args=b'{"user":%d}' % number, **identity, **options)
