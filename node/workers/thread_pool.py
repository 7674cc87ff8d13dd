"""A lane: threads of one kind, and the queue they take attempts from.

Law: every decision is the loop thread's; a worker thread only takes, runs, and says done. Taking a run from the queue
is the one hand-over that both sides may try, and the queue gives it to one of them.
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
"""Threads that a whole span of this length had no use for are let go."""
MEAN_WEIGHT = 1 / 16
CORES = detect_resources().cpus
"""Of the container, if it has fewer than the machine."""


class JobRunner(Protocol):
    """What one worker thread runs attempts with."""

    def run(self, run: WorkerJob) -> AttemptOutcome: ...

    def close(self) -> None: ...


class ThreadPool:
    def __init__(
        self,
        name: str,
        threads_min: int,
        threads_max: int,
        make_runner: Callable[[], JobRunner],
        ended: Callable[[WorkerJob], None],
        stuck: Callable[["ThreadPool"], None],
        stuck_after_s: float,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        """ended: called on the loop thread, once for each run that was put and not taken back. stuck: called there when
        runs have waited for `stuck_after_s` and no thread became free."""
        self.threads_max = threads_max
        self.threads = 0
        self.abandoned = 0
        """Threads whose handler ignores that its time is over."""
        self.mean_ms = MovingMean(MEAN_WEIGHT)
        self._name = name
        self._threads_min = threads_min
        self._make_runner = make_runner
        self._on_finished = ended
        self._on_stalled = stuck
        self._stall_timeout_s = stuck_after_s
        self._loop = loop
        # SimpleQueue knows no bound; the pool keeps it (`held_max`).
        self._queue: SimpleQueue[WorkerJob | None] = SimpleQueue[WorkerJob | None]()
        self._outstanding = 0
        self._exiting = 0
        """Exit marks in the queue."""
        self._done: deque[WorkerJob | None] = deque()
        """From the workers; None: a thread has left. Never longer than runs and threads together."""
        self._drain_scheduled = False
        self._progress_at = time.monotonic()
        self._finished_count = 0
        self._backlog_timer: asyncio.TimerHandle | None = None
        self._backlog_baseline = (0, 0)
        self._peak = 0
        self._shrink_timer: asyncio.TimerHandle | None = None
        self._closed = False

    # --- seen from the pool -----------------------------------------------------------------------------------------

    @property
    def healthy(self) -> int:
        """Threads that take work."""
        return self.threads - self.abandoned - self._exiting

    @property
    def queued(self) -> int:
        return max(0, self._queue.qsize() - self._exiting)

    @property
    def outstanding(self) -> int:
        """Put and not yet ended, runs of stray threads not counted."""
        return self._outstanding - self.abandoned

    @property
    def busy(self) -> int:
        return max(0, self.outstanding - self.queued)

    @property
    def prefetch(self) -> int:
        return self.prefetch_for(self.mean_ms)

    def prefetch_for(self, mean_ms: MovingMean) -> int:
        """Attempts of such a length worth holding beyond one per thread."""
        stalled_ms = (time.monotonic() - self._progress_at) * 1000 if self.queued else 0.0
        return prefetch_count(max(1, self.healthy), mean_ms.value, stalled_ms)

    def open(self) -> None:
        self._add_threads(self._threads_min)

    def put(self, run: WorkerJob) -> None:
        """Behind those that wait, or before those of less priority."""
        passed = self._take_lower_priority(run) if run.attempt.priority > 0 and self.queued else []
        self._outstanding += 1
        self._peak = max(self._peak, self.outstanding)
        if self.outstanding <= self.healthy:
            self._progress_at = run.queued_at
        else:
            self._request_thread()
        for waiting in (run, *passed):
            self._queue.put(waiting)

    def _take_lower_priority(self, run: WorkerJob) -> list[WorkerJob]:
        """Out of the queue, still outstanding. Few wait: no more than `AHEAD_MAX`."""
        waiting = self.take_queued()
        self._outstanding += len(waiting)
        split = next((n for n, one in enumerate(waiting) if one.attempt.priority < run.attempt.priority), len(waiting))
        for one in waiting[:split]:
            self._queue.put(one)
        return waiting[split:]

    def take_queued(self) -> list[WorkerJob]:
        """Everything no thread has taken yet, oldest first."""
        taken: list[WorkerJob] = []
        for _ in range(self._queue.qsize()):
            try:
                run = self._queue.get_nowait()
            except Empty:
                break
            if run is None:
                self._queue.put(None)
            else:
                taken.append(run)
        self._outstanding -= len(taken)
        return taken

    def abandon_thread(self) -> None:
        """The thread of one run counts no longer; another takes its place when there is work."""
        self.abandoned += 1
        if self.queued:
            self._request_thread()

    def reclaim_thread(self) -> None:
        self.abandoned -= 1

    def close(self) -> None:
        """Threads leave when they are free. What is in the queue was taken back before."""
        self._closed = True
        for timer in (self._backlog_timer, self._shrink_timer):
            if timer is not None:
                timer.cancel()
        self._stop_threads(self.threads - self._exiting)

    # --- threads that grow and shrink -------------------------------------------------------------------------------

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
        """Has what waited when the check was set still not been taken?"""
        self._backlog_timer = None
        ended_then, waiting_then = self._backlog_baseline
        waiting = self.queued
        if not waiting or self._closed:
            return
        if self._finished_count - ended_then < waiting_then:
            self._add_threads(threads_to_add(waiting, self.healthy, self.threads_max))
        if time.monotonic() - self._progress_at >= self._stall_timeout_s and self.healthy >= self.threads_max:
            self._on_stalled(self)
        if self.queued:
            self._schedule_backlog_check()

    def _add_threads(self, count: int) -> None:
        for _ in range(count):
            self.threads += 1
            # A daemon, because a handler that never returns must not keep the process from ending.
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

    # --- the worker threads, and back -------------------------------------------------------------------------------

    def _run_worker(self) -> None:
        runner = self._make_runner()
        take = self._queue.get
        while (run := take()) is not None:
            stop = run.context.stop_reason
            if stop:
                run.end(Returned(stop))
            else:
                run.begin()
                run.end(runner.run(run))
            self._notify_loop(run)
            del run
        runner.close()
        self._notify_loop(None)

    def _notify_loop(self, done: WorkerJob | None) -> None:
        """One wake-up of the loop for a whole burst: who finds the flag set knows that `_drain` has yet to run."""
        self._done.append(done)
        if self._drain_scheduled:
            return
        self._drain_scheduled = True
        try:
            self._loop.call_soon_threadsafe(self._drain)
        except RuntimeError:
            # The loop is closed: the peer is gone, and nobody is left to be told.
            return

    def _drain(self) -> None:
        # Invariant: cleared before the first look, so that whatever is appended after it wakes the loop again.
        self._drain_scheduled = False
        self._progress_at = time.monotonic()
        for _ in range(len(self._done)):
            run = self._done.popleft()
            if run is None:
                self.threads -= 1
                self._exiting -= 1
                continue
            try:
                self._finish_job(run)
            except BaseException:
                # One report that raises must not cost the others theirs.
                self._loop.call_soon(self._drain)
                raise

    def _finish_job(self, run: WorkerJob) -> None:
        self._outstanding -= 1
        self._finished_count += 1
        if run.started_at is not None and not run.reported:
            self.mean_ms.add((run.ended_at - run.started_at) * 1000)
        self._on_finished(run)
