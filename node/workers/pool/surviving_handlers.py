"""Keep a task from starting again while a thread of a stopped embedded peer still runs its handler.

Such a thread cannot be killed. The stopping peer locks one file for each of these tasks before it releases the data
directory, so the next peer finds the locks in whichever process it starts.

Invariants:
- A lock is released when the handler returns or its process exits.
- Only the peer that has locked the data directory creates or deletes these files.
"""

import time
from collections.abc import Callable, Set
from contextlib import suppress
from pathlib import Path

import structlog

from quorate.node.disk.directory import FileLock
from quorate.node.handlers.threads import start_worker_thread
from quorate.node.system.data_directory import LOCK_NAME
from quorate.scheduling.model.task import TaskId

PREFIX = f"{LOCK_NAME}-task-"
POLL_S = 0.1

log = structlog.get_logger("quorate.workers")


class SurvivingHandlers:
    """The task locks in a data directory that this peer has locked."""

    def __init__(self, directory: Path) -> None:
        """Find the lock files of earlier peers. Warn about those that are still locked, and delete the others."""
        self._directory = directory
        self._tasks = {TaskId(path.name.removeprefix(PREFIX)) for path in directory.glob(f"{PREFIX}*")}
        for task in sorted(self._tasks):
            if self.is_running(task):  # This call deletes an unlocked file, and removes its task from `_tasks`.
                log.warning("handler_still_running", task=task, hint="the task starts again when its handler returns")

    def is_running(self, task: TaskId) -> bool:
        """Return whether a handler of an earlier peer still runs the task. If not, delete the task's lock file."""
        if task not in self._tasks:
            return False
        path = self._directory / f"{PREFIX}{task}"
        try:
            # Acquiring the lock only tests it. The earlier peer holds it until the handler returns.
            FileLock(path).release()
        except BlockingIOError:
            return True
        except OSError as error:
            # A lock that cannot be tested counts as released, because the task could otherwise never run again.
            log.warning("task_lock_failed", task=task, error=str(error))
        self._tasks.remove(task)
        with suppress(OSError):
            path.unlink()
        return False

    def lock_until_stopped(self, list_running: Callable[[], Set[TaskId]]) -> None:
        """Lock the tasks that a stopped worker still runs, each for as long as `list_running` returns it.

        This method returns at once. A background thread polls `list_running`, and releases the locks.
        """
        locks: dict[TaskId, FileLock] = {}
        for task in list_running():
            try:
                locks[task] = FileLock(self._directory / f"{PREFIX}{task}")
            except OSError as error:
                log.warning("task_lock_failed", task=task, error=str(error))

        def release_stopped() -> None:
            while locks:
                time.sleep(POLL_S)
                for task in locks.keys() - list_running():
                    locks.pop(task).release()

        if locks and start_worker_thread(release_stopped, "quorate-task-locks") is None:
            for task, lock in locks.items():
                lock.release()  # Otherwise the task could never run again.
                log.warning("task_lock_failed", task=task, error="the host has refused a thread")
