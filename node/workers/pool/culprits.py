"""The peer's side of finding a culprit: which attempts have blocked or ended a worker, and where the others run next.

A *culprit* is known to be at fault. If only a group is known, its members are *suspects*, and each next shares a worker
with half as many attempts. A culprit is a group of one. All other attempts are innocent, and are simply requeued.

Invariant: nothing here needs an answer from the worker.
"""

import re
import sysconfig
from collections.abc import Iterable
from pathlib import PurePath

from quorate.node.invocation.interruption import FAULT_STACK_HEADER, join_stack
from quorate.node.workers.pool.worker import Worker, WorkerJob
from quorate.node.workers.protocol.shared_state import Activity

FRAMES_IN_REASON = 2
LIBRARY_DIRECTORIES = tuple(sysconfig.get_path(name) for name in ("stdlib", "purelib", "platlib"))


def find_jobs(worker: Worker, activities: Iterable[Activity]) -> dict[WorkerJob, Activity]:
    """Return the attempts that the activities belong to, including those that are stopping."""
    jobs = {}
    for activity in activities:
        if (job := worker.jobs.get(activity.slot) or worker.stopping.get(activity.slot)) is not None:
            jobs[job] = activity
    return jobs


def find_crashed(worker: Worker) -> dict[WorkerJob, Activity]:
    """Return the attempts that may have ended a worker: that of the crashing thread, or else those executing."""
    activities = worker.state.activities()
    thread = worker.state.crashed_thread()
    if thread is None:
        return find_jobs(worker, activities)
    on_thread = [activity for activity in activities if activity.thread == thread]
    on_thread.sort(key=lambda activity: activity.since)
    return find_jobs(worker, on_thread[-1:])  # If the thread has several activities, the newest one was executing.


def read_stack(worker: Worker, thread: int | None) -> str:
    """Return the stack of a thread in the latest dump of its worker, or "" if there is none."""
    return "" if thread is None else join_stack(worker.state.dumped_frames(thread), FAULT_STACK_HEADER)


def describe_location(stack: str) -> str:
    """Summarize the innermost frames of a formatted stack as a suffix for the text of an event.

    An example is " in parse (feed.py:12), called from sync (jobs.py:40)". Library frames are shown only if the stack
    has no frame of the application. A stack without frames gives an empty string.
    """
    frames = re.findall(r'^  File "(.*)", line (\d+), in (.*)$', stack, re.MULTILINE)
    application_frames = [(path, line, name) for path, line, name in frames if not path.startswith(LIBRARY_DIRECTORIES)]
    innermost = (application_frames or frames)[-FRAMES_IN_REASON:]
    places = [f"{name} ({PurePath(path).name}:{line})" for path, line, name in reversed(innermost)]
    return f" in {', called from '.join(places)}" if places else ""
