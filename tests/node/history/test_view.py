"""Tests for reading the history in pages, and as it was at one moment."""

from contextlib import closing

import pytest

from quorate.consensus.protocol.ports import HistoryPort, HistoryView
from quorate.node.history.database import WAL_BYTES
from quorate.scheduling.model.history import HistoryRow
from quorate.scheduling.model.task import State
from tests.node.history.harness import HistoryHarness, end_seqs, floor_at, wait_until_durable
from tests.node.history.rows import row
from tests.node.history.test_repair import ROWS, damage_page, erase, write_rows
from tests.polling import wait_until


def read_all(source: HistoryPort | HistoryView, upto_end: int) -> list[HistoryRow]:
    rows: list[HistoryRow] = []
    after_end = 0
    while after_end < upto_end:
        page = source.read_page(after_end, upto_end, 500)
        assert page.after_end == after_end < page.upto_end
        rows += page.rows
        after_end = page.upto_end
    return rows


async def test_page_whose_rows_all_await_deletion_states_that_it_is_not_the_last(harness: HistoryHarness) -> None:
    history = harness.open()
    history.append(1, [row(end) for end in range(1, 101)])
    await wait_until_durable(history)
    history.purge([(1, 90)])
    first = history.read_page(0, 100, 500)
    assert not first.rows
    assert first.upto_end < 90
    with closing(history.open_view()) as view:
        assert end_seqs(read_all(history, 100)) == end_seqs(read_all(view, 100)) == list(range(91, 101))


async def test_view_is_not_changed_by_retries_purges_and_expiry(harness: HistoryHarness) -> None:
    history = harness.open()
    rows = [row(end, state=State.FAILED, result=bytes(100)) for end in range(1, 61)]
    history.append(1, rows[:30])
    await wait_until_durable(history)
    history.append(2, rows[30:])
    history.purge([(10, 10), (40, 40)])
    with closing(history.open_view()) as view:
        history.append(3, [row(61, id=rows[19].id), row(62, id=rows[49].id)])
        history.purge([(20, 35), (50, 50)])
        history.shrink(floor_at(9))
        await wait_until(lambda: history.backlog() == 0 and history.read_page(0, 62, 1).rows[0].end_seq == 11)
        assert read_all(view, 62) == [each for each in rows if each.end_seq not in (10, 40)]


async def test_view_reports_the_space_that_it_holds_and_frees_it_without_further_writes(
    harness: HistoryHarness,
) -> None:
    history = harness.open()
    with closing(history.open_view()) as view:
        assert view.held_bytes() == 0
        history.append(1, [row(end, result=bytes(WAL_BYTES // 20)) for end in range(1, 26)])
        await wait_until_durable(history)
        assert view.held_bytes() > WAL_BYTES // 5
    await wait_until(lambda: view.held_bytes() == 0)


async def test_damage_fails_the_reader_of_a_view_and_is_repaired(harness: HistoryHarness) -> None:
    write_rows(harness.file)
    history = harness.open(has_other_copies=True)
    await wait_until(lambda: not history.unavailable_reason())
    repairs: list[None] = []
    history.on_repaired = lambda: repairs.append(None)
    damage_page(harness.file, "ended", erase)
    with closing(history.open_view()) as view, pytest.raises(OSError, match="the task history is corrupt"):
        read_all(view, len(ROWS))
    await wait_until(lambda: bool(repairs))
    assert not harness.failures
