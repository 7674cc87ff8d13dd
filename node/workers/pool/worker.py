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
from quorate.node.workers.pool.health import (
    DELAYED_AFTER_S,
    STALL_S,
    ActivityWatch,
    CpuWatch,
    HeartbeatWatch,
    StartProgress,
)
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
"""A worker that the supervisor does not keep ready is stopped after being idle for this long."""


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
    """Whether the attempt is isolated only because an earlier one may have stalled or ended a shared worker."""
    queued_at: float = field(default_factory=time.monotonic)
    progress_at: float = field(default_factory=time.monotonic)
    """When the attempt was queued or its latest journal write was answered. It is infinite during a write."""
    step_timeout_ms: int = 0
    """`AppendJournal.step_timeout_ms` of the latest write."""
    worker: "Worker | None" = None
    """The worker that has the attempt among its `jobs`. It is None while the attempt is queued or stopping."""
    slot: int = 0
    """The attempt's position in that worker's shared memory."""
    cancel_reason: str = ""
    """Why the attempt was asked to stop, such as "cancelled", "timeout" or "draining", or "" if it was not."""
    has_lost_lease: bool = False
    progress: Progress | None = None
    """The latest progress that the handler has reported."""
    stopped_at: float = math.inf
    """The time on the pool's `RunningClock` at which the attempt was asked to stop."""
    stuck_deadline: float = math.inf
    """The time on that clock after which a handler that has not stopped counts as stuck."""
    timeout_outcome: Failed | Returned | None = None
    """What was reported at the attempt's timeout, while its handler was still running."""
    stack: str = ""
    """Where the handler was when it was asked to stop."""
    seen_in_sync_call_at: float = -math.inf
    """When a thread was last seen in the attempt's synchronous handler or step."""
    delayed_s: float = 0.0
    """How long its neighbours have held up the attempt."""
    has_timed_out_in_stall: bool = False
    """Whether the attempt was stopped at its timeout after a delay by its neighbours, so that it must run again."""
    fault: str = ""
    """What the attempt has done to its worker, if it is a culprit. It continues the sentence "this attempt"."""
    fault_stack: str = ""
    next_group_size: int = 0
    """The `Attempt.group_size` with which the task is requeued if the attempt is lost, or 0 if it is not suspected."""

    def is_due(self, now: float, extension_s: float) -> bool:
        """Return whether the attempt has exceeded its timeout by at least `extension_s`.

        For a workflow, the timeout limits the time since its latest journal write (`progress_at`), and not the whole
        attempt. If an unfinished step has a longer timeout, that one applies instead.
        """
        if not self.attempt.timeout_ms:
            return False
        if not self.is_workflow:
            return now - self.started_at >= self.attempt.timeout_ms / 1000 + extension_s
        silent_s = now - max(self.started_at, self.progress_at)
        return silent_s >= find_silence_limit_s(self.attempt, self.step_timeout_ms) + extension_s

    def has_waited(self, limit_s: float, now: float) -> bool:
        """Return whether the attempt has waited `limit_s` and can go back to the cluster, unlike an offline one."""
        return now - self.queued_at >= limit_s and not self.is_offline

    @property
    def is_offline(self) -> bool:
        """Whether the attempt runs without a quorum, so that it has no fencing token and cannot be requeued."""
        return not self.attempt.fence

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
        """Why the attempt must not start or continue, or "" if it may."""
        if self.cancel_reason:
            return self.cancel_reason
        return "lost" if self.has_lost_lease and self.attempt.on_partition == "stop" else ""


class NamespaceAffinity:
    """Keeps the async handlers of one worker apart from other namespaces.

    In a worker with several namespaces, task logs omit the lines of the asyncio tasks that handlers start.
    """

    def __init__(self) -> None:
        self.is_reserved = False
        """Whether the worker has run an async handler, and should therefore stay with its one namespace."""
        self._namespace: str | None = ""
        """The namespace of all attempts so far. It is "" before the first attempt, and None if there were several."""

    def suits(self, job: WorkerJob) -> bool:
        """Return whether the attempt can join the worker without an async handler meeting another namespace."""
        return self._namespace in ("", job.attempt.namespace) or not (job.is_async or self.is_reserved)

    def add(self, job: WorkerJob) -> None:
        """Record an attempt that the worker has received.

        `_namespace` is "" before the first attempt, then that attempt's namespace, and None once the worker has seen a
        second namespace. An async attempt reserves the worker only while the worker has seen no other namespace.
        """
        if self._namespace in ("", job.attempt.namespace):
            self._namespace = job.attempt.namespace
            self.is_reserved |= job.is_async
        else:
            self._namespace = None
            self.is_reserved = False


