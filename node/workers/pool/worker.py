"""The peer's handle on one worker and on the attempts that it holds.

Invariants:
- All methods run on the event-loop thread and never block.
- The supervisor learns of a worker's exit exactly once, after its last message.
"""

import contextlib
import math
import os
import signal
import time
from abc import ABC, abstractmethod
from dataclasses import dataclass, field
from typing import Protocol

from quorate.consensus.protocol.telemetry import Progress
from quorate.node.invocation.interruption import find_silence_limit_s
from quorate.node.workers.pool.health import DELAYED_AFTER_S, STALL_S, ActivityWatch, CpuWatch, HeartbeatWatch
from quorate.node.workers.protocol.messages import (
    FromWorker,
    RunAttempt,
    SetThreadLimit,
    StopWorker,
    ToWorker,
)
from quorate.node.workers.protocol.shared_state import SLOTS, SharedState
from quorate.scheduling.model.task import Attempt, Failed, Returned, TaskId

IDLE_TIMEOUT_S = 30.0
"""Workers beyond the first of each kind are stopped after being idle for this long."""
BUSY_START_WEIGHT = 0.1
"""While a starting worker computes, only this share of the time counts as waiting."""


@dataclass(eq=False, repr=False, slots=True)
class WorkerJob:
    """An attempt, from the time the pool receives it until its outcome is reported."""

    attempt: Attempt
    is_async: bool
    isolated: bool
    """Whether the attempt must have a worker process to itself."""
    may_need_core: bool
    """Whether the attempt is known or presumed to be CPU-bound."""
    is_workflow: bool = False
    is_isolated_suspect: bool = False
    """Whether the attempt is isolated although its handler does not ask for that."""
    queued_at: float = field(default_factory=time.monotonic)
    progress_at: float = field(default_factory=time.monotonic)
    """When the attempt was queued or its latest journal write was answered. It is infinite during a write."""
    step_timeout_ms: int = 0
    """`AppendJournal.step_timeout_ms` of the latest write."""
    worker: "Worker | None" = None
    slot: int = 0
    cancelled: str = ""
    lost: bool = False
    progress: Progress | None = None
    stopped_at: float = math.inf
    """The time on the pool's `RunningClock` at which the attempt was asked to stop."""
    stuck_at: float = math.inf
    """The time after which the handler is no longer expected to stop."""
    timeout_outcome: Failed | Returned | None = None
    """What was reported at the attempt's timeout, while its handler was still running."""
    stack: str = ""
    """Where the handler was when it was asked to stop."""
    executed_at: float = -math.inf
    """When a thread was last seen in the attempt's synchronous handler or step."""
    delayed_s: float = 0.0
    """How long its neighbours have held up the attempt."""
    was_cut_short: bool = False
    """Whether the attempt was stopped at its timeout after a delay by its neighbours, so that it must run again."""
    fault: str = ""
    """What the attempt has done to its worker, if it is a culprit. It continues the sentence "this attempt"."""
    fault_stack: str = ""
    next_group_size: int = 0
    """The `Attempt.group_size` with which the task is requeued if the attempt is lost."""

    def is_due(self, now: float, extension_s: float) -> bool:
        """Return whether the attempt has run for its timeout and `extension_s`. A workflow's writes restart it."""
        if not self.attempt.timeout_ms:
            return False
        if not self.is_workflow:
            return now - self.started_at >= self.attempt.timeout_ms / 1000 + extension_s
        silent_s = now - max(self.started_at, self.progress_at)
        return silent_s >= find_silence_limit_s(self.attempt, self.step_timeout_ms) + extension_s

    def has_waited(self, limit_s: float, now: float) -> bool:
        """Return whether the attempt was queued `limit_s` ago. Without a quorum, no cluster could take it back."""
        return now - self.queued_at >= limit_s and self.attempt.fence != 0

    @property
    def key(self) -> tuple[TaskId, int]:
        return self.attempt.task, self.attempt.fence

    @property
    def needs_thread(self) -> bool:
        """Whether the attempt counts toward `workers.max`."""
        return self.isolated or not self.is_async

    @property
    def started_at(self) -> float:
        """The monotonic time at which the handler started, or 0 if it has not started."""
        return 0.0 if self.worker is None else self.worker.state.started_at(self.slot)

    @property
    def stop_reason(self) -> str:
        return self.cancelled or ("lost" if self.lost and self.attempt.on_partition == "stop" else "")


