"""Task handles for a simulated cluster."""

from typing import TYPE_CHECKING, Generic, TypeVar, cast

from quorate.api.tasks import TaskInfo
from quorate.client.protocol.responses import task_error, task_result
from quorate.errors import ConflictError, TaskCancelledError, TaskFailedError
from quorate.scheduling.model.task import State, TaskId

if TYPE_CHECKING:
    from quorate.testing.cluster import Cluster

R = TypeVar("R")

DEFAULT_TIMEOUT_S = 60.0


class Handle(Generic[R]):
    """The simulated counterpart of `quorate.Handle`. Waiting advances virtual time.

    Attributes:
        id: Task ID.
        key: Idempotency key of the submission.
    """

    __slots__ = ("_cluster", "id", "key")

    def __init__(self, cluster: "Cluster", task: TaskId, key: str) -> None:
        self.id = task
        self.key = key
        self._cluster = cluster

    def result(self, timeout: float = DEFAULT_TIMEOUT_S) -> R:
        """Advance time until the task finishes, and return its result.

        Args:
            timeout: Virtual seconds to wait.

        Returns:
            The handler's return value.

        Raises:
            TaskFailedError: The task failed.
            TaskCancelledError: The task was cancelled.
            TimeoutError: The task did not finish in time.
        """
        return cast(R, task_result(self._wait(timeout)))

    def exception(self, timeout: float = DEFAULT_TIMEOUT_S) -> TaskFailedError | TaskCancelledError | None:
        """Advance time until the task finishes, and return its error instead of raising it.

        Args:
            timeout: Virtual seconds to wait.

        Returns:
            The error that `result` would raise, or None if the task succeeded.

        Raises:
            TimeoutError: The task did not finish in time.
        """
        return task_error(self._wait(timeout))

    def done(self) -> bool:
        """Return whether the task has finished, without advancing time."""
        return self.info().has_ended

    @property
    def state(self) -> State:
        """The current state of the task."""
        return self.info().state

    def info(self) -> TaskInfo:
        """Return the task's details from the most up-to-date running peer, without advancing time."""
        return self._cluster.info(self.id)

    def cancel(self, reason: str = "") -> bool:
        """Cancel the task.

        Args:
            reason: Explanation to record with the task.

        Returns:
            True if the task is now cancelled, or False if it had already succeeded or failed.
        """
        try:
            self._cluster.cancel(self.id, reason)
        except ConflictError:
            return False
        return True

    def _wait(self, timeout: float) -> TaskInfo:
        if not self._cluster.wait(self.id, timeout):
            info = self.info()
            status = f"it is {info.state}" + (f" ({info.reason})" if info.reason else "")
            location = f", attempt {info.attempt} on {info.peer}" if info.peer else ""
            raise TimeoutError(f"task {self.id} did not finish within {timeout:g} virtual seconds: {status}{location}")
        return self.info()

    def __repr__(self) -> str:
        return f"<handle of task {self.id}>"
