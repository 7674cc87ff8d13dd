"""Start, replace and stop a peer's workers, and decide when another shared worker is worth starting.

A shared worker runs many attempts at once. An isolated worker runs one attempt at a time. Both are the same program.
Suspects have shared workers of their own, which the other methods leave out unless they are asked for them.

A new worker imports the application, and it adds throughput only if a core is free for it. On a host without idle
cores, it merely gives this peer a larger share of the CPU, which pays off only if the load lasts.

Invariants:
- There is always one shared worker that serves or is starting, except while the peer waits to retry a failed start.
  With `stops_last_worker`, that holds only while there is work, and at least every `REST_S` if there are start hooks.
- A worker process that crashes, hangs during startup, stops responding or has a handler interrupted is replaced.
- A worker is never killed because of a stopping handler while it runs a healthy attempt.
- The number of workers is bounded.
- While new worker processes have another build or cannot import Quorate, the peer claims no task and is not ready.
"""

import asyncio
import contextlib
import sys
import time
from collections.abc import Callable
from typing import TYPE_CHECKING

import structlog

from quorate.node.handlers.registry import HandlerModuleError
from quorate.node.system.host import host_idle_s, is_process_stopped, process_memory_bytes
from quorate.node.system.import_path import pin_import_entry
from quorate.node.workers.culprits import read_stack
from quorate.node.workers.ipc import (
    NAMESPACE_WORKERS,
    AttemptFinished,
    AttemptInterrupted,
    AttemptStack,
    FromWorker,
    InitWorker,
    LogGrown,
    ProgressUpdate,
    RetireWorker,
    ThreadRefused,
    ThreadStacks,
    WorkerFailed,
    WorkerReady,
    WorkerStarting,
)
from quorate.node.workers.worker import LocalWorker, ProcessWorker, Worker, WorkerJob

if TYPE_CHECKING:
    from quorate.node.workers.pool import WorkerPool

MIN_IDLE_CORES = 0.5
"""The number of cores that must be idle on average for a worker to be added promptly."""
MIN_IDLE_S = 0.15
"""The idle core time that must have been observed. Less than that may be a gap between two attempts."""
SUSTAINED_S = 2.0
"""A worker is added even without idle cores once the demand has lasted this long."""


class ScaleUpTimer:
    """Measures how long the shared workers have been overloaded, and how much core time went unused meanwhile.

    Args:
        read_idle_s: Returns the total time for which the host's cores have been idle.
    """

    def __init__(self, read_idle_s: Callable[[], float]) -> None:
        self._read_idle_s = read_idle_s
        self._since: tuple[float, float] | None = None
        """The monotonic time and the host's idle time when the demand began."""
        self._demand_s = 0.0
        """The time with demand minus the time without, so that a brief pause does not restart the measurement."""

    def update(self, now: float, elapsed_s: float, *, has_demand: bool) -> bool:
        """Record whether another worker could have been used in the last `elapsed_s`. Return True to add workers."""
        self._demand_s = max(0.0, self._demand_s + (elapsed_s if has_demand else -elapsed_s))
        if not has_demand:
            if not self._demand_s:
                self._since = None
            return False
        total_idle_s = self._read_idle_s()
        began_at, idle_before_s = self._since = self._since or (now, total_idle_s)
        has_idle_core = total_idle_s - idle_before_s >= max(MIN_IDLE_S, MIN_IDLE_CORES * (now - began_at))
        if not has_idle_core and self._demand_s < SUSTAINED_S:
            return False
        self._since, self._demand_s = None, 0.0
        return True


