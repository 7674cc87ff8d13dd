"""One attempt in the pool: what the loop thread and the worker thread both know of it.

Law: fields above the line are written by the loop thread, those below it by the worker, each before it hands the run
over.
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

    def __init__(self, attempt: Attempt, handler: Handler, rules: StagingSettings, line: RpcChannel) -> None:
        self.attempt = attempt
        self.handler = handler
        self.context = Context(attempt, rules)
        self.context.channel = line
        self.queued_at = time.monotonic()
        self.reported = False
        """Its ending was told without waiting for it (out of time, pool stopped); whatever comes later is discarded."""
        self.kill_requested = False
        """Its child process is to be killed, whether or not it has begun."""

        self.started_at: float | None = None
        self.ended_at = 0.0
        self.outcome: AttemptOutcome | None = None
        self.kill: Kill | None = None
        """Ends the child process, as long as it runs this attempt."""

    @property
    def key(self) -> tuple[TaskId, int]:
        return self.attempt.task, self.attempt.fence

    @property
    def timeout_s(self) -> float:
        return self.attempt.timeout_ms / 1000 if self.attempt.timeout_ms else float("inf")

    def begin(self) -> None:
        self.started_at = self.context.started_at = time.monotonic()

    def end(self, ending: AttemptOutcome) -> None:
        self.ended_at = time.monotonic()
        self.outcome = ending

    def timeout_at(self, now: float) -> float:
        """When it is out of time; what has not begun cannot be before a whole timeout from now."""
        return (now if self.started_at is None else self.started_at) + self.timeout_s
