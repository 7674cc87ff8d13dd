"""The threads on which the functions of workflows run between two waits.

Such a turn is normally short, and the GIL makes it fastest to take the turns on one thread. A turn may also compute for
long, or block for months in a synchronous function. One more thread therefore stands by while turns are queued.

Invariant: a queued turn waits a limited time for each turn ahead of it, and not at all for one that blocks. The limit
is `PATIENCE_S` times the square of the number of running turns. Hundreds of long replays would otherwise get a thread
each, and the worker's heartbeat would wait behind all of them for the GIL. A turn that has used no CPU time for
`PATIENCE_S` is in a blocking call of the application, and no longer counts as running.
"""

import threading
import time
from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from quorate.node.handlers.threads import start_worker_thread

PATIENCE_S = 0.02
IDLE_TIMEOUT_S = 10.0
MAX_IDLE_THREADS = 16

TurnFunction = Callable[[], None]


class _StartedTurn(NamedTuple):
    thread: int
    started_at: float


class BodyThreads:
    """Runs turns in order. A *turn* is one run of a workflow's function, until it next waits.

    Each thread is either running a turn or idle. While turns are queued, one idle thread is the *standby*: it watches
    the latest turn, and starts the next one if that blocks or lasts too long. It waits on `_standby`, and the other
    idle threads wait on `_idle`. Both conditions use `_lock`, which the callers of `_stand_by`, `_watch_running`,
    `_begin_turn` and `_end_turn` must hold.
    """

    def __init__(self, *, has_greenlets: bool = False) -> None:
        self._has_thread_clocks = hasattr(time, "pthread_getcpuclockid") and not has_greenlets
        """Whether each turn's CPU time can be measured separately. Greenlets share the clock of one thread."""
        self._lock = threading.Lock()
        self._idle = threading.Condition(self._lock)
        self._standby = threading.Condition(self._lock)
        self._queue: deque[TurnFunction] = deque()
        """At most one turn for each workflow in memory."""
        self._idle_count = 0
        """The number of threads without a turn, including the standby and those that are still starting."""
        self._has_standby = False
        """Whether an idle thread is watching the latest turn, to take the next one if that lasts too long."""
        self._running: set[int] = set()
        """The threads whose turns have neither ended nor blocked."""
        self._latest_turn: _StartedTurn | None = None
        """The turn that started last, until it ends or blocks."""
        self._max_idle = MAX_IDLE_THREADS

    @property
    def has_queued(self) -> bool:
        return bool(self._queue)

    def put(self, turn: TurnFunction) -> None:
        """Queue a turn, and make sure that a thread will take it."""
        with self._lock:
            self._queue.append(turn)
            if self._latest_turn is None:
                # The new turn need not wait for an earlier turn. The standby thread may still be waiting for one,
                # because `_take_next` does not wake it when a turn ends.
                self._standby.notify()
        self.ensure_standby()

    def hand_over(self) -> None:
        """Let the next turn start, because the calling thread is about to block. Any thread may call this method."""
        with self._lock:
            if self._end_turn():
                self._standby.notify()

    def limit_idle(self, count: int) -> None:
        """Set how many threads may wait for turns. With 0, each thread exits as soon as no turn is queued."""
        with self._lock:
            self._max_idle = count
            self._idle.notify_all()

    def ensure_standby(self) -> bool:
        """Wake or start a thread for the queued turns, unless one is standing by.

        Return False if the operating system refuses to start the thread.
        """
        with self._lock:
            if self._has_standby or not self._queue:
                return True
            if self._idle_count:
                self._idle.notify()
                return True
            self._idle_count += 1  # The new thread counts at once, so that no other caller starts a second one.
        if start_worker_thread(self._serve, "quorate-workflow") is not None:
            return True
        with self._lock:
            self._idle_count -= 1
        return False

    def _serve(self) -> None:
        """Run turns on the calling thread, with another thread standing by, until this one is no longer needed."""
        turn = self._await_turn()
        while turn is not None:
            self.ensure_standby()
            try:
                turn()
            except BaseException:
                # The exception ends this thread, so its turn must no longer count as running. The standby reads the
                # CPU clocks of running turns, and reading the clock of an ended thread can crash the process.
                self.hand_over()
                raise
            del turn  # It would keep the workflow in memory while this thread waits.
            turn = self._take_next() or self._await_turn()

    def _take_next(self) -> TurnFunction | None:
        """Take the next turn if no other thread has taken over. Otherwise count the calling thread as idle.

        The calling thread has just finished a turn. Another thread has taken over if it started a later turn meanwhile,
        and that turn has neither ended nor blocked.
        """
        with self._lock:
            self._end_turn()
            if self._queue and self._latest_turn is None:
                return self._begin_turn()
            self._idle_count += 1
            return None

    def _await_turn(self) -> TurnFunction | None:
        """Wait as an idle thread until there is a turn for it. Return None if the thread should exit.

        If turns are queued, one idle thread becomes the *standby*, which waits in `_stand_by` until the next turn may
        start. Any other thread exits if too many are idle, or if it is still not needed after `IDLE_TIMEOUT_S`.
        `_idle_count` already includes the calling thread, and this method subtracts it.
        """
        with self._lock:
            try:
                while True:
                    if self._queue and not self._has_standby and self._stand_by():
                        return self._begin_turn()
                    if self._idle_count > self._max_idle:
                        return None
                    is_woken = self._idle.wait(IDLE_TIMEOUT_S)
                    is_needed = bool(self._queue) and not self._has_standby
                    if not is_woken and not is_needed:
                        return None
            finally:
                self._idle_count -= 1

    def _stand_by(self) -> bool:
        """Wait until the next queued turn may start. Return False if other threads have emptied the queue instead.

        The next turn may start when the latest turn has ended or blocked, which clears `_latest_turn`, or is overdue.
        A turn's time grows quadratically with the running turns, so that hundreds of replays do not get a thread each.
        """
        self._has_standby = True
        while self._queue and self._latest_turn:
            overdue_at = self._latest_turn.started_at + PATIENCE_S * len(self._running) ** 2
            left_s = overdue_at - time.monotonic()
            if left_s <= 0:
                break
            self._watch_running(self._latest_turn, min(left_s, PATIENCE_S))
        self._has_standby = False
        return bool(self._queue)

    def _watch_running(self, latest: _StartedTurn, timeout_s: float) -> None:
        """Wait for up to `timeout_s`, and detect the turns that have blocked without announcing it.

        A turn whose thread has used no CPU time during the wait is in a blocking call, such as `time.sleep`, and is
        removed from `_running`. If that is the latest turn, the next one may start. The measurement is discarded if the
        wait was shorter than `PATIENCE_S`, or if `latest` is no longer the latest turn.
        """
        cpu_before_s = self._read_cpu_times()
        full_wait_ends_at = time.monotonic() + PATIENCE_S
        self._standby.wait(timeout_s)
        if self._latest_turn != latest or time.monotonic() < full_wait_ends_at:
            return
        cpu_after_s = self._read_cpu_times()
        blocked_threads = {thread for thread, cpu_s in cpu_after_s.items() if cpu_s == cpu_before_s.get(thread)}
        self._running -= blocked_threads
        if latest.thread not in self._running:
            self._latest_turn = None

    def _read_cpu_times(self) -> dict[int, float]:
        """Return a CPU clock reading for each thread that runs a turn. Two equal readings mean that it has blocked."""
        if not self._has_thread_clocks:
            # All threads get the reading of the whole process. It counts coarse ticks, so that a little CPU time in an
            # unrelated thread does not look like the progress of a turn.
            tick_s = PATIENCE_S / 2
            return dict.fromkeys(self._running, time.process_time() // tick_s)
        return {thread: time.clock_gettime(time.pthread_getcpuclockid(thread)) for thread in self._running}

    def _begin_turn(self) -> TurnFunction:
        self._running.add(threading.get_ident())
        self._latest_turn = _StartedTurn(threading.get_ident(), time.monotonic())
        return self._queue.popleft()

    def _end_turn(self) -> bool:
        """Stop counting the calling thread's turn as running. Return whether it was the latest turn."""
        self._running.discard(threading.get_ident())
        if self._latest_turn is None or self._latest_turn.thread != threading.get_ident():
            return False
        self._latest_turn = None
        return True