EXIT_WAIT_S = 1.0
"""Time that a killed worker has to exit."""
NAMESPACE_IDLE_TIMEOUT_S = 600.0
"""The idle timeout of a worker that was started for a namespace, whose next task would have to wait for another."""
SCHEDULE_SOON_S = 300.0
"""The last worker stays if a schedule is due this soon, because importing the application costs more than idling."""
REST_S = 900.0
"""How long a peer with start hooks stays without a worker.

The hooks may start background work, such as the relay that delivers the submissions of a killed web process.
"""
STOP_TIMEOUT_S = 10.0
"""Time allowed for the stop hooks of a worker that is replaced or no longer needed."""
START_TIMEOUT_S = (20.0, 600.0)
"""The first and the longest limit on `Worker.start_waited_s`. The limit doubles whenever a worker exceeds it."""
SLOW_START_S = 10.0
"""A warning is logged when a worker has been starting for this long."""
RESTART_DELAY_S = (0.25, 10.0)
"""The first and the longest delay before a failed start is retried."""
MAX_STUCK_THREADS = 8
"""An in-process worker accepts no attempts while more handlers than this have failed to stop."""
RESTART_REASONS = ("crashed", "killed", "start_failed", "recycled")
"""A worker ended unexpectedly, was killed by the peer, did not become ready, or was replaced gracefully.

Stopping an idle worker is not a restart.
"""

log = structlog.get_logger("quorate.workers")


