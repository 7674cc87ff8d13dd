"""Copy the task logs of a temporary peer, whose directory disappears with it, to a permanent peer.

A worker process reports only large changes of a log's size, so the copier polls the files while it has any.

Invariants:
- One message of at most one page is in flight, so copies cannot crowd out Raft's messages.
- A round reads each log once, so it sends at most `task_log_attempt_bytes` of it, however much the handler logs.
- The copier deletes a log only if its attempt had ended before the log was read, and one peer has confirmed all lines.
  The store's total limit applies in the meantime.
"""

import asyncio
import contextlib
import os
import sys
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Final

import structlog

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.messages import CopiedLine, TaskLogCopy, TaskLogCopyReply
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.protocol.telemetry import MAX_PAGE_BYTES, MAX_PAGE_LINES
from quorate.node.task_logs.files import SEGMENTS, LogId, read_page
from quorate.node.task_logs.store import TaskLogStore, TelemetryExchange, measure_line
from quorate.scheduling.model.task import State

INTERVAL_S: Final = 0.5
RETRY_S: Final = 0.1
REPLY_TIMEOUT_S: Final = 2.0
FLUSH_S: Final = 5.0
"""How long a departure or an erasure waits for the remaining copies."""
GROUP_LOGS: Final = 250
"""Logs are copied and deleted in groups of this size, so that a failure repeats little work."""

Version = list[tuple[int, int, int]]
"""The number, size and modification time of each existing segment."""

logger = structlog.get_logger("quorate.task_logs")


@dataclass
class _Cursor:
    """How much of a log the recipient has confirmed."""

    number: int = 0
    version: Version | None = None
    """The state of the files before they were last copied completely."""


class LogCopier:
    def __init__(self, peer: Peer, store: TaskLogStore, exchange: TelemetryExchange, directory: str) -> None:
        self._peer = peer
        self._store = store
        self._exchange = exchange
        self._directory = directory
        self._recipient: PeerId | None = None
        self._has_failed = False
        """Whether the recipient has not confirmed the latest message."""
        self._cursors: dict[LogId, _Cursor] = {}
        self._has_logs = asyncio.Event()
        self._round = asyncio.Lock()
        self._task = asyncio.create_task(self._run())

    def close(self) -> None:
        self._task.cancel()

    def record_size(self, log: LogId, size_bytes: int) -> None:
        self._store.record_size(log, size_bytes)
        self._has_logs.set()

    async def erase(self, is_obsolete: Callable[[LogId], Awaitable[bool]]) -> None:
        """Copy the logs first, because a peer without a history takes every task that has left memory for purged."""
        await self.flush()
        await self._store.erase(is_obsolete)

    async def flush(self) -> None:
        """Copy everything that was logged so far, or log a warning after `FLUSH_S`."""
        try:
            async with asyncio.timeout(FLUSH_S):
                while not await self._copy_all():  # noqa: ASYNC110 - each call is another attempt
                    await asyncio.sleep(RETRY_S)
        except TimeoutError:
            logger.warning("task_logs_not_copied", hint="no voter has stored the latest lines, so they may be lost")

    async def _run(self) -> None:
        while await self._has_logs.wait():
            await asyncio.sleep(INTERVAL_S)
            await self._copy_all()

    async def _copy_all(self) -> bool:
        """Run one round, and return whether all logs were copied."""
        async with self._round:
            self._has_logs.clear()
            logs = await self._store.list_reported()
            if not logs:
                self._cursors.clear()
                return True
            self._has_logs.set()
            if (recipient := self._choose_recipient()) is None:
                return False
            self._cursors = {log: self._cursors.get(log) or _Cursor() for log in logs}
            try:
                for start in range(0, len(logs), GROUP_LOGS):
                    if not await self._copy_group(recipient, logs[start : start + GROUP_LOGS]):
                        return False
            except OSError:  # For example, the process has too many open files.
                return False
            return True

    def _choose_recipient(self) -> PeerId | None:
        """Keep the recipient while it works. A new one is random, to spread the load, and receives whole logs."""
        raft = self._peer.raft
        connected = list(filter(raft.is_reachable, raft.config.permanent))
        if self._has_failed or self._recipient not in connected:
            others = [peer for peer in connected if peer != self._recipient]
            if others:
                self._recipient = others[int(self._peer.ports.entropy.random() * len(others))]
                self._has_failed = False
                self._cursors.clear()
        return self._recipient if connected else None

    async def _copy_group(self, recipient: PeerId, logs: list[LogId]) -> bool:
        running = set(filter(self._may_grow, logs))
        versions = await self._store.run(lambda: {log: _read_version(self._directory, log) for log in running})
        cursors = self._cursors
        changed = [log for log in logs if log not in running or versions[log] != cursors[log].version]
        pages = _read_pages(self._directory, {log: cursors[log].number for log in changed})
        while lines := await self._store.run(partial(next, pages)):
            reply = await self._exchange.fetch(recipient, TaskLogCopy(0, lines), TaskLogCopyReply, REPLY_TIMEOUT_S)
            self._has_failed = reply is None or not reply.is_stored
            if self._has_failed:
                return False
            for copied in lines:
                cursors[LogId(copied.task, copied.seq, copied.attempt)].number = copied.line.number
        for log, version in versions.items():
            cursors[log].version = version
        self._store.delete([log for log in logs if log not in running])
        return True

    def _may_grow(self, log: LogId) -> bool:
        if log.task in self._peer.machine.stopping:
            return True
        task = self._peer.find(log.task)
        return task is not None and task.state is State.RUNNING and (task.seq, task.attempt) == (log.seq, log.attempt)


def _read_version(directory: str, log: LogId) -> Version:
    version = []
    for segment in SEGMENTS:
        with contextlib.suppress(FileNotFoundError):
            status = os.stat(log.path(directory, segment))
            version.append((segment, status.st_size, status.st_mtime_ns))
    return version


def _read_pages(directory: str, confirmed: dict[LogId, int]) -> Iterator[list[CopiedLine]]:
    """Yield the lines after each log's confirmed number in pages that the logs share, and then an empty page."""
    page: list[CopiedLine] = []
    size_bytes = 0
    for log, after in confirmed.items():
        for line in read_page(directory, log, after, sys.maxsize, sys.maxsize, from_end=False).lines:
            page.append(CopiedLine(log.task, log.seq, log.attempt, line))
            size_bytes += measure_line(page[-1])
            if size_bytes >= MAX_PAGE_BYTES or len(page) == MAX_PAGE_LINES:
                yield page
                page = []
                size_bytes = 0
    if page:
        yield page
    yield []
