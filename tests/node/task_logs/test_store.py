"""The total size limit and the deletion of task logs."""

import asyncio
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from quorate.consensus.protocol.config import LimitsConfig
from quorate.consensus.protocol.messages import TaskLogRequest
from quorate.consensus.protocol.telemetry import LogPage
from quorate.node.task_logs import store as store_module
from quorate.node.task_logs.files import BLOCK_BYTES, LogId, LogWriter
from quorate.node.task_logs.store import MAX_PENDING_READS, TaskLogStore
from quorate.scheduling.model.task import TaskId
from tests.polling import eventually_async

TASK = TaskId("01JD2X5Q8ZK4M7N9P3R6T1V0WB")


def open_store(
    directory: Path, logs: int, is_obsolete: Callable[[LogId], bool] = lambda _: False
) -> tuple[TaskLogStore, tuple[str, LimitsConfig]]:
    settings = str(directory), LimitsConfig(task_log_total_bytes=logs * BLOCK_BYTES)
    store = TaskLogStore(*settings)
    store.open(is_obsolete)
    return store, settings


def read(store: TaskLogStore, attempt: int, task: TaskId = TASK) -> asyncio.Future[LogPage | None]:
    future: asyncio.Future[LogPage | None] = asyncio.get_running_loop().create_future()
    store.read(TaskLogRequest(0, task, 1, attempt, 0, 10, 1_000, from_end=False), future.set_result)
    return future


async def wait_until_stored(store: TaskLogStore, expected: list[int]) -> None:
    async def matches() -> bool:
        return [number for number in range(1, 6) if (page := await read(store, number)) and page.lines] == expected

    await eventually_async(matches, 10.0, f"only the logs {expected} remain")


async def test_oldest_logs_are_deleted_and_their_age_is_remembered_after_a_restart(tmp_path: Path) -> None:
    store, settings = open_store(tmp_path, 3)
    await read(store, 1)  # The initial scan has finished.
    start_ms = time.time_ns() // 1_000_000 + 1_000
    for attempt in range(1, 6):
        LogWriter(*settings, LogId(TASK, 1, attempt), store.record_size).write(
            start_ms + attempt, "info", "stdout", "x"
        )
    await wait_until_stored(store, [3, 4, 5])
    store.close()

    store, _ = open_store(tmp_path, 3)
    assert await read(store, 2) == LogPage(expired_until_ms=start_ms + 2)
    store.close()

    store, _ = open_store(tmp_path, 1)
    await wait_until_stored(store, [5])
    store.close()


async def test_obsolete_logs_are_deleted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(store_module, "idle_delay_s", lambda _now: 0.01)
    store, settings = open_store(tmp_path, 10, lambda log: log.attempt == 2)
    for attempt in range(1, 4):
        LogWriter(*settings, LogId(TASK, 1, attempt), store.record_size).write(1, "info", "stdout", "x")
    await wait_until_stored(store, [1, 3])
    store.close()


async def test_read_rejects_a_path_as_task_id_and_excess_requests(tmp_path: Path) -> None:
    store, _ = open_store(tmp_path, 10)
    assert await read(store, 1, TaskId(f"../{TASK}")) is None
    pages = await asyncio.gather(*[read(store, 1) for _ in range(MAX_PENDING_READS + 1)])
    assert [page is None for page in pages] == [False] * MAX_PENDING_READS + [True]
    store.close()
