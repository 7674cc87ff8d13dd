"""Keeps an attempt that blocks or ends its shared worker from harming the other attempts.

| The attempt | Its neighbours |
|---|---|
| Ends the process or holds the GIL | Are lost with the worker |
| Blocks the event loop, or spins in a body or in several steps | Are evacuated |
| Waits in a blocking call of its body or of a synchronous step | Stay, and get another thread in its place |

An *evacuated* worker keeps only the attempts that are executing on a thread. The peer abandons and requeues the others,
and kills the worker as soon as only culprits are left.

Invariants:
- No innocent attempt fails, uses a retry or is isolated because of a neighbour.
- Time in which a neighbour has held up an attempt does not count against its timeout.
"""

import time
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING

import structlog

from quorate.node.workers.culprits import SuspectedHandlers, describe_location, find_crashed, find_jobs, read_stack
from quorate.node.workers.ipc import Activity, ActivityKind
from quorate.node.workers.worker import DELAYED_AFTER_S, STALL_S, Worker, WorkerJob
from quorate.scheduling.model.task import Returned

if TYPE_CHECKING:
    from quorate.node.workers.pool import WorkerPool

MAX_EXTENSION_S = 2.0
"""How far a delay may postpone a timeout, because the cluster revokes an attempt that is five seconds overdue.

An attempt that was delayed for longer is requeued at that point.
"""
AT_REST_S = 0.25
"""An attempt is abandoned when it has not executed for this long, so that an outcome that it has sent arrives first."""
GIL_MEASUREMENT_S = 0.25
"""How long the threads of a silent worker are watched, at least, to find the one that holds the GIL."""
DUMP_S = 0.15
"""The time that a worker has to write its stacks."""
THREAD_CHECK_S = 0.5
BLOCKS_LOOP = "blocked the event loop"
SPINS = "computed in its body without a pause"
"""The only fault that several attempts of a worker can be known to have at once."""
MIN_SPINNING_STEPS = 2
"""One step that computes leaves its neighbours half of the GIL, which harms them less than repeating their steps."""

log = structlog.get_logger("quorate.workers")


