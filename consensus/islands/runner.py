"""What this peer runs without the log: tasks of the island's outboxes, and further attempts of what it held at the cut.

Laws:
- These attempts have no fence, so every guard refuses them.
- Each order is answered once: with a deed, or with nothing if it was not done.
- When a majority is heard again nothing is begun any more; what runs may end.
"""

from collections.abc import Callable
from typing import Protocol

import msgspec

from quorate.consensus.protocol.commands import FinishOp, SetError, SetResult, StageTasks
from quorate.consensus.protocol.commands.reconciliation import ATTEMPTS_MAX, OfflineResult
from quorate.consensus.protocol.ports import PeerId, Ports
from quorate.scheduling.model.task import (
    Attempt,
    AttemptOutcome,
    Failed,
    HlcTimestamp,
    NewTask,
    Retry,
    Snoozed,
    Succeeded,
    TaskId,
)
from quorate.scheduling.policy.retry import next_retry_ms

NO_FENCE = 0
PREFETCH = 32
"""Orders of others that may wait here for a place."""


class OfflineJob(msgspec.Struct):
    """`owner`: whose outbox has accepted it; this peer itself for what the log had granted it."""

    owner: PeerId
    attempt: Attempt
    """As it is begun, but for its number."""
    retry: Retry | None
    new: NewTask | None
    """None: the log knows the task."""
    fence: int = NO_FENCE
    """Of the attempt that the log had granted."""
    attempts: int = 0
    failures: int = 0
    """Attempts of this round that have failed, those before the cut included."""
    started_stamp: HlcTimestamp = 0
    not_before: float = 0.0
    """When the next attempt may begin."""
    running: bool = False

    @property
    def task(self) -> TaskId:
        return self.attempt.task


class RunnerHost(Protocol):
    @property
    def ports(self) -> Ports: ...

    def now(self) -> float: ...

    def free_slots(self) -> int:
        """That nothing runs in which the log has granted."""

    def stamp(self) -> HlcTimestamp: ...


JobCallback = Callable[[OfflineJob, OfflineResult | None], None]


def job_for(owner: PeerId, task: NewTask) -> OfflineJob:
    terms = task.options
    attempt = Attempt(
        task=task.id,
        handler=task.handler,
        args=task.args,
        attempt=1,
        fence=NO_FENCE,
        timeout_ms=task.timeout_ms,
        deadline_ms=task.deadline_ms,
        results={},
        namespace=task.namespace,
        queue=task.queue,
        principal=task.principal,
        labels=task.labels or {},
        trace=task.trace,
        checkpoint_interval_ms=0 if terms is None else terms.checkpoint_interval_ms,
        on_partition="continue",
    )
    return OfflineJob(owner, attempt, task.retry, task)


class OfflineRunner:
    def __init__(self, me: PeerId, peer: RunnerHost, report: JobCallback) -> None:
        self._me = me
        self._island = peer
        self._report = report
        self.jobs: dict[TaskId, OfflineJob] = {}
        """In the order in which they came."""
        self.running = 0
        self._wake_at = float("inf")

    @property
    def free_slots(self) -> int:
        """How many more orders this peer would take."""
        return max(0, self._island.free_slots() + PREFETCH - len(self.jobs))

    def enqueue(self, order: OfflineJob) -> None:
        self.jobs.setdefault(order.task, order)

    def step(self, now: float, *, on_island: bool) -> None:
        self._wake_at = float("inf")
        if not self.jobs:
            return
        waiting = [order for order in self.jobs.values() if not order.running]
        if not on_island:
            for order in waiting:
                self._abandon(order)
            return
        free = self._island.free_slots() - self.running
        for order in waiting:
            if order.not_before > now:
                self._wake_at = min(self._wake_at, order.not_before)
            elif free > 0:
                free -= 1
                self._start(order)

    def _start(self, order: OfflineJob) -> None:
        order.running, order.attempts = True, order.attempts + 1
        self.running += 1
        order.started_stamp = order.started_stamp or self._island.stamp()
        number = order.attempt.attempt if order.attempts == 1 else order.attempt.attempt + 1
        order.attempt = msgspec.structs.replace(order.attempt, attempt=number)
        self._island.ports.work.start(order.attempt)

    def on_work_done(self, task: TaskId, ending: AttemptOutcome) -> None:
        order = self.jobs.get(task)
        if order is None or not order.running:
            return
        order.running = False
        self.running -= 1
        if isinstance(ending, Succeeded):
            staged = (StageTasks(ending.staged),) if ending.staged else ()
            self._complete(order, (*staged, *ending.effects, SetResult(ending.result)))
        elif isinstance(ending, Failed):
            order.failures += 1
            delay_ms = None
            if ending.said != "fail":
                delay_ms = next_retry_ms(order.retry, task, order.failures, ending.error, ending.kinds)
            if delay_ms is None:
                self._complete(order, (SetError(ending.error, None),))
            else:
                order.not_before = self._island.now() + delay_ms / 1000
        elif isinstance(ending, Snoozed):
            order.not_before = self._island.now() + ending.delay_ms / 1000
        else:
            self._abandon(order)

    def _complete(self, order: OfflineJob, ops: tuple[FinishOp, ...]) -> None:
        del self.jobs[order.task]
        began, ended = order.started_stamp, self._island.stamp()
        attempts = min(order.attempts, ATTEMPTS_MAX)
        deed = OfflineResult(order.task, order.new, order.fence, self._me, attempts, began, ended, ops)
        self._report(order, deed)

    def _abandon(self, order: OfflineJob) -> None:
        """Not done, and not to be done here any more."""
        del self.jobs[order.task]
        self._report(order, None)

    def wake_at(self) -> float:
        return self._wake_at
