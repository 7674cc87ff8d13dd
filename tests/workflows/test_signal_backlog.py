"""Unread signals do not stop a workflow from making calls, restarting or receiving the signal that it waits for."""

import asyncio
import contextlib
from typing import Any

import pytest

import quorate
from quorate.testing import Cluster
from tests.workflows.test_scenarios import (
    DAY,
    Outside,
    Style,
    approval,
    inline,
    inline_async,
    message,
    owe,
    set_journal_limit,
    style,
    work,
    work_async,
)

pytestmark = pytest.mark.exhaustive

__all__ = ["style"]


def fill_journal(handle: Any) -> int:
    """Send signals until one is rejected, and return how many were accepted."""
    with contextlib.suppress(quorate.RequestRejectedError):
        for count in range(100):  # noqa: B007
            handle.signal(message, "x")
    assert count < 99
    return count


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_unread_signals_block_neither_calls_nor_the_awaited_signal(
    cluster: Cluster, style: Style, is_cancelled: bool
) -> None:
    def flow() -> None:
        with quorate.saga():
            owe("refund")
            quorate.sleep(DAY)
            work("charge")
            approval.get()
            inline("ship")

    async def flow_async() -> None:
        async with quorate.saga():
            owe("refund")
            await asyncio.sleep(DAY)
            await work_async("charge")
            await approval
            await inline_async("ship")

    set_journal_limit(cluster, 30)
    handle = style.deploy(flow, flow_async).submit()
    cluster.run(5)
    fill_journal(handle)
    cluster.run(DAY + 60)
    assert fill_journal(handle) == 0
    if is_cancelled:
        handle.cancel()
    else:
        handle.signal(approval, True)
    cluster.run(60)
    assert Outside.calls() == ["charge", "refund" if is_cancelled else "ship"]


def test_restarting_workflow_works_through_a_backlog_of_signals(cluster: Cluster, style: Style) -> None:
    def flow() -> None:
        while quorate.current().journal_used < 0.5:
            inline(f"{message.get()}")
        quorate.restart()

    async def flow_async() -> None:
        while quorate.current().journal_used < 0.5:
            await inline_async(f"{await message}")
        quorate.restart()

    set_journal_limit(cluster, 30)
    handle = style.deploy(flow, flow_async).options(delay=10).submit()
    sent = fill_journal(handle)
    cluster.run(15)
    assert len(Outside.calls()) == sent
    assert handle.state == "blocked"


def test_workflow_is_held_if_its_journal_has_no_room_for_the_awaited_signal(cluster: Cluster, style: Style) -> None:
    def flow() -> None:
        while message.get():
            pass

    async def flow_async() -> None:
        while await message:
            pass

    set_journal_limit(cluster, 30)
    handle = style.deploy(flow, flow_async).options(delay=10).submit()
    fill_journal(handle)
    cluster.run(15)
    assert (handle.state, handle.info().reason) == ("held", "journal_full")
    set_journal_limit(cluster, 100)
    cluster.ready(handle.id)
    handle.signal(message, None)
    handle.result()
