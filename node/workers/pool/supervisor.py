"""Start, replace and stop a peer's workers and its fork server.

A shared worker runs many attempts at once. An isolated worker runs one attempt at a time. Both are the same program.
Suspects have shared workers of their own, which the other methods leave out unless they are asked for them.

The *fork server* is a process that has imported the application once, and forks the worker processes so that they start
quickly. A worker *serves* while it may receive attempts: it is ready, and is neither retired nor stalled.

All new workers belong to the current `Generation`. After a reload, those of the old one finish their attempts.

Invariants:
- There is always one shared worker that serves or is starting, except while the peer waits to retry a failed start.
  The peer may also *scale to zero* shared workers while it has no work for one. It does so in two cases: if
  `stops_last_worker` is set, or if it keeps an isolated worker ready and the shared one has never had an attempt.
- A worker process that crashes, hangs during startup, stops responding or has a handler interrupted is replaced.
- A worker is never killed because of a stopping handler while it runs a healthy attempt.
- The number of workers is bounded by `max_workers`. A draining worker does not count, because it must not keep free
  slots from being used. It holds an attempt or is about to end, so the number of attempts bounds those workers.
  The same applies to the workers of old generations.
- While new interpreters have another build or cannot import Quorate, the peer claims no task and is not ready.
"""

import asyncio
import contextlib
import math
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

import structlog

from quorate.node.handlers.registry import HandlerManifest, HandlerModuleError, HandlerSources
from quorate.node.system.clock import RunningClock
from quorate.node.system.host import is_process_stopped, process_memory_bytes
from quorate.node.workers.pool.candidate import Candidate
from quorate.node.workers.pool.culprits import read_stack
from quorate.node.workers.pool.generation import Generation
from quorate.node.workers.pool.local_worker import LocalWorker, RegistryLoader
from quorate.node.workers.pool.processes import ProcessWorker
from quorate.node.workers.pool.worker import Worker, WorkerJob
from quorate.node.workers.protocol.messages import (
    NAMESPACE_WORKERS,
    AttemptFinished,
    AttemptInterrupted,
    AttemptStack,
    ForkServerReady,
    ForkUnsafe,
    FromWorker,
    LogGrown,
    LoopStack,
    ProgressUpdate,
    RetireWorker,
    ThreadRefused,
    WorkerFailed,
    WorkerReady,
    WorkerSettings,
    WorkerStarting,
)

OVERLOAD_S = 0.15
"""How long the shared workers must be CPU-bound before another is added. Less may be a burst of short tasks."""
EXIT_WAIT_S = 1.0
"""Time that a killed worker has to exit."""
SCHEDULE_SOON_S = 300.0
"""The last worker stays if a schedule is due this soon, because importing the application costs more than idling."""
START_HOOKS_INTERVAL_S = 900.0
"""How long a peer with start hooks stays without a worker.

The hooks may start background work, such as the relay that delivers the submissions of a killed web process.
"""
STOP_TIMEOUT_S = 10.0
"""Time allowed for the stop hooks of a worker that is replaced or no longer needed."""
START_TIMEOUT_S = (20.0, 600.0)
"""The first and the longest limit on `StartProgress.waited_s`. The limit doubles whenever a worker exceeds it."""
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
_SENT_DURING_STALLS = (LogGrown, ProgressUpdate, AttemptStack, AttemptInterrupted, ThreadRefused, LoopStack)
"""A worker can send these messages while a handler blocks its event loop, so they do not count as heartbeats."""

log = structlog.get_logger("quorate.workers")


class SupervisorListener(Protocol):
    """Receives the events that concern attempts. `WorkerPool` implements it."""

    def on_message(self, worker: Worker, message: FromWorker) -> None:
        """Handle a message about an attempt or a cached workflow."""

    def on_worker_ready(self) -> None:
        """Called when a worker has started."""

    def on_manifest_changed(self) -> None:
        """Called when the first worker has started, and when a later one has different handlers."""

    def on_worker_lost(self, worker: Worker, description: str) -> None:
        """Called when a worker has ended. `description` continues the sentence "the worker process"."""

    def on_workers_changed(self) -> None:
        """Called after each batch of events, any of which may have made room for an attempt."""


