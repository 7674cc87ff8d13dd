"""The peer's side of finding a culprit: which attempts have blocked or ended a worker, and where the others run next.

A *culprit* is known to be at fault. If only a group is known, its members are *suspects*, and each next shares a worker
with half as many attempts. A culprit is a group of one. All other attempts are innocent, and are simply requeued.

Invariants:
- Nothing here needs an answer from the worker.
- Time in which the peer itself was frozen or starved does not count as time in which an attempt blocked.
"""

import re
import sysconfig
from collections.abc import Iterable
from pathlib import PurePath
from typing import TYPE_CHECKING

from quorate.node.invocation.interruption import FAULT_STACK_HEADER, join_stack
from quorate.node.system.host import thread_usage
from quorate.node.workers.protocol.shared_state import Activity, ActivityKind, SharedState

if TYPE_CHECKING:
    from quorate.node.workers.pool.worker import Worker, WorkerJob

COMPUTING_CPU = 0.1
"""A thread that uses this share of a core is computing. It is far below 1 because the host may be busy."""
GIL_MEASUREMENT_S = 0.25
"""How long the threads of a silent worker are watched, at least, to find the one that holds the GIL."""
FRAMES_IN_REASON = 2
LIBRARY_DIRECTORIES = tuple(sysconfig.get_path(name) for name in ("stdlib", "purelib", "platlib"))


class GilHold:
    """Finds the thread that holds the GIL of a silent worker, from what its threads have used since `began_at`."""

    def __init__(self, pid: int, activities: Iterable[Activity], now: float) -> None:
        self.began_at = now
        self.is_examined = False
        """Whether `find_holders` has been called."""
        self._pid = pid
        self._usage = {activity: thread_usage(pid, activity.native_id) for activity in activities}

    def find_holders(self, now: float) -> list[Activity]:
        """Return the activities that may hold the GIL.

        A thread that waits for the GIL wakes every few milliseconds and uses almost no CPU. The holder therefore either
        computes or never wakes. In the second case, it looks like a thread in a long blocking call, which only
        synchronous handlers and steps may make.
        """
        self.is_examined = True
        computing, asleep = [], []
        for activity, before in self._usage.items():
            usage = thread_usage(self._pid, activity.native_id)
            if usage.cpu_s - before.cpu_s >= COMPUTING_CPU * (now - self.began_at):
                computing.append(activity)
            elif usage.waits <= before.waits + 1:  # A dump may wake it once.
                asleep.append(activity)
        return computing or [activity for activity in asleep if activity.kind.must_yield] or asleep


class ActivityWatch:
    """The peer's latest view of what the threads of one worker are doing."""

    def __init__(self, state: SharedState) -> None:
        self.activities: list[Activity] = []
        self.on_loop: Activity | None = None
        """The activity of the asyncio task that the event loop is running."""
        self.loop_blocked_s = 0.0
        """How long the event loop has been running that task."""
        self.loop_stack = ""
        """The latest `LoopStack`."""
        self.is_delaying = False
        """Whether the worker was holding up its attempts at the latest check."""
        self.gil_hold: GilHold | None = None
        self._state = state

    def sample(self, elapsed_s: float) -> None:
        self.activities = self._state.activities()
        on_loop = next((each for each in self.activities if each.kind == ActivityKind.LOOP), None)
        is_blocked = on_loop is not None and on_loop == self.on_loop
        self.loop_blocked_s = self.loop_blocked_s + elapsed_s if is_blocked else 0.0
        self.on_loop = on_loop


def find_jobs(worker: "Worker", activities: Iterable[Activity]) -> "dict[WorkerJob, Activity]":
    """Return the attempts that the activities belong to, including those that are stopping."""
    jobs = {}
    for activity in activities:
        if (job := worker.jobs.get(activity.slot) or worker.stopping.get(activity.slot)) is not None:
            jobs[job] = activity
    return jobs


def find_crashed(worker: "Worker") -> "dict[WorkerJob, Activity]":
    """Return the attempts that may have ended a worker: that of the crashing thread, or else those executing."""
    activities, thread = worker.state.activities(), worker.state.crashed_thread()
    if thread is None:
        return find_jobs(worker, activities)
    on_thread = [activity for activity in activities if activity.thread == thread]
    return find_jobs(worker, sorted(on_thread, key=lambda activity: activity.since)[-1:])


def read_stack(worker: "Worker", thread: int | None) -> str:
    """Return the stack of a thread in the latest dump of its worker, or "" if there is none."""
    return "" if thread is None else join_stack(worker.state.dumped_frames(thread), FAULT_STACK_HEADER)


def describe_location(stack: str) -> str:
    """Summarize the application's innermost frames in a formatted stack, for the short text of an event."""
    frames = re.findall(r'^  File "(.*)", line (\d+), in (.*)$', stack, re.MULTILINE)
    own_frames = [frame for frame in frames if not frame[0].startswith(LIBRARY_DIRECTORIES)]
    frames = (own_frames or frames)[-FRAMES_IN_REASON:]
    places = [f"{function} ({PurePath(path).name}:{line})" for path, line, function in reversed(frames)]
    return f" in {', called from '.join(places)}" if places else ""
