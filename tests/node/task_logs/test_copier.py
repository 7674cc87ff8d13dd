"""Copies of a temporary peer's task logs, between real stores that a stand-in for the network connects."""

import asyncio
import random
import time
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import structlog.testing

from quorate.consensus.admin.temporary_peers import check_message
from quorate.consensus.protocol import codec
from quorate.consensus.protocol.config import LimitsConfig
from quorate.consensus.protocol.messages import (
    CopiedLine,
    ProgressReply,
    ProgressRequest,
    TaskLogCopy,
    TaskLogCopyReply,
    TaskLogReply,
    TaskLogRequest,
    TelemetryMessage,
)
from quorate.consensus.protocol.telemetry import MAX_LINE_BYTES, LogLine, LogPage
from quorate.node.task_logs import copier as copier_module
from quorate.node.task_logs.copier import LogCopier
from quorate.node.task_logs.files import BLOCK_BYTES, LogId, LogWriter
from quorate.node.task_logs.store import CLOCK_SKEW_MS, TaskLogStore, TelemetryExchange
from quorate.scheduling.model.task import State, TaskId

TASK = TaskId("01JD2X5Q8ZK4M7N9P3R6T1V0WB")
WORKER = "host.abcdefgh"
LIMITS = LimitsConfig(task_log_attempt_bytes=16_384, task_log_total_bytes=600 * BLOCK_BYTES)


class Host:
    """A store and an exchange. `task` is the only task of the cluster, and None once it was purged."""

    def __init__(self, name: str, directory: Path, network: dict[str, "Host"]) -> None:
        self.name = name
        self.directory = directory / name
        self.network = network
        self.sent: list[TelemetryMessage] = []
        self.rejected: list[str] = []
        self.task: Any = SimpleNamespace(state=State.SUCCEEDED, seq=1, attempt=1)
        peer: Any = SimpleNamespace(
            id=name,
            ports=SimpleNamespace(entropy=random.Random(1), history=SimpleNamespace(find=lambda _task: None)),
            raft=SimpleNamespace(is_reachable=network.__contains__, config=SimpleNamespace(permanent=["a", "b"])),
            replica=SimpleNamespace(
                send=self.send, history_complete=True, reject_frame=lambda sender, _reason: self.rejected.append(sender)
            ),
            machine=SimpleNamespace(stopping={}, last_seq=1),
            find=lambda _task: self.task,
        )
        self.peer = peer
        self.store = TaskLogStore(str(self.directory), LIMITS)
        self.store.open(None)
        self.exchange = TelemetryExchange(peer, self.store, lambda _task, _fence: None)
        network[name] = self

    def send(self, to: str, message: TelemetryMessage) -> bool:
        if to not in self.network:
            return False
        self.sent.append(message)
        asyncio.get_running_loop().call_soon(self.network[to].exchange.on_message, self.name, message)
        return True

    def open_writer(self, attempt: int) -> LogWriter:
        return LogWriter(str(self.directory), LIMITS, LogId(TASK, 1, attempt), self.store.record_size)

    async def list_files(self) -> list[Path]:
        await self.store.list_reported()
        return sorted(self.directory.glob(f"{TASK}*"))

    async def read(self, *, accepts_copy: bool = True) -> LogPage:
        request = TaskLogRequest(0, TASK, 1, 1, 0, 1_000, 65_536, from_end=False, accepts_copy=accepts_copy)
        reply = await self.exchange.fetch(self.name, request, TaskLogReply, 60.0)
        assert reply is not None
        assert reply.page is not None
        return reply.page

    async def copy(self, *lines: LogLine, task: str = TASK) -> bool:
        message = TaskLogCopy(0, [CopiedLine(TaskId(task), 1, 1, line) for line in lines])
        reply = await self.exchange.fetch("a", message, TaskLogCopyReply, 60.0)
        return reply is not None and reply.is_stored


@pytest.fixture
async def voter(tmp_path: Path) -> AsyncIterator[Host]:
    host = Host("a", tmp_path, {})
    yield host
    host.store.close()


@pytest.fixture
async def worker(tmp_path: Path, voter: Host) -> AsyncIterator[Host]:
    host = Host(WORKER, tmp_path, voter.network)
    yield host
    host.store.close()


