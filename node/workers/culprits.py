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
from dataclasses import dataclass
from pathlib import PurePath
from typing import TYPE_CHECKING

from quorate.node.system.host import ThreadUsage, process_cpu_s, thread_usage
from quorate.node.workers.interruption import FAULT_STACK_HEADER, join_stack
from quorate.node.workers.ipc import Activity, ActivityKind, SharedState

if TYPE_CHECKING:
    from quorate.node.workers.worker import Worker, WorkerJob

WATCH_AFTER_S = 0.25
"""The CPU time of a thread is measured once it has been in the same activity for this long."""
COMPUTING_CPU = 0.1
"""Threads that together use this share of a core are computing. It is far below 1 because the host may be busy."""
SUSPICION_S = 60.0
"""How long the attempts of a culprit's handler are kept out of the ordinary shared workers."""
FRAMES_IN_REASON = 2
LIBRARY_DIRECTORIES = tuple(sysconfig.get_path(name) for name in ("stdlib", "purelib", "platlib"))


@dataclass(frozen=True, slots=True)
class Reading:
    """What a thread and its whole process had used when an activity had a certain age."""

    age_s: float
    thread: ThreadUsage
    process_cpu_s: float


@dataclass(slots=True)
class WatchedActivity:
    activity: Activity
    age_s: float = 0.0
    usage: ThreadUsage | None = None
    """What the thread had used at the age `usage_age_s`."""
    usage_age_s: float = 0.0
    latest_reading: Reading | None = None
    """What `find_blocked` saw when it last examined the activity."""


class ActivityWatch:
    """Measures how long each thread of one worker has been in its current activity."""

    def __init__(self, state: SharedState) -> None:
        self.stacks: dict[int, str] = {}
        """The latest `ThreadStacks`."""
        self.loop_blocked_s = 0.0
        """How long the event loop has been running its current asyncio task."""
        self.is_delaying = False
        """Whether the worker was holding up its attempts at the latest check."""
        self.gil_held_at: float | None = None
        """When the peer noticed that a thread holds the GIL."""
        self.threads_checked_at = 0.0
        self._state = state
        self._pid = 0
        self._watched: dict[Activity, WatchedActivity] = {}

    def sample(self, pid: int, elapsed_s: float) -> None:
        earlier, self._watched, self._pid = self._watched, {}, pid
        for activity in self._state.activities():
            if (watched := earlier.get(activity)) is None:
                watched = WatchedActivity(activity)
            else:
                watched.age_s += elapsed_s
            if watched.usage is None and watched.age_s >= WATCH_AFTER_S and activity.kind != ActivityKind.CALL:
                self._measure(watched)
            self._watched[activity] = watched
        self.loop_blocked_s = max([each.age_s for each in self.find(ActivityKind.LOOP)], default=0.0)

    def restart_measurements(self) -> None:
        """Measure every thread from now on, because one of them has begun to hold the GIL."""
        for watched in self._watched.values():
            self._measure(watched)

    def _measure(self, watched: WatchedActivity) -> None:
        watched.usage, watched.usage_age_s = thread_usage(self._pid, watched.activity.native_id), watched.age_s

    def find(self, kind: ActivityKind | None = None, min_age_s: float = 0.0) -> list[WatchedActivity]:
        watched = self._watched.values()
        return [each for each in watched if kind in (None, each.activity.kind) and each.age_s >= min_age_s]

    def cpu_share(self, watched: WatchedActivity) -> float:
        """Return the share of a core that a thread has used since its measurement began."""
        if watched.usage is None or watched.age_s <= watched.usage_age_s:
            return 0.0
        used_s = thread_usage(self._pid, watched.activity.native_id).cpu_s - watched.usage.cpu_s
        return used_s / (watched.age_s - watched.usage_age_s)

    def find_computing(self, kind: ActivityKind, min_age_s: float) -> list[Activity]:
        """Return the activities that have been computing, if one of their kind has lasted for `min_age_s`."""
        if not self.find(kind, min_age_s):
            return []
        shares = {each.activity: self.cpu_share(each) for each in self.find(kind, min_age_s / 2)}
        if sum(shares.values()) < COMPUTING_CPU:
            return []
        # Threads that compete for the GIL get similar shares, and one that sleeps or polls gets far less.
        return [activity for activity, share in shares.items() if share >= max(shares.values()) / 10]

    def find_blocked(self, kind: ActivityKind, min_age_s: float) -> list[Activity]:
        """Return the activities that have lasted for `min_age_s`, and have been blocked since the previous call.

        A thread that waits for the GIL wakes every few milliseconds, like one that polls. A thread that has run
        therefore counts as blocked only if its process was not computing, because it cannot have lacked the GIL then.
        """
        blocked = []
        for watched in self.find(kind, min_age_s):
            before = watched.latest_reading
            now = Reading(watched.age_s, thread_usage(self._pid, watched.activity.native_id), process_cpu_s(self._pid))
            watched.latest_reading = now
            if before is None:
                continue
            was_idle = now.process_cpu_s - before.process_cpu_s < COMPUTING_CPU * (now.age_s - before.age_s)
            if was_idle or now.thread == before.thread:
                blocked.append(watched.activity)
        return blocked

    def find_gil_holders(self) -> list[Activity]:
        """Return the activities that may hold the GIL.

        A thread that waits for the GIL wakes every few milliseconds and uses almost no CPU. The holder therefore either
        computes or never wakes. In the second case, it looks like a thread in a long blocking call, which only
        synchronous handlers and steps may make.
        """
        watched = self.find()
        if computing := [each.activity for each in watched if self.cpu_share(each) >= COMPUTING_CPU]:
            return computing
        asleep = [each.activity for each in watched if not self._has_woken(each)]
        return [activity for activity in asleep if activity.kind.must_yield] or asleep

    def _has_woken(self, watched: WatchedActivity) -> bool:
        usage = thread_usage(self._pid, watched.activity.native_id)
        return watched.usage is not None and usage.waits > watched.usage.waits + 1  # A dump may wake it once.


class SuspectedHandlers:
    """The handlers of recent culprits. Attempts of one handler tend to have the same fault."""

    def __init__(self) -> None:
        self._until: dict[str, float] = {}

    def __contains__(self, handler: str) -> bool:
        return handler in self._until

    def __bool__(self) -> bool:
        return bool(self._until)

    def add(self, handler: str, now: float) -> None:
        self._until[handler] = now + SUSPICION_S

    def expire(self, now: float) -> None:
        self._until = {handler: until for handler, until in self._until.items() if until > now}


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
