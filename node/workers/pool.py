"""The workers of one peer: implements the port `Work`.

Laws:
- Every started attempt is reported exactly once, on the loop thread, never from inside `start`.
- Out of time means reported at once. A handler that goes on regardless is written off: what it returns later is
  discarded, its thread is replaced; with too many such threads the pool takes nothing more until some of them end.
- The loop thread decides, the worker threads only work.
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
"""Threads stuck in handlers that ignore their timeout: so many are replaced, one more closes the pool."""
KILL_AFTER_S = 1.0
"""A child process told to stop has this long to clean up."""
STOP_NOTICE_S = 1.0
"""Of the time a stopping peer has, this last part (or a fifth) is for handlers to end after they were told."""
HANDLER_MEAN_WEIGHT = 1 / 8
NO_SAMPLES = MovingMean(HANDLER_MEAN_WEIGHT)
"""Of a handler that has not ended here yet."""

OnDone = Callable[[TaskId, int, AttemptOutcome], None]

log = structlog.get_logger("quorate.workers")


class ThreadRunner:
    """Runs attempts right here, on the worker's own thread."""

    def __init__(self, result_max_bytes: int) -> None:
        self._result_max_bytes = result_max_bytes

    def run(self, run: WorkerJob) -> AttemptOutcome:
        return invoke_handler(run.handler, run.attempt, run.context, self._result_max_bytes)

    def close(self) -> None:
        """Nothing is held."""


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
        """To be made and used on the loop's thread. on_done: called there for each ended attempt, many in one turn of
        the loop under load."""
        shorten_switch_interval()
        self.max_jobs = max_threads + max_processes + 2 * MAX_PREFETCH
        """Whoever starts more than this ignores `places`; they are returned."""
        self._registry = registry
        self._staging = staging
        self._on_done = on_done
        self._loop = loop
        self.channel = EventLoopChannel(loop)
        self._jobs: dict[tuple[TaskId, int], WorkerJob] = {}
        """Started and not yet reported."""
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

    # --- the port ---------------------------------------------------------------------------------------------------

    def start(self, attempt: Attempt) -> None:
        handler = self._registry.get(attempt.handler, attempt.version)
        if handler is None and attempt.version and self._registry.get(attempt.handler) is not None:
            # What this peer said of its versions has not reached everybody yet.
            self._report_soon(attempt, Returned(f"this peer has no version {attempt.version} of {attempt.handler}"))
            return
        if handler is None:
            error = TaskError(
                "UnknownHandler", f"this peer has no handler {attempt.handler!r}; see `modules` in its cluster file"
            )
            self._report_soon(attempt, Failed(error))
            return
        why_not = self._unavailable_reason()
        if why_not:
            self._report_soon(attempt, Returned(why_not))
            return
        run = WorkerJob(attempt, handler, self._staging, self.channel)
        self._jobs[run.key] = run
        self._pool_for(run).put(run)
        if attempt.timeout_ms:
            self._schedule_timeout_check(run.queued_at + run.timeout_s)

    def cancel(self, task: TaskId, fence: int) -> None:
        run = self._jobs.get((task, fence))
        if run is not None:
            run.context.cancelled.set("cancelled")
            self._kill_later(run)

    def notify_lease_lost(self) -> None:
        for run in self._jobs.values():
            run.context.lost.set("lost")
            if run.context.stop_reason:
                self._kill_later(run)

    # --- for the planner --------------------------------------------------------------------------------------------

    @property
    def threads_max(self) -> int:
        return self._threads.threads_max

    @property
    def threads(self) -> int:
        """Alive, those of written-off handlers included."""
        return self._threads.threads + self._processes.threads

    @property
    def busy(self) -> int:
        return self._threads.busy + self._processes.busy

    @property
    def queued(self) -> int:
        """Started, but no thread has taken them yet."""
        return self._threads.queued + self._processes.queued

    @property
    def saturated(self) -> bool:
        """Too many threads are stuck in handlers that ignore their time is over."""
        return self._saturated

    @property
    def abandoned_threads(self) -> int:
        return self._threads.abandoned

    @property
    def prefetch(self) -> int:
        """How many attempts are worth holding beyond one per thread; follows the run times."""
        return 0 if self._unavailable_reason() else self._threads.prefetch

    @property
    def slots(self) -> int:
        """How many attempts to hold in all, running ones included."""
        return 0 if self._unavailable_reason() else self.threads_max + self._threads.prefetch

    @property
    def capacity(self) -> int:
        """How many more attempts to take now."""
        return max(0, self.slots - len(self._jobs))

    def slots_for(self, handler: str) -> int:
        known = self._registry.get(handler)
        if known is None or known.isolation == "process" or self._unavailable_reason():
            return self.slots
        return self.threads_max + self._threads.prefetch_for(self._means.get(handler, NO_SAMPLES))

    def mean_run_ms(self, handler: str) -> float | None:
        """Moving mean of its run times here; None before its first end."""
        mean = self._means.get(handler)
        return None if mean is None else mean.value

    # --- the end ----------------------------------------------------------------------------------------------------

    def take_queued(self) -> list[tuple[TaskId, int]]:
        """Attempts no thread has taken yet: they are the caller's again and will not be reported."""
        return [key for lane in (self._threads, self._processes) for key in self._take_queued_from(lane)]

    def _take_queued_from(self, lane: ThreadPool) -> list[tuple[TaskId, int]]:
        keys = [run.key for run in lane.take_queued()]
        for key in keys:
            del self._jobs[key]
        self._update_idle()
        return keys

    def _return_queued(self, lanes: Iterable[ThreadPool], why: str) -> None:
        for lane in lanes:
            for task, fence in self._take_queued_from(lane):
                self._on_done(task, fence, Returned(why))

    def _on_stalled(self, lane: ThreadPool) -> None:
        self._return_queued((lane,), "no_free_thread")

    async def stop(self, grace_s: float) -> None:
        """Take nothing more; what is queued is returned, what runs may finish, and is told to stop shortly before
        `grace_s` are over. After that it is returned as it is and child processes are killed. Within `grace_s`
        everything started has been reported."""
        self._stopping = True
        self._return_queued((self._threads, self._processes), "draining")
        notice_s = min(STOP_NOTICE_S, grace_s / 5)
        if not await self._wait_until_idle(grace_s - notice_s):
            for run in list(self._jobs.values()):
                run.context.cancelled.set("draining")
            await self._wait_until_idle(notice_s)
        for run in list(self._jobs.values()):
            self._kill(run)
            self._report_early(run, Returned("draining"))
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

    # --- inside -----------------------------------------------------------------------------------------------------

    def _unavailable_reason(self) -> str:
        if self._stopping:
            return "draining"
        if len(self._jobs) >= self.max_jobs:
            return "full"
        return "saturated" if self._saturated else ""

    def _pool_for(self, run: WorkerJob) -> ThreadPool:
        return self._processes if run.handler.isolation == "process" else self._threads

    def _isolated_modules(self) -> list[str]:
        return sorted({handler.function.__module__ for handler in self._registry if handler.isolation == "process"})

    def _report_soon(self, attempt: Attempt, ending: AttemptOutcome) -> None:
        self._loop.call_soon(self._on_done, attempt.task, attempt.fence, ending)

    def _report_early(self, run: WorkerJob, ending: AttemptOutcome) -> None:
        """Without waiting for the run to end."""
        run.reported = True
        del self._jobs[run.key]
        if run.handler.isolation == "thread":
            self._threads.abandon_thread()
            self._update_saturation()
        self._on_done(run.attempt.task, run.attempt.fence, ending)
        self._update_idle()

    def _on_finished(self, run: WorkerJob) -> None:
        if run.reported:
            if run.handler.isolation == "thread":
                self._threads.reclaim_thread()
                self._update_saturation()
            return
        del self._jobs[run.key]
        if run.started_at is not None:
            mean = self._means.get(run.handler.name)
            if mean is None:
                mean = self._means[run.handler.name] = MovingMean(HANDLER_MEAN_WEIGHT)
            mean.add((run.ended_at - run.started_at) * 1000)
        if run.outcome is not None:
            self._on_done(run.attempt.task, run.attempt.fence, run.outcome)
        if not self._jobs:
            self._idle.set()

    def _update_saturation(self) -> None:
        saturated = self._threads.abandoned > MAX_ABANDONED_THREADS
        if saturated == self._saturated or self._stopping:
            return
        self._saturated = saturated
        if not saturated:
            log.info("workers_recovered", written_off=self._threads.abandoned)
            return
        log.error(
            "workers_saturated",
            written_off=self._threads.abandoned,
            limit=MAX_ABANDONED_THREADS,
            advice="handlers ignore their timeout: watch quorate.current().cancelled, or declare isolation='process'",
        )
        self._return_queued((self._threads, self._processes), "saturated")

    # --- time -------------------------------------------------------------------------------------------------------

    def _schedule_timeout_check(self, at: float) -> None:
        """One timer for all: with equal timeouts a start never sets it anew."""
        if at >= self._timeout_at:
            return
        if self._timeout_timer is not None:
            self._timeout_timer.cancel()
        self._timeout_at = at
        self._timeout_timer = self._loop.call_later(max(0.0, at - time.monotonic()), self._check_timeouts)

    def _check_timeouts(self) -> None:
        self._timeout_timer, self._timeout_at = None, float("inf")
        now = time.monotonic()
        for run in list(self._jobs.values()):
            if run.started_at is not None and run.timeout_at(now) <= now:
                self._time_out(run)
        next_at = min((run.timeout_at(now) for run in self._jobs.values()), default=float("inf"))
        if next_at < float("inf"):
            self._schedule_timeout_check(next_at)

    def _time_out(self, run: WorkerJob) -> None:
        run.context.cancelled.set("timeout")
        self._kill_later(run)
        error = TaskError("TimeoutError", f"{run.handler.name} did not end within its {run.timeout_s:g} s")
        self._report_early(run, Failed(error, round(run.timeout_s * 1000)))

    def _kill_later(self, run: WorkerJob) -> None:
        if run.handler.isolation == "process":
            self._loop.call_later(KILL_AFTER_S, self._kill, run)

    def _kill(self, run: WorkerJob) -> None:
        # Invariant: set before looking at `kill`, which the worker sets before it looks at this: one sees the other.
        run.kill_requested = True
        kill = run.kill
        if kill is not None:
            kill()
