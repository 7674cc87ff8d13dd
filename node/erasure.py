"""The part of an erasure that concerns the history, the task logs, the inbox of large values and the copies of files.

Invariants:
- A failure, such as a lack of disk space, is logged and tried again. It never stops the peer.
- A file that a repair has kept may hold both purged values and the only copy of other data. The erasure therefore
  neither deletes it nor completes while it exists.
"""

import asyncio
import errno
import sqlite3
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import structlog

from quorate.consensus.fsm.resources.blobs import ERASURE_UPLOAD_MS
from quorate.consensus.peer import Peer
from quorate.node.admin import rollback_copy
from quorate.node.damaged_files import DamagedFiles
from quorate.node.disk.blobs import BlobDirectory
from quorate.node.history import SqliteHistory
from quorate.node.history.database import HistoryError
from quorate.node.task_logs.files import LogId
from quorate.node.task_logs.store import LogKeeper, can_judge_logs, is_obsolete
from quorate.platforms import flush_directory

RETRY_S = 30.0
POLL_S = 0.01
DAMAGED_FILES_POLL_S = 1.0
INBOX_GRACE_S = ERASURE_UPLOAD_MS / 1000
"""How long a request or a worker may take to refer to a large value that it has written."""

log = structlog.get_logger("quorate.erasure")


@dataclass(eq=False, repr=False)
class FileEraser:
    """Implements `Eraser.erase_other_files`."""

    _peer: Peer
    _history: SqliteHistory | None
    _task_logs: LogKeeper
    _blobs: BlobDirectory
    _damaged_files: DamagedFiles
    _data: Path
    _task: asyncio.Task[None] | None = None

    def start(self, on_done: Callable[[], None]) -> None:
        self._task = asyncio.create_task(self._run(on_done))

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def _run(self, on_done: Callable[[], None]) -> None:
        while True:
            try:
                await asyncio.to_thread(rollback_copy.discard, self._data)
                await self._task_logs.erase(self._is_obsolete)
                await self._erase_inbox()
                await self._erase_history()
                await self._wait_for_removal_of_damaged_files()
            except (OSError, sqlite3.Error, HistoryError) as error:
                log.warning("erasure_failed", error=str(error), hint=f"this peer tries again in {RETRY_S:g} s")
                await asyncio.sleep(RETRY_S)
            else:
                log.info("erasure_completed")
                on_done()
                return

    async def _wait_for_removal_of_damaged_files(self) -> None:
        if not (names := self._damaged_files.find()):
            return
        hint = "they may have purged values, but also the only copy of other data; delete them or move them away"
        log.warning("erasure_awaits_damaged_files", files=[str(self._data / name) for name in names], hint=hint)
        while self._damaged_files.find():  # noqa: ASYNC110 - an operator removes them
            await asyncio.sleep(DAMAGED_FILES_POLL_S)
        await asyncio.to_thread(flush_directory, self._data)

    async def _is_obsolete(self, task_log: LogId) -> bool:
        while not can_judge_logs(self._peer):  # noqa: ASYNC110 - the peer has no event for this
            await asyncio.sleep(POLL_S)
        return is_obsolete(self._peer, task_log)

    async def _erase_inbox(self) -> None:
        """Delete the files that nothing has adopted, such as the result of an attempt that was cancelled."""
        if found := await asyncio.to_thread(self._blobs.list_unclaimed, self._list_running()):
            await asyncio.sleep(max(0.0, INBOX_GRACE_S - min(found.values())) + POLL_S)
            await asyncio.to_thread(self._blobs.clear_inbox, INBOX_GRACE_S, self._list_running())

    def _list_running(self) -> list[str]:
        return [task.id for task in self._peer.machine.running_on(self._peer.id)]

    async def _erase_history(self) -> None:
        if self._history is None:
            return
        peer = self._peer
        needed_bytes = 2 * self._history.disk_bytes() + peer.settings.free_space_floor_bytes
        if peer.ports.disk.free_bytes() < needed_bytes:
            raise OSError(errno.ENOSPC, f"rewriting the history needs {needed_bytes:,} bytes of free disk space")
        await self._history.erase(peer.machine.deletion_floor())