class Containment:
    def __init__(self, pool: "WorkerPool") -> None:
        self.suspected = SuspectedHandlers()
        self.extra_threads = 0
        """The number of threads that replace those of blocked bodies and slow steps."""
        self._has_only_slow_steps = False
        self._blocking: set[str] = set()
        """The handlers that are blocking an event loop now. Their next attempts would block its replacement."""
        self._pool = pool
        self._supervisor = pool.supervisor
        self._unresponsive_s = pool.settings.unresponsive_s

    def is_suspect(self, job: WorkerJob) -> bool:
        """Return whether an attempt that needs no isolated worker must stay out of the ordinary shared workers."""
        if job.isolated or self._pool.load_local is not None:
            return False
        handler = job.attempt.handler
        return job.attempt.group_size > 0 or handler in self.suspected or handler in self._blocking

    def is_bystander(self, job: WorkerJob) -> bool:
        """Return whether an attempt is a suspect only because it was executing when a worker was lost."""
        return job.attempt.group_size > 1 and job.attempt.handler not in self.suspected

    # --- Workers that are alive ---

    def check(self, now: float, elapsed_s: float) -> None:
        self.suspected.expire(now)
        self.extra_threads = 0
        self._blocking.clear()
        slow_steps: dict[Activity, Worker] = {}
        for worker in self._supervisor.workers:
            if not worker.ready or worker.isolated or worker.kill_reason or worker.stop_deadline is not None:
                continue
            worker.watch.sample(worker.pid, elapsed_s)
            for job in find_jobs(worker, [each.activity for each in worker.watch.find()]):
                job.executed_at = now
            self._record_delays(worker, now, elapsed_s)
            slow_steps |= {each.activity: worker for each in worker.watch.find(ActivityKind.STEP, self._unresponsive_s)}
            if worker.is_gil_held:
                self._check_gil(worker, now)
            else:
                worker.watch.gil_held_at = None
                self._check_loop(worker, now)
                self._check_threads(worker, now)
            if worker.evacuation_reason:
                self._evacuate(worker, now)
        self._replace_threads(slow_steps)

    def _replace_threads(self, slow_steps: Mapping[Activity, Worker]) -> None:
        """Keep steps that hang from using up the default `workers.max`. A configured limit is never exceeded."""
        settings = self._pool.settings
        if settings.max is None:
            self.extra_threads += min(len(slow_steps), settings.max_threads)
        has_only_slow_steps = len(slow_steps) >= settings.max_threads
        if has_only_slow_steps and not self._has_only_slow_steps:
            activity, worker = next(iter(slow_steps.items()))
            jobs = [job for each, host in slow_steps.items() for job in find_jobs(host, [each])]
            handlers = sorted({job.attempt.handler for job in jobs})
            stack = worker.watch.stacks.get(activity.thread, "")
            log.warning("slow_steps_hold_all_threads", count=len(slow_steps), handlers=handlers, stack=stack)
        self._has_only_slow_steps = has_only_slow_steps

    def _record_delays(self, worker: Worker, now: float, elapsed_s: float) -> None:
        on_loop = worker.watch.find(ActivityKind.LOOP)
        # Shorter pauses are ordinary work. A longer one counts from its beginning.
        stalled_s = max(worker.watch.loop_blocked_s, worker.silent_s)
        delay_s = elapsed_s if worker.watch.is_delaying else stalled_s
        worker.watch.is_delaying = stalled_s >= DELAYED_AFTER_S
        if not worker.watch.is_delaying or not worker.has_neighbours:
            return
        possible_causes = find_jobs(worker, [each.activity for each in on_loop or worker.watch.find()])
        for job in worker.running_jobs:
            if job not in possible_causes and (job.is_async or job.is_workflow or job.executed_at < now):
                job.delayed_s += min(delay_s, now - job.started_at)

    def _check_gil(self, worker: Worker, now: float) -> None:
        if (held_at := worker.watch.gil_held_at) is None:
            worker.watch.gil_held_at = now
            worker.watch.restart_measurements()
            return
        running = worker.running_jobs
        if not worker.has_neighbours and not any(job.is_async or job.is_workflow for job in running):
            if worker.for_suspects:
                self._supervisor.retire(worker, "a handler holds the GIL")
            return  # A synchronous task that is alone may hold the GIL until it times out.
        has_culprit_only = not worker.has_neighbours and all(job.is_culprit for job in running)
        if now - held_at < GIL_MEASUREMENT_S or (has_culprit_only and not self._must_be_killed(worker)):
            return
        is_overdue = worker.silent_s >= self._unresponsive_s or self._has_due_victim(worker, now)
        if not is_overdue and not worker.for_suspects:
            return
        holders = find_jobs(worker, worker.watch.find_gil_holders())
        if not is_overdue and not self._are_suspected(holders):
            return
        if worker.dumped_at < held_at:
            worker.dump_stacks(now)
        if now - worker.dumped_at < DUMP_S:
            return
        self._blame(worker, holders, "held the GIL", renews_suspicion=is_overdue)
        if worker.has_neighbours or self._must_be_killed(worker):
            self._supervisor.kill(worker, f"it did not respond for {worker.silent_s:.0f} s")
        else:
            self._supervisor.retire(worker, "a handler holds the GIL")

    def _check_loop(self, worker: Worker, now: float) -> None:
        blocked_s = max(worker.watch.loop_blocked_s, worker.silent_s)
        if blocked_s < STALL_S or worker.evacuation_reason:
            return
        blockers = find_jobs(worker, [each.activity for each in worker.watch.find(ActivityKind.LOOP, STALL_S / 2)])
        self._blocking.update(job.attempt.handler for job in blockers)
        is_overdue = blocked_s >= self._unresponsive_s or self._has_due_victim(worker, now)
        if is_overdue or self._are_suspected(blockers):
            self._contain(worker, blockers, BLOCKS_LOOP, renews_suspicion=is_overdue)

    def _check_threads(self, worker: Worker, now: float) -> None:
        watch, limit_s = worker.watch, self._unresponsive_s
        overdue = find_jobs(worker, [each.activity for each in watch.find(ActivityKind.BODY, limit_s)])
        self.extra_threads += sum([job.needs_thread and job.worker is worker for job in overdue])
        if now - watch.threads_checked_at < THREAD_CHECK_S:
            return
        watch.threads_checked_at = now
        spinning = find_jobs(worker, watch.find_computing(ActivityKind.BODY, STALL_S if self.suspected else limit_s))
        if spinning and (overdue or self._are_suspected(spinning)):
            self._contain(worker, spinning, SPINS, renews_suspicion=bool(overdue))
        for job, activity in find_jobs(worker, watch.find_blocked(ActivityKind.BODY, limit_s)).items():
            if not job.is_culprit:
                self._name(worker, job, activity, "blocked in its body")
        if worker.is_process:
            self._check_steps(worker, now)

    def _check_steps(self, worker: Worker, now: float) -> None:
        """Separate steps that compute from other handlers. They may be at work, so they keep their worker."""
        activities = worker.watch.find_computing(ActivityKind.STEP, self._unresponsive_s)
        spinning = find_jobs(worker, activities)
        handlers = {job.attempt.handler for job in spinning}
        has_victims = any(job.attempt.handler not in handlers for job in worker.running_jobs)
        if len(activities) < MIN_SPINNING_STEPS or not (has_victims or worker.for_suspects):
            return
        for job, activity in spinning.items():
            self.suspected.add(job.attempt.handler, now)
            self._name(worker, job, activity, "computed in a step without a pause")
        if has_victims:
            self._begin_evacuation(worker, "the steps of other workflows were using its GIL")

    def _are_suspected(self, jobs: Collection[WorkerJob]) -> bool:
        """Return whether the peer need not wait for `unresponsive_s`, because these handlers have been culprits."""
        return bool(jobs) and all(job.attempt.handler in self.suspected for job in jobs)

    def _has_due_victim(self, worker: Worker, now: float) -> bool:
        return any(job.delayed_s >= MAX_EXTENSION_S and job.is_due(now, MAX_EXTENSION_S) for job in worker.running_jobs)

    def _contain(
        self, worker: Worker, culprits: Mapping[WorkerJob, Activity], fault: str, *, renews_suspicion: bool
    ) -> None:
        if worker.is_process:
            self._blame(worker, culprits, fault, renews_suspicion=renews_suspicion)
            self._begin_evacuation(worker, f"a handler {fault}")
        else:
            for job, activity in culprits.items():
                self._name(worker, job, activity, fault)

    def _begin_evacuation(self, worker: Worker, reason: str) -> None:
        if worker.evacuation_reason:
            return
        worker.evacuation_reason = reason
        worker.has_victims = any(not job.is_culprit for job in worker.running_jobs)
        self._supervisor.retire(worker, reason)

    def _evacuate(self, worker: Worker, now: float) -> None:
        others = [job for job in worker.running_jobs if not job.is_culprit]
        at_rest = [job for job in others if now - job.executed_at >= AT_REST_S]
        if len(at_rest) == len(others):
            # Abandoned attempts keep their connections and child processes for as long as their worker lives.
            if worker.has_victims or self._must_be_killed(worker):
                self._supervisor.kill(worker, worker.evacuation_reason)
            return
        for job in at_rest:
            worker.state.abandon(job.slot)
        executing = {activity.slot for activity in worker.state.activities()}
        for job in at_rest:
            if job.slot not in executing:
                self._pool.on_attempt_lost(job, f"the worker process was replaced because {worker.evacuation_reason}")

    def _must_be_killed(self, worker: Worker) -> bool:
        """Return whether a culprit may not keep a worker. It may if it has no victims and its place is not needed."""
        is_crowded = len(self._supervisor.workers) >= self._pool.settings.max_workers - 1
        return worker.for_suspects or is_crowded or (bool(worker.stopping) and worker.has_neighbours)

    # --- Blame ---

    def on_worker_lost(self, worker: Worker) -> None:
        """Find the attempts that have ended a worker, unless the peer has killed it for a known fault."""
        jobs = [*worker.jobs.values(), *worker.stopping.values()]
        is_judged = worker.kill_reason and (worker.evacuation_reason or any(job.next_group_size for job in jobs))
        if not is_judged and not self._pool.is_stopping:
            self._blame(worker, find_crashed(worker), "was running when the worker ended", renews_suspicion=True)

    def _blame(
        self, worker: Worker, executing: Mapping[WorkerJob, Activity], fault: str, *, renews_suspicion: bool
    ) -> None:
        """Decide where the attempts run next if they are lost. If none was executing, any may be at fault.

        A verdict after a shortened wait does not renew the suspicion, which could otherwise sustain itself.
        """
        suspects = list(executing) or worker.running_jobs
        if fault == BLOCKS_LOOP and not executing:
            suspects = [job for job in suspects if job.is_async or job.is_workflow]
        is_exact = len(suspects) == 1 or fault == SPINS
        for job in suspects:
            # A first doubt does not isolate an attempt, which would then queue behind every known culprit.
            smallest_size = 1 if job.attempt.group_size else 2
            job.next_group_size = 1 if is_exact else max(smallest_size, len(suspects) // 2)
            job.is_culprit = is_exact
            if is_exact:
                self._name(worker, job, executing.get(job), fault)
            if is_exact and renews_suspicion:
                self.suspected.add(job.attempt.handler, time.monotonic())
        if not is_exact and suspects:
            handlers = sorted({job.attempt.handler for job in suspects})
            log.warning("culprit_unknown", pid=worker.pid, suspects=len(suspects), handlers=handlers)

    def _name(self, worker: Worker, job: WorkerJob, activity: Activity | None, fault: str) -> None:
        if fault in job.logged_faults:
            return
        job.fault = fault
        job.logged_faults |= {fault}
        if activity is not None:
            is_dumped = worker.is_gil_held or worker not in self._supervisor.workers
            job.fault_stack = (
                read_stack(worker, activity.thread) if is_dumped else worker.watch.stacks.get(activity.thread, "")
            )
        task, handler = job.attempt.task, job.attempt.handler
        log.error("culprit_found", task=task, handler=handler, fault=fault, pid=worker.pid, stack=job.fault_stack)


def requeue_lost(job: WorkerJob, reason: str) -> Returned:
    """Return the outcome of an attempt that has lost its shared worker."""
    if job.is_culprit:
        reason = f"{reason}; this attempt {job.fault}{describe_location(job.fault_stack)}"
    return Returned(reason, job.next_group_size)
