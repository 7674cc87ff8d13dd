"""Keeps an attempt that blocks or ends its shared worker from failing the other attempts.

| The attempt | Its neighbours |
|---|---|
| Ends the process | Are requeued |
| Holds the GIL in a synchronous handler or step | Stay until it returns, or has timed out and does not stop |
| Blocks the event loop, or holds the GIL in an asyncio task or a body | Are evacuated |

The peer infers the holder of the GIL (see `GilHold`). If that may be a synchronous call, the second row applies. The
invariants below assume that the real holder is among the suspects.

An *evacuated* worker keeps only the attempts that are in a synchronous handler or step. The peer *abandons* the others,
which forbids them to execute any more code there, and requeues them. It kills the worker when none is left executing.

An attempt's *neighbours* are the other attempts in its worker. An attempt is *innocent* unless it is known to be the
culprit. To *credit* an attempt is to add to its `delayed_s`, which postpones its timeout.

Invariants:
- No attempt fails or uses a retry because a neighbour has ended or stalled its worker.
- A stall does not count against the timeout of an attempt that it holds up. Pauses that are too short to be seen, which
  is less than `STALL_S` for a synchronous handler, are like any other competition for the GIL, and do count.
- A synchronous handler or step that is within its timeout is lost only with a suspect that has exceeded its own.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass

import structlog

from quorate.node.system.clock import RunningClock
from quorate.node.workers.pool.culprits import (
    describe_location,
    find_crashed,
    find_jobs,
    read_stack,
)
from quorate.node.workers.pool.health import DELAYED_AFTER_S, STALL_S, GilHold
from quorate.node.workers.pool.supervisor import WorkerSupervisor
from quorate.node.workers.pool.worker import Worker, WorkerJob
from quorate.node.workers.protocol.shared_state import Activity
from quorate.scheduling.model.task import Returned

MAX_EXTENSION_S = 2.0
"""How far a delay may postpone a timeout, because the cluster revokes an attempt that is five seconds overdue.

