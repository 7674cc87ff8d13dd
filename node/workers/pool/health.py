"""What the peer observes of one worker: its heartbeats, its use of the CPU and the activities of its threads.

Invariants:
- Nothing here needs an answer from the worker.
- Time in which the peer itself was frozen or starved does not count as time in which the worker was stalled.
"""

import time
from collections.abc import Iterable

from quorate.node.system.host import process_cpu_s, thread_usage
from quorate.node.workers.protocol.shared_state import Activity, ActivityKind, SharedState

STALL_S = 1.0
"""A worker without a heartbeat for this long receives no attempts until it responds again."""
DELAYED_AFTER_S = 0.35
"""A worker without a heartbeat for this long, which is more than their interval, is delaying its attempts."""
SATURATED_CPU = 0.5
"""A worker that uses this share of a core is limited by the GIL. It is below 1 because the host may be busy too."""
CPU_SAMPLE_S = 0.04
"""The shortest period over which the use of the CPU is measured."""
BUSY_START_CPU = 0.02
"""A starting worker that uses this share of a core is making progress."""
BUSY_START_WEIGHT = 0.1
"""While a starting worker computes, only this share of the time counts as waiting."""
COMPUTING_CPU = 0.1
"""A thread that uses this share of a core is computing. It is far below 1 because the host may be busy."""


class StartProgress:
    """How far a worker has come until it is ready."""

    def __init__(self) -> None:
        self.began_at = time.monotonic()
        self.step = "starting its process"
        """What the worker is doing. It continues the sentence "the worker is"."""
        self.waited_s = 0.0
        """How long the worker has been starting.

        Time in which the worker uses the CPU is scaled down by `BUSY_START_WEIGHT`, because a busy worker rarely hangs.
        """
        self.is_logged_as_slow = False

    def add_wait(self, elapsed_s: float, *, is_computing: bool) -> None:
        self.waited_s += elapsed_s * (BUSY_START_WEIGHT if is_computing else 1.0)


class HeartbeatWatch:
    """How long each of a worker's two heartbeats has been silent.

    The worker's monitor thread writes the *thread heartbeat* itself, so it stops only if no thread can run, as when a
    handler holds the GIL. While the worker has async attempts, the *main heartbeat* passes through the event loop, so
    it also stops if the loop is blocked.
    """

    def __init__(self, state: SharedState) -> None:
        self.silent_s = 0.0
        """How long the main heartbeat has been silent, because the GIL is held or the event loop is blocked."""
        self.threads_silent_s = 0.0
        """Like `silent_s`, but a blocked event loop does not count. It is at most `silent_s` after each sample."""
        self._state = state
        self._heartbeats = 0.0
        """The worker's count of main heartbeats at the previous sample."""
        self._thread_beat_at = 0.0
        """The time of the worker's latest thread heartbeat, as of the previous sample."""

    def sample(self, elapsed_s: float) -> None:
        """Read the heartbeats. `elapsed_s` is how long the peer has been running since the previous call."""
        heartbeats = self._state.heartbeats
        thread_beat_at = self._state.thread_beat_at
        has_main_beat = heartbeats != self._heartbeats
        has_thread_beat = thread_beat_at != self._thread_beat_at
        self._heartbeats = heartbeats
        self._thread_beat_at = thread_beat_at
        # The end of a hold of the GIL counts as a main heartbeat. If a handler holds the GIL repeatedly, the event loop
        # may get no turn in between, and would otherwise look blocked.
        has_released_gil = has_thread_beat and self.threads_silent_s >= DELAYED_AFTER_S
        self.silent_s = 0.0 if has_main_beat or has_released_gil else self.silent_s + elapsed_s
        # A main heartbeat also proves that a thread could run, so the threads have been silent for at most `silent_s`.
        self.threads_silent_s = 0.0 if has_thread_beat else min(self.silent_s, self.threads_silent_s + elapsed_s)

    def on_response(self) -> None:
        """Count a message from the worker as its main heartbeat."""
        self.silent_s = 0.0