class SlotAllocator:
    """Hands out the slots of a worker's shared memory. The used and the released slots form a range from 0."""

    def __init__(self) -> None:
        self._released: list[int] = []
        self._used_count = 0

    @property
    def has_free(self) -> bool:
        return self._used_count < SLOTS

    def take(self) -> int:
        slot = self._released.pop() if self._released else self._used_count
        self._used_count += 1
        return slot

    def release(self, slot: int) -> None:
        self._released.append(slot)
        self._used_count -= 1


class WorkerListener(Protocol):
    """Receives the events of workers. `WorkerSupervisor` implements it, and so does `Candidate`."""

    def on_messages(self, worker: "Worker", messages: list[FromWorker]) -> None: ...

    def on_exit(self, worker: "Worker", description: str) -> None: ...

    def on_installation_verified(self) -> None:
        """Called when a worker process has greeted the peer with the peer's own build."""

    def on_installation_faulty(self, worker: "Worker", problem: str, /) -> None:
        """Called when a worker process has another build, or could not import Quorate."""


class Worker(ABC):
    """A worker is starting until it is `ready`, and serves attempts until it is `retired`.

    A retired worker normally finishes its attempts and is then stopped. It may also be draining or evacuated, or have
    been killed. `WorkerSupervisor` decides about its life, `Containment` about its evacuation, and `WorkerPool` about
    its attempts and threads.
    """

    is_process: bool

    def __init__(self, state: SharedState, *, isolated: bool) -> None:
        self.state = state
        self.isolated = isolated
        self.for_suspects = False
        """Whether the worker is a shared one that runs only suspects."""
        self.pid = 0
        self.ready = False

        # Health.
        self.start = StartProgress()
        self.heartbeat = HeartbeatWatch(state)
        self.cpu = CpuWatch()
        self.watch = ActivityWatch(state)
        self.dumped_at = 0.0
        """When `dump_stacks` was last called."""

        # The end.
        self.retired = False
        """Whether the worker receives no more attempts, and stops when it has finished the ones that it holds."""
        self.is_draining = False
        """Whether the worker is retired because a handler was interrupted or is stuck."""
        self.evacuation_reason = ""
        """Why the worker is being evacuated, such as "a handler blocked the event loop", or "" if it is not."""
        self.has_innocent_attempts = False
        """Whether the worker's evacuation requeues any attempt that is not a culprit.

        The worker is then killed, because an orderly stop would run the cleanup of those attempts while other workers
        repeat them.
        """
        self.stop_deadline: float | None = None
        """Set when the worker is expected to exit, to the time on the pool's `RunningClock` by which it must have."""
        self.kill_reason = ""
        self.has_exited = False
        self.has_lost_fork_server = False
        """Whether the worker has ended with the fork server, so that none of its attempts is at fault."""

        # Attempts.
        self.jobs: dict[int, WorkerJob] = {}
        """The queued and running attempts, by slot."""
        self.stopping: dict[int, WorkerJob] = {}
        """The attempts that were reported as stopping and whose handlers are still running, by slot."""
        self.active_at = self.start.began_at
        """The last time at which the worker became ready or held an attempt."""
        self.affinity = NamespaceAffinity()
        self.assigned_count = 0
        """The number of attempts that the worker has ever received."""
        self.thread_jobs = 0
        """The number of `jobs` that need a thread."""
        self.thread_limit = 0
        """This worker's share of `workers.max`. It never exceeds `thread_jobs`."""
        self.async_workflows = 0
        """The number of `jobs` that are async workflows."""
        self.step_limit = 1
        """This worker's share of `workers.max` for the synchronous steps of those workflows, plus `thread_limit`."""
        self.core_jobs = 0
        """The number of `jobs` whose handler is CPU-bound, or may be because it has never finished on this peer."""
        self._slots = SlotAllocator()

        # Messages.
        self._unsent: list[ToWorker] = []
        self._sent_limits = SetThreadLimit(limit=1, step_limit=1)
        """The limits that the worker has now."""

    @property
    def serving(self) -> bool:
        """Whether the worker may receive attempts."""
        return self.ready and not self.retired and not self.is_stalled

    @property
    def stalled_s(self) -> float:
        """How long the heartbeat has been silent, or one asyncio task has blocked the event loop."""
        return max(self.heartbeat.silent_s, self.watch.loop_blocked_s)

    @property
    def is_stalled(self) -> bool:
        """Whether attempts should go to another worker. There is no other for a worker in this process."""
        return self.is_process and self.stalled_s >= STALL_S

    @property
    def is_gil_held(self) -> bool:
        """Whether no thread of the worker has been able to run for a while."""
        return self.heartbeat.threads_silent_s >= STALL_S

    @property
    def is_gil_hold_unexamined(self) -> bool:
        """Whether one of several attempts seems to hold the GIL, and the peer has yet to find out which."""
        hold = self.watch.gil_hold
        is_examined = hold is not None and hold.is_examined
        return self.heartbeat.threads_silent_s >= DELAYED_AFTER_S and self.has_neighbours and not is_examined

    @property
    def bisected_group_size(self) -> int:
        """The group size for an attempt of this worker if any of its attempts may be at fault."""
        return max(1, len(self.jobs) // 2)

    @property
    def has_neighbours(self) -> bool:
        """Whether more than one attempt has started, so that one can delay another."""
        return len(self.running_jobs) + len(self.stopping) > 1

    @property
    def has_room(self) -> bool:
        return self._slots.has_free

    @property
    def running_jobs(self) -> list[WorkerJob]:
        return [job for job in self.jobs.values() if job.started_at]

    def has_idled(self, now: float) -> bool:
        """Return whether the worker has held no attempt for `IDLE_TIMEOUT_S`."""
        return not self.jobs and not self.stopping and now - self.active_at >= IDLE_TIMEOUT_S

    # --- Attempts ---

    def assign(self, job: WorkerJob) -> None:
        """Give an attempt a slot in the worker's shared memory (`state`), and queue the message that starts it."""
        self.affinity.add(job)  # This records the attempt's namespace, to keep async handlers apart from other ones.
        job.worker = self
        job.slot = self._slots.take()
        self.state.reset(job.slot)
        self.jobs[job.slot] = job
        self.assigned_count += 1
        self.thread_jobs += job.needs_thread
        self.core_jobs += job.may_need_core
        self.async_workflows += job.is_workflow and job.is_async
        self.send(RunAttempt(job.slot, job.attempt))

    def detach(self, job: WorkerJob) -> None:
        """Remove an attempt from `jobs` and from the counts of each kind of job, and give up its thread.

        The attempt's slot, which is its position in the worker's shared memory, stays in use until `release_slot`. The
        worker may still write to that slot or send messages about it.
        """
        del self.jobs[job.slot]
        job.worker = None
        self.thread_jobs -= job.needs_thread
        self.core_jobs -= job.may_need_core
        self.async_workflows -= job.is_workflow and job.is_async
        # `thread_limit` is the number of threads that the pool has granted to this worker. The freed thread returns to
        # the pool, unless another attempt in the worker is waiting for a thread.
        self.thread_limit = min(self.thread_limit, self.thread_jobs)
        self.active_at = time.monotonic()

    def release_core(self, job: WorkerJob) -> None:
        """Stop counting a running attempt as CPU-bound."""
        job.may_need_core = False
        self.core_jobs -= 1

    def release_slot(self, slot: int) -> WorkerJob | None:
        """Free a slot for which the worker has sent `AttemptFinished`, and return the attempt that had it.

        The attempt leaves `jobs` or `stopping`, and the caller must report its final outcome. The result is None if the
        pool has already taken the attempt back or reported its outcome.
        """
        self._slots.release(slot)
        if (job := self.jobs.get(slot)) is not None:
            self.detach(job)
        return job or self.stopping.pop(slot, None)

    # --- Messages ---

    def send(self, message: ToWorker) -> None:
        """Add a message to the batch that the next `flush` sends."""
        self._unsent.append(message)

    def flush(self) -> None:
        """Send the batch of messages, after the thread limits if they have changed."""
        self._queue_limits()
        if self._unsent:
            messages = self._unsent
            self._unsent = []
            self._transmit(messages)

    def _queue_limits(self) -> None:
        """Put new thread limits at the front of the unsent messages, if the worker needs them.

        `limit` is the number of synchronous attempts that the worker may run at once. `step_limit` covers those and the
        synchronous steps together. Every change is sent, except for a lower `limit` that would have no effect.
        """
        # A stopping synchronous handler or step keeps its thread, so the worker needs another one in its place.
        # Every workflow counts, because even an async one may be running a synchronous step.
        stopping_threads = sum([job.is_workflow or not job.is_async for job in self.stopping.values()])
        limit = self.thread_limit + stopping_threads
        step_limit = self.step_limit + stopping_threads
        sent = self._sent_limits
        # A lower limit matters only if the worker holds more attempts than it may run, and would start them too early.
        must_lower = limit < sent.limit and self.thread_jobs > self.thread_limit
        if limit > sent.limit or must_lower or step_limit != sent.step_limit:
            self._sent_limits = SetThreadLimit(limit, step_limit)
            self._unsent.insert(0, self._sent_limits)

    @abstractmethod
    def _transmit(self, messages: list[ToWorker]) -> None: ...

    # --- Health and shutdown ---

    def dump_stacks(self, now: float) -> None:
        """Make a worker process write its stacks to the shared memory, which needs no GIL."""
        self.dumped_at = now
        if self.is_process:
            with contextlib.suppress(OSError):
                os.kill(self.pid, signal.SIGWINCH)  # The worker has registered `faulthandler` for it.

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
