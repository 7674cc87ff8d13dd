"""Keep handlers from waiting for tasks of their own cluster, which could leave no worker to run those tasks."""

from collections.abc import Callable
from http import HTTPStatus

from quorate.api import tasks as tasks_api
from quorate.client.transport.http import HttpTransport
from quorate.connections.callers import find_calling_task
from quorate.errors import NotFoundError, QuorateError, RequestRejectedError
from quorate.scheduling.model.outcomes import Fail
from quorate.scheduling.model.task import State

POLL_LIMIT_S = 2.0
POLL_LIMIT_READS = 3
"""A handler is polling if it has seen the same task wait for a worker or a dependency for this long and this often."""
POLLED_MAX = 10_000


class WaitInHandlerError(QuorateError, Fail, RuntimeError):
    """A handler waited for an unfinished task of its own cluster. Its task fails without retries."""

    def __init__(self) -> None:
        super().__init__(
            "a handler cannot wait for another task of its cluster, because the cluster would deadlock once every "
            "worker is waiting for a subtask; declare the waiting function with @quorate.workflow, which holds no "
            "worker while it waits, and call the subtask directly or use `subtask.submit(...).result()`"
        )


class DeadlockGuard:
    """Finds out whether a client's cluster is the one that runs the calling handler. Not thread-safe."""

    def __init__(self, transport: HttpTransport, now: Callable[[], float]) -> None:
        self._transport = transport
        self._now = now
        self._polled: dict[tuple[str, str], tuple[float, int]] = {}
        """Maps (the calling handler's task, a ready or blocked task that it reads) to (time of first read, read count).

        `read` uses this to detect a handler that polls in a loop for a task to start.
        """
        self._calling_task = ""
        """The task of the handler that `detect_handler` saw last. Background polls, which run in no handler, use it."""
        self._task_of_other_cluster = ""
        """The latest calling task that the client's cluster does not know."""

    def detect_handler(self) -> bool:
        """Return whether a handler is calling, and remember its task for `is_own_cluster`."""
        task = find_calling_task()
        self._calling_task = task or self._calling_task
        return bool(task)

    async def is_own_cluster(self) -> bool:
        """Return whether the client's cluster runs the handler that `detect_handler` saw last.

        It does if the cluster has that handler's task. Comparing addresses or cluster names would not be conclusive.
        """
        task = self._calling_task
        if task == self._task_of_other_cluster:
            return False
        try:
            await self._transport.call(tasks_api.GET, task)
        except NotFoundError:
            self._task_of_other_cluster = task
            return False
        except RequestRejectedError as error:
            if error.status != HTTPStatus.FORBIDDEN:  # If the client may not read the task, assume that it exists.
                raise
        return True

    async def check(self) -> None:
        """Raise `WaitInHandlerError` if a handler of the client's cluster is calling."""
        if self.detect_handler() and await self.is_own_cluster():
            raise WaitInHandlerError

    async def read(self, task: str, consistency: str) -> tasks_api.TaskInfo:
        """Get a task. Raise `WaitInHandlerError` if a handler of the client's cluster is polling for it to start.

        A loop such as `while not handle.done()` occupies a worker just as `handle.result()` does. A handler counts as
        polling once it has read the same task at least `POLL_LIMIT_READS` times over at least `POLL_LIMIT_S`, and the
        task was waiting for a worker or a dependency each time. A read that finds any other state resets the count.
        """
        caller = find_calling_task()
        info = await self._transport.call(tasks_api.GET, task, query={"consistency": consistency})
        # The count is removed here, and put back only if a handler is calling and the task is still waiting.
        since, reads = self._polled.pop((caller, task), (self._now(), 0))
        reads += 1
        if caller and info.state in (State.READY, State.BLOCKED):
            if len(self._polled) >= POLLED_MAX:
                self._polled.clear()
            self._polled[caller, task] = since, reads
            if reads >= POLL_LIMIT_READS and self._now() - since >= POLL_LIMIT_S:
                await self.check()  # This raises the error, unless the handler runs on another cluster.
        return info