@pytest.fixture
async def copier(worker: Host, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[LogCopier]:
    monkeypatch.setattr(copier_module, "FLUSH_S", 60.0)
    monkeypatch.setattr(copier_module, "REPLY_TIMEOUT_S", 60.0)
    created = LogCopier(worker.peer, worker.store, worker.exchange, str(worker.directory))
    yield created
    created.close()


def make_line(number: int, text: str = "x", at_ms: int = 1) -> LogLine:
    return LogLine(number, number * MAX_LINE_BYTES, at_ms, "info", "stdout", text)


async def test_short_logs_share_messages_and_are_deleted(voter: Host, worker: Host, copier: LogCopier) -> None:
    await copier.flush()
    assert not worker.sent
    for attempt in range(1, 501):
        worker.open_writer(attempt).write(1, "info", "stdout", "x")
    await copier.flush()
    assert (len(worker.sent), len(await voter.list_files()), await worker.list_files()) == (2, 500, [])


async def test_running_attempt_keeps_its_log_and_sends_each_line_once(
    voter: Host, worker: Host, copier: LogCopier
) -> None:
    worker.task.state = State.RUNNING
    writer = worker.open_writer(1)
    for text in ("one", "two"):
        writer.write(1, "info", "stdout", text)
        await copier.flush()
        await copier.flush()
    assert [len(message.lines) for message in worker.sent if isinstance(message, TaskLogCopy)] == [1, 1]
    assert [line.text for line in (await voter.read()).lines] == ["one", "two"]
    assert (await worker.read()).lines == (await voter.read()).lines


async def test_peer_that_cannot_store_a_copy_is_replaced(
    voter: Host, worker: Host, copier: LogCopier, tmp_path: Path
) -> None:
    worker.task.state = State.RUNNING
    writer = worker.open_writer(1)
    writer.write(1, "info", "stdout", "one")
    await copier.flush()
    other = Host("b", tmp_path, voter.network)
    voter.directory.rename(tmp_path / "lost")
    writer.write(1, "info", "stdout", "two")
    await copier.flush()
    assert [line.text for line in (await other.read()).lines] == ["one", "two"]
    other.store.close()


async def test_logs_wait_within_the_total_limit_while_no_peer_is_connected(
    voter: Host, worker: Host, copier: LogCopier, monkeypatch: pytest.MonkeyPatch
) -> None:
    del voter.network["a"]
    for attempt in range(1, 611):
        worker.open_writer(attempt).write(1, "info", "stdout", "x")
    with monkeypatch.context() as patch, structlog.testing.capture_logs() as events:
        patch.setattr(copier_module, "FLUSH_S", 0.2)
        await copier.flush()
    assert [event["event"] for event in events] == ["task_logs_not_copied"]
    assert len(await worker.list_files()) == 600
    voter.network["a"] = voter
    await copier.flush()
    assert len(await voter.list_files()) == 600


async def test_copy_cannot_alter_or_imitate_a_local_log(voter: Host, worker: Host) -> None:
    assert await worker.copy(make_line(1, "forged"))
    assert not (await voter.read(accepts_copy=False)).lines
    voter.open_writer(1).write(1, "info", "stdout", "own")
    await voter.store.list_reported()
    assert await worker.copy(make_line(2, "forged"))
    assert [line.text for line in (await voter.read()).lines] == ["own"]


@pytest.mark.parametrize("task", [f"../{TASK}", f"/{TASK}", "expired", ""])
async def test_copy_with_a_path_as_task_id_is_rejected(worker: Host, tmp_path: Path, task: str) -> None:
    assert not await worker.copy(make_line(1), task=task)
    assert {path.name for path in tmp_path.glob("**/*")} == {"a", WORKER, "expired"}  # noqa: ASYNC240


async def test_copy_stays_within_the_limits_of_its_recipient(voter: Host, worker: Host) -> None:
    for number, character in enumerate('\x01"x' * 10, 1):
        assert await worker.copy(make_line(number, character * MAX_LINE_BYTES))
    assert sum(path.stat().st_size for path in await voter.list_files()) <= LIMITS.task_log_attempt_bytes
    last = (await voter.read()).lines[-1]
    assert (last.number, len(last.text) + last.truncated_bytes) == (30, MAX_LINE_BYTES)

    oversized = [CopiedLine(TASK, 1, 1, make_line(number, "x" * MAX_LINE_BYTES)) for number in (31, 32, 33)]
    voter.exchange.on_message(WORKER, TaskLogCopy(0, oversized))
    assert (voter.rejected, (await voter.read()).last_number) == ([WORKER], 30)


async def test_copy_skips_lines_that_go_back_and_limits_their_time(voter: Host, worker: Host) -> None:
    assert await worker.copy(make_line(2, "kept", at_ms=1 << 45), make_line(1))
    assert await worker.copy(make_line(2), LogLine(3, 0, 1, "info", "stdout", "overlapping"))
    (line,) = (await voter.read()).lines
    assert line.text == "kept"
    assert line.at_ms <= time.time() * 1000 + CLOCK_SKEW_MS


async def test_late_copy_of_a_purged_task_is_confirmed_and_dropped(voter: Host, worker: Host) -> None:
    voter.task = None
    assert await worker.copy(make_line(1))
    assert not await voter.list_files()


async def test_exchange_keeps_nothing_about_a_departed_worker(
    voter: Host, worker: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    exchange = voter.exchange
    request = ProgressRequest(0, TASK, 1)
    monkeypatch.setattr(worker.exchange, "on_message", lambda _sender, _message: None)
    waiting = asyncio.create_task(exchange.fetch(WORKER, request, ProgressReply, 3_600.0))
    assert await exchange.fetch(WORKER, request, ProgressReply, 0.01) is None
    del voter.network[WORKER]
    exchange.on_disconnected(WORKER)
    assert await waiting is None
    assert await exchange.fetch(WORKER, request, ProgressReply, 3_600.0) is None
    assert WORKER not in repr(vars(exchange))


@pytest.mark.parametrize(
    "message",
    [TaskLogRequest(0, TASK, 1, 1, 0, 1, 1, from_end=False), ProgressRequest(0, TASK, 1), TaskLogCopyReply(0, True)],
)
def test_worker_may_not_send_telemetry_that_it_does_not_need(message: TelemetryMessage) -> None:
    with pytest.raises(codec.MalformedMessageError):
        check_message(WORKER, message)