class RestartBackoff:
    """The growing delay between starts, which keeps a worker that always fails from being restarted in a loop."""

    def __init__(self) -> None:
        self.delay_s = 0.0
        """The latest delay. While it is not 0, a worker that dies before its first attempt has failed to start."""
        self._retry_at = 0.0

    @property
    def is_waiting(self) -> bool:
        return time.monotonic() < self._retry_at

    def on_start_failed(self) -> None:
        first_s, longest_s = RESTART_DELAY_S
        self.delay_s = min(longest_s, max(first_s, 2 * self.delay_s))
        self._retry_at = time.monotonic() + self.delay_s

    def on_crash(self, *, was_used: bool) -> None:
        """Allow an immediate restart. If the worker was never used, the next such crash counts as a failed start."""
        self.delay_s = 0.0 if was_used else RESTART_DELAY_S[0]

    def reset(self) -> None:
        self.delay_s = 0.0


@dataclass(eq=False, repr=False)
class WorkerSupervisor:
    """Owns the list of workers, and is the only one to add or remove one."""

    _sources: HandlerSources
    _settings: WorkerSettings
    _load_local: RegistryLoader | None
    """If it is set, the shared worker runs in this process."""
    _clock: RunningClock
    _listener: SupervisorListener
    _needs_shared_worker: Callable[[], bool]

    def __post_init__(self) -> None:
        self.workers: list[Worker] = []
        self.manifest = HandlerManifest()
        """The handlers of the newest worker. It is empty until a worker has started."""
        self.restarts = dict.fromkeys(RESTART_REASONS, 0)
        """The number of workers that had to be replaced since the peer started, by reason."""
        self.is_stopping = False
        """Whether the peer is shutting down. No worker is started then, and no exit counts as a fault."""
        self.find_next_schedule_s: Callable[[], float] = lambda: math.inf
        """Returns the seconds until a schedule of the cluster is next due."""
        self._max_shared = self._settings.max_processes if self._load_local is None else 1
        """The most shared workers that may divide the same load. An embedded peer has only the one in this process."""
        self._generation = Generation(self._sources, self._settings)
        self.old_generations: list[Generation] = []
        """The generations that reloads have replaced, and that still have a process."""
        self._has_isolated_tasks = False
        """Whether the peer has run a task that asks for isolation."""
        self._overloaded_s = 0.0
        """How long all shared workers have been CPU-bound."""
        self._lease_until = -math.inf
        """The end of the peer's lease, which is passed to each new worker."""
        self._first_start = asyncio.Event()
        """Set when the first worker has become ready or has failed."""
        self._is_start_failure_fatal = False
        """Whether a failed start prevents the peer from starting."""
        self._start_timeout_s = START_TIMEOUT_S[0]
        """The time limit for the start of a worker process. It grows whenever a worker exceeds it."""
        self._start_problem = ""
        """Why the latest start has failed, or "" if a worker has become ready since."""
        self._isolated_start_problem = ""
        """The same for isolated workers only."""
        self._installation_problem = ""
        """Why new interpreters cannot serve this peer, or "" if the latest one had the peer's build."""
        self._backoff = RestartBackoff()
        self._served_at = -math.inf
        """The last time at which a shared worker was serving."""
        self._is_scaled_to_zero = False
        """Whether the last shared worker was stopped because it was idle, and no other has become ready since."""
        self._exited = asyncio.Event()
        """Set whenever a worker has ended."""

    async def start(self, wait_s: float | None) -> None:
        """Start the first worker, and wait up to `wait_s` until it is ready or has failed.

        If `wait_s` is None, the wait has no limit, and the peer cannot start without the worker. Otherwise, a failure
        is not raised, and `check` later retries a start that fails or hangs.

        Raises:
            HandlerModuleError: The worker failed to start, and `wait_s` is None.
        """
        self._is_start_failure_fatal = wait_s is None
        self._start_worker(isolated=False)
        await self.wait_for_first_start(wait_s)
        if self._is_start_failure_fatal:  # A successful start clears this flag during the wait, in `_on_ready`.
            raise HandlerModuleError(self._start_problem)

    async def wait_for_first_start(self, wait_s: float | None) -> None:
        """Wait until the first worker has started or failed, but at most `wait_s`."""
        await wait_until(self._first_start, self._first_start.is_set, wait_s)

    def begin_shutdown(self) -> None:
        self.is_stopping = True

    async def stop(self, timeout_s: float) -> None:
        """Stop all workers. Kill at once those that are not ready, and the processes that still run a handler.

        The caller must have called `begin_shutdown`, so that the workers are not replaced. The workers and then the
        fork server share `timeout_s` to exit by themselves. Whatever is left is killed, and has `EXIT_WAIT_S` to exit.
        """
        for worker in self.workers:
            # A worker in this process is asked to stop even if it runs handlers, because threads cannot be killed.
            if not worker.ready or (worker.is_process and (worker.jobs or worker.stopping)):
                worker.kill("the peer is stopping")
            elif worker.stop_deadline is None:
                worker.stop(self._clock.now() + timeout_s)
        deadline = time.monotonic() + timeout_s
        await self._wait_for_exits(timeout_s)
        self._stop_unused_server(self._generation, timeout_s)  # The fork server can stop only after its workers.
        await self._wait_for_exits(max(0.0, deadline - time.monotonic()))
        for worker in self.workers:
            if timeout_s:
                self.kill(worker, "its stop hooks or other threads did not finish in time")
            else:
                worker.kill("the peer is stopping")  # The worker had no time, so it is not at fault.
        for generation in (*self.old_generations, self._generation):
            if generation.server is not None:
                generation.server.process.kill("the peer is stopping")
        await self._wait_for_exits(EXIT_WAIT_S)

    async def _wait_for_exits(self, timeout_s: float) -> None:
        await wait_until(self._exited, lambda: not self.workers, timeout_s)

    def set_lease(self, valid_until: float) -> None:
        """Publish the end of the peer's lease to all current and future workers."""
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
            # A worker process with stuck handlers is killed. A worker in this process cannot be, and each stuck handler
            # may keep a thread, so the peer must stop claiming tasks.
            if not worker.is_process:
                stuck = len(self._list_stuck(worker))
                if stuck > MAX_STUCK_THREADS:
                    return f"{stuck} handlers are still running after a timeout or cancellation"
            if worker.serving and not (worker.isolated or worker.for_suspects):
                return ""  # This worker can run ordinary attempts.
        return self._explain_missing_worker()

    def _explain_missing_worker(self) -> str:
        """Return why no shared worker is serving, or "" if the peer may claim tasks nevertheless.

        It may do so if it has scaled to zero, because an attempt then starts a worker. It may also do so for
        `unresponsive_s` after a worker last served, which leaves time for an ordinary replacement.
        """
        if self._start_problem:
            return f"a worker failed to start: {self._start_problem}"
        now = time.monotonic()
        if self._is_scaled_to_zero or now - self._served_at <= self._settings.unresponsive_s:
            return ""
        for worker in self.workers:
            if not worker.ready and not worker.isolated:
                return f"a worker is still {worker.start.step} after {now - worker.start.began_at:.0f} s"
        return "no worker is responding"

    def _list_stuck(self, worker: Worker) -> list[WorkerJob]:
        """Return the stopping attempts whose handlers are no longer expected to stop."""
        return [job for job in worker.stopping.values() if self._clock.now() >= job.stuck_deadline]

    @property
    def draining(self) -> int:
        """The number of shared workers that wait for their attempts after a handler was interrupted or got stuck."""
        return sum([worker.is_draining and not worker.isolated for worker in self.workers])

    @property
    def is_near_limit(self) -> bool:
        """Whether at most one more shared worker can be started."""
        return self._count_startable(isolated=False) <= 1

    def _count_startable(self, *, isolated: bool) -> int:
        """Return how many more workers of one kind `max_workers` allows."""
        current = [worker for worker in self.workers if self._find_generation(worker) is self._generation]
        used = sum([worker.isolated == isolated and not worker.is_draining for worker in current])
        return self._settings.max_workers - used

    @property
    def is_starting(self) -> bool:
        return any(not worker.ready for worker in self.workers)

    @property
    def isolation_problem(self) -> str:
        """The reason why the peer cannot run isolated attempts, or "" if it has a worker for them or can start one."""
        if self._isolated_start_problem and not self.serving(isolated=True):
            return self._isolated_start_problem
        return ""

    def serving(self, *, isolated: bool, for_suspects: bool = False) -> list[Worker]:
        """Return the workers of one kind that may receive attempts, oldest first."""
        return [
            worker
            for worker in self.workers
            if worker.serving and worker.isolated == isolated and worker.for_suspects == for_suspects
        ]

    def can_add_shared(self, suitable: int) -> bool:
        """Return whether another shared worker can be started for an attempt that could run in `suitable` workers."""
        return not self._start_problem and suitable < self._max_shared and self._free_shared_capacity > 0

    @property
    def _free_shared_capacity(self) -> int:
        """How many more shared workers may serve, including those that only keep namespaces apart."""
        limit = self._max_shared + (NAMESPACE_WORKERS if self._load_local is None else 0)
        return limit - len(self.serving(isolated=False))

    @property
    def can_add_for_namespace(self) -> bool:
        """Whether a shared worker can be started for an attempt whose namespace suits none of the serving ones."""
        return self.can_add_shared(0) and not self.is_near_limit

    @property
    def can_add_isolated(self) -> bool:
        return self._count_startable(isolated=True) > 0 and not self._isolated_start_problem

    def request_shared(self, count: int) -> None:
        """Start workers for `count` namespaces that no serving worker suits."""
        wanted = min(count, self._free_shared_capacity)
        # The workers that are still starting will meet a part of the demand, and use a part of the capacity.
        for _ in range(wanted - self._count_starting(isolated=False)):
            self._start_worker(isolated=False)

    def request_isolated(self, count: int) -> None:
        """Start workers for `count` attempts that wait for an isolated worker, but at most one per core at a time."""
        for _ in range(min(count, self._settings.max_processes) - self._count_starting(isolated=True)):
            self._start_worker(isolated=True)

    def request_for_suspects(self) -> None:
        """Start a worker for waiting suspects, but keep room for one that runs other attempts."""
        if not self.is_near_limit and not any(worker.for_suspects and not worker.ready for worker in self.workers):
            self._start_worker(isolated=False, for_suspects=True)

    def _replenish(self) -> None:
        """Start the workers that the peer keeps ready: a shared one, and possibly an isolated one."""
        if self._keeps_isolated_ready and not any(worker.isolated and not worker.retired for worker in self.workers):
            self._start_worker(isolated=True)
        if self._is_scaled_to_zero and not self._must_scale_up():
            return
        if not self.serving(isolated=False) and not self._count_starting(isolated=False):
            self._start_worker(isolated=False)

    @property
    def _keeps_isolated_ready(self) -> bool:
        """Whether an isolated worker stays ready, as in Celery's pool."""
        return self._has_isolated_tasks and not self._settings.stops_last_worker

    def _must_scale_up(self) -> bool:
        """Return whether a peer that has scaled to zero needs a shared worker again.

        It needs one if it has work for one, if a `problem` keeps it from running tasks, or if the application has
        start hooks and no shared worker has served for `START_HOOKS_INTERVAL_S`.
        """
        if self._needs_shared_worker() or self.problem:
            return True  # With a problem, the peer claims no task, so only a successful start can clear it.
        # Start hooks may do background work, so they must run now and then. An isolated worker runs them too.
        if not self.manifest.has_start_hooks or self._keeps_isolated_ready:
            return False
        return time.monotonic() - self._served_at >= START_HOOKS_INTERVAL_S

    def _add_shared_if_overloaded(self, elapsed_s: float, waiting_for_core: int) -> None:
        """Add shared workers if the existing ones have all been limited by the GIL for `OVERLOAD_S`.

        A new worker helps only if there are more attempts than workers. The excess consists of the attempts beyond the
        first in each worker, and the `waiting_for_core` CPU-bound attempts in the pool's queue. At most one worker is
        started for each of them.
        """
        workers = self._list_load_sharing()
        excess_jobs = waiting_for_core + sum([max(0, len(worker.jobs) - 1) for worker in workers])
        # `_max_shared` limits the workers that share this load, and `_free_shared_capacity` those of all namespaces.
        room = min(self._max_shared - len(workers), self._free_shared_capacity)
        # The number of workers at most doubles at a time.
        wanted = min(excess_jobs, len(workers), room) - self._count_starting(isolated=False)
        if wanted <= 0 or not all(worker.cpu.is_saturated for worker in workers):
            self._overloaded_s = max(0.0, self._overloaded_s - elapsed_s)  # A brief pause does not restart the wait.
            return
        self._overloaded_s += elapsed_s
        if self._overloaded_s >= OVERLOAD_S:
            self._overloaded_s = 0.0
            for _ in range(wanted):
                self._start_worker(isolated=False)

    def _list_load_sharing(self) -> list[Worker]:
        """Return the shared workers that must all be overloaded before the peer adds another.

        These are the busiest worker and the workers that could take its attempts. For example, an idle worker that is
        reserved for another namespace is left out, because it cannot relieve the busiest worker.
        """
        serving = self.serving(isolated=False)
        busiest = max(serving, key=lambda worker: (worker.cpu.is_saturated, len(worker.jobs)), default=None)
        if busiest is None or not busiest.jobs:
            return serving
        typical_job = next(iter(busiest.jobs.values()))  # One attempt stands for the namespace of the worker's load.
        return [worker for worker in serving if worker is busiest or worker.affinity.suits(typical_job)]

    def _count_starting(self, *, isolated: bool) -> int:
        return sum([not each.ready and each.isolated == isolated and not each.for_suspects for each in self.workers])

    def _start_worker(self, *, isolated: bool, for_suspects: bool = False) -> None:
        """Start a worker if that is possible now. Otherwise do nothing, because the next check asks again."""
        if self.is_stopping or self._backoff.is_waiting or self._count_startable(isolated=isolated) <= 0:
            return
        worker: Worker
        if self._load_local is not None and not isolated:
            worker = LocalWorker(self._load_local, self._settings, self)
        elif self._generation.is_server_starting:
            return  # A fork of that process will be ready sooner than a second interpreter.
        else:
            try:
                worker = self._generation.launch(self, isolated=isolated)
            except OSError as error:
                self._on_start_failed(f"cannot start a worker process: {error}", isolated=isolated)
                return
        worker.for_suspects = for_suspects
        worker.state.set_lease(self._lease_until)
        self.workers.append(worker)

    # --- Generations and their fork servers ---

    def _on_server_ready(self, process: ProcessWorker) -> None:
        """Make a starting worker the fork server, and fork the worker for which it was started.

        A new interpreter begins in `workers` like any worker. If it may fork, it announces after the imports that it is
        the fork server instead, and leaves that list.
        """
        self.workers.remove(process)
        self._generation.on_server_ready(process)
        self._start_worker(isolated=process.isolated, for_suspects=process.for_suspects)

    def _stop_unused_server(self, generation: Generation, timeout_s: float) -> None:
        """Ask a fork server to exit if it has no workers.

        Its process is added to `workers`, so that `check` kills it if it has not exited within `timeout_s`.
        """
        if (process := generation.stop_unused_server(self._clock.now() + timeout_s)) is not None:
            self.workers.append(process)

    def adopt(self, candidate: Candidate) -> None:
        """Make a ready candidate the current generation, and retire all other workers."""
        for worker in self.workers:
            worker.retired = True
            if not worker.ready:
                worker.stop_deadline = self._clock.now()  # With a deadline, `on_exit` does not count a failure.
                worker.kill("a reload has replaced it")
        self.old_generations.append(self._generation)
        self._generation = candidate.generation
        self._check_old_generations()
        # Whatever has kept the old code from starting says nothing about the new code.
        self._backoff = RestartBackoff()
        self._installation_problem = ""
        self._isolated_start_problem = ""
        for process in self._generation.list_all_processes():
            process.listener = self
        for worker, report in candidate.started.items():
            worker.state.set_lease(self._lease_until)
            self.workers.append(worker)
            self._on_ready(worker, report)

    def _find_generation(self, worker: Worker) -> Generation:
        for generation in self.old_generations:
            if worker in generation.list_all_processes():
                return generation
        return self._generation

    def _check_old_generations(self) -> None:
        """Stop the fork server of each old generation that has no workers left, and then forget the generation."""
        for generation in self.old_generations:
            self._stop_unused_server(generation, STOP_TIMEOUT_S)
        self.old_generations = [generation for generation in self.old_generations if generation.processes]

    # --- Health ---

    def check(self, now: float, elapsed_s: float, waiting_for_core: int) -> None:
        """Replace unhealthy workers, and adapt the number of workers to the load.

        The pool calls this periodically. `elapsed_s` is the time since its previous call, up to `RECOVERY_CHECK_S`.
        `waiting_for_core` is the number of attempts in the pool's queue that may be CPU-bound.
        """
        for worker in self.workers:
            if not worker.kill_reason:
                self._check_worker(worker, now, elapsed_s)
        shared = self.serving(isolated=False)
        if shared:
            self._served_at = now
        self._retire_idle(shared, now)
        self._replenish()
        if self.isolation_problem or (shared and self._installation_problem):
            # Only a successful start clears these problems, but they keep the peer from claiming the tasks that would
            # cause a start. The peer therefore starts a worker as a probe. Without a shared worker, the start in
            # `_replenish` already tests the installation.
            self.request_isolated(1)
        self._add_shared_if_overloaded(elapsed_s, waiting_for_core)
        if self._settings.stops_last_worker:  # A peer that scales to zero keeps no fork server either.
            self._stop_unused_server(self._generation, STOP_TIMEOUT_S)

    def _check_worker(self, worker: Worker, now: float, elapsed_s: float) -> None:
        """Check a starting or running worker, or kill one that was asked to stop and has missed its deadline.

        The deadline is compared with `_clock` instead of `now`, because that clock stands still during a host's pause.
        """
        if not worker.ready:
            self._check_start(worker, now, elapsed_s)
        elif not worker.is_process:
            return  # An in-process worker cannot be replaced, so its health is not checked.
        elif worker.stop_deadline is None:
            self._check_process(worker, now, elapsed_s)
        elif self._clock.now() >= worker.stop_deadline:
            self.kill(worker, "its stop hooks or other threads did not finish in time")

    def _retire_idle(self, shared: list[Worker], now: float) -> None:
        """Retire the idle workers that the peer does not keep ready.

        `shared` lists the shared workers that serve, oldest first. The peer keeps the oldest of them unless it may
        scale to zero, and its oldest isolated worker if `_keeps_isolated_ready`. This method does not call `retire`,
        which would count each idle worker as a restart.
        """
        isolated = self.serving(isolated=True)
        spare_isolated = isolated[1:] if self._keeps_isolated_ready else isolated
        suspect_workers = self.serving(isolated=False, for_suspects=True)
        for worker in (*shared[1:], *spare_isolated, *suspect_workers):
            if worker.has_idled(now):
                worker.retired = True
        if len(shared) == 1 and self._may_scale_to_zero(shared[0], now):
            shared[0].retired = True
            self._is_scaled_to_zero = True

    def _may_scale_to_zero(self, last: Worker, now: float) -> bool:
        """Return whether the peer can do without its last shared worker."""
        if not last.is_process or not last.has_idled(now) or self._needs_shared_worker():
            return False
        if self._keeps_isolated_ready:
            # If the shared worker has never had an attempt, the peer seems to run only isolated tasks, so the worker
            # merely uses memory. If it has had one, the peer runs both kinds and keeps a worker ready for each.
            return not last.assigned_count
        return self._settings.stops_last_worker and self.find_next_schedule_s() > SCHEDULE_SOON_S

    def _check_start(self, worker: Worker, now: float, elapsed_s: float) -> None:
        """Warn of a slow start, and abort a start that seems to hang.

        The warning depends on the start's age. The timeout depends on `worker.start.waited_s`, to which each check adds
        `elapsed_s`. Only a fraction is added if the worker was computing, so that a busy worker gets more time.
        """
        worker.start.add_wait(elapsed_s, is_computing=worker.cpu.sample_start(worker.pid, elapsed_s))
        age_s = now - worker.start.began_at
        if age_s >= SLOW_START_S and not worker.start.is_logged_as_slow:
            worker.start.is_logged_as_slow = True
            log.warning("worker_start_slow", waited_s=round(age_s), step=worker.start.step)
        # An in-process start is never aborted: its thread cannot be killed, so a retry would run the hooks beside it.
        if worker.is_process and worker.start.waited_s > self._start_timeout_s:
            # The application may only be slow to start, so the next worker gets twice as long.
            _, longest_timeout_s = START_TIMEOUT_S
            self._start_timeout_s = min(longest_timeout_s, 2 * worker.start.waited_s)
            self._abort_start(worker, f"it was still {worker.start.step} after {age_s:.0f} s", is_hung=True)
            if (server := self._generation.server) is not None and server.has_pending_forks:
                server.process.kill("it did not respond")  # The server has left a fork unanswered.

    def _abort_start(self, worker: Worker, problem: str, *, is_hung: bool = False) -> None:
        self._on_start_failed(problem, isolated=worker.isolated, is_hung=is_hung)
        worker.stop_deadline = self._clock.now()  # With a deadline, `on_exit` does not count a second failure.
        worker.kill("it failed to start")

    def _check_process(self, worker: Worker, now: float, elapsed_s: float) -> None:
        """Check a ready worker process. Replace it if it is unhealthy, and stop it if it is retired and empty."""
        worker.heartbeat.sample(elapsed_s)
        worker.cpu.sample(worker.pid, now)
        self._check_memory(worker)
        self._check_stuck(worker)
        if self._is_unresponsive(worker):
            self.kill(worker, f"it did not respond for {worker.heartbeat.silent_s:.0f} s")
            return
        is_empty = not worker.jobs and not worker.stopping
        # *Innocent* attempts are the culprit's neighbours that an evacuation has requeued. An orderly stop would run
        # their cleanup while other workers repeat them, so `Containment` kills such a worker instead.
        if worker.retired and is_empty and not worker.has_innocent_attempts:
            worker.stop(self._clock.now() + STOP_TIMEOUT_S)

    def _check_stuck(self, worker: Worker) -> None:
        """Drain a worker that has a stuck handler, and kill it once all of its remaining attempts are stuck."""
        if stuck := self._list_stuck(worker):
            reason = f"the handler of task {stuck[0].attempt.task} did not stop"
            self.drain(worker, reason)
            if not worker.jobs and len(stuck) == len(worker.stopping):
                self.kill(worker, reason)

    def _is_unresponsive(self, worker: Worker) -> bool:
        """Return whether a worker has been silent for too long, and no running attempt can be the cause.

        A running handler may only be holding the GIL, which `Containment` and the attempt's timeout deal with.
        """
        if worker.heartbeat.silent_s < self._settings.unresponsive_s:
            return False
        if not worker.running_jobs:
            return True
        return is_process_stopped(worker.pid)  # SIGSTOP would otherwise hold the attempts until their timeouts.

    def _check_memory(self, worker: Worker) -> None:
        """Retire a worker process that uses more than `recycle_above_bytes`."""
        limit = self._settings.recycle_above_bytes
        # A worker that exceeds the limit from the start must first get an attempt, or none would ever run.
        if limit is not None and worker.is_process and worker.assigned_count and not worker.retired:
            used = process_memory_bytes(worker.pid)
            if used > limit:
                self.retire(worker, f"it uses {used:,} bytes of memory")

    def on_assigned(self, worker: Worker, job: WorkerJob) -> None:
        """Note that `worker` has received `job`, and replace the worker if it has reached `recycle_after_tasks`."""
        # Once a task has asked for isolation, the peer may keep an isolated worker ready for the next one. A suspect
        # does not count, because it is isolated only to protect the shared workers.
        self._has_isolated_tasks |= job.isolated and not job.is_isolated_suspect
        if worker.is_process and worker.assigned_count == self._settings.recycle_after_tasks:
            self.retire(worker, "it has reached `recycle_after_tasks`")
            self._replenish()

    # --- Responses to faults, from the mildest to the most severe ---

    def retire(self, worker: Worker, reason: str) -> None:
        """Mark a worker as retired, so that it receives no more attempts and stops when it has finished its own.

        This method starts no replacement. The next call of `_replenish` does, if the peer needs one.
        """
        if not worker.retired:
            worker.retired = True
            self.restarts["recycled"] += 1
            log.info("worker_recycled", pid=worker.pid, reason=reason)

    def drain(self, worker: Worker, reason: str) -> None:
        """Retire a worker process whose state cannot be trusted. Its queued attempts move to other workers."""
        if worker.is_process and not worker.is_draining:
            worker.is_draining = True
            self.retire(worker, reason)

    def kill(self, worker: Worker, reason: str) -> None:
        """End a worker at once, with the attempts that it is running."""
        if not worker.kill_reason:
            self.restarts["killed"] += 1
            log.warning("worker_killed", pid=worker.pid, reason=reason)
            worker.kill(reason)

    # --- Events from workers ---

    def on_installation_verified(self) -> None:
        self._installation_problem = ""

    def on_installation_faulty(self, worker: Worker, problem: str) -> None:
        """Stop claiming tasks. The remaining workers could import modules of the other build while they run one."""
        self._installation_problem = problem
        self._abort_start(worker, problem)

    def on_messages(self, worker: Worker, messages: list[FromWorker]) -> None:
        """Handle a batch from a worker or the fork server. Most messages of a worker also count as a heartbeat."""
        generation = self._find_generation(worker)
        if generation.server is not None and generation.is_server(worker):
            for message in messages:
                generation.server.on_message(message)
            return
        for message in messages:
            if not isinstance(message, _SENT_DURING_STALLS):
                worker.heartbeat.on_response()
            self._on_message(worker, message)
        self._check_memory(worker)
        self._listener.on_workers_changed()

    def _on_message(self, worker: Worker, message: FromWorker) -> None:
        """Handle a message about the worker itself, and pass those about attempts to the pool."""
        match message:
            case AttemptFinished():
                if not self._start_problem:  # An older worker's success does not show that a new one can start.
                    self._backoff.reset()  # Workers can start and run attempts, so earlier failures no longer count.
                self._listener.on_message(worker, message)
            case _ if not worker.ready:
                self._on_startup_message(worker, message)
            case RetireWorker(reason) if worker.is_process:  # A worker in this process cannot be replaced.
                self.retire(worker, reason)
            case LoopStack(stack):
                worker.watch.loop_stack = stack
            case _:
                self._listener.on_message(worker, message)

    def _on_startup_message(self, worker: Worker, message: FromWorker) -> None:
        """Handle a message in which a starting worker or fork server reports its progress, readiness or failure."""
        if worker.kill_reason:
            return  # The message was on its way when the peer killed the process.
        match message:
            case WorkerStarting(pid, step):
                worker.pid = pid
                worker.start.step = step
            case ForkServerReady() if isinstance(worker, ProcessWorker):
                self._on_server_ready(worker)
            case ForkUnsafe():
                self._generation.on_fork_unsafe(message)
            case WorkerReady():
                self._on_ready(worker, message)
            case WorkerFailed(problem):
                self._abort_start(worker, problem)

    def _on_ready(self, worker: Worker, message: WorkerReady) -> None:
        """Let a started worker serve, and clear the errors of earlier failed starts.

        If the worker has imported changed handlers, the peer advertises them and retires the workers with the old code.
        """
        worker.ready = True
        worker.pid = message.pid
        worker.active_at = time.monotonic()
        if self._start_problem:
            log.info("worker_started", pid=worker.pid)
        self._start_problem = ""
        self._is_start_failure_fatal = False
        if worker.isolated:
            self._isolated_start_problem = ""
        else:
            self._served_at = worker.active_at
            if not worker.for_suspects:  # Such a worker runs no ordinary attempts.
                self._is_scaled_to_zero = False
        self._first_start.set()
        self._listener.on_worker_ready()
        self._adopt_manifest(worker, message.manifest)

    def _adopt_manifest(self, worker: Worker, manifest: HandlerManifest) -> None:
        """If a new worker has imported other handlers, advertise them and replace the workers with the old code."""
        if worker.isolated and self._load_local is not None:
            # In an embedded peer, this worker has only the handlers that cannot run in the application's process, so
            # its manifest is incomplete.
            return
        if manifest != self.manifest:
            for other in self.workers:
                if other.ready and other is not worker:
                    self.retire(other, "the handler modules have changed")
            self.manifest = manifest
            self._listener.on_manifest_changed()

    def on_exit(self, worker: Worker, description: str) -> None:
        """Handle the exit of a worker or of the fork server. A worker is removed, and replaced if necessary.

        `description` continues a sentence that begins with "the worker process".
        """
        worker.has_exited = True
        generation = self._find_generation(worker)
        is_server = generation.is_server(worker)
        generation.on_exit(worker, description)
        self._check_old_generations()
        if is_server:
            if generation is self._generation and not self.is_stopping:
                # The next interpreter is started after a delay. With `_load_local`, the shared worker runs in this
                # process, so only isolated attempts are affected.
                self._on_start_failed(f"the fork server {description}", isolated=self._load_local is not None)
            return
        self.workers.remove(worker)
        self._exited.set()
        is_expected = worker.stop_deadline is not None or self.is_stopping or worker.has_lost_fork_server
        if not is_expected:
            self._record_unexpected_exit(worker, description)
        if not worker.ready:
            # The worker has exited during its startup, and another fork would run the same code. A new fork server
            # imports the application again, which may have been fixed by then.
            self._stop_unused_server(generation, STOP_TIMEOUT_S)
        self._listener.on_worker_lost(worker, description)
        self._replenish()
        self._listener.on_workers_changed()

    def _record_unexpected_exit(self, worker: Worker, description: str) -> None:
        """Count and log an exit as a failed start or as a crash.

        A worker that dies before it is ready has failed to start. One that dies later has crashed, and is replaced at
        once. However, workers that keep dying before their first attempt count as failed starts, so that the restarts
        slow down.
        """
        was_used = worker.assigned_count > 0
        follows_failure = self._backoff.delay_s > 0  # An earlier worker has failed to start, or has died unused.
        if not worker.ready or (follows_failure and not was_used):
            self._on_start_failed(f"the worker process {description} during startup", isolated=worker.isolated)
        elif not worker.kill_reason:  # A worker that the peer has killed did not crash.
            self.restarts["crashed"] += 1
            stack = read_stack(worker, worker.state.crashed_thread())
            log.warning("worker_died", pid=worker.pid, reason=f"the worker process {description}", stack=stack)
            self._backoff.on_crash(was_used=was_used)

    def _on_start_failed(self, problem: str, *, isolated: bool, is_hung: bool = False) -> None:
        """Record why a worker did not start, and delay the next try.

        `is_hung` means that the peer has aborted the start because it took too long. Any other failure also ends the
        wait in `start`, which raises an error if the peer requires a worker.
        """
        self._start_problem = problem
        if isolated:
            self._isolated_start_problem = problem
        self._backoff.on_start_failed()
        will_start_raise = self._is_start_failure_fatal and not is_hung
        if not will_start_raise:
            self.restarts["start_failed"] += 1
            log.error("worker_start_failed", problem=problem, retry_in_s=self._backoff.delay_s)
        if not is_hung:  # A worker that seemed to hang may only have been slow, so `start` waits for the next one.
            self._first_start.set()


async def wait_until(changed: asyncio.Event, is_done: Callable[[], bool], timeout_s: float | None) -> None:
    """Wait for a condition, but at most `timeout_s`. `changed` must be set whenever the condition may have changed."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            while not is_done():
                changed.clear()
                await changed.wait()