class WorkerSupervisor:
    def __init__(self, pool: "WorkerPool") -> None:
        self.workers: list[Worker] = []
        self.restarts = dict.fromkeys(RESTART_REASONS, 0)
        """The number of workers that had to be replaced since the peer started, by reason."""
        self._pool = pool
        self._clock = pool.clock
        self._settings = pool.settings
        self._max_shared = pool.settings.max_processes if pool.load_local is None else 1
        self._max_draining = pool.settings.max_draining
        self._scale_up = ScaleUpTimer(host_idle_s)
        self._lease_until = float("-inf")
        self._first_result = asyncio.Event()
        self._is_required = False
        """Whether a failed start prevents the peer from starting."""
        self._start_timeout_s = START_TIMEOUT_S[0]
        self._start_problem = ""
        self._installation_problem = ""
        self._isolated_start_failed = False
        self._restart_delay_s = 0.0
        self._restart_at = 0.0
        self._served_at = float("-inf")
        """The last time at which a shared worker was serving."""
        self._is_resting = False
        """Whether the last shared worker was stopped because it was idle, and no other has become ready since."""
        self._changed = asyncio.Event()

    async def start(self, wait_s: float | None) -> None:
        """Start the first worker, and wait up to `wait_s` for it. `check` retries a start that fails or hangs.

        Raises:
            HandlerModuleError: `wait_s` is None, which requires a worker, and the worker failed.
        """
        self._is_required = wait_s is None
        self._spawn(isolated=False)
        await self.wait_for_first_start(wait_s)
        if self._is_required:
            raise HandlerModuleError(self._start_problem)

    async def wait_for_first_start(self, wait_s: float | None) -> None:
        """Wait until the first worker has started or failed, but at most `wait_s`."""
        await wait_until(self._first_result, self._first_result.is_set, wait_s)

    async def stop(self, timeout_s: float) -> None:
        """Stop all workers. Kill those that still run a handler, or whose stop hooks take longer than `timeout_s`."""
        for worker in self.workers:
            if not worker.ready or (worker.is_process and (worker.jobs or worker.stopping)):
                worker.kill("the peer is stopping")
            elif worker.stop_deadline is None:
                worker.stop(self._clock.now() + timeout_s)
        await wait_until(self._changed, lambda: not self.workers, timeout_s)
        for worker in self.workers:
            if timeout_s:
                self.kill(worker, "its stop hooks or other threads did not finish in time")
            else:
                worker.kill("the peer is stopping")  # The worker had no time, so it is not at fault.
        await wait_until(self._changed, lambda: not self.workers, EXIT_WAIT_S)

    def set_lease(self, valid_until: float) -> None:
        self._lease_until = valid_until
        for worker in self.workers:
            worker.state.set_lease(valid_until)

    # --- Capacity ---

    @property
    def problem(self) -> str:
        """The reason why the peer cannot run tasks, or "" if it can."""
        if self._installation_problem:
            return self._installation_problem
        for worker in self.workers:
            if not worker.is_process and len(worker.stopping) > MAX_STUCK_THREADS:
                stuck = sum([self._clock.now() >= job.stuck_at for job in worker.stopping.values()])
                if stuck > MAX_STUCK_THREADS:
                    return f"{stuck} handlers are still running after a timeout or cancellation"
            if worker.serving and not (worker.isolated or worker.for_suspects):
                return ""
        if self._start_problem:
            return f"a worker failed to start: {self._start_problem}"
        now = time.monotonic()
        if self._is_resting or now - self._served_at <= self._settings.unresponsive_s:
            return ""
        for worker in self.workers:
            if not worker.ready and not worker.isolated:
                return f"a worker is still {worker.start_step} after {now - worker.created_at:.0f} s"
        return "no worker is responding"

    @property
    def draining(self) -> int:
        """The number of shared workers that wait for their attempts after a handler was interrupted or got stuck."""
        return sum([worker.is_draining and not (worker.isolated or worker.for_suspects) for worker in self.workers])

    @property
    def is_backed_up(self) -> bool:
        """Whether the peer must claim no tasks until a draining worker has exited. It stays ready meanwhile."""
        limit = self._max_draining
        return len(self.workers) >= limit and self.draining >= limit and not self.serving(isolated=False)

    @property
    def can_isolate(self) -> bool:
        """Whether an isolated worker exists or can be expected to start."""
        return not self._isolated_start_failed or bool(self.serving(isolated=True))

    def serving(self, *, isolated: bool, for_suspects: bool = False) -> list[Worker]:
        kind = isolated, for_suspects
        return [worker for worker in self.workers if worker.serving and (worker.isolated, worker.for_suspects) == kind]

    def can_grow(self, suitable: int) -> bool:
        """Return whether another shared worker is starting or could be started for an attempt that `suitable` suit."""
        return not self._start_problem and suitable < self._max_shared and self._spare_shared > 0

    @property
    def _spare_shared(self) -> int:
        limit = self._max_shared + (NAMESPACE_WORKERS if self._pool.load_local is None else 0)
        return limit - len(self.serving(isolated=False))

    def select_shared(self, job: WorkerJob, serving: list[Worker]) -> list[Worker]:
        """Return the workers that may take an attempt. If there are none, `request_shared` can start one."""
        suitable = [worker for worker in serving if worker.suits(job)]
        if suitable or (self.can_grow(0) and len(self.workers) < self._settings.max_workers):
            return suitable
        return [worker for worker in serving if not worker.is_reserved] or serving[-1:]

    def request_shared(self, count: int) -> None:
        """Start workers for `count` namespaces that no serving worker suits."""
        for _ in range(min(count, self._spare_shared) - self._count_starting(isolated=False)):
            if (worker := self._spawn(isolated=False)) is not None:
                worker.idle_timeout_s = NAMESPACE_IDLE_TIMEOUT_S

    def find_isolated(self, job: WorkerJob) -> Worker | None:
        """Return an idle isolated worker. One that does not suit the attempt is used only if no other should start."""
        idle = [worker for worker in self.serving(isolated=True) if not worker.jobs and not worker.stopping]
        suitable = next((worker for worker in idle if not job.is_async or worker.suits(job)), None)
        is_full = len(idle) >= NAMESPACE_WORKERS or len(self.workers) >= self._settings.max_workers
        return suitable or (idle[-1] if idle and (is_full or self._isolated_start_failed) else None)

    def request_isolated(self, count: int) -> None:
        """Start workers for `count` attempts that wait for an isolated worker, but at most one per core at a time."""
        for _ in range(min(count, self._settings.max_processes) - self._count_starting(isolated=True)):
            self._spawn(isolated=True)

    def request_for_suspects(self, *, shared: bool, isolated: bool) -> None:
        """Start a worker for waiting suspects. They may crash one after another, so starts get half of the cores."""
        starting = sum([not worker.ready for worker in self.workers])
        has_place = len(self.workers) < self._settings.max_workers - 1  # The last one is for the innocent.
        if starting >= max(1, self._settings.max_processes // 2) or not has_place:
            return
        # A worker that is retired but keeps a step running counts toward `max_threads` instead.
        existing = sum([worker.for_suspects and not worker.retired for worker in self.workers])
        if shared and existing < self._settings.max_suspect_workers:
            if (worker := self._spawn(isolated=False)) is not None:
                worker.for_suspects = True
        elif isolated:
            self._spawn(isolated=True)

    def _ensure_shared(self) -> None:
        if self._is_resting and not (self._pool.has_work or self.problem or self._are_start_hooks_due):
            return
        if not self.serving(isolated=False) and not self._count_starting(isolated=False):
            self._spawn(isolated=False)

    @property
    def _are_start_hooks_due(self) -> bool:
        return self._pool.manifest.has_start_hooks and time.monotonic() - self._served_at >= REST_S

    def _add_shared(self, now: float, elapsed_s: float, waiting: int) -> None:
        """Add shared workers if all are CPU-bound and have attempts to share, and `ScaleUpTimer` agrees."""
        serving = self.serving(isolated=False)
        # An idle worker that is reserved for another namespace cannot relieve the busiest one.
        busiest = max(serving, key=lambda worker: (worker.saturated, len(worker.jobs)), default=None)
        if busiest is not None and (job := next(iter(busiest.jobs.values()), None)) is not None:
            serving = [worker for worker in serving if worker is busiest or worker.suits(job)]
        excess = waiting + sum([max(0, len(worker.jobs) - 1) for worker in serving])
        wanted = min(excess, len(serving), self._max_shared - len(serving), self._spare_shared)
        wanted -= self._count_starting(isolated=False)
        has_demand = wanted > 0 and all(worker.saturated for worker in serving)
        if self._scale_up.update(now, elapsed_s, has_demand=has_demand):
            for _ in range(wanted):
                self._spawn(isolated=False)

    def _count_starting(self, *, isolated: bool) -> int:
        return sum([not each.ready and each.isolated == isolated and not each.for_suspects for each in self.workers])

    def _spawn(self, *, isolated: bool) -> Worker | None:
        if (
            self._pool.is_stopping
            or time.monotonic() < self._restart_at
            or len(self.workers) >= self._settings.max_workers
        ):
            return None
        if not isolated and self.draining >= self._max_draining:
            return None
        worker: Worker
        if self._pool.load_local is not None and not isolated:
            worker = LocalWorker(self._pool.load_local, self._settings, self)
        else:
            import_path = [pin_import_entry(str(entry)) for entry in sys.path]
            try:
                worker = ProcessWorker(InitWorker(import_path, self._pool.sources, self._settings, isolated), self)
            except OSError as error:
                self._on_start_failed(f"cannot start a worker process: {error}", isolated=isolated)
                return None
        worker.state.set_lease(self._lease_until)
        self.workers.append(worker)
        return worker

    # --- Health ---

    def check(self, now: float, elapsed_s: float, waiting_for_core: int) -> None:
        """Replace unhealthy workers, and adapt the number of workers to the load. The pool calls this periodically."""
        for worker in self.workers:
            if worker.kill_reason:
                continue
            if not worker.ready:
                self._check_start(worker, now, elapsed_s)
            elif worker.is_process and worker.stop_deadline is None:
                self._check_process(worker, now, elapsed_s)
            elif worker.is_process and self._clock.now() >= (worker.stop_deadline or 0.0):
                self.kill(worker, "its stop hooks or other threads did not finish in time")
        shared = self.serving(isolated=False)
        if shared or self.is_backed_up:
            self._served_at = now
        for worker in (*shared[1:], *self.serving(isolated=True), *self.serving(isolated=False, for_suspects=True)):
            if worker.has_idled(now):
                worker.retired = True
        may_rest = self._settings.stops_last_worker and len(shared) == 1 and shared[0].is_process
        if may_rest and shared[0].has_idled(now) and not self._expects_work:
            shared[0].retired = self._is_resting = True
        self._ensure_shared()
        if not self.can_isolate or (shared and self._installation_problem):
            self.request_isolated(1)  # The peer claims no task that would ask for one.
        self._add_shared(now, elapsed_s, waiting_for_core)

    @property
    def _expects_work(self) -> bool:
        return self._pool.has_work or self._pool.find_next_schedule_s() <= SCHEDULE_SOON_S

    def _check_start(self, worker: Worker, now: float, elapsed_s: float) -> None:
        worker.sample_start(elapsed_s)
        age_s = now - worker.created_at
        if age_s >= SLOW_START_S and not worker.is_slow:
            worker.is_slow = True
            log.warning("worker_start_slow", waited_s=round(age_s), step=worker.start_step)
        # A thread cannot be killed, and a second one would run the hooks concurrently on the same module globals.
        if worker.is_process and worker.start_waited_s > self._start_timeout_s:
            self._extend_start_timeout(2 * worker.start_waited_s)
            self._abort_start(worker, f"it was still {worker.start_step} after {age_s:.0f} s", is_hung=True)

    def _extend_start_timeout(self, timeout_s: float) -> None:
        shortest_s, longest_s = START_TIMEOUT_S
        self._start_timeout_s = min(longest_s, max(shortest_s, timeout_s))

    def _abort_start(self, worker: Worker, problem: str, *, is_hung: bool = False) -> None:
        self._on_start_failed(problem, isolated=worker.isolated, is_hung=is_hung)
        worker.stop_deadline = self._clock.now()  # The exit that follows is not another failure.
        worker.kill("it failed to start")

    def _check_process(self, worker: Worker, now: float, elapsed_s: float) -> None:
        worker.sample(now, elapsed_s)
        self._check_memory(worker)
        if stuck := [job for job in worker.stopping.values() if self._clock.now() >= job.stuck_at]:
            self.drain(worker, reason := f"the handler of task {stuck[0].attempt.task} did not stop")
            if not worker.jobs and len(stuck) == len(worker.stopping):
                self.kill(worker, reason)
        if self._is_unresponsive(worker):
            self.kill(worker, f"it did not respond for {worker.silent_s:.0f} s")
        elif worker.retired and not (worker.jobs or worker.stopping or worker.has_victims):
            worker.stop(self._clock.now() + STOP_TIMEOUT_S)

    def _is_unresponsive(self, worker: Worker) -> bool:
        """Return whether the worker is silent although no attempt can be at fault. `Containment` judges the others."""
        if worker.silent_s < self._settings.unresponsive_s:
            return False
        return not worker.running_jobs or (worker.isolated and bool(worker.stopping)) or is_process_stopped(worker.pid)

    def _check_memory(self, worker: Worker) -> None:
        limit = self._settings.recycle_above_bytes
        # A worker that exceeds the limit from the start must still run attempts.
        if limit is not None and worker.is_process and worker.assigned_count and not worker.retired:
            used = process_memory_bytes(worker.pid)
            if used > limit:
                self.retire(worker, f"it uses {used:,} bytes of memory")

    def recycle_if_used_up(self, worker: Worker) -> None:
        if worker.is_process and worker.assigned_count == self._settings.recycle_after_tasks:
            self.retire(worker, f"it has run {worker.assigned_count:,} attempts")

    def retire(self, worker: Worker, reason: str) -> None:
        if not worker.retired:
            worker.retired = True
            self.restarts["recycled"] += 1
            log.info("worker_recycled", pid=worker.pid, reason=reason)

    def kill(self, worker: Worker, reason: str) -> None:
        if not worker.kill_reason:
            self.restarts["killed"] += 1
            log.warning("worker_killed", pid=worker.pid, reason=reason)
            worker.kill(reason)

    def drain(self, worker: Worker, reason: str) -> None:
        """Replace a worker process whose state cannot be trusted, once its other attempts have finished."""
        if worker.is_process and not worker.is_draining:
            worker.is_draining = True
            self.retire(worker, reason)
            if self.is_backed_up:
                log.warning("too_many_draining_workers", count=self.draining)

    # --- Events from workers ---

    def on_installation_verified(self) -> None:
        self._installation_problem = ""

    def on_installation_faulty(self, worker: Worker, problem: str) -> None:
        """Stop claiming tasks. The remaining workers could import modules of the other build while they run one."""
        self._installation_problem = problem
        self._abort_start(worker, problem)

    def on_messages(self, worker: Worker, messages: list[FromWorker]) -> None:
        for message in messages:
            # A handler that blocks the event loop can still cause these messages, so they are no heartbeats.
            if not isinstance(
                message, (LogGrown, ProgressUpdate, AttemptStack, AttemptInterrupted, ThreadRefused, ThreadStacks)
            ):
                worker.silent_s = 0.0
            match message:
                case AttemptFinished():
                    # Workers can run attempts, so the delay between failed starts begins anew.
                    self._restart_delay_s = self._restart_delay_s if self._start_problem else 0.0
                    self._pool.on_finished(worker, message)
                case WorkerStarting(pid, step):
                    worker.pid, worker.start_step = pid, step
                case WorkerReady():
                    self._on_ready(worker, message)
                case WorkerFailed(problem):
                    self._abort_start(worker, problem)
                case RetireWorker(reason) if worker.is_process:
                    self.retire(worker, reason)
                case ThreadStacks(stacks):
                    worker.watch.stacks = stacks
                case ThreadRefused():
                    self._pool.workflows.on_thread_refused(worker)
                case _:
                    self._pool.on_attempt_message(worker, message)
        self._check_memory(worker)
        self._pool.on_workers_changed()

    def _on_ready(self, worker: Worker, message: WorkerReady) -> None:
        if worker.kill_reason:
            return
        worker.ready, worker.pid, worker.active_at = True, message.pid, time.monotonic()
        if self._start_problem:
            log.info("worker_started", pid=worker.pid)
        self._start_problem, self._is_required = "", False
        self._isolated_start_failed &= not worker.isolated
        self._is_resting &= worker.isolated or worker.for_suspects
        self._served_at = self._served_at if worker.isolated else worker.active_at
        self._extend_start_timeout(3 * worker.start_waited_s)
        self._first_result.set()
        if worker.isolated and self._pool.load_local is not None:
            return  # This worker has only the handlers that cannot run in the application's process.
        if message.manifest != self._pool.manifest:
            for other in self.workers:
                if other.ready and other is not worker:
                    self.retire(other, "the handler modules have changed")
            self._pool.on_manifest(message.manifest)

    def on_exit(self, worker: Worker, description: str) -> None:
        """Handle the end of a worker. `description` continues a sentence that begins with "the worker process"."""
        self.workers.remove(worker)
        self._changed.set()
        if worker.stop_deadline is None and not self._pool.is_stopping:
            if not worker.ready or (not worker.assigned_count and self._restart_delay_s):
                self._on_start_failed(f"the worker process {description} during startup", isolated=worker.isolated)
            elif not worker.kill_reason:
                self.restarts["crashed"] += 1
                stack = read_stack(worker, worker.state.crashed_thread())
                log.warning("worker_died", pid=worker.pid, reason=f"the worker process {description}", stack=stack)
                # A second worker that dies before it has run anything counts as a failed start.
                self._restart_delay_s = 0.0 if worker.assigned_count else RESTART_DELAY_S[0]
        self._pool.on_worker_lost(worker, description)
        self._ensure_shared()
        self._pool.on_workers_changed()

    def _on_start_failed(self, problem: str, *, isolated: bool, is_hung: bool = False) -> None:
        first_s, longest_s = RESTART_DELAY_S
        self._start_problem = problem
        self._isolated_start_failed |= isolated
        self._restart_delay_s = min(longest_s, max(first_s, 2 * self._restart_delay_s))
        self._restart_at = time.monotonic() + self._restart_delay_s
        if is_hung or not self._is_required:
            self.restarts["start_failed"] += 1
            log.error("worker_start_failed", problem=problem, retry_in_s=self._restart_delay_s)
        if not is_hung:  # The worker may only have been slow, and the next one has more time.
            self._first_result.set()


async def wait_until(changed: asyncio.Event, is_done: Callable[[], bool], timeout_s: float | None) -> None:
    """Wait for a condition, but at most `timeout_s`. `changed` must be set whenever the condition may have changed."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            while not is_done():
                changed.clear()
                await changed.wait()