class CpuWatch:
    """How much of a core a worker process uses."""

    def __init__(self) -> None:
        self.is_saturated = False
        """Whether the worker used at least `SATURATED_CPU` of a core in the latest measurement."""
        self.measured_from = 0.0
        """The monotonic time at which that measurement began."""
        self._measured_until = 0.0
        self._cpu_s = 0.0
        """The total CPU time of the process at `_measured_until`, when that measurement ended."""

    def sample(self, pid: int, now: float) -> None:
        """Update `is_saturated`, unless too little time has passed since the previous measurement."""
        period_s = now - self._measured_until
        if period_s >= CPU_SAMPLE_S:
            self.is_saturated = self._read_used_s(pid) / period_s >= SATURATED_CPU
            self.measured_from = self._measured_until
            self._measured_until = now

    def sample_start(self, pid: int, elapsed_s: float) -> bool:
        """Take a sample, and return whether a starting worker has computed in the `elapsed_s` since the last one."""
        used_s = self._read_used_s(pid) if pid else 0.0  # A worker reports its ID with its first step.
        return used_s >= BUSY_START_CPU * elapsed_s

    def _read_used_s(self, pid: int) -> float:
        """Return the CPU time that the process has used since the previous call."""
        before_s = self._cpu_s
        self._cpu_s = process_cpu_s(pid)
        return self._cpu_s - before_s


class GilHold:
    """Finds the thread that holds the GIL of a silent worker, from what its threads have used since `began_at`."""

    def __init__(self, pid: int, activities: Iterable[Activity], now: float) -> None:
        self.began_at = now
        self.is_examined = False
        """Whether `find_holders` has been called."""
        self._pid = pid
        self._usage = {activity: thread_usage(pid, activity.native_id) for activity in activities}
        """The CPU time and number of waits of each activity's thread at `began_at`."""

    def find_holders(self, now: float) -> list[Activity]:
        """Return the activities that may hold the GIL, and set `is_examined`, for which the pool's timeouts wait.

        A thread that waits for the GIL wakes every few milliseconds and uses almost no CPU. The holder therefore either
        computes or never wakes. The result is the threads that have computed, or else all sleeping threads.

        A sleeping holder looks like any blocked thread. Even a correct asyncio task can be blocked, for example while
        `asyncio.to_thread` waits for a thread to start. Blaming only that task would let the real holder freeze the
        worker beyond its timeout.
        """
        self.is_examined = True
        computing = []
        asleep = []
        for activity, before in self._usage.items():
            usage = thread_usage(self._pid, activity.native_id)
            if usage.cpu_s - before.cpu_s >= COMPUTING_CPU * (now - self.began_at):
                computing.append(activity)
            elif usage.waits <= before.waits + 1:  # The peer's signal to dump the stacks may wake the thread once.
                asleep.append(activity)
        return computing or asleep


class ActivityWatch:
    """The peer's latest view of what the threads of one worker are doing."""

    def __init__(self, state: SharedState) -> None:
        self.activities: list[Activity] = []
        self.on_loop: Activity | None = None
        """The activity of the asyncio task that the event loop is running."""
        self.loop_blocked_s = 0.0
        """How long the event loop has been running that task."""
        self.loop_stack = ""
        """The stack of the asyncio task that blocks the event loop, from the worker's latest `LoopStack` message."""
        self.is_delaying = False
        """Whether the worker was holding up its attempts at the latest check."""
        self.gil_hold: GilHold | None = None
        """While a thread holds the GIL and stalls the worker, the measurement of CPU use that finds that thread."""
        self._state = state

    def sample(self, elapsed_s: float) -> None:
        """Read the activities. The event loop is blocked if it is in the same one as at the previous call."""
        self.activities = self._state.activities()
        on_loop = next((each for each in self.activities if each.kind == ActivityKind.LOOP), None)
        is_blocked = on_loop is not None and on_loop == self.on_loop
        self.loop_blocked_s = self.loop_blocked_s + elapsed_s if is_blocked else 0.0
        self.on_loop = on_loop
