"""Keep handlers from waiting for tasks of their own cluster, which could leave no worker to run those tasks."""

from http import HTTPStatus

from quorate.api import tasks as tasks_api
from quorate.callers import find_calling_task
from quorate.client.transport.http import HttpTransport
from quorate.errors import NotFoundError, QuorateError, RequestRejectedError
from quorate.scheduling.model.outcomes import Fail


class WaitInHandlerError(QuorateError, Fail, RuntimeError):
    """A handler waited for an unfinished task of its own cluster. Its task fails without retries."""

    def __init__(self) -> None:
        super().__init__(
            "a handler cannot wait for another task of its cluster, because the cluster would deadlock once every "
            "worker is waiting for a subtask; express the steps as a workflow of dependent tasks instead, by "
            "submitting the subtask and passing its handle to a follow-up task, as in total.submit(count.submit(n))"
        )


class DeadlockGuard:
    """Finds out whether a client's cluster is the one that runs the calling handler. Not thread-safe."""

    def __init__(self, transport: HttpTransport) -> None:
        self._transport = transport
        self._caller = ""
        self._foreign_caller = ""
        """The latest calling task that the client's cluster does not know."""

    def detect_handler(self) -> bool:
        """Return whether a handler is calling, and remember its task for `is_own_cluster`."""
        task = find_calling_task()
        self._caller = task or self._caller
        return bool(task)

    async def is_own_cluster(self) -> bool:
        """Return whether the cluster knows the calling task. Addresses and cluster names would not be conclusive."""
        task = self._caller
        if task == self._foreign_caller:
            return False
        try:
            await self._transport.call(tasks_api.GET, task)
        except NotFoundError:
            self._foreign_caller = task
            return False
        except RequestRejectedError as error:
            if error.status != HTTPStatus.FORBIDDEN:
                raise
        return True

    async def check(self) -> None:
        """Raise `WaitInHandlerError` if a handler of the client's cluster is calling."""
        if self.detect_handler() and await self.is_own_cluster():
            raise WaitInHandlerError
