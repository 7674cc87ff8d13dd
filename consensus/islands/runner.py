"""Run attempts without a quorum.

Offline attempts are those of outbox tasks, and retries of tasks that were claimed before the network partition.
Continued attempts were already running when the peer lost the quorum (`on_partition: finish` or `continue`).

Invariants:

- Offline attempts have no fencing token, so fenced resources reject their writes.
- Each offline job is reported exactly once, with a result or as unfinished.
- No offline attempt starts after the quorum returns, but running attempts may finish.
- The handlers of continued attempts are notified of the lost lease at the same time as all other handlers.
- The successful result of a continued attempt is stored locally and uploaded after the network partition heals. A
  continued attempt without a result is requeued or failed under its fencing token as usual.
"""

from collections.abc import Callable, Mapping
from typing import Protocol

import msgspec

from quorate.consensus.execution.attempts import on_partition
from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.commands import FinishOp, SetError, SetResult, StageTasks
from quorate.consensus.protocol.commands.reconciliation import ATTEMPTS_MAX, OfflineResult
from quorate.consensus.protocol.ports import PeerId, Ports
from quorate.scheduling.model.hlc import clock_offset_ms
from quorate.scheduling.model.options import OnPartition
from quorate.scheduling.model.task import (
    Attempt,
    AttemptOutcome,
    Failed,
    HlcTimestamp,
    NewTask,
    Retry,
    Snoozed,
    Succeeded,
    Task,
    TaskId,
)
from quorate.scheduling.policy.retry import next_retry_ms

NO_FENCE = 0
PREFETCH = 32
"""The number of jobs that may wait for a free slot."""


class OfflineJob(msgspec.Struct):
    """A task to run without a quorum."""

    attempt: Attempt
    """The template for each attempt. Only the attempt number changes."""
    retry: Retry | None
    new: NewTask | None
    """The task as it was submitted to an outbox, or None if the cluster knew it before the network partition."""
    fence: int = NO_FENCE
    """The fencing token of the attempt that was claimed before the network partition."""
    attempts: int = 0
    failures: int = 0
    """The number of failed attempts, including those before the network partition."""
    started_stamp: HlcTimestamp = 0
    not_before: float = 0.0
    """The earliest monotonic time at which the next attempt can start."""
    running: bool = False

    @property
    def task(self) -> TaskId:
        return self.attempt.task


class RunnerHost(Protocol):
    """The interface through which the task runner uses the peer's minority partition mode (`Island`)."""

    active: bool
    runner: "OfflineRunner"

    @property
    def ports(self) -> Ports: ...

    @property
    def machine(self) -> StateMachine: ...

    def now(self) -> float: ...

    def free_slots(self) -> int:
        """Return the number of worker slots that are not occupied by tasks claimed before the network partition."""

    def is_paused(self, attempt: Attempt) -> bool:
        """Return whether this peer knows of a pause that keeps it from starting the attempt."""

    def stamp(self) -> HlcTimestamp: ...

    def scheduling_ms(self) -> int: ...

    def record_result(self, result: OfflineResult) -> None: ...


JobCallback = Callable[[OfflineJob, OfflineResult | None], None]


def job_for(task: NewTask) -> OfflineJob:
    options = task.options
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
        checkpoint_interval_ms=0 if options is None else options.checkpoint_interval_ms,
        on_partition="continue",
    )
    return OfflineJob(attempt, task.retry, task)


