"""The threads of one worker, which run synchronous handlers and steps in order of priority.

Invariants:
- At most `limit` ordinary jobs run at once. The peer has assigned threads to them.
- At most `extra_limit` extra jobs, which are the steps of async workflows, run at once. Both kinds together stay
  within the larger of the two limits. If both kinds wait, the one with fewer running jobs goes first.
- A thread that takes a job wakes one more thread if jobs remain. Slow jobs therefore spread over the threads, while a
  burst of short jobs stays on the few threads that get the GIL.
"""

import threading
from collections.abc import Callable

from quorate.node.handlers.threads import start_worker_thread
from quorate.scheduling.policy.priority import LocalQueue

IDLE_TIMEOUT_S = 10.0
"""Threads beyond the minimum exit after being idle for this long."""

Job = Callable[[], None]


class ThreadPool:
    def __init__(self, min_threads: int, *, start_threads: bool = True) -> None:
        """Create a pool without threads. It starts them on demand, and keeps up to `min_threads` when they are idle.

        Without `start_threads`, it never starts one, and only the callers of `serve` run jobs.
        """
        self._min_threads = min_threads
        self._start_threads = start_threads
        self._lock = threading.Lock()
        self._queue: LocalQueue[Job] = LocalQueue()
        """The waiting ordinary jobs. The peer limits their number."""
        self._extra_queue: LocalQueue[Job] = LocalQueue()
        """The waiting *extra* jobs, which are the synchronous steps of async workflows and have a separate limit."""
        self._idle: list[threading.Lock] = []
        """One held lock for each idle thread. The last thread is woken first, because its connections are warm."""
        self._is_wakeup_pending = False
        """Whether a thread has been woken or started, and has yet to look at the queues."""
        self._threads = 0
        self._running = {self._queue: 0, self._extra_queue: 0}
        """The number of running jobs from each queue."""
        self._limit = 1
        """How many ordinary jobs may run at once. The peer sets this and `_extra_limit` through `set_limit`."""
        self._extra_limit = 1
        self._last_served = self._extra_queue
        """The queue of the job that started last, so that the two queues can alternate."""
        self._closed = False

    @property
    def has_queued(self) -> bool:
        return bool(self._queue)

    def put(self, job: Job, priority: int, *, is_extra: bool = False) -> None:
        with self._lock:
            (self._extra_queue if is_extra else self._queue).push(job, priority)
            self._wake_one()

    def set_limit(self, limit: int, extra_limit: int = 1) -> None:
        with self._lock:
            self._limit = limit
            self._extra_limit = extra_limit
            self._wake_one()

    def ensure_thread(self) -> bool:
        """Try again to wake or start a thread for a waiting job. Return False if the job is still without one.

        The worker's monitor polls this method, because the operating system may have refused a thread earlier. The
        result is True if a thread is on its way (`_is_wakeup_pending`), if no job may start now, or if this pool never
        starts threads, as in an isolated worker.
        """
        with self._lock:
            self._wake_one()
            needs_thread = self._start_threads and self._select_queue() is not None
            return self._is_wakeup_pending or not needs_thread

    def close(self) -> None:
        """Discard the waiting jobs, and let each thread exit after its current job."""
        with self._lock:
            self._closed = True
            self._queue.clear()
            self._extra_queue.clear()
            while self._idle:
                self._idle.pop().release()

    def serve(self) -> None:
        """Run jobs on the calling thread until the pool is closed or no longer needs the thread."""
        # `_wait` and `_run_next` release the pool's lock while they wait or run a job.
        wake = threading.Lock()
        wake.acquire()
        with self._lock:
            self._threads += 1
            self._is_wakeup_pending = False
            while not self._closed:
                if (queue := self._select_queue()) is not None:
                    self._run_next(queue)
                elif not self._wait(wake):
                    break
            self._threads -= 1

    def _select_queue(self) -> LocalQueue[Job] | None:
        """Return the queue whose first job may start now, if any.

        Ordinary jobs and *extra* jobs, which are the steps of async workflows, each have a limit. Together they stay
        within the larger limit. If both kinds may start, the kind with fewer running jobs goes first.
        """
        ordinary = self._running[self._queue]
        extra = self._running[self._extra_queue]
        if ordinary + extra >= max(self._limit, self._extra_limit):
            return None
        may_start_ordinary = bool(self._queue) and ordinary < self._limit
        may_start_extra = bool(self._extra_queue) and extra < self._extra_limit
        if not may_start_extra:
            return self._queue if may_start_ordinary else None
        if not may_start_ordinary:
            return self._extra_queue
        if ordinary == extra:  # The two kinds alternate.
            return self._queue if self._last_served is self._extra_queue else self._extra_queue
        return self._queue if ordinary < extra else self._extra_queue

    def _run_next(self, queue: LocalQueue[Job]) -> None:
        """Run the first job of a queue. The caller holds the lock, which is released while the job runs."""
        job = queue.pop()
        self._last_served = queue
        self._running[queue] += 1
        self._wake_one()
        self._lock.release()
        try:
            job()
        finally:
            self._lock.acquire()
            self._running[queue] -= 1

    def _wait(self, wake: threading.Lock) -> bool:
        """Release the pool's lock and wait to be woken. Return False if the thread should exit instead.

        `wake` is the calling thread's own lock, which serves as a signal: it is normally held, and `_wake_one` or
        `close` releases it to wake the thread. The pool's lock is held again when this method returns.
        """
        timeout_s = IDLE_TIMEOUT_S if self._threads > self._min_threads else -1  # -1 means no timeout.
        self._idle.append(wake)
        self._lock.release()
        try:
            woken = wake.acquire(timeout=timeout_s)
        finally:
            self._lock.acquire()
        if woken or wake.acquire(blocking=False):  # A wake-up may follow the timeout while `_lock` is still free.
            self._is_wakeup_pending = False
            return True
        self._idle.remove(wake)
        return self._threads <= self._min_threads  # The thread has idled, and stays only to keep the minimum.

    def _wake_one(self) -> None:
        """Wake or start a thread if a job may start, unless another thread is already on its way."""
        if self._is_wakeup_pending or self._closed or self._select_queue() is None:
            return
        if self._idle:
            self._is_wakeup_pending = True
            self._idle.pop().release()  # Each idle thread waits on a lock of its own.
        elif self._start_threads:
            # If the OS refuses the thread, the job waits until `ensure_thread` tries again or the peer takes it back.
            self._is_wakeup_pending = start_worker_thread(self.serve, f"quorate-worker-{self._threads + 1}") is not None
