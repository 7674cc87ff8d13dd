"""A peer's worker pool, which assigns attempts to workers and reports their outcomes.

`assignment` has the rules for choosing a worker. `WorkerSupervisor` starts and replaces the workers, and `Containment`
responds when an attempt stalls or ends a shared one. An attempt that is *returned* goes back to the cluster's queue.

A *job* is the pool's record of one attempt. A *prefetched* attempt has been sent to a worker, and waits there for a
thread. An *offline* attempt runs without a quorum, so the cluster cannot requeue it. An attempt's *neighbours* are the
other attempts in its worker.

Invariants:
- Every started attempt is reported exactly once, on the event-loop thread and never from inside `start`.
- At most `max_threads` synchronous or isolated attempts and `max_async` async attempts run at once, over all workers.
  For a synchronous workflow, this counts its steps. Those of async workflows share the threads that are left.
- The end of a worker fails an attempt only if the attempt was isolated. Attempts that ran in a shared worker are
  requeued without using a retry. `Containment` decides which of them are suspects.
- An attempt that cannot start within `MAX_WAIT_S` is returned as one that has not started.
- An outcome is reported only when the handler has stopped, except for an in-process handler at shutdown. Before that, a
  timeout or cancellation is reported as `Stopping`. After a timeout, the handler's own outcome is discarded.
"""

import asyncio
import math
import time
from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass

import msgspec
import structlog

from quorate.consensus.protocol.commands import Acquire, AppendJournal, Refused, Release, Unknown, Withdraw
from quorate.consensus.protocol.handler_rpc import (
    AwaitGrant,
    FetchBlob,
    FindTask,
    GetDefaults,
    GetValue,
    ReadJournal,
    RpcRequest,
    RpcResponse,
)
from quorate.consensus.protocol.ports import ISOLATED_TASK
from quorate.consensus.protocol.telemetry import Progress
from quorate.node.handlers.effects import verify_child_effects, verify_child_request
from quorate.node.handlers.registry import HandlerSources, HandlerTraits
from quorate.node.invocation.interruption import CLEANUP_S, join_stack, timeout_error
from quorate.node.system.clock import RunningClock
from quorate.node.system.housekeeping import IDLE_INTERVAL_S, idle_delay_s
from quorate.node.task_logs.files import LogId
from quorate.node.workers.pool import assignment
from quorate.node.workers.pool.assignment import Candidates, Capacity, StartMode
from quorate.node.workers.pool.candidate import Candidate
from quorate.node.workers.pool.containment import MAX_EXTENSION_S, Containment, blame_for_exit, requeue_lost
from quorate.node.workers.pool.culprits import describe_location
from quorate.node.workers.pool.estimates import MAX_PREFETCH, HandlerEstimate
from quorate.node.workers.pool.health import SATURATED_CPU, STALL_S
from quorate.node.workers.pool.local_worker import RegistryLoader
from quorate.node.workers.pool.notices import PendingNotices
from quorate.node.workers.pool.supervisor import EXIT_WAIT_S, WorkerSupervisor, wait_until
from quorate.node.workers.pool.worker import Worker, WorkerJob
from quorate.node.workers.pool.workflow_cache import CachedWorkflows
from quorate.node.workers.protocol.messages import (
    STUCK_STEP,
    AttemptFinished,
    AttemptInterrupted,
    AttemptStack,
    FromWorker,
    HandlerRequest,
    HandlerResponse,
    JournalNews,
    LogFailure,
    LogGrown,
    ProgressUpdate,
    SignalAttempt,
    ThreadRefused,
    WorkerSettings,
)
from quorate.scheduling.model.hooks import OutboxDelivery
from quorate.scheduling.model.journal import JournalPage
from quorate.scheduling.model.task import (
    Attempt,
    AttemptOutcome,
    Failed,
    Returned,
    Stopping,
    Succeeded,
    TaskError,
    TaskId,
)

BUSY_CHECK_S = 0.05
"""The interval between checks while there are attempts."""
RECOVERY_CHECK_S = 0.25
"""The interval between checks without attempts, while a worker is starting, stopping or silent."""
NO_PROGRESS_S = 1.0
"""Attempts that wait for a thread are returned to the cluster if no attempt has finished for this long."""
WORKER_WAIT_S = 1.0
"""An attempt is returned to the cluster if it has waited this long for a worker to start."""
MAX_WAIT_S = 2.0
"""An attempt that has not started after this long is returned in any case.

The cluster measures the timeout from the claim, so this wait and `MAX_EXTENSION_S` must fit into its grace period.
"""
STACK_WAIT_S = 0.5
"""How long the pool waits for the stack of a handler that it has asked to stop."""
CANCEL_GRACE_S = 2.0
"""At shutdown, handlers that have not finished in time are cancelled and have this long to react."""
SIGNAL_GRACE_S = 1.0
"""Time for a stop signal that reached a worker to reach the peer too."""
NO_ESTIMATE = HandlerEstimate()

OnDone = Callable[[TaskId, int, AttemptOutcome | Stopping], None]
RpcListener = Callable[[RpcRequest, Callable[[RpcResponse], None]], None]

log = structlog.get_logger("quorate.workers")


