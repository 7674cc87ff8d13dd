"""A peer's worker pool, which runs attempts in threads or child processes.

Invariants:
- Every started attempt is reported exactly once, on the event-loop thread and never from inside `start`.
- A timeout is reported immediately. If the handler keeps running, its thread is abandoned and replaced, and its result
  is discarded. With too many abandoned threads, the pool rejects work until some exit.
- The event-loop thread makes all decisions. Worker threads only run handlers.
"""

import asyncio
import time
from collections.abc import Callable, Iterable

import structlog

from quorate.node.handlers.effects import DEFAULT_STAGING, StagingSettings
from quorate.node.handlers.registry import HandlerRegistry
from quorate.node.handlers.rpc import EventLoopChannel
from quorate.node.workers.autoscale import MAX_PREFETCH, PROCESS_STALL_TIMEOUT_S, STALL_TIMEOUT_S, MovingMean
from quorate.node.workers.invocation import invoke_handler
from quorate.node.workers.job import WorkerJob
from quorate.node.workers.processes import ProcessRunner
from quorate.node.workers.switch_interval import shorten_switch_interval
from quorate.node.workers.thread_pool import ThreadPool
from quorate.scheduling.model.task import Attempt, AttemptOutcome, Failed, Returned, TaskError, TaskId

RESULT_MAX_BYTES = 256 * 1024
MAX_ABANDONED_THREADS = 8
"""The pool rejects work while more threads than this are stuck in timed-out handlers."""
KILL_AFTER_S = 1.0
"""Grace period between asking a child process to stop and killing it."""
CANCEL_LEAD_S = 1.0
"""At shutdown, running handlers are cancelled this many seconds before the grace period ends.

If a fifth of the grace period is shorter, that is used instead.
"""
HANDLER_MEAN_WEIGHT = 1 / 8
NO_SAMPLES = MovingMean(HANDLER_MEAN_WEIGHT)
"""An empty moving average, used for a handler that has not yet completed an attempt on this peer."""

OnDone = Callable[[TaskId, int, AttemptOutcome], None]

log = structlog.get_logger("quorate.workers")


class ThreadRunner:
    """Runs attempts directly on the worker thread."""

    def __init__(self, result_max_bytes: int) -> None:
        self._result_max_bytes = result_max_bytes

    def run(self, job: WorkerJob) -> AttemptOutcome:
        return invoke_handler(job.handler, job.attempt, job.context, self._result_max_bytes)

    def close(self) -> None:
        """Do nothing, because this runner holds no resources."""


