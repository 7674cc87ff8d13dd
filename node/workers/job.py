"""The state of one attempt that the event loop and a worker thread share.

Invariant: the worker writes `started_at`, `ended_at`, `outcome` and `kill`, and the event loop writes the other fields.
Each side writes its results before passing the job to the other.
"""

import time
from collections.abc import Callable

from quorate.node.handlers.context import Context
from quorate.node.handlers.effects import StagingSettings
from quorate.node.handlers.rpc import RpcChannel
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.task import Attempt, AttemptOutcome, TaskId

Kill = Callable[[], None]


class WorkerJob:
    __slots__ = (
        "attempt",
        "context",
        "ended_at",
        "handler",
        "kill",
        "kill_requested",
        "outcome",
        "queued_at",
        "reported",
        "started_at",
    )

    def __init__(self, attempt: Attempt, handler: Handler, settings: StagingSettings, channel: RpcChannel) -> None:
        self.attempt = attempt
        self.handler = handler
        self.context = Context(attempt, settings)
        self.context.channel = channel
        self.queued_at = time.monotonic()
        self.reported = False
        """Whether an outcome was reported early, on timeout or shutdown.

        The handler's own outcome is then discarded.
        """
        self.kill_requested = False
        """Whether the child process must be killed, even if the attempt has not started yet."""

        self.started_at: float | None = None
        self.ended_at = 0.0
        self.outcome: AttemptOutcome | None = None
        self.kill: Kill | None = None
        """Kills the child process. It is set only while the child runs this attempt."""

    @property
    def key(self) -> tuple[TaskId, int]:
        return self.attempt.task, self.attempt.fence

    @property
    def timeout_s(self) -> float:
        return self.attempt.timeout_ms / 1000 if self.attempt.timeout_ms else float("inf")

    def begin(self) -> None:
        self.started_at = self.context.started_at = time.monotonic()

    def end(self, outcome: AttemptOutcome) -> None:
        self.ended_at = time.monotonic()
        self.outcome = outcome

    def timeout_at(self, now: float) -> float:
        """Return the monotonic time at which the attempt times out.

        Before it starts, return the earliest such time.
        """
        return (now if self.started_at is None else self.started_at) + self.timeout_s
