"""Run attempts without a quorum.

Offline attempts are those of outbox tasks, and retries of tasks that were claimed before the network partition.

Invariants:

- Offline attempts have no fencing token, so fenced resources reject their writes.
- Each offline job is reported exactly once, with a result or as unfinished.
- No offline attempt starts after the quorum returns, but running attempts may finish.
"""

from collections.abc import Callable
from math import inf

import msgspec
from msgspec.structs import replace

from quorate.consensus.execution.attempts import Ops
from quorate.consensus.protocol.commands import SetError, SetResult, StageTasks
from quorate.consensus.protocol.commands.reconciliation import ATTEMPTS_MAX, OfflineResult
from quorate.consensus.replica.replica import Replica
from quorate.scheduling.model import hlc
from quorate.scheduling.model.hlc import clock_offset_ms
from quorate.scheduling.model.options import DEFAULT_OPTIONS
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
from quorate.scheduling.policy.retry import next_retry_for_outcome_ms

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


def job_for(task: NewTask) -> OfflineJob:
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
        key=task.key,
        trace=task.trace,
        checkpoint_interval_ms=(task.options or DEFAULT_OPTIONS).checkpoint_interval_ms,
        on_partition="continue",
    )
    return OfflineJob(attempt, task.retry, task)


def success_operations(outcome: Succeeded) -> Ops:
    staged = (StageTasks(outcome.staged),) if outcome.staged else ()
    return (*staged, *outcome.effects, SetResult(outcome.result))


class OfflineRunner:
    """Runs and retries jobs. `report` receives each with its result, or with None if it is unfinished."""

    def __init__(self, replica: Replica, report: Callable[[OfflineJob, OfflineResult | None], None]) -> None:
        self._replica = replica
        self._stamp: HlcTimestamp = 0
        self._report = report
        self.jobs: dict[TaskId, OfflineJob] = {}
        """Queued and running jobs, in arrival order."""
        self.running = 0
        self._wake_at = inf

    def stamp(self) -> HlcTimestamp:
        """Return the next hybrid logical clock timestamp for a result."""
        cluster_time = self._replica.cluster_time
        wall_ms = cluster_time.check_wall_ms(self._replica.ports.clock.wall_ms())
        if hlc.wall_ms_of(self._stamp) - wall_ms > cluster_time.tolerance_ms:
            self._stamp = 0  # It was taken from a clock that has been corrected since.
        self._stamp = hlc.next_stamp(max(self._stamp, self._replica.machine.stamp), wall_ms)
        return self._stamp

    def abandon_waiting(self) -> None:
        """Report the jobs that are not running as unfinished."""
        self._wake_at = inf
        for job in [job for job in self.jobs.values() if not job.running]:
            self._end(job, None)

    def start_due(self, now: float, slots: int, is_paused: Callable[[Attempt], bool]) -> None:
        """Start the jobs that are due, until `slots` of them are running."""
        self._wake_at = inf
        for job in [job for job in self.jobs.values() if not job.running]:
            if job.not_before > now:
                self._wake_at = min(self._wake_at, job.not_before)
            elif self.running < slots and not is_paused(job.attempt):
                self._start(job)

    def _start(self, job: OfflineJob) -> None:
        job.running = True
        job.attempts += 1
        self.running += 1
        job.started_stamp = job.started_stamp or self.stamp()
        number = job.attempt.attempt if job.attempts == 1 else job.attempt.attempt + 1
        offset_ms = clock_offset_ms(self._replica.scheduling_ms(), self._replica.now())
        id_key = self._replica.machine.id_key
        has_retry_left = job.retry is not None and job.failures < job.retry.max
        job.attempt = replace(
            job.attempt, attempt=number, clock_offset_ms=offset_ms, id_key=id_key, has_retry_left=has_retry_left
        )
        self._replica.ports.work.start(job.attempt)

    def on_work_done(self, task: TaskId, outcome: AttemptOutcome) -> None:
        job = self.jobs.get(task)
        if job is None or not job.running:
            return
        job.running = False
        self.running -= 1
        if isinstance(outcome, Succeeded):
            self._end(job, success_operations(outcome))
        elif isinstance(outcome, Failed):
            job.failures += 1
            delay_ms = next_retry_for_outcome_ms(job.retry, task, job.failures, outcome)
            if delay_ms is None:
                self._end(job, (SetError(outcome.error, None),))
            else:
                job.not_before = self._replica.now() + delay_ms / 1000
        elif isinstance(outcome, Snoozed):
            job.not_before = self._replica.now() + outcome.delay_ms / 1000
        else:
            self._end(job, None)

    def _end(self, job: OfflineJob, ops: Ops | None) -> None:
        """Report a job with the operations of its result, or as unfinished."""
        del self.jobs[job.task]
        result = None
        if ops is not None:
            me = self._replica.settings.me
            attempts = min(job.attempts, ATTEMPTS_MAX)
            result = OfflineResult(job.task, job.new, job.fence, me, attempts, job.started_stamp, self.stamp(), ops)
        self._report(job, result)

    def skip_time(self, seconds: float) -> None:
        """Shorten the retry delays by the time that a simulator has skipped."""
        for job in self.jobs.values():
            job.not_before -= seconds

    def wake_at(self) -> float:
        return self._wake_at
