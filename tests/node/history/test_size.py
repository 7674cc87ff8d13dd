"""Tests for the byte limits of the history's files, transactions and queries."""

import tracemalloc
from typing import Any

import pytest

from quorate.consensus.fsm import SeqRange, TaskFilter
from quorate.consensus.protocol.commands import Finish, Limits, SetLimits, SetResult, StageTasks
from quorate.node.history.store import BATCH_BYTES
from quorate.node.history.writer import HistoryBatch, HistoryWriter
from tests.consensus.fsm.harness import LogHarness, id_of, new
from tests.node.history.harness import NO_FLOOR, HistoryHarness, end_seqs, floor_at, wait_until_durable
from tests.node.history.rows import row
from tests.polling import wait_until

MIB = 1024 * 1024
LARGE = bytes(250_000)
LIMIT_BYTES = 2 * MIB
EMPTY_INDEX_BYTES = 16 * 4096
"""An index uses one page even if it has no entries, which is noticeable at such a small limit."""


def size_on_disk(harness: HistoryHarness) -> int:
    return sum(file.stat().st_size for file in harness.directory.iterdir())


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("count", "fields"),
    [
        (6_000, {}),
        (5_000, {"key": "k" * 30}),
        (1_200, {"args": bytes(1_900)}),
        (600, {"args": bytes(4_200)}),
        (30, {"args": LARGE}),
        (200, {"labels": {f"label{number}": "x" * 200 for number in range(30)}}),
    ],
    ids=["small", "keys", "half-page", "page", "large", "labels"],
)
async def test_files_stay_near_the_byte_limit(harness: HistoryHarness, count: int, fields: dict[str, Any]) -> None:
    history, log = harness.open(), LogHarness()
    log.done(SetLimits(Limits(history_bytes=LIMIT_BYTES)))
    for number in range(1, count + 1):
        log.submit(new(number, **fields | ({"key": f"{fields['key']}{number}"} if "key" in fields else {})))
        log.cancel(number)
        history.append(log.machine.index, log.changes[-1].ended)
    floor = log.machine.history_floor()
    first = floor.end_seqs[False, "default"] + 1
    history.shrink(floor)
    await wait_until_durable(history)
    await wait_until(lambda: size_on_disk(harness) < 1.15 * LIMIT_BYTES + EMPTY_INDEX_BYTES)
    await wait_until(lambda: history.read_page(0, count, 1).rows[0].end_seq == first)
    assert size_on_disk(harness) > 0.6 * LIMIT_BYTES
    assert end_seqs(history.read_page(0, count, 10 * MIB).rows) == list(range(first, count + 1))


@pytest.mark.slow
async def test_byte_limit_covers_parents_and_roots(harness: HistoryHarness) -> None:
    history, log = harness.open(), LogHarness()
    log.done(SetLimits(Limits(history_bytes=LIMIT_BYTES)))
    log.open()
    log.submit(new(1))
    for number in range(1, 5_000):
        log.renew("a")
        child = StageTasks((new(number + 1),), log.machine.index)
        log.done(Finish(id_of(number), log.claim(number), (child, SetResult(b"1"))))
        history.append(log.machine.index, log.changes[-1].ended)
    history.shrink(log.machine.history_floor())
    await wait_until_durable(history)
    await wait_until(lambda: size_on_disk(harness) < 1.15 * LIMIT_BYTES + EMPTY_INDEX_BYTES)
    assert size_on_disk(harness) > 0.6 * LIMIT_BYTES


async def test_idle_pruning_leaves_the_files_unchanged_if_nothing_has_expired(
    harness: HistoryHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    execute, executed = HistoryWriter.execute, []

    def record(writer: HistoryWriter, batch: HistoryBatch) -> None:
        execute(writer, batch)
        executed.append(batch)

    def contents() -> list[bytes]:
        return [harness.file.read_bytes(), harness.file.with_name(f"{harness.file.name}-wal").read_bytes()]

    monkeypatch.setattr(HistoryWriter, "execute", record)
    history = harness.open()
    history.append(1, [row(1)])
    await wait_until_durable(history)
    before = contents()
    history.shrink(NO_FLOOR)
    await wait_until(lambda: executed[-1].is_idle)
    assert contents() == before


async def test_expired_rows_are_deleted_while_writes_never_pause(harness: HistoryHarness) -> None:
    history = harness.open()
    for end in range(1, 121):
        history.append(end, [row(end, result=LARGE)])
        history.prune(floor_at(end - 8, 0))
        await wait_until(lambda: history.backlog_bytes() < 2 * BATCH_BYTES)
    history.close()
    assert harness.file.stat().st_size < 8 * MIB


async def test_large_log_entry_is_written_in_bounded_transactions(
    harness: HistoryHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    execute, counts = HistoryWriter.execute, []

    def count_rows(writer: HistoryWriter, batch: HistoryBatch) -> None:
        counts.append(len(batch.rows))
        execute(writer, batch)

    monkeypatch.setattr(HistoryWriter, "execute", count_rows)
    history = harness.open()
    history.append(7, [row(end, result=LARGE) for end in range(1, 41)])
    history.advance(7)
    assert history.backlog_bytes() >= 40 * len(LARGE)
    await wait_until(lambda: history.readable_index() == 7)
    assert (sum(counts), history.backlog_bytes(), (await harness.reopen()).last_end()) == (40, 0, 40)
    assert max(counts) * len(LARGE) <= 2 * BATCH_BYTES


@pytest.mark.parametrize("is_durable", [False, True])
async def test_queries_read_only_about_one_page_of_large_rows(harness: HistoryHarness, is_durable: bool) -> None:
    history = harness.open()
    history.append(1, [row(end, result=LARGE) for end in range(1, 61)])
    if is_durable:
        await wait_until_durable(history)
    tracemalloc.start()
    try:
        assert end_seqs(history.read_page(0, 60, MIB).rows) == [1, 2, 3, 4, 5]
        assert len(history.list_ended(TaskFilter(), SeqRange(), 1_000, NO_FLOOR)) == 17
        assert not is_durable or tracemalloc.get_traced_memory()[1] < 6 * MIB
    finally:
        tracemalloc.stop()
