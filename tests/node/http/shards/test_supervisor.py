"""Tests for the supervision of a sharded peer's background tasks."""

import asyncio

import pytest
from structlog.testing import capture_logs

from quorate.node.http.shards import client


async def test_failure_is_logged_and_the_task_runs_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "RESTART_DELAY_S", 0.0)
    errors = [OSError("too many open files"), KeyError("north")]

    async def run() -> None:
        if errors:
            raise errors.pop()

    with capture_logs() as logs:
        tasks = client.BackgroundTasks()
        tasks.start("outbox to north", run)
        await tasks["outbox to north"]
    assert [(entry["event"], entry["operation"]) for entry in logs] == [
        ("shards.internal_error", "outbox to north")
    ] * 2


async def test_cancellation_ends_the_task() -> None:
    tasks = client.BackgroundTasks()
    tasks.start("shard ownership", asyncio.get_running_loop().create_future)
    task = tasks["shard ownership"]
    await asyncio.sleep(0)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
