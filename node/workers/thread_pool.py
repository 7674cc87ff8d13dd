"""An autoscaling thread pool with a priority-ordered job queue.

Invariant: the event-loop thread makes all decisions. Worker threads only dequeue jobs, run them and report completion.
Both sides may try to dequeue a job, and the queue gives it to exactly one.
"""

import asyncio
import os
import threading
import time
from collections import deque
from collections.abc import Callable
from queue import Empty, SimpleQueue
from typing import Protocol

from quorate.node.system.host import detect_resources
from quorate.node.workers.autoscale import SLOW_HANDLER_MS, MovingMean, grow_delay_s, prefetch_count, threads_to_add
from quorate.node.workers.job import WorkerJob
from quorate.scheduling.model.task import AttemptOutcome, Returned

SHRINK_AFTER_S = 10.0
"""Threads that were not needed for this long are stopped."""
MEAN_WEIGHT = 1 / 16
CORES = detect_resources().cpus
"""CPUs available to this process, after container limits."""


class JobRunner(Protocol):
    """Runs jobs for one worker thread."""

    def run(self, job: WorkerJob) -> AttemptOutcome: ...

    def close(self) -> None: ...


class ThreadPool:
    def __init__(
        self,
        name: str,
        threads_min: int,
        threads_max: int,
        make_runner: Callable[[], JobRunner],
        on_finished: Callable[[WorkerJob], None],
        on_stalled: Callable[["ThreadPool"], None],
        stall_timeout_s: float,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        """Create a pool without starting its threads.

        `on_finished` is called once for each job that a thread dequeued. `on_stalled` is called when queued jobs have
        waited `stall_timeout_s` without a thread becoming free. Both run on the event loop.
        """
        self.threads_max = threads_max
        self.threads = 0
        self.abandoned = 0
        """Number of threads whose handler is still running after its timeout."""
        self.mean_ms = MovingMean(MEAN_WEIGHT)
        self._name = name
        self._threads_min = threads_min
        self._make_runner = make_runner
        self._on_finished = on_finished
        self._on_stalled = on_stalled
        self._stall_timeout_s = stall_timeout_s
        self._loop = loop
        # SimpleQueue is unbounded. `WorkerPool.max_jobs` limits its size.
        self._queue: SimpleQueue[WorkerJob | None] = SimpleQueue[WorkerJob | None]()
        self._outstanding = 0
        self._exiting = 0
        """Number of threads that were asked to exit and have not done so yet."""
        self._done: deque[WorkerJob | None] = deque()
        """Notifications for the event loop: each finished job, and None for each thread that has exited."""
        self._drain_scheduled = False
        self._progress_at = time.monotonic()
        self._finished_count = 0
        self._backlog_timer: asyncio.TimerHandle | None = None
        self._backlog_baseline = (0, 0)
        self._peak = 0
        self._shrink_timer: asyncio.TimerHandle | None = None
        self._closed = False

    # --- Interface for WorkerPool ---

    @property
    def healthy(self) -> int:
        """The number of threads that are neither stuck in a timed-out handler nor exiting."""
        return self.threads - self.abandoned - self._exiting

    @property
    def queued(self) -> int:
        return max(0, self._queue.qsize() - self._exiting)

    @property
    def outstanding(self) -> int:
        """The number of queued and running jobs, excluding timed-out jobs whose handler has not returned."""
        return self._outstanding - self.abandoned

    @property
    def busy(self) -> int:
        return max(0, self.outstanding - self.queued)

    @property
    def prefetch(self) -> int:
        return self.prefetch_for(self.mean_ms)

    def prefetch_for(self, mean_ms: MovingMean) -> int:
        """Return how many extra jobs to queue so that the threads stay busy, given the jobs' mean duration."""
        stalled_ms = (time.monotonic() - self._progress_at) * 1000 if self.queued else 0.0
        return prefetch_count(max(1, self.healthy), mean_ms.value, stalled_ms)

    def open(self) -> None:
        self._add_threads(self._threads_min)

    def put(self, job: WorkerJob) -> None:
        """Enqueue a job. A job with a positive priority goes ahead of lower-priority jobs."""
        displaced = self._take_lower_priority(job) if job.attempt.priority > 0 and self.queued else []
        self._outstanding += 1
        self._peak = max(self._peak, self.outstanding)
        if self.outstanding <= self.healthy:
            self._progress_at = job.queued_at
        else:
            self._request_thread()
        for waiting in (job, *displaced):
            self._queue.put(waiting)

    def _take_lower_priority(self, job: WorkerJob) -> list[WorkerJob]:
        """Remove and return the queued jobs with a lower priority than `job`, for the caller to requeue behind it.

        This scans the whole queue, which is cheap because the pool prefetches only a limited number of jobs.
        """
        waiting = self.take_queued()
        self._outstanding += len(waiting)
        split = next(
            (n for n, other in enumerate(waiting) if other.attempt.priority < job.attempt.priority), len(waiting)
        )
        for other in waiting[:split]:
            self._queue.put(other)
        return waiting[split:]

    def take_queued(self) -> list[WorkerJob]:
        """Remove and return all jobs that have not started, in queue order."""
        taken: list[WorkerJob] = []
        for _ in range(self._queue.qsize()):
            try:
                job = self._queue.get_nowait()
            except Empty:
                break
            if job is None:
                self._queue.put(None)
            else:
                taken.append(job)
        self._outstanding -= len(taken)
        return taken

    def abandon_thread(self) -> None:
        """Stop counting one stuck thread as available, and replace it if jobs are waiting."""
        self.abandoned += 1
        if self.queued:
            self._request_thread()

    def reclaim_thread(self) -> None:
        self.abandoned -= 1

    def close(self) -> None:
        """Ask all threads to exit after their current job. Call `take_queued` first."""
        self._closed = True
        for timer in (self._backlog_timer, self._shrink_timer):
            if timer is not None:
                timer.cancel()
        self._stop_threads(self.threads - self._exiting)

    # --- Autoscaling ---

    def _request_thread(self) -> None:
        if self._closed:
            return
        mean_ms = self.mean_ms.value
        is_urgent = self.healthy < max(1, self._threads_min) or (mean_ms is not None and mean_ms >= SLOW_HANDLER_MS)
        if is_urgent and self.healthy < self.threads_max:
            self._add_threads(1)
        elif self._backlog_timer is None:
            self._schedule_backlog_check()

    def _schedule_backlog_check(self) -> None:
        self._backlog_baseline = (self._finished_count, self._queue.qsize())
        delay_s = (
            grow_delay_s(os.getloadavg()[0], CORES) if self.healthy < self.threads_max else self._stall_timeout_s / 4
        )
        self._backlog_timer = self._loop.call_later(delay_s, self._check_backlog)

    def _check_backlog(self) -> None:
        """Add threads if the jobs that were queued when this check was scheduled are still waiting."""
        self._backlog_timer = None
        finished_before, queued_before = self._backlog_baseline
        waiting = self.queued
        if not waiting or self._closed:
            return
        if self._finished_count - finished_before < queued_before:
            self._add_threads(threads_to_add(waiting, self.healthy, self.threads_max))
        if time.monotonic() - self._progress_at >= self._stall_timeout_s and self.healthy >= self.threads_max:
            self._on_stalled(self)
        if self.queued:
            self._schedule_backlog_check()

    def _add_threads(self, count: int) -> None:
        for _ in range(count):
            self.threads += 1
            # Daemon threads let the process exit even if a handler never returns.
            threading.Thread(target=self._run_worker, name=f"quorate-{self._name}-{self.threads}", daemon=True).start()
        if self.threads > self._threads_min and self._shrink_timer is None and not self._closed:
            self._peak = self.outstanding
            self._shrink_timer = self._loop.call_later(SHRINK_AFTER_S, self._remove_idle_threads)

    def _remove_idle_threads(self) -> None:
        self._shrink_timer = None
        surplus = self.healthy - max(self._threads_min, self._peak)
        self._stop_threads(max(0, surplus))
        self._peak = self.outstanding
        if self.threads - self._exiting > self._threads_min:
            self._shrink_timer = self._loop.call_later(SHRINK_AFTER_S, self._remove_idle_threads)

    def _stop_threads(self, count: int) -> None:
        for _ in range(count):
            self._exiting += 1
            self._queue.put(None)

    # --- Worker threads and completion ---

    def _run_worker(self) -> None:
        runner = self._make_runner()
        take = self._queue.get
        while (job := take()) is not None:
            stop_reason = job.context.stop_reason
            if stop_reason:
                job.end(Returned(stop_reason))
            else:
                job.begin()
                job.end(runner.run(job))
            self._notify_loop(job)
            del job
        runner.close()
        self._notify_loop(None)

    def _notify_loop(self, done: WorkerJob | None) -> None:
        """Tell the event loop that a job or thread has ended. Several calls in quick succession wake it only once."""
        self._done.append(done)
        if self._drain_scheduled:
            return
        self._drain_scheduled = True
        try:
            self._loop.call_soon_threadsafe(self._drain)
        except RuntimeError:
            # The event loop is already closed.
            return

    def _drain(self) -> None:
        # Invariant: the flag is cleared before draining, so that any later completion schedules another drain.
        self._drain_scheduled = False
        self._progress_at = time.monotonic()
        for _ in range(len(self._done)):
            job = self._done.popleft()
            if job is None:
                self.threads -= 1
                self._exiting -= 1
                continue
            try:
                self._finish_job(job)
            except BaseException:
                # Deliver the remaining completions even though this callback failed.
                self._loop.call_soon(self._drain)
                raise

    def _finish_job(self, job: WorkerJob) -> None:
        self._outstanding -= 1
        self._finished_count += 1
        if job.started_at is not None and not job.reported:
            self.mean_ms.add((job.ended_at - job.started_at) * 1000)
        self._on_finished(job)