@dataclass(eq=False, repr=False)
class WorkerPool:
    """The pool of one peer. It must be created on the event-loop thread."""

    sources: HandlerSources
    """What a worker process imports."""
    settings: WorkerSettings
    on_done: OnDone
    load_local: RegistryLoader | None = None
    """Imports handlers to run in threads of this process. Only those with `isolation="process"` then use processes."""

    def __post_init__(self) -> None:
        self.peer_problem = ""
        """A reason other than its workers why the peer must not start attempts."""
        self.max_jobs = self.settings.max_threads + self.settings.max_async + 2 * MAX_PREFETCH
        """Hard limit on queued and running attempts. Further attempts are returned to the cluster."""
        self.request_listener: RpcListener = lambda _request, reply: reply(Unknown("the pool has no peer"))
        """Handles the RPC requests of running handlers."""
        self.manifest_listener: Callable[[], None] = lambda: None
        """Called when the first worker has started, and when a later one has different handlers."""
        self.log_size_listener: Callable[[LogId, int], None] = lambda _log, _size_bytes: None
        """Called when a worker has created or extended the log of an attempt."""
        self.activity_listener: Callable[[], None] = lambda: None
        """Called when the pool stops being idle."""
        self.has_surviving_handler: Callable[[TaskId], bool] = lambda _task: False
        """Returns whether a task's handler has outlived an earlier peer, so that its next attempt must wait."""
        self.clock = RunningClock()
        """Measures the time that handlers and workers have to stop."""
        self.supervisor = WorkerSupervisor(
            self.sources, self.settings, self.load_local, self.clock, self, self.needs_shared_worker
        )
        self._containment = Containment(
            self.supervisor, self.clock, self.settings.unresponsive_s, self._on_attempt_lost
        )
        self.workflows = CachedWorkflows(self.settings)
        self._loop = asyncio.get_running_loop()
        self._jobs: dict[tuple[TaskId, int], WorkerJob] = {}
        """Attempts whose outcome has not been reported yet, in the order in which `progress_at` was set."""
        self._queue: list[WorkerJob] = []
        """Attempts that have no worker yet."""
        self._async_jobs = 0
        """The number of `_jobs` that need no thread."""
        self._notices = PendingNotices()
        self._handlers_awaiting_worker: set[str] = set()
        """The handlers whose attempts were returned during a slow start. A new claim would only be returned again."""
        self._former_handlers: set[str] = set()
        """The handlers that this peer had before a reload. A claim of one may have been on its way."""
        self._estimates: defaultdict[str, HandlerEstimate] = defaultdict(HandlerEstimate)
        self._overall_estimate = HandlerEstimate()
        """The estimate over all attempts that need a thread."""
        self._thread_freed_at = time.monotonic()
        """The last time at which an attempt gave up its thread, or arrived while one was free."""
        self._checked_at = time.monotonic()
        self._check_timer: asyncio.TimerHandle | None = None
        self._check_interval_s = RECOVERY_CHECK_S
        self._is_dispatch_scheduled = False
        self._reported = asyncio.Event()
        """Set after each outcome during a shutdown."""

    async def open(self, wait_s: float | None = None) -> None:
        """Start the first worker. See `WorkerSupervisor.start`."""
        self._schedule_check()
        await self.supervisor.start(wait_s)

    def adopt(self, candidate: Candidate) -> None:
        """Give all further attempts to the workers of a reload. Running attempts finish in their old workers."""
        # The waiting attempts were accepted for the old handlers. The new ones may be missing, or run differently.
        self._return_waiting(self._jobs.values(), "reloaded")
        self._former_handlers.update(self.supervisor.manifest.traits)
        self.supervisor.adopt(candidate)
        self.on_workers_changed()

    # --- The interface that the peer uses ---

    def start(self, attempt: Attempt) -> None:
        """Queue an attempt. Its outcome reaches `on_done` later, even if the pool cannot accept it."""
        traits = self.supervisor.manifest.find(attempt.handler, attempt.version)
        if traits is None or self._unavailable_reason():
            self._loop.call_soon(self.on_done, attempt.task, attempt.fence, self._reject(attempt, traits))
            return
        job = self._create_job(attempt, traits)
        if self._thread_jobs < self.settings.max_threads:
            # The pool returns surplus prefetched attempts if no thread has become free for `NO_PROGRESS_S`. A thread is
            # free now, so that period starts again.
            self._thread_freed_at = job.queued_at
        self._jobs[job.key] = job
        self._async_jobs += not job.needs_thread
        self._queue.append(job)
        self._schedule_dispatch()
        if self._check_interval_s != BUSY_CHECK_S:  # A pool with an attempt needs more frequent periodic checks.
            self._schedule_check()

    def _create_job(self, attempt: Attempt, traits: HandlerTraits) -> WorkerJob:
        """Return the job for an attempt, which says whether it runs isolated and whether it may be CPU-bound."""
        # A `group_size` of 1 marks a task that has stalled or ended a shared worker, and must now run alone. An
        # embedded peer (`load_local`) keeps it in process, because a worker process may lack its handler.
        is_isolated_suspect = attempt.group_size == 1 and not traits.isolated and self.load_local is None
        isolated = traits.isolated or is_isolated_suspect
        uses_shared_thread = not isolated and not traits.is_async
        may_need_core = uses_shared_thread and self._find_estimate(attempt.handler).may_need_core
        return WorkerJob(attempt, traits.is_async, isolated, may_need_core, traits.is_workflow, is_isolated_suspect)

    def _reject(self, attempt: Attempt, traits: HandlerTraits | None) -> AttemptOutcome:
        """Return the outcome of an attempt that cannot be queued.

        If `traits` is given, the peer has the requested version of the handler, but the pool is unavailable. The
        attempt then goes back to the cluster's queue, as it does if the peer has only other versions, or if a reload
        has removed the handler. If the peer has never had that handler, the attempt fails, and the failure is logged.
        """
        if traits is not None:
            return Returned(self._unavailable_reason(), has_started=False)
        if self.supervisor.manifest.find(attempt.handler) is not None:
            # The cluster may have an outdated list of this peer's handler versions.
            return Returned(f"this peer has no version {attempt.version} of {attempt.handler}", has_started=False)
        if attempt.handler in self._former_handlers:
            return Returned("reloaded", has_started=False)
        message = f"this peer has no handler {attempt.handler!r}; see `modules` in its cluster file"
        return self._fail(attempt, TaskError("UnknownHandler", message))

    def cancel(self, task: TaskId, fence: int) -> None:
        if (job := self._jobs.get((task, fence))) is not None:
            self._cancel(job, "cancelled")

    def deliver(self, task: TaskId, fence: int, page: JournalPage) -> None:
        """Pass new entries of a workflow's journal to its attempt."""
        if (job := self._jobs.get((task, fence))) is None:
            return
        if not job.started_at:
            # The attempt may still move to another worker, so the page is also stored in the attempt itself. It
            # replaces the previous page, and the worker requests the entries that it then lacks.
            job.attempt = msgspec.structs.replace(job.attempt, journal=page)
        if job.worker is not None:
            job.worker.send(JournalNews(job.slot, page))
            self._schedule_dispatch()  # The dispatch flushes the worker's pending messages.

    def evict(self, task: TaskId) -> None:
        self.workflows.cache.evict(task, "stale")
        self._schedule_dispatch()

    def find_progress(self, task: TaskId, fence: int) -> Progress | None:
        job = self._jobs.get((task, fence))
        return None if job is None else job.progress

    def notify_lease_lost(self) -> None:
        for job in self._jobs.values():
            job.has_lost_lease = True
            self._signal(job)

    def _cancel(self, job: WorkerJob, reason: str) -> None:
        """Ask an attempt to stop. If it has been asked before, the first reason stays."""
        job.cancel_reason = job.cancel_reason or reason
        self._signal(job)

    def _signal(self, job: WorkerJob) -> None:
        """Tell an attempt's worker that the attempt is cancelled, or that the peer has lost its lease.

        A cancelled handler counts as stuck if it still runs `CLEANUP_S` after it was first asked to stop. A queued
        attempt has no worker to tell, so the next dispatch returns it to the cluster if it must no longer start.
        """
        if job.cancel_reason:
            job.stopped_at = min(job.stopped_at, self.clock.now())
            job.stuck_deadline = job.stopped_at + CLEANUP_S
        if job.worker is not None:
            job.worker.send(SignalAttempt(job.slot, job.cancel_reason, job.has_lost_lease))
        self._schedule_dispatch()

    # --- Capacity ---

    @property
    def problem(self) -> str:
        """The reason why the peer cannot run tasks, or "" if it can."""
        return self.peer_problem or self.supervisor.problem

    @property
    def slots(self) -> int:
        """The total number of attempts that the pool should hold, running or queued, or 0 while it accepts none.

        The async slots count only if the application has an async handler.
        """
        if self._unavailable_reason():
            return 0
        async_slots = self.settings.max_async if self.supervisor.manifest.has_async else 0
        return self.settings.max_threads + self._count_prefetch(self._overall_estimate) + async_slots

    def slots_for(self, handler: str) -> int:
        """Return how many attempts the pool may hold in total if the next one has this handler.

        Each kind of attempt has its own limit, but the caller compares the result with the number of all attempts. The
        result is therefore the limit for the handler's kind plus the current attempts of other kinds. With 16 threads
        and 100 running async attempts, it is 116 for a synchronous handler, plus any prefetch.

        Pass `ISOLATED_TASK` as `handler` to ask about a culprit, or about a suspect that runs alone. Both need an
        isolated worker whatever their handler is, and their jobs have `is_isolated_suspect` set.
        """
        if self._unavailable_reason() or handler in self._handlers_awaiting_worker:
            return 0
        is_isolated_suspect = handler == ISOLATED_TASK
        traits = self.supervisor.manifest.find(handler) or HandlerTraits(isolated=is_isolated_suspect)
        if traits.isolated and self.supervisor.isolation_problem:
            return 0
        if traits.is_async and not traits.isolated:
            return self._thread_jobs + self.settings.max_async
        slots = self._async_jobs + self.settings.max_threads
        if is_isolated_suspect:
            max_culprits = max(1, self.settings.max_threads // 2)  # Culprits tend to keep a thread until their timeout.
            other_jobs = sum([not job.is_isolated_suspect for job in self._jobs.values()])
            return min(slots, other_jobs + max_culprits)
        if traits.isolated:
            return slots  # An isolated attempt is never prefetched.
        return slots + self._count_prefetch(self._find_estimate(handler))

    def short_slots_for(self, handler: str) -> int:
        """Return how many attempts of a handler the pool can hold and still finish within a short time.

        Up to this number, a peer that receives tasks from a client runs them itself instead of passing them on. The
        answer is 0 while the attempt that has gone longest without progress has run too long to count as short,
        because a handler that used to be short may now be slow.
        """
        # `_jobs` is in the order in which `progress_at` was set.
        if (oldest := next(iter(self._jobs.values()), None)) is not None:
            elapsed_ms = (time.monotonic() - oldest.progress_at) * 1000
            if self._find_estimate(oldest.attempt.handler).is_overdue(elapsed_ms):
                return 0
        return min(self._find_estimate(handler).short_count, self.slots_for(handler))

    @property
    def _thread_jobs(self) -> int:
        return len(self._jobs) - self._async_jobs

    def _find_estimate(self, handler: str) -> HandlerEstimate:
        return self._estimates.get(handler, NO_ESTIMATE)

    def _count_prefetch(self, estimate: HandlerEstimate) -> int:
        are_threads_busy = self._thread_jobs >= self.settings.max_threads
        no_progress_ms = (time.monotonic() - self._thread_freed_at) * 1000 if are_threads_busy else 0.0
        return estimate.count_prefetch(self.settings.max_threads, no_progress_ms)

    def _unavailable_reason(self) -> str:
        """Return why the pool accepts no attempt now, or "" if it does."""
        if self.supervisor.is_stopping:
            return "draining"
        if len(self._jobs) >= self.max_jobs:
            return "full"
        return "no_worker" if self.problem else ""

    # --- Assignment ---

    def _schedule_dispatch(self) -> None:
        """Assign attempts and send messages in the next iteration of the event loop, as one batch per worker."""
        if not self._is_dispatch_scheduled:
            self._is_dispatch_scheduled = True
            self._loop.call_soon(self._dispatch)

    def _dispatch(self) -> None:
        """Hand out the free threads and the queued attempts, and then send each worker its pending messages.

        `_notices` has the messages that any shared worker can handle: outbox deliveries to report to the application's
        hooks, and failures to log with its log handlers.
        """
        self._is_dispatch_scheduled = False
        free_threads = self._grant_threads_to_prefetched()
        if self._queue:
            self._assign_queue(free_threads)
        if self._notices.has_deliveries:
            self._send_deliveries()
        if self._notices.has_failures:
            self._send_failures()
        self._share_step_threads()
        for worker in self.supervisor.workers:
            worker.flush()

    def _count_free_threads(self) -> int:
        return self.settings.max_threads - sum([worker.thread_limit for worker in self.supervisor.workers])

    def _grant_threads_to_prefetched(self) -> int:
        """Give the free threads to attempts that are already queued in a worker. Return how many threads are left."""
        free_threads = max(0, self._count_free_threads())
        for worker in self.supervisor.workers:
            # `thread_jobs` counts the attempts that need a thread, and `thread_limit` those that have been granted one.
            prefetched = worker.thread_jobs - worker.thread_limit
            granted = min(free_threads, prefetched)
            worker.thread_limit += granted
            free_threads -= granted
        return free_threads

    def _share_step_threads(self) -> None:
        """Divide the free threads among the workers with async workflows, for their synchronous steps.

        `step_limit` covers a worker's synchronous handlers and these steps together. For example, a worker that has 3
        threads for handlers and a share of 2 free threads gets a `step_limit` of 5.

        With a share of 0, the steps compete with the handlers for the worker's threads. The limit is at least 1, so
        that the workflows of a worker without any thread continue while tasks in other workers use all threads.
        """
        workers = [worker for worker in self.supervisor.workers if worker.async_workflows and not worker.isolated]
        if workers:
            share = self._count_free_threads() // len(workers)
            for worker in workers:
                worker.step_limit = max(1, worker.thread_limit + share)

    def _assign_queue(self, free_threads: int) -> None:
        """Give each queued attempt a worker if possible, and start the workers that the others need.

        An attempt that was asked to stop is returned to the cluster instead. One that gets no worker goes back to the
        queue for the next dispatch. This method requests workers for suspects, isolated attempts and namespaces. The
        supervisor itself replaces a missing shared worker, and adds workers for CPU-bound attempts.
        """
        queue = self._take_queue()
        # `_async_jobs` includes the attempts that were just taken from the queue, but they have no place yet.
        queued_async = sum([not job.needs_thread for job in queue])
        capacity = Capacity(free_threads, free_async=self.settings.max_async - self._async_jobs + queued_async)
        serving = self.supervisor.serving(isolated=False)
        namespaces_without_worker: set[str] = set()
        for job in queue:
            if job.stop_reason:
                self._report(job, Returned(job.stop_reason, has_started=False))
                continue
            candidates = self._select_candidates(job, serving)
            if not candidates.workers and self._is_grouped_suspect(job):
                self.supervisor.request_for_suspects()
                self._queue.append(job)
            elif not candidates.workers and serving and not job.isolated:
                # The attempt needs a shared worker, and some are serving, but none suits its namespace.
                namespaces_without_worker.add(job.attempt.namespace)
                self._queue.append(job)
            else:
                capacity = self._assign_or_requeue(job, candidates, capacity)
        self.supervisor.request_isolated(capacity.waiting_for_isolated)
        if namespaces_without_worker:
            self.supervisor.request_shared(len(namespaces_without_worker))

    def _take_queue(self) -> list[WorkerJob]:
        """Remove and return the queued attempts in order.

        An embedded peer cannot kill its threads, so a handler may outlive the peer that ran before this one. A new
        attempt of that task stays queued until the handler ends, so that the two do not overlap. An attempt that was
        asked to stop is taken nevertheless, because the caller reports it without running it.
        """
        queue = assignment.order_queue(self._queue)
        self._queue = []
        taken: list[WorkerJob] = []
        for job in queue:
            if self.has_surviving_handler(job.attempt.task) and not job.stop_reason:
                self._queue.append(job)
            else:
                taken.append(job)
        return taken

    def _is_grouped_suspect(self, job: WorkerJob) -> bool:
        """Return whether an attempt may have harmed a shared worker, and now shares one only with such suspects."""
        return job.attempt.group_size > 1 and not job.isolated and self.load_local is None

    def _select_candidates(self, job: WorkerJob, serving: list[Worker]) -> Candidates:
        """Return the shared workers that may take an attempt. There are none if one should be started for it.

        A suspect may use only the workers for suspects, and a cached workflow uses the worker that has it in memory.
        These candidates are *pinned*: no other worker will do. Any other attempt may use the workers in `serving` that
        suit its namespace. Namespaces are mixed only if no worker suits the attempt and no other can be started.
        """
        if self._is_grouped_suspect(job):
            suspect_workers = self.supervisor.serving(isolated=False, for_suspects=True)
            return Candidates(assignment.select_for_suspect(job, suspect_workers), is_pinned=True)
        cache_holder = self.workflows.find_worker(job) if job.is_workflow else None
        # The worker that has the workflow in memory saves a replay, but one for suspects takes no other attempts.
        if cache_holder is not None and not cache_holder.for_suspects:
            return Candidates([cache_holder], is_pinned=True)
        suitable = assignment.select_for_namespace(job, serving)
        if suitable or self.supervisor.can_add_for_namespace:
            return Candidates(suitable)
        return Candidates(assignment.select_for_mixed_namespaces(serving))

    def _assign_or_requeue(self, job: WorkerJob, candidates: Candidates, capacity: Capacity) -> Capacity:
        """Assign an attempt to a worker, or put it back in the pool's own queue if it lacks capacity or a worker.

        Return the capacity that is left for later attempts. An attempt that stays queued may reserve some of it.
        """
        mode = assignment.choose_start_mode(job, capacity)
        worker = self._choose_worker(job, mode, candidates)
        if worker is None:
            self._queue.append(job)
        else:
            self._assign(job, worker, mode)
        return assignment.use_capacity(capacity, job, mode, has_worker=worker is not None)

    def _choose_worker(self, job: WorkerJob, mode: StartMode, candidates: Candidates) -> Worker | None:
        """Return the worker for an attempt, or None if the attempt must stay in the pool's queue."""
        if mode is StartMode.WAIT:
            return None
        if mode is StartMode.PREFETCH:
            return assignment.choose_for_prefetch(job, candidates)
        if job.isolated:
            serving = self.supervisor.serving(isolated=True)
            return assignment.choose_isolated(job, serving, can_start_worker=self.supervisor.can_add_isolated)
        # Attempts that may be CPU-bound do not share a worker while another worker can be started. A pinned attempt
        # (a cached workflow or a suspect) can run only in its candidates, so it does not wait for a new worker.
        if job.may_need_core and not candidates.is_pinned and self.supervisor.can_add_shared(len(candidates.workers)):
            return assignment.choose_with_free_core(candidates.workers)
        return assignment.choose_shared(candidates.workers)

    def _assign(self, job: WorkerJob, worker: Worker, mode: StartMode) -> None:
        """Give an attempt to a worker, and notify the workflow cache and the supervisor."""
        if mode is StartMode.THREAD:
            worker.thread_limit += 1  # The worker gets one of the peer's free threads together with the attempt.
        if job.is_workflow:
            self.workflows.on_assigned(job, worker)
        worker.assign(job)
        self.supervisor.on_assigned(worker, job)

    def _unassign_if_unstarted(self, job: WorkerJob) -> bool:
        """Move an attempt from its worker to the queue unless it has started. Return whether it now has no worker."""
        if (worker := job.worker) is not None:
            if not worker.state.revoke(job.slot):
                return False
            worker.detach(job)
            self._queue.append(job)
        return True

    def _return_waiting(self, jobs: Iterable[WorkerJob], reason: str) -> None:
        """Return to the cluster those of the attempts that no worker is running.

        Most of them have not started: they are in the pool's queue or prefetched. The others have failed in a worker
        that received a signal such as SIGTERM, and `_on_finished` is delaying their report in case the peer is shutting
        down too. An attempt that was asked to stop is returned with its own `stop_reason` instead of `reason`.
        """
        returned = dict.fromkeys([job for job in list(jobs) if self._unassign_if_unstarted(job)])  # An ordered set.
        if not returned:
            return
        # `_unassign_if_unstarted` has moved the prefetched attempts to the queue, which now has all unstarted ones.
        unstarted = set(self._queue)
        self._queue = [job for job in self._queue if job not in returned]
        for job in returned:
            self._report(job, Returned(job.stop_reason or reason, has_started=job not in unstarted))

    # --- Events from the supervisor ---

    def on_workers_changed(self) -> None:
        if self._check_interval_s == IDLE_INTERVAL_S and not self.supervisor.is_stopping and not self.is_idle:
            # The pool is no longer idle, so its slow timer is replaced. During a shutdown, that could restart the timer
            # that `close` has cancelled.
            self._schedule_check()
        self._dispatch()

    def on_worker_ready(self) -> None:
        self._handlers_awaiting_worker.clear()

    def on_manifest_changed(self) -> None:
        self._estimates.clear()
        self.manifest_listener()

    def on_message(self, worker: Worker, message: FromWorker) -> None:
        """Handle a worker's message. One about an attempt that the worker no longer holds is ignored."""
        match message:
            case AttemptFinished():
                self._on_finished(worker, message)
            case HandlerRequest():
                self._on_request(worker, message)
            case LogGrown(log_id, size_bytes):
                self.log_size_listener(log_id, size_bytes)
            case ProgressUpdate(task, fence) if (job := self._jobs.get((task, fence))) and job.worker is worker:
                job.progress = message.progress
            case AttemptStack(slot) if job := worker.jobs.get(slot):
                self._on_stack(worker, job, message)
            case AttemptInterrupted(slot):
                self._on_interrupted(worker, slot)
            case ThreadRefused():
                self.workflows.on_thread_refused(worker)

    def on_worker_lost(self, worker: Worker, description: str) -> None:
        """Report the running and stopping attempts of a worker that has ended, and queue its unstarted ones again.

        The worker's parked workflows leave the cache, and the attempts that may have ended it become its culprit or
        suspects. `description` continues the sentence "the worker process".
        """
        self.workflows.on_worker_lost(worker)
        # No attempt is to blame if the worker has ended because of a shutdown, or together with the fork server.
        if not self.supervisor.is_stopping and not worker.has_lost_fork_server:
            blame_for_exit(worker)
        self._release_stopping(worker)
        for job in list(worker.jobs.values()):
            if not self._unassign_if_unstarted(job):
                self._on_attempt_lost(job, f"the worker process {description}")

    # --- Finished attempts ---

    def _on_finished(self, worker: Worker, message: AttemptFinished) -> None:
        """Free an attempt's slot, update the timing estimates and the workflow cache, and report the outcome.

        If the attempt has failed in a worker that has received SIGTERM or a similar signal, the report waits for
        `SIGNAL_GRACE_S`. By then, the pool knows whether the peer is shutting down too.
        """
        job = worker.release_slot(message.slot)
        if job is None:
            return  # The pool has taken the attempt back, or has already reported it.
        self._handlers_awaiting_worker.discard(job.attempt.handler)  # A worker for this handler has room again.
        if message.workflow is not None:
            self.workflows.on_finished(job, worker, message.workflow)
        if message.ran_ms:
            self._record_timing(worker, job, message.ran_ms, message.cpu_ms)
        outcome = self._review_outcome(worker, job, message.outcome)
        # A service manager sends its stop signal to every process, so a handler may fail only because its child
        # process has ended. Such an attempt must not use up a retry, unless it had been asked to stop anyway.
        may_have_failed_by_signal = message.signalled and not job.cancel_reason
        if may_have_failed_by_signal and isinstance(outcome, Failed):
            if self.supervisor.is_stopping:
                self._report(job, Returned("draining"))
            else:
                # If the peer begins to stop in the meantime, `drain` requeues the attempt.
                self._loop.call_later(SIGNAL_GRACE_S, self._report_signalled_failure, job, outcome)
        else:
            self._report(job, outcome)

    def _review_outcome(self, worker: Worker, job: WorkerJob, outcome: AttemptOutcome) -> AttemptOutcome:
        """Return the outcome to report for a finished attempt, which is normally the one that its worker has sent.

        The pool replaces that outcome in these cases:

        - The pool has stopped the attempt at its timeout. Whatever the handler did afterwards is discarded.
        - The handler has raised a timeout error of its own after neighbours had delayed it. The attempt is requeued.
        - Another handler has cancelled the attempt's asyncio task. The attempt is requeued as a suspect.
        - The attempt has staged an effect for which it has no permission. It fails.
        """
        if job.cancel_reason == "timeout":
            outcome = self._decide_timeout_outcome(job)
        if _may_have_timed_out_in_stall(job, outcome):
            return _requeue_delayed(job, worker.bisected_group_size)
        if isinstance(outcome, Returned) and outcome.group_size and worker.is_process:
            # A worker sets `group_size` to 1 if a handler has cancelled this attempt's asyncio task. Any handler in the
            # worker may have done so, so the attempt next runs with half as many neighbours. An in-process worker
            # cannot be split into groups, so its 1 stays, with which the next such cancellation is not requeued.
            return Returned(outcome.reason, worker.bisected_group_size)
        if isinstance(outcome, Succeeded) and (outcome.staged or outcome.effects):
            # User code could have bypassed the validation in the worker.
            denial = verify_child_effects(job.attempt, self.settings.staging, outcome.staged, outcome.effects)
            if denial:
                return self._fail(job.attempt, TaskError("StagedRefused", denial, "forbidden"), outcome.ran_ms)
        return outcome

    def _report_signalled_failure(self, job: WorkerJob, failure: Failed) -> None:
        """Report an attempt that failed after its worker process had received an operating system signal to stop.

        `_on_finished` delays this report by `SIGNAL_GRACE_S`, in case the signal is part of the peer's shutdown.

        The handler may have sent that signal itself, and would then do so in every attempt. The attempt is therefore
        treated as if its worker had crashed: it fails if it was isolated or offline, and otherwise runs again in an
        isolated worker.
        """
        if self._jobs.get(job.key) is not job:
            return  # The attempt has been returned to the cluster in the meantime, for example by `drain`.
        if job.isolated or job.is_offline:  # It was alone and is thus at fault, or cannot be requeued without a quorum.
            self._report(job, failure)
        else:
            self._report(job, Returned("the worker process received a signal", group_size=1))  # It next runs alone.

    def _record_timing(self, worker: Worker, job: WorkerJob, ran_ms: float, cpu_ms: float) -> None:
        """Add a finished attempt to the estimates of its handler's duration and CPU time.

        If the attempt has used a thread, also update the estimate over all handlers and the time at which a thread was
        last freed. Both determine how many attempts the pool prefetches.
        """
        handler = job.attempt.handler
        if not worker.cpu.is_saturated and cpu_ms < SATURATED_CPU * ran_ms:
            # The attempt has mostly waited, so record no CPU time, which would make the handler seem CPU-bound. In a
            # saturated worker (one that the GIL limits), even a CPU-bound attempt may have mostly waited.
            cpu_ms = 0.0
            if job.may_need_core:  # The handler was presumed CPU-bound. Its queued attempts can now share a core.
                self._stop_waiting_for_core(handler)
        if job.needs_thread:
            self._thread_freed_at = time.monotonic()
            self._overall_estimate.add(ran_ms, cpu_ms)
        self._estimates[handler].add(ran_ms, cpu_ms)

    def _stop_waiting_for_core(self, handler: str) -> None:
        """Let the queued attempts of a handler share a worker, because it has turned out not to be CPU-bound."""
        for job in self._queue:
            if job.attempt.handler == handler:
                job.may_need_core = False

    # --- Requests of handlers ---

    def _on_request(self, worker: Worker, message: HandlerRequest) -> None:
        """Pass a handler's request to the peer, or refuse it if its attempt has ended or lacks the permission."""

        def reply(response: RpcResponse) -> None:
            worker.send(HandlerResponse(message.number, response))
            self._schedule_dispatch()  # `send` only queues the message, and the dispatch flushes it.

        request = message.request
        job = self._find_requesting_job(worker, message.task, message.fence)
        if job is None:
            reply(Refused("stale_fence", "the handler's context can no longer be used, because this attempt has ended"))
        elif denial := verify_child_request(job.attempt, self.settings.staging, request):
            reply(Refused("forbidden", denial, "namespace"))
        elif isinstance(request, AppendJournal):
            self._write_journal(job, request, reply)
        else:
            self.request_listener(_bind_to_attempt(job.attempt, request), reply)

    def _find_requesting_job(self, worker: Worker, task: TaskId, fence: int) -> WorkerJob | None:
        """Return the attempt that a request names, or None if the worker may not act for it."""
        job = self._jobs.get((task, fence))
        if job is None and fence != 0:
            # A stopping attempt has left `_jobs`, but may still release its locks. The cluster rejects its other writes
            # by their fencing token. An offline attempt has no token (0), so the pool itself refuses its requests.
            job = next((each for each in worker.stopping.values() if each.key == (task, fence)), None)
        if job is None:
            return None
        is_stopping = job.worker is None and bool(job.cancel_reason)  # `_report_stopping` has cleared `job.worker`.
        return job if job.worker is worker or is_stopping else None

    def _write_journal(self, job: WorkerJob, write: AppendJournal, reply: Callable[[RpcResponse], None]) -> None:
        """Pass a workflow's journal write to the peer, and restart the attempt's timeout when it is answered.

        A workflow's timeout limits the time between two writes, and not the whole attempt. It does not run while the
        write waits for the cluster, for which `progress_at` is infinite.
        """

        def on_written(response: RpcResponse) -> None:
            self._set_progress(job, time.monotonic())
            reply(response)

        self._set_progress(job, math.inf)
        job.step_timeout_ms = write.step_timeout_ms
        job.delayed_s = 0.0  # Earlier delays must not extend the restarted timeout.
        self.request_listener(_bind_to_attempt(job.attempt, write), on_written)

    def _set_progress(self, job: WorkerJob, at: float) -> None:
        if self._jobs.get(key := job.key) is job:  # The attempt may be stopping, or have ended during its write.
            job.progress_at = at
            self._jobs[key] = self._jobs.pop(key)  # `short_slots_for` expects the oldest progress first.

    # --- Stopping and lost attempts ---

    def _on_stack(self, worker: Worker, job: WorkerJob, message: AttemptStack) -> None:
        """Report an attempt as stopping, because its worker has told the handler to stop and has sent its stack.

        The pool has usually asked for that. The worker also stops an attempt by itself, after a lost lease or because
        of a stuck step, and the pool then learns the reason from this message. The time after which the handler counts
        as stuck starts again now.
        """
        job.cancel_reason = job.cancel_reason or message.reason
        job.stack = message.stack
        cleanup_s = 0.0 if message.reason == STUCK_STEP else CLEANUP_S  # A stuck step has already had that time.
        job.stuck_deadline = self.clock.now() + cleanup_s
        self._report_stopping(worker, job)

    def _on_interrupted(self, worker: Worker, slot: int) -> None:
        """Drain a worker that interrupts a handler, and move its unstarted attempts to other workers.

        An exception at an arbitrary line may leave shared state inconsistent. The handler has `CLEANUP_S` from now to
        stop, and counts as stuck afterwards.
        """
        self.supervisor.drain(worker, "a handler was interrupted")
        if job := worker.jobs.get(slot) or worker.stopping.get(slot):
            job.stuck_deadline = self.clock.now() + CLEANUP_S
        if worker.is_draining:  # A worker in this process cannot be replaced, and keeps its queue.
            for waiting in list(worker.jobs.values()):
                self._unassign_if_unstarted(waiting)

    def _on_attempt_lost(self, job: WorkerJob, reason: str) -> None:
        """Report a started attempt that can execute no more code, because its worker has ended or abandoned it.

        The first case that applies decides the outcome:

        1. An isolated or offline attempt that has timed out gets the outcome of its timeout.
        2. An attempt that had to stop for another reason, or whose pool is stopping, is returned.
        3. An isolated attempt fails, unless its worker has ended because the fork server did.
        4. An offline attempt starts again on this peer, because it cannot be requeued.
        5. Any other attempt is requeued without using a retry.
        """
        assert job.worker is not None
        ran_ms = round((time.monotonic() - job.started_at) * 1000)
        # An isolated attempt has no neighbour that could have caused the loss.
        is_at_fault = job.isolated and not job.worker.has_lost_fork_server
        job.worker.detach(job)
        # A timeout does not count if neighbours delayed the attempt for so long that it has not had its full time.
        has_timed_out = job.cancel_reason == "timeout" and not job.has_timed_out_in_stall
        if has_timed_out and (job.isolated or job.is_offline):
            # In a shared worker, a neighbour may have caused the timeout, but an offline attempt cannot be requeued.
            self._report(job, self._decide_timeout_outcome(job))
        elif job.stop_reason not in ("", "timeout"):  # It was being stopped anyway, for example by a cancellation.
            self._report(job, Returned(job.stop_reason))
        elif self.supervisor.is_stopping:
            self._report(job, Returned("draining"))
        elif is_at_fault:
            error = TaskError("ProcessDied", reason + describe_location(job.fault_stack), traceback=job.fault_stack)
            self._report(job, self._fail(job.attempt, error, ran_ms))
        elif job.is_offline:
            self._restart_offline(job)
        else:
            self._report(job, requeue_lost(job, reason))

    def _restart_offline(self, job: WorkerJob) -> None:
        """Run a lost offline attempt again on this peer, as the cluster cannot requeue it or store its group size."""
        self._forget(job)
        group_size = job.next_group_size or job.attempt.group_size
        self.start(msgspec.structs.replace(job.attempt, group_size=group_size))

    def _release_stopping(self, worker: Worker) -> None:
        """Report the final outcomes of a worker's stopping attempts, whose handlers the pool no longer waits for."""
        while worker.stopping:
            _, job = worker.stopping.popitem()
            self._report(job, job.timeout_outcome or Returned(job.stop_reason))

    # --- Reporting ---

    def _report(self, job: WorkerJob, outcome: AttemptOutcome) -> None:
        self._forget(job)
        self.on_done(job.attempt.task, job.attempt.fence, outcome)
        if self.supervisor.is_stopping:
            self._reported.set()

    def _forget(self, job: WorkerJob) -> None:
        """Stop counting an attempt, unless that happened when it was reported as stopping."""
        if self._jobs.get(key := job.key) is job:
            del self._jobs[key]
            self._async_jobs -= not job.needs_thread

    def _report_stopping(self, worker: Worker, job: WorkerJob) -> None:
        """Report `Stopping` for an attempt whose handler was asked to stop, but is still running.

        The attempt moves from the worker's `jobs` to its `stopping`, and no longer counts against the pool's limits. It
        keeps its slot in the shared memory. After a timeout, the report includes the outcome, which is then fixed. The
        final outcome is reported separately, when the handler or its worker has ended.
        """
        worker.detach(job)
        worker.stopping[job.slot] = job
        self._forget(job)
        if job.cancel_reason == "timeout":
            job.timeout_outcome = self._decide_timeout_outcome(job)
        self.on_done(job.attempt.task, job.attempt.fence, Stopping(job.stack, job.timeout_outcome))

    def _decide_timeout_outcome(self, job: WorkerJob) -> Failed | Returned:
        """Return the outcome of an attempt that was stopped at its timeout.

        The attempt fails, unless its neighbours delayed it so much that it did not get its full time. It is then
        returned. If it is a suspect, `next_group_size` is the size of the group in which it next runs.
        """
        if job.timeout_outcome is not None:
            return job.timeout_outcome  # It was reported and logged with `Stopping`, and must not change.
        if job.has_timed_out_in_stall:
            return _requeue_delayed(job, job.next_group_size)
        return self._fail(job.attempt, timeout_error(job.attempt, job.stack), job.attempt.timeout_ms)

    def _fail(self, attempt: Attempt, error: TaskError, ran_ms: int = 0) -> Failed:
        """Log a failure that the pool has detected, and return it as an outcome."""
        self.log_failure(LogFailure(attempt.task, attempt.handler, attempt.attempt, error, attempt.trace))
        return Failed(error, ran_ms)

    # --- Messages for any shared worker ---

    def log_failure(self, failure: LogFailure) -> None:
        """Have a shared worker log a failure that the peer detected, so that error trackers receive it."""
        self._notices.add_failure(failure)
        self._schedule_dispatch()

    def report_outbox_delivery(self, delivery: OutboxDelivery) -> None:
        """Have a shared worker run the `on_outbox_delivery` hooks, as soon as one is available."""
        if self.supervisor.manifest.has_outbox_hooks:
            self._notices.add_delivery(delivery)
            self._schedule_dispatch()

    def _send_failures(self) -> None:
        """Have a responsive shared worker log the failures of attempts that the peer has detected.

        The application's log handlers are in the workers, so the failures stay queued until a worker is responsive. If
        the peer cannot run tasks or is stopping, it logs them itself.
        """
        if self.problem or self.supervisor.is_stopping:
            self._notices.log_failures_in_peer()  # No worker can be expected soon.
            return
        # Skip a worker without a recent heartbeat, because it may be stuck and would then lose the messages. If it is
        # only idle, its next heartbeat makes it eligible again.
        for worker in self.supervisor.serving(isolated=False):
            if worker.heartbeat.silent_s < STALL_S / 2:
                self._notices.send_failures(worker)
                return

    def _send_deliveries(self) -> None:
        if (worker := assignment.choose_shared(self.supervisor.serving(isolated=False))) is not None:
            self._notices.send_deliveries(worker)

    def needs_shared_worker(self) -> bool:
        """Return whether an attempt or a message needs a shared worker."""
        has_notices = self._notices.has_failures or self._notices.has_deliveries
        return has_notices or any(not job.isolated for job in self._jobs.values())

    # --- Periodic checks ---

    @property
    def is_idle(self) -> bool:
        """Whether the pool holds no attempt, not even a stopping one, and is healthy.

        It is healthy if the peer can run tasks, including isolated ones, and every worker serves and sends heartbeats.
        """
        if self._jobs or self.problem or self.supervisor.isolation_problem:
            return False
        workers = self.supervisor.workers
        return all(worker.serving and not worker.heartbeat.silent_s and not worker.stopping for worker in workers)

    def _schedule_check(self) -> None:
        """Restart the timer of `_check`, with the interval that suits the pool's current state."""
        if self._check_timer is not None:
            self._check_timer.cancel()
        if self.is_idle:
            self._check_interval_s = IDLE_INTERVAL_S
            delay_s = idle_delay_s(self._loop.time())
        else:
            if self._check_interval_s == IDLE_INTERVAL_S:
                self.activity_listener()  # The pool was idle until now.
            self._check_interval_s = BUSY_CHECK_S if self._jobs else RECOVERY_CHECK_S
            delay_s = self._check_interval_s
        self.clock.tick(delay_s)  # If the next check is much later than this, the clock counts the excess as a pause.
        self._check_timer = self._loop.call_later(delay_s, self._check)

    def _check(self) -> None:
        """Run the periodic check of the workers' health and of the attempts' timeouts, and schedule the next one.

        The check also evicts idle workflows from the cache, returns waiting attempts that this peer cannot start in
        time, and dispatches the others through `on_workers_changed`.
        """
        self._schedule_check()
        now = time.monotonic()
        # Time during which the peer itself was frozen or starved says nothing about its workers, so a late check counts
        # as at most `RECOVERY_CHECK_S`.
        elapsed_s = min(now - self._checked_at, RECOVERY_CHECK_S)
        self._checked_at = now
        self.workflows.cache.evict_idle(now - self.settings.cache_idle_s)
        self.supervisor.check(now, elapsed_s, waiting_for_core=sum([job.may_need_core for job in self._queue]))
        self._containment.check(now, elapsed_s)
        for worker in self.supervisor.workers:
            for job in list(worker.jobs.values()):
                self._check_job(worker, job, now)
        self._return_surplus(now)
        self._return_unassigned(now)
        self.on_workers_changed()

    def _return_surplus(self, now: float) -> None:
        """Return waiting attempts to the cluster, so that another peer can run them.

        If this peer cannot run tasks, it returns all of them. If its threads make no progress, it returns the newest
        ones, for which it has no thread.
        """
        surplus = self._thread_jobs - self.settings.max_threads
        if self.problem:
            self._return_waiting(self._jobs.values(), "no_worker")
        elif surplus > 0 and now - self._thread_freed_at >= NO_PROGRESS_S:
            waiting = [job for job in self._jobs.values() if job.needs_thread and not job.started_at]
            self._return_waiting(waiting[-surplus:], "no_free_thread")

    def _return_unassigned(self, now: float) -> None:
        """Return the attempts that have waited too long for a worker, so that another peer can run them.

        The limit is `WORKER_WAIT_S` while any worker is starting, and `MAX_WAIT_S` otherwise. In the first case, the
        peer also stops claiming tasks of the same handlers for the time being.
        """
        if self.supervisor.is_starting:
            late = [job for job in self._queue if job.has_waited(WORKER_WAIT_S, now)]
            for job in late:  # Until a worker is ready, `slots_for` keeps the peer from claiming these tasks again.
                # `ISOLATED_TASK` stands for all culprits and suspects that run alone, whatever their handlers.
                self._handlers_awaiting_worker.add(ISOLATED_TASK if job.is_isolated_suspect else job.attempt.handler)
        else:
            late = [job for job in self._queue if job.has_waited(MAX_WAIT_S, now)]
            self._handlers_awaiting_worker.clear()
        self._return_waiting(late, "no_worker")

    def _check_job(self, worker: Worker, job: WorkerJob, now: float) -> None:
        """Do the periodic check of an attempt that has a worker, according to its state.

        - An attempt that has not started may be moved to another worker, or returned to the cluster.
        - One that was asked to stop is reported as stopping, if its worker has not answered in time.
        - One that has reached its timeout is cancelled. A delay by its neighbours postpones that, up to a limit.
        - One that was presumed to be CPU-bound stops counting as such, if its worker was mostly idle while it ran.
        """
        started_at = job.started_at
        if not started_at:
            self._check_unstarted(worker, job, now)
        elif job.cancel_reason:
            # An attempt leaves `worker.jobs` when the worker answers the request to stop, so this one has no answer.
            # Unlike `now`, `self.clock` stands still while the peer is frozen, so that time is not counted.
            if self.clock.now() - job.stopped_at >= STACK_WAIT_S:
                self._stop_without_answer(worker, job, now)
        elif job.is_due(now, extension_s=min(job.delayed_s, MAX_EXTENSION_S)):
            self._stop_at_timeout(worker, job)
        elif job.may_need_core and not worker.cpu.is_saturated and started_at <= worker.cpu.measured_from:
            # The attempt ran throughout the latest CPU measurement, in which the worker was mostly idle. The handler
            # therefore waits for I/O.
            worker.release_core(job)
            self._stop_waiting_for_core(job.attempt.handler)

    def _check_unstarted(self, worker: Worker, job: WorkerJob, now: float) -> None:
        """Move an attempt away from a worker that will not start it, or return it if it has waited too long."""
        if worker.is_stalled or worker.is_draining or worker.evacuation_reason:
            self._unassign_if_unstarted(job)
        elif job.has_waited(MAX_WAIT_S, now):
            self._return_waiting([job], "no_free_thread")

    def _stop_at_timeout(self, worker: Worker, job: WorkerJob) -> None:
        """Cancel an attempt that has reached its timeout, and decide whether it will fail or be requeued.

        A delay by neighbours postpones the timeout by at most `MAX_EXTENSION_S`. An attempt that was delayed for longer
        has not had its full time, so it is marked with `has_timed_out_in_stall`, and is requeued without using a retry.
        """
        if worker.is_gil_hold_unexamined:
            # Leave the decision to a later check. `Containment` has yet to find out which attempt holds the GIL, and
            # adds to `job.delayed_s` if it is a neighbour.
            return
        job.has_timed_out_in_stall = job.delayed_s >= MAX_EXTENSION_S
        is_still_delayed = job.has_timed_out_in_stall and worker.watch.is_delaying
        if job.has_timed_out_in_stall and not is_still_delayed:
            # The stall is over, so the attempt itself may be hanging. Each requeue halves the number of attempts that
            # may share its worker, until it runs alone and its timeout counts as a failure.
            job.next_group_size = worker.bisected_group_size
        self._cancel(job, "timeout")
        # Whether the pool's latest periodic check has found a thread in the attempt's synchronous handler or step.
        is_in_sync_call = job.seen_in_sync_call_at >= self._checked_at
        if is_still_delayed and not worker.is_process and not is_in_sync_call:
            # A neighbour blocks the event loop, so the worker cannot cancel the attempt. An in-process worker cannot be
            # killed either. The pool therefore reports the outcome itself, which is safe only because no thread is
            # running the attempt's handler.
            worker.detach(job)
            self._report(job, self._decide_timeout_outcome(job))

    def _stop_without_answer(self, worker: Worker, job: WorkerJob, now: float) -> None:
        """Report an attempt as stopping although its worker has not answered the request to stop with a stack.

        A worker sends no stack while the GIL is held, or if the attempt only waits for a blocked event loop. For each
        hold of the GIL, this method requests one dump, from which the stacks of all attempts are taken. Each periodic
        check calls the method until the attempt is reported.
        """
        last_beat_at = worker.state.thread_beat_at  # The heartbeat stops while the GIL is held.
        is_gil_still_held = last_beat_at <= now - STACK_WAIT_S
        is_dump_outdated = worker.dumped_at < last_beat_at
        if is_gil_still_held and is_dump_outdated:
            worker.dump_stacks(now)
        if now - worker.dumped_at >= BUSY_CHECK_S:  # The worker has had time to write the dump.
            threads = [activity.thread for activity in worker.state.activities() if activity.slot == job.slot]
            job.stack = join_stack(worker.state.dumped_frames(threads[0]) if threads else [])
            self._report_stopping(worker, job)

    # --- Shutdown ---

    async def drain(self, grace_s: float) -> None:
        """Report every attempt within `grace_s` plus a few seconds, and accept no more.

        Attempts that have not started are returned immediately. Running attempts may finish for `grace_s` seconds and
        are then cancelled. The workers of any that still do not stop are killed.
        """
        self.supervisor.begin_shutdown()
        self._return_waiting(self._jobs.values(), "draining")
        await wait_until(self._reported, self._is_drained, grace_s)
        if self._jobs:
            hint = "they will run again; raise `timeouts.shutdown_s` to let them finish"
            log.info("tasks_interrupted", count=len(self._jobs), hint=hint)
        for job in self._jobs.values():
            self._cancel(job, "draining")
        await wait_until(self._reported, self._is_drained, CANCEL_GRACE_S)
        self._return_waiting(self._jobs.values(), "draining")
        await self._give_up_running()

    async def _give_up_running(self) -> None:
        """Kill the worker processes that still run a handler. Report even the handlers that cannot be killed.

        A handler in the process of an embedded peer cannot be killed, so its attempt is returned while its thread may
        still run. `SurvivingHandlers` keeps the next peer with this data directory from starting that task meanwhile.
        """
        busy = [worker for worker in self.supervisor.workers if worker.jobs or worker.stopping]
        processes = [worker for worker in busy if worker.is_process]
        for worker in processes:
            worker.kill("the peer is stopping")
        await wait_until(self._reported, self._is_drained, EXIT_WAIT_S if processes else 0.0)
        for worker in busy:
            self._release_stopping(worker)
        for job in list(self._jobs.values()):
            if job.worker is not None:
                job.worker.detach(job)
            self._report(job, Returned("draining"))

    async def close(self, timeout_s: float) -> None:
        """Stop the workers after `drain`, and allow their stop hooks `timeout_s` seconds."""
        self.supervisor.begin_shutdown()
        # The workers are about to stop, so the peer logs the failures that still wait for a worker to log them.
        self._notices.log_failures_in_peer()
        if self._check_timer is not None:
            self._check_timer.cancel()
        await self.supervisor.stop(timeout_s)

    def _is_drained(self) -> bool:
        return not self._jobs and not any(worker.stopping for worker in self.supervisor.workers)


def _requeue_delayed(job: WorkerJob, group_size: int) -> Returned:
    return Returned(f"other attempts blocked the worker for {job.delayed_s:.0f} s", group_size)


def _may_have_timed_out_in_stall(job: WorkerJob, outcome: AttemptOutcome) -> bool:
    """Return whether a neighbour may have used up a handler's own timeout, such as that of `asyncio.timeout`.

    That is assumed if neighbours have delayed the attempt for at least `STALL_S`, and it has failed with an exception
    whose type has "Timeout" in its name. The caller then requeues the attempt. The result is False for a workflow, for
    an attempt that was asked to stop, and for an offline attempt, which cannot be requeued.
    """
    if job.delayed_s < STALL_S or job.cancel_reason or job.is_workflow or job.is_offline:
        return False
    # With `retry_override`, the handler has chosen the outcome itself, for example by raising `Fail`.
    return isinstance(outcome, Failed) and not outcome.retry_override and "Timeout" in outcome.error.type


def _bind_to_attempt(attempt: Attempt, request: RpcRequest) -> RpcRequest:
    """Overwrite the attempt identity in a request, so that a handler cannot act for an attempt of another worker."""
    if isinstance(request, GetValue | GetDefaults | AwaitGrant | FetchBlob | FindTask):
        return request  # These name no attempt.
    if isinstance(request, ReadJournal):
        return msgspec.structs.replace(request, task=attempt.task)
    if isinstance(request, Acquire | Release | Withdraw):
        return msgspec.structs.replace(request, lease=attempt.owner_id)
    return msgspec.structs.replace(request, task=attempt.task, fence=attempt.fence)