An attempt that was delayed for longer is requeued at that point.
"""
ABANDON_AFTER_S = 0.25
"""An attempt is abandoned when it has not executed for this long, so that an outcome that it has sent arrives first."""
GIL_MEASUREMENT_S = 0.25
"""How long the threads of a silent worker are watched, at least, to find the one that holds the GIL."""
DUMP_S = 0.15
"""The time in which a worker normally writes its stacks."""
LATE_DUMP_S = 2.0
"""How long the peer waits for a missing stack, because a busy host may not run the worker at once."""

log = structlog.get_logger("quorate.workers")


@dataclass(eq=False, repr=False)
class Containment:
    """Watches the shared workers. `on_abandoned` receives each attempt that an evacuation moves, and the reason."""

    _supervisor: WorkerSupervisor
    _clock: RunningClock
    _unresponsive_s: float
    _on_abandoned: Callable[[WorkerJob, str], None]

    def check(self, now: float, elapsed_s: float) -> None:
        """Check each running shared worker. `elapsed_s` is how long the peer has run since the previous check."""
        for worker in self._supervisor.workers:
            is_ending = bool(worker.kill_reason) or worker.stop_deadline is not None
            if worker.ready and not worker.isolated and not is_ending:
                self._check_worker(worker, now, elapsed_s)

    def _check_worker(self, worker: Worker, now: float, elapsed_s: float) -> None:
        """Record what the attempts are executing, credit those that a stall delays, and respond to the stall."""
        worker.watch.sample(elapsed_s)
        # Asyncio tasks and workflow bodies must yield. Synchronous handlers, steps and `to_thread` calls need not.
        synchronous_calls = [activity for activity in worker.watch.activities if not activity.kind.must_yield]
        for job in find_jobs(worker, synchronous_calls):
            job.seen_in_sync_call_at = now
        _credit_loop_delay(worker, now, elapsed_s)
        if worker.is_gil_held:
            self._check_gil(worker, now)
        else:
            worker.watch.gil_hold = None
            self._check_loop(worker, now)
        if worker.evacuation_reason:
            self._evacuate(worker, now)

    def _check_gil(self, worker: Worker, now: float) -> None:
        """Advance the response to a held GIL by one stage. Each check calls this method while the hold lasts.

        1. The first call records how much CPU time each thread has used.
        2. After `GIL_MEASUREMENT_S`, each call finds the holders from that usage, and credits the other attempts.
        3. When a holder has timed out, or the peer can wait no longer for the stall to end (`_is_overdue`), the worker
           is asked once to dump its stacks.
        4. When the dump is complete, `_respond_to_gil_hold` can report where the holder is.
        """
        if (hold := worker.watch.gil_hold) is None:
            worker.watch.gil_hold = GilHold(worker.pid, worker.watch.activities, now)
            return
        if now - hold.began_at < GIL_MEASUREMENT_S:
            return
        holders = find_jobs(worker, hold.find_holders(now))
        _credit_gil_delay(worker, holders, now)
        has_holder_timed_out = any(job.cancel_reason == "timeout" for job in holders)
        if not has_holder_timed_out and not self._is_overdue(worker, worker.heartbeat.silent_s, now):
            return
        if worker.dumped_at < hold.began_at:  # No dump has been requested during this hold.
            worker.dump_stacks(now)
        waited_s = now - worker.dumped_at
        if waited_s < DUMP_S:
            return
        if waited_s >= LATE_DUMP_S or all(read_stack(worker, activity.thread) for activity in holders.values()):
            self._respond_to_gil_hold(worker, holders)

    def _respond_to_gil_hold(self, worker: Worker, holders: Mapping[WorkerJob, Activity]) -> None:
        """Blame the holders of the GIL, or all attempts if none is known. Then kill, evacuate or retire the worker."""
        suspects = holders or dict.fromkeys([*worker.running_jobs, *worker.stopping.values()])
        _blame(worker, suspects, "held the GIL")
        # Kill the worker as soon as one suspect has not stopped in time. Waiting for all of them could take forever,
        # because a suspect without a timeout may be blocked on a lock, such as an import lock, whose owner cannot run.
        if any(self._clock.now() >= job.stuck_deadline for job in suspects):
            self._supervisor.kill(worker, "a handler held the GIL and did not stop")
        elif holders and all(activity.kind.must_yield for activity in holders.values()):
            # An asyncio task or a workflow's function must never run for long, so its neighbours do not wait for it.
            self._begin_evacuation(worker, "a handler held the GIL")
        else:
            # The holder may be a synchronous handler, which may be slow until its timeout. Only new attempts move.
            self._supervisor.retire(worker, "a handler holds the GIL")

    def _check_loop(self, worker: Worker, now: float) -> None:
        """If the event loop has been blocked for too long, blame the attempt that blocks it and evacuate the worker.

        A stall is too long if it has lasted `unresponsive_s`, or if the cluster would soon revoke a delayed attempt.
        If no single asyncio task has blocked the loop for long, all async handlers and workflows become suspects.
        A worker that is already being evacuated is skipped, because its attempts have been blamed.
        """
        stalled_s = worker.stalled_s
        if stalled_s < STALL_S or worker.evacuation_reason or not self._is_overdue(worker, stalled_s, now):
            return
        watch = worker.watch
        # `on_loop` is the activity of the running asyncio task. If that task has only just begun, the stall has another
        # cause, such as a callback or many slow tasks in a row.
        blocking = [watch.on_loop] if watch.on_loop and watch.loop_blocked_s >= STALL_S / 2 else []
        loop_users = [job for job in worker.running_jobs if job.is_async or job.is_workflow]
        _blame(worker, find_jobs(worker, blocking) or dict.fromkeys(loop_users), "blocked the event loop")
        if worker.is_process:  # A worker in this process cannot be replaced.
            self._begin_evacuation(worker, "a handler blocked the event loop")

    def _is_overdue(self, worker: Worker, stalled_s: float, now: float) -> bool:
        """Return whether the peer must stop waiting for a stall to end by itself.

        That is so when the stall has lasted `unresponsive_s`. It is also so when a delayed attempt has used up both its
        timeout and the longest extension, because the cluster would soon revoke that attempt.
        """
        return stalled_s >= self._unresponsive_s or any(
            job.delayed_s >= MAX_EXTENSION_S and job.is_due(now, MAX_EXTENSION_S) for job in worker.running_jobs
        )

    def _begin_evacuation(self, worker: Worker, reason: str) -> None:
        worker.evacuation_reason = worker.evacuation_reason or reason
        self._supervisor.retire(worker, reason)

    def _evacuate(self, worker: Worker, now: float) -> None:
        """Continue the evacuation of a worker. Each check calls this method until the worker ends.

        While a synchronous handler or step is executing, the worker stays alive, and the innocent attempts that are not
        in such a call are abandoned and requeued. When no such call is left, the worker is killed if the evacuation has
        affected an innocent attempt, or if the number of workers is near its limit. The pool requeues the remaining
        attempts after the worker has exited.
        """
        outside_sync_call = [job for job in worker.running_jobs if now - job.seen_in_sync_call_at >= ABANDON_AFTER_S]
        innocent = [job for job in outside_sync_call if not job.fault]  # Only a culprit has a `fault`.
        if innocent or any(not job.fault for job in worker.stopping.values()):
            worker.has_innocent_attempts = True  # This stays set after `_abandon` has removed those attempts.
        has_synchronous_call = len(outside_sync_call) != len(worker.running_jobs)
        if has_synchronous_call:
            self._abandon(worker, innocent)
        elif worker.has_innocent_attempts or self._supervisor.is_near_limit:
            # The kill frees the connections and child processes of the innocent attempts, or makes room for another
            # worker. Without such a need, the worker stays, so that the culprit can finish instead of running again.
            self._supervisor.kill(worker, worker.evacuation_reason)

    def _abandon(self, worker: Worker, jobs: list[WorkerJob]) -> None:
        """Forbid attempts to execute any more code in a worker, and requeue those that have stopped.

        An attempt that is still executing stays in the worker, and a later check tries again.
        """
        for job in jobs:
            worker.state.abandon(job.slot)
        # An attempt may have entered the application's code just before `abandon` forbade that. If it were requeued
        # now, two attempts of its task could run at once.
        executing = {activity.slot for activity in worker.state.activities()}
        for job in jobs:
            if job.slot not in executing:
                self._on_abandoned(job, f"the worker process was replaced because {worker.evacuation_reason}")


# --- Delays, which postpone the timeouts of innocent attempts ---


def _credit_loop_delay(worker: Worker, now: float, elapsed_s: float) -> None:
    """Credit each attempt that waits for a stalled event loop with the time that it has lost."""
    watch = worker.watch
    # A pause below `DELAYED_AFTER_S` is ordinary work. The first check beyond it credits the whole pause so far. Later
    # checks, for which `is_delaying` is already set, credit `elapsed_s`, the time since the previous check.
    delay_s = elapsed_s if watch.is_delaying else worker.stalled_s
    watch.is_delaying = worker.stalled_s >= DELAYED_AFTER_S
    if not watch.is_delaying or not worker.has_neighbours:
        return
    # The cause of a stall gets no credit. If no asyncio task is on the loop, any executing thread may be the cause.
    possible_causes = find_jobs(worker, watch.activities if watch.on_loop is None else [watch.on_loop])
    for job in worker.running_jobs:
        # `seen_in_sync_call_at` equals `now` if this check has found the handler executing on a thread. A synchronous
        # handler that is not executing has returned a coroutine, which needs the loop too.
        needs_loop = job.is_async or job.is_workflow or job.seen_in_sync_call_at < now
        if needs_loop and job not in possible_causes:
            job.delayed_s += min(delay_s, now - job.started_at)


def _credit_gil_delay(worker: Worker, holders: Collection[WorkerJob], now: float) -> None:
    """Count a hold of the GIL in the `delayed_s` of the attempts that it has blocked, which postpones their timeouts.

    `holders` are the attempts that may hold the GIL. An attempt gets no credit if it has caused the hold itself, which
    is known only if it is the sole holder or is alone in its worker. If there are several holders, all get credit.
    """
    for job in worker.running_jobs:
        is_only_holder = list(holders) == [job]
        if not is_only_holder and worker.has_neighbours:
            hold_s = worker.heartbeat.threads_silent_s
            blocked_s = min(hold_s, now - job.started_at)  # The attempt may have started during the hold.
            job.delayed_s = max(job.delayed_s, blocked_s)  # Each check sees the whole hold, so a sum would be too high.


# --- Blame ---


def blame_for_exit(worker: Worker) -> None:
    """Mark the attempts that may have ended a worker as its culprit or as suspects, so that they run in smaller groups.

    If the peer has killed the worker because of a stall, its earlier verdict stays, because the attempts that happened
    to be executing did not cause the exit. A `next_group_size` shows such a verdict. So does an evacuation, whose
    blamed attempts may have left the worker by now.
    """
    jobs = [*worker.jobs.values(), *worker.stopping.values()]
    is_blame_assigned = worker.evacuation_reason or any(job.next_group_size for job in jobs)
    if worker.kill_reason and is_blame_assigned:
        return
    # If no attempt is known to have been executing, all started ones are suspects, each with None as its activity.
    suspects = find_crashed(worker) or dict.fromkeys(worker.running_jobs)
    _blame(worker, suspects, "was running when the worker ended")


def _blame(worker: Worker, suspects: Mapping[WorkerJob, Activity | None], fault: str) -> None:
    """Log the attempts that may be at fault, and limit how many neighbours they have if they must run again.

    Several suspects next run in groups of half their number. A single suspect is the culprit, and next runs alone. Its
    job keeps `fault` and the stack, which later appear in its outcome.

    `suspects` maps each attempt to the activity of its thread, or to None if that is unknown. `fault` says what has
    happened, as the continuation of "this attempt".
    """
    if len(suspects) != 1:
        _bisect(worker, suspects)
        return
    [(job, activity)] = suspects.items()
    job.next_group_size = 1
    if job.fault == fault:
        return  # An earlier check has already recorded and logged this culprit.
    job.fault = fault
    if activity is not None:
        # A worker that is dead or cannot run any thread has dumped its stacks instead of sending them.
        is_dumped = worker.is_gil_held or worker.has_exited
        job.fault_stack = read_stack(worker, activity.thread) if is_dumped else worker.watch.loop_stack
    log.error(
        "culprit_found",
        task=job.attempt.task,
        handler=job.attempt.handler,
        fault=fault,
        pid=worker.pid,
        stack=job.fault_stack,
    )


def _bisect(worker: Worker, suspects: Collection[WorkerJob]) -> None:
    """Make the suspects run in groups of half their number when requeued, which gradually isolates the culprit."""
    # This function is called repeatedly during a stall. Only a suspect without a `next_group_size` is new.
    is_already_logged = all(job.next_group_size for job in suspects)
    if not is_already_logged:
        handlers = sorted({job.attempt.handler for job in suspects})
        log.warning("culprit_unknown", pid=worker.pid, suspects=len(suspects), handlers=handlers)
    for job in suspects:
        job.next_group_size = max(1, len(suspects) // 2)


def requeue_lost(job: WorkerJob, reason: str) -> Returned:
    """Return the outcome of an attempt that has lost its worker, but does not fail."""
    if job.fault:
        reason = f"{reason}; this attempt {job.fault}{describe_location(job.fault_stack)}"
    return Returned(reason, job.next_group_size)