class WorkerListener(Protocol):
    """Receives the events of workers. `WorkerSupervisor` implements it."""

    def on_messages(self, worker: "Worker", messages: list[FromWorker]) -> None: ...

    def on_exit(self, worker: "Worker", description: str) -> None: ...

    def on_installation_verified(self) -> None: ...

    def on_installation_faulty(self, worker: "Worker", problem: str) -> None: ...


class Worker(ABC):
    """A worker is starting until it is `ready`, and serves attempts until it is `retired`."""

    is_process: bool
    for_suspects = False
    """Whether the worker is a shared one that runs only suspects."""
    evacuation_reason = ""
    has_victims = False
    """Whether its evacuation has left innocent attempts behind. It is then killed instead of stopped."""
    has_exited = False
    has_lost_server = False
    """Whether the worker has ended with the fork server, so that none of its attempts is at fault."""
    dumped_at = 0.0

    def __init__(self, state: SharedState, *, isolated: bool) -> None:
        self.state = state
        self.isolated = isolated
        self.heartbeat = HeartbeatWatch(state)
        self.cpu = CpuWatch()
        self.watch = ActivityWatch(state)
        self.pid = 0
        self.ready = False
        self.start_step = "starting its process"
        self.is_slow = False
        """Whether a warning about the slow start has been logged."""
        self.start_waited_s = 0.0
        """How long the worker has been starting. Computing counts less than waiting, because it is rarely a hang."""
        self.retired = False
        """Whether the worker receives no more attempts, and stops when it has finished the ones that it holds."""
        self.kill_reason = ""
        self.created_at = self.active_at = time.monotonic()
        """`active_at` is the last time at which the worker became ready or held an attempt."""
        self.stop_deadline: float | None = None
        self.jobs: dict[int, WorkerJob] = {}
        """The queued and running attempts, by slot."""
        self.stopping: dict[int, WorkerJob] = {}
        """The attempts that were reported as stopping and whose handlers are still running, by slot."""
        self.is_draining = False
        """Whether the worker is retired because a handler was interrupted or is stuck."""
        self.namespace: str | None = ""
        """The namespace of all attempts so far. It is "" before the first attempt, and None if there were several."""
        self.is_reserved = False
        """Whether the worker has run an async handler, and should therefore stay with its one namespace."""
        self.assigned_count = 0
        self.thread_jobs = 0
        """The number of `jobs` that need a thread."""
        self.thread_limit = 0
        """This worker's share of `workers.max`. It never exceeds `thread_jobs`."""
        self.async_workflows = 0
        """The number of `jobs` that are async workflows."""
        self.step_limit = 1
        """This worker's share of `workers.max` for the synchronous steps of those workflows."""
        self.core_jobs = 0
        """The number of `jobs` that may need a core."""
        self._free_slots: list[int] = []
        self._used_slots = 0
        """The number of slots that the worker has not reported on. With the free ones, they form a range from 0."""
        self._outbox: list[ToWorker] = []
        self._sent_limit = self._sent_step_limit = 1

    @property
    def serving(self) -> bool:
        return self.ready and not self.retired and not self.is_stalled

    @property
    def is_stalled(self) -> bool:
        return self.is_process and max(self.heartbeat.silent_s, self.watch.loop_blocked_s) >= STALL_S

    @property
    def is_gil_held(self) -> bool:
        """Whether no thread of the worker has been able to run for a while."""
        return self.heartbeat.threads_silent_s >= STALL_S

    @property
    def is_gil_hold_unexamined(self) -> bool:
        """Whether one of several attempts seems to hold the GIL, and the peer has yet to find out which."""
        hold = self.watch.gil_hold
        return (
            self.heartbeat.threads_silent_s >= DELAYED_AFTER_S
            and self.has_neighbours
            and not (hold and hold.is_examined)
        )

    @property
    def half_size(self) -> int:
        """The group size for an attempt of this worker if any of its attempts may be at fault."""
        return max(1, len(self.jobs) // 2)

    @property
    def has_neighbours(self) -> bool:
        return len(self.running_jobs) + len(self.stopping) > 1

    @property
    def has_room(self) -> bool:
        return self._used_slots < SLOTS

    @property
    def running_jobs(self) -> list[WorkerJob]:
        return [job for job in self.jobs.values() if job.started_at]

    def has_idled(self, now: float) -> bool:
        """Return whether the worker has held no attempt for `IDLE_TIMEOUT_S`."""
        return not self.jobs and not self.stopping and now - self.active_at >= IDLE_TIMEOUT_S

    # --- Attempts ---

    def suits(self, job: WorkerJob) -> bool:
        """Return whether the attempt can run here without putting an async handler beside another namespace.

        In a worker with several namespaces, task logs omit the lines of the asyncio tasks that handlers start.
        """
        return self.namespace in ("", job.attempt.namespace) or not (job.is_async or self.is_reserved)

    def assign(self, job: WorkerJob) -> None:
        self.namespace = job.attempt.namespace if self.namespace in ("", job.attempt.namespace) else None
        self.is_reserved = self.namespace is not None and (self.is_reserved or job.is_async)
        job.worker, job.slot = self, self._free_slots.pop() if self._free_slots else self._used_slots
        self._used_slots += 1
        self.state.reset(job.slot)
        self.jobs[job.slot] = job
        self.assigned_count += 1
        self.thread_jobs += job.needs_thread
        self.core_jobs += job.may_need_core
        self.async_workflows += job.is_workflow and job.is_async
        self.send(RunAttempt(job.slot, job.attempt))

    def detach(self, job: WorkerJob) -> None:
        """Stop tracking an attempt. Its slot stays in use until the worker reports on it."""
        del self.jobs[job.slot]
        job.worker = None
        self.thread_jobs -= job.needs_thread
        self.core_jobs -= job.may_need_core
        self.async_workflows -= job.is_workflow and job.is_async
        self.thread_limit = min(self.thread_limit, self.thread_jobs)
        self.active_at = time.monotonic()

    def release_slot(self, slot: int) -> WorkerJob | None:
        """Free a slot that the worker has reported on. Return its attempt, unless that was taken back."""
        self._free_slots.append(slot)
        self._used_slots -= 1
        if (job := self.jobs.get(slot)) is not None:
            self.detach(job)
        return job or self.stopping.pop(slot, None)

    # --- Messages ---

    def send(self, message: ToWorker) -> None:
        """Add a message to the batch that the next `flush` sends."""
        self._outbox.append(message)

    def flush(self) -> None:
        # A stopping handler keeps its thread, so the worker needs another one in its place.
        stuck = sum([job.is_workflow or not job.is_async for job in self.stopping.values()])
        limit, step_limit = self.thread_limit + stuck, self.step_limit + stuck
        # A limit that is too high has no effect while the worker has no more attempts than it may run.
        is_new = limit > self._sent_limit or (limit < self._sent_limit and self.thread_jobs > self.thread_limit)
        if is_new or step_limit != self._sent_step_limit:
            self._sent_limit, self._sent_step_limit = limit, step_limit
            self._outbox.insert(0, SetThreadLimit(limit, step_limit))
        if self._outbox:
            messages, self._outbox = self._outbox, []
            self._transmit(messages)

    @abstractmethod
    def _transmit(self, messages: list[ToWorker]) -> None: ...

    # --- Health and shutdown ---

    def sample_start(self, elapsed_s: float) -> None:
        """Update `start_waited_s`."""
        is_computing = self.cpu.sample_start(self.pid, elapsed_s)
        self.start_waited_s += elapsed_s * (BUSY_START_WEIGHT if is_computing else 1.0)

    def dump_stacks(self, now: float) -> None:
        """Make a worker process write its stacks to the shared memory, which needs no GIL."""
        self.dumped_at = now
        if self.is_process:
            with contextlib.suppress(OSError):
                os.kill(self.pid, signal.SIGWINCH)

    def stop(self, deadline: float) -> None:
        """Ask the worker to run its stop hooks and exit by `deadline`."""
        self.retired = True
        self.stop_deadline = deadline
        self.send(StopWorker())
        self.flush()

    def kill(self, reason: str) -> None:
        """End the worker immediately. `reason` continues the sentence "the worker process was killed because"."""
        if not self.kill_reason:
            self.retired = True
            self.kill_reason = reason
            self._kill()

    @abstractmethod
    def _kill(self) -> None: ...