class WorkerPool:
    def __init__(
        self,
        registry: HandlerRegistry,
        min_threads: int,
        max_threads: int,
        on_done: OnDone,
        loop: asyncio.AbstractEventLoop,
        *,
        max_processes: int,
        result_max_bytes: int = RESULT_MAX_BYTES,
        staging: StagingSettings = DEFAULT_STAGING,
    ) -> None:
        """Create the pool on the event-loop thread. `on_done` is called there for each finished attempt."""
        shorten_switch_interval()
        self.max_jobs = max_threads + max_processes + 2 * MAX_PREFETCH
        """Hard limit on queued and running jobs. Further attempts are returned to the cluster."""
        self._registry = registry
        self._staging = staging
        self._on_done = on_done
        self._loop = loop
        self.channel = EventLoopChannel(loop)
        self._jobs: dict[tuple[TaskId, int], WorkerJob] = {}
        """Jobs whose outcome has not been reported yet."""
        self._means: dict[str, MovingMean] = {}
        self._stopping = False
        self._saturated = False
        self._idle = asyncio.Event()
        self._timeout_timer: asyncio.TimerHandle | None = None
        self._timeout_at = float("inf")
        self._threads = ThreadPool(
            "worker",
            min_threads,
            max_threads,
            lambda: ThreadRunner(result_max_bytes),
            self._on_finished,
            self._on_stalled,
            STALL_TIMEOUT_S,
            loop,
        )
        self._processes = ThreadPool(
            "isolated",
            0,
            max_processes,
            lambda: ProcessRunner(self._isolated_modules, result_max_bytes, staging),
            self._on_finished,
            self._on_stalled,
            PROCESS_STALL_TIMEOUT_S,
            loop,
        )
        self._threads.open()

    # --- Starting and cancelling attempts ---

    def start(self, attempt: Attempt) -> None:
        handler = self._registry.get(attempt.handler, attempt.version)
        if handler is None and attempt.version and self._registry.get(attempt.handler) is not None:
            # The cluster may have an outdated list of this peer's handler versions.
            self._report_soon(attempt, Returned(f"this peer has no version {attempt.version} of {attempt.handler}"))
            return
        if handler is None:
            error = TaskError(
                "UnknownHandler", f"this peer has no handler {attempt.handler!r}; see `modules` in its cluster file"
            )
            self._report_soon(attempt, Failed(error))
            return
        reason = self._unavailable_reason()
        if reason:
            self._report_soon(attempt, Returned(reason))
            return
        job = WorkerJob(attempt, handler, self._staging, self.channel)
        self._jobs[job.key] = job
        self._pool_for(job).put(job)
        if attempt.timeout_ms:
            self._schedule_timeout_check(job.queued_at + job.timeout_s)

    def cancel(self, task: TaskId, fence: int) -> None:
        job = self._jobs.get((task, fence))
        if job is not None:
            job.context.cancelled.set("cancelled")
            self._kill_later(job)

    def notify_lease_lost(self) -> None:
        for job in self._jobs.values():
            job.context.lost.set("lost")
            if job.context.stop_reason:
                self._kill_later(job)

    # --- Capacity ---

    @property
    def threads_max(self) -> int:
        return self._threads.threads_max

    @property
    def threads(self) -> int:
        """The number of live threads, including those that are stuck in a timed-out handler."""
        return self._threads.threads + self._processes.threads

    @property
    def busy(self) -> int:
        return self._threads.busy + self._processes.busy

    @property
    def queued(self) -> int:
        """The number of attempts that are waiting for a thread."""
        return self._threads.queued + self._processes.queued

    @property
    def saturated(self) -> bool:
        """Whether the pool rejects work because too many threads are stuck in timed-out handlers."""
        return self._saturated

    @property
    def abandoned_threads(self) -> int:
        return self._threads.abandoned

    @property
    def prefetch(self) -> int:
        """How many extra attempts to claim and queue so that threads stay busy, based on recent handler durations."""
        return 0 if self._unavailable_reason() else self._threads.prefetch

    @property
    def slots(self) -> int:
        """The total number of attempts that the pool should hold, running or queued."""
        return 0 if self._unavailable_reason() else self.threads_max + self._threads.prefetch

    @property
    def capacity(self) -> int:
        """The number of free slots."""
        return max(0, self.slots - len(self._jobs))

    def slots_for(self, handler: str) -> int:
        definition = self._registry.get(handler)
        if definition is None or definition.isolation == "process" or self._unavailable_reason():
            return self.slots
        return self.threads_max + self._threads.prefetch_for(self._means.get(handler, NO_SAMPLES))

    def mean_run_ms(self, handler: str) -> float | None:
        """Return the moving average of a handler's duration, or None if it has not finished here yet."""
        mean = self._means.get(handler)
        return None if mean is None else mean.value

    # --- Draining and shutdown ---

    def take_queued(self) -> list[tuple[TaskId, int]]:
        """Remove and return the attempts that have not started. The pool reports no outcome for them."""
        return [key for pool in (self._threads, self._processes) for key in self._take_queued_from(pool)]

    def _take_queued_from(self, pool: ThreadPool) -> list[tuple[TaskId, int]]:
        keys = [job.key for job in pool.take_queued()]
        for key in keys:
            del self._jobs[key]
        self._update_idle()
        return keys

    def _return_queued(self, pools: Iterable[ThreadPool], reason: str) -> None:
        for pool in pools:
            for task, fence in self._take_queued_from(pool):
                self._on_done(task, fence, Returned(reason))

    def _on_stalled(self, pool: ThreadPool) -> None:
        self._return_queued((pool,), "no_free_thread")

    async def stop(self, grace_s: float) -> None:
        """Shut down, reporting every attempt within `grace_s` seconds.

        Queued attempts are returned immediately. Running attempts may finish and are cancelled shortly before the grace
        period ends. Any that remain are then returned, and their child processes are killed.
        """
        self._stopping = True
        self._return_queued((self._threads, self._processes), "draining")
        cancel_lead_s = min(CANCEL_LEAD_S, grace_s / 5)
        if not await self._wait_until_idle(grace_s - cancel_lead_s):
            for job in list(self._jobs.values()):
                job.context.cancelled.set("draining")
            await self._wait_until_idle(cancel_lead_s)
        for job in list(self._jobs.values()):
            self._kill(job)
            self._report_early(job, Returned("draining"))
        if self._timeout_timer is not None:
            self._timeout_timer.cancel()
        self._threads.close()
        self._processes.close()

    async def _wait_until_idle(self, seconds: float) -> bool:
        self._idle.clear()
        self._update_idle()
        try:
            async with asyncio.timeout(seconds):
                await self._idle.wait()
        except TimeoutError:
            return False
        return True

    def _update_idle(self) -> None:
        if not self._jobs:
            self._idle.set()

    # --- Reporting ---

    def _unavailable_reason(self) -> str:
        if self._stopping:
            return "draining"
        if len(self._jobs) >= self.max_jobs:
            return "full"
        return "saturated" if self._saturated else ""

    def _pool_for(self, job: WorkerJob) -> ThreadPool:
        return self._processes if job.handler.isolation == "process" else self._threads

    def _isolated_modules(self) -> list[str]:
        return sorted({handler.function.__module__ for handler in self._registry if handler.isolation == "process"})

    def _report_soon(self, attempt: Attempt, outcome: AttemptOutcome) -> None:
        self._loop.call_soon(self._on_done, attempt.task, attempt.fence, outcome)

    def _report_early(self, job: WorkerJob, outcome: AttemptOutcome) -> None:
        """Report an attempt's outcome, such as a timeout, without waiting for its handler to return."""
        job.reported = True
        del self._jobs[job.key]
        if job.handler.isolation == "thread":
            self._threads.abandon_thread()
            self._update_saturation()
        self._on_done(job.attempt.task, job.attempt.fence, outcome)
        self._update_idle()

    def _on_finished(self, job: WorkerJob) -> None:
        if job.reported:
            if job.handler.isolation == "thread":
                self._threads.reclaim_thread()
                self._update_saturation()
            return
        del self._jobs[job.key]
        if job.started_at is not None:
            mean = self._means.get(job.handler.name)
            if mean is None:
                mean = self._means[job.handler.name] = MovingMean(HANDLER_MEAN_WEIGHT)
            mean.add((job.ended_at - job.started_at) * 1000)
        if job.outcome is not None:
            self._on_done(job.attempt.task, job.attempt.fence, job.outcome)
        if not self._jobs:
            self._idle.set()

    def _update_saturation(self) -> None:
        saturated = self._threads.abandoned > MAX_ABANDONED_THREADS
        if saturated == self._saturated or self._stopping:
            return
        self._saturated = saturated
        if not saturated:
            log.info("workers_recovered", abandoned_threads=self._threads.abandoned)
            return
        log.error(
            "workers_saturated",
            abandoned_threads=self._threads.abandoned,
            limit=MAX_ABANDONED_THREADS,
            hint="handlers are ignoring timeouts; check quorate.current().cancelled or use isolation='process'",
        )
        self._return_queued((self._threads, self._processes), "saturated")

    # --- Timeouts ---

    def _schedule_timeout_check(self, at: float) -> None:
        """Ensure that the timer that checks all attempts for timeouts fires no later than `at`."""
        if at >= self._timeout_at:
            return
        if self._timeout_timer is not None:
            self._timeout_timer.cancel()
        self._timeout_at = at
        self._timeout_timer = self._loop.call_later(max(0.0, at - time.monotonic()), self._check_timeouts)

    def _check_timeouts(self) -> None:
        self._timeout_timer, self._timeout_at = None, float("inf")
        now = time.monotonic()
        for job in list(self._jobs.values()):
            if job.started_at is not None and job.timeout_at(now) <= now:
                self._time_out(job)
        next_at = min((job.timeout_at(now) for job in self._jobs.values()), default=float("inf"))
        if next_at < float("inf"):
            self._schedule_timeout_check(next_at)

    def _time_out(self, job: WorkerJob) -> None:
        job.context.cancelled.set("timeout")
        self._kill_later(job)
        error = TaskError("TimeoutError", f"{job.handler.name} timed out after {job.timeout_s:g} s")
        self._report_early(job, Failed(error, round(job.timeout_s * 1000)))

    def _kill_later(self, job: WorkerJob) -> None:
        if job.handler.isolation == "process":
            self._loop.call_later(KILL_AFTER_S, self._kill, job)

    def _kill(self, job: WorkerJob) -> None:
        # This method sets `kill_requested` and then reads `kill`, while the worker thread sets `kill` and then reads
        # `kill_requested`. At least one of them therefore sees the other's write and kills the child process.
        job.kill_requested = True
        kill = job.kill
        if kill is not None:
            kill()