class OfflineRunner:
    def __init__(self, me: PeerId, island: RunnerHost, report: JobCallback) -> None:
        self._me = me
        self._island = island
        self._report = report
        self.jobs: dict[TaskId, OfflineJob] = {}
        """Queued and running jobs, in arrival order."""
        self.running = 0
        self._wake_at = float("inf")

    @property
    def free_slots(self) -> int:
        """The number of additional jobs that this peer can accept."""
        return max(0, self._island.free_slots() + PREFETCH - len(self.jobs))

    def enqueue(self, job: OfflineJob) -> None:
        self.jobs.setdefault(job.task, job)

    def step(self, now: float, *, on_island: bool) -> None:
        self._wake_at = float("inf")
        if not self.jobs:
            return
        waiting = [job for job in self.jobs.values() if not job.running]
        if not on_island:
            for job in waiting:
                self._abandon(job)
            return
        free = self._island.free_slots() - self.running
        for job in waiting:
            if job.not_before > now:
                self._wake_at = min(self._wake_at, job.not_before)
            elif free > 0 and not self._island.is_paused(job.attempt):
                free -= 1
                self._start(job)

    def _start(self, job: OfflineJob) -> None:
        job.running, job.attempts = True, job.attempts + 1
        self.running += 1
        job.started_stamp = job.started_stamp or self._island.stamp()
        number = job.attempt.attempt if job.attempts == 1 else job.attempt.attempt + 1
        offset_ms = clock_offset_ms(self._island.scheduling_ms(), self._island.ports.clock.monotonic())
        job.attempt = msgspec.structs.replace(
            job.attempt, attempt=number, clock_offset_ms=offset_ms, id_key=self._island.machine.id_key
        )
        self._island.ports.work.start(job.attempt)

    def on_work_done(self, task: TaskId, outcome: AttemptOutcome) -> None:
        job = self.jobs.get(task)
        if job is None or not job.running:
            return
        job.running = False
        self.running -= 1
        if isinstance(outcome, Succeeded):
            staged = (StageTasks(outcome.staged),) if outcome.staged else ()
            self._complete(job, (*staged, *outcome.effects, SetResult(outcome.result)))
        elif isinstance(outcome, Failed):
            job.failures += 1
            delay_ms = None
            if outcome.retry_override != "fail":
                delay_ms = next_retry_ms(job.retry, task, job.failures, outcome.error)
            if delay_ms is None:
                self._complete(job, (SetError(outcome.error, None),))
            else:
                job.not_before = self._island.now() + delay_ms / 1000
        elif isinstance(outcome, Snoozed):
            job.not_before = self._island.now() + outcome.delay_ms / 1000
        else:
            self._abandon(job)

    def _complete(self, job: OfflineJob, ops: tuple[FinishOp, ...]) -> None:
        del self.jobs[job.task]
        started, ended = job.started_stamp, self._island.stamp()
        attempts = min(job.attempts, ATTEMPTS_MAX)
        result = OfflineResult(job.task, job.new, job.fence, self._me, attempts, started, ended, ops)
        self._report(job, result)

    def _abandon(self, job: OfflineJob) -> None:
        """Drop a job and report it as unfinished."""
        del self.jobs[job.task]
        self._report(job, None)

    def skip_time(self, seconds: float) -> None:
        """Shorten the retry delays by the time that a simulator has skipped."""
        for job in self.jobs.values():
            job.not_before -= seconds

    def wake_at(self) -> float:
        return self._wake_at


AttemptKey = tuple[TaskId, int]
"""A task ID and the fencing token of its attempt."""


class ContinuedAttempts:
    def __init__(self, me: PeerId, island: RunnerHost) -> None:
        self._me = me
        self._island = island
        self.running: dict[AttemptKey, OnPartition] = {}
        """The `on_partition` mode of each attempt that outlived its lease."""

    def on_lease_lost(self, held: Mapping[TaskId, int]) -> None:
        """Start tracking this peer's attempts whose `on_partition` option lets them run on without a lease."""
        tasks = self._island.machine.tasks
        for task, fence in held.items():
            record = tasks.get(task)
            if record is not None and record.fence == fence and on_partition(record) != "stop":
                self.running[task, fence] = on_partition(record)

    def on_work_done(self, task: TaskId, fence: int, outcome: AttemptOutcome) -> bool:
        """Handle the end of an attempt that outlived its lease: store its result, or retry the task locally.

        Return False if neither applies, in which case the caller reports the outcome as usual.
        """
        mode = self.running.pop((task, fence), None)
        if mode is None:
            return False
        record = self._island.machine.tasks.get(task)
        if isinstance(outcome, Succeeded):
            now = self._island.stamp()
            started = now if record is None else record.started_stamp
            staged = (StageTasks(outcome.staged),) if outcome.staged else ()
            ops = (*staged, *outcome.effects, SetResult(outcome.result))
            self._island.record_result(OfflineResult(task, None, fence, self._me, 1, started, now, ops))
            return True
        if isinstance(outcome, Failed) and mode == "continue" and record is not None and self._island.active:
            return self._retry_offline(record, fence, outcome)
        return False

    def _retry_offline(self, record: Task, fence: int, failed: Failed) -> bool:
        """Schedule a local retry, which has no fencing token, if the task's retry policy allows one."""
        failures = record.failures + 1
        delay_ms = next_retry_ms(record.retry, record.id, failures, failed.error)
        if delay_ms is None or failed.retry_override == "fail" or record.current_handler != record.handler:
            return False
        attempt = Attempt(
            task=record.id,
            handler=record.handler,
            args=record.args,
            attempt=record.attempt,
            fence=NO_FENCE,
            timeout_ms=record.timeout_ms,
            deadline_ms=record.deadline_ms,
            results=self._island.machine.results_for(record),
            namespace=record.namespace,
            queue=record.queue,
            principal=record.principal,
            labels=record.labels or {},
            trace=record.trace,
            checkpoints=self._island.machine.kv.resume_candidates(record.id),
            on_partition="continue",
            lineage=record.lineage,
        )
        not_before = self._island.now() + delay_ms / 1000
        job = OfflineJob(attempt, record.retry, None, fence, 1, failures, record.started_stamp, not_before)
        self._island.runner.enqueue(job)
        return True
