"""Run the workflows of a real worker: functions on `BodyThreads`, async steps on the loop, and others in the pool.

The peer decides which parked workflows to keep. The worker checks that an attempt may continue the one that it has.

Invariants:
- At most one thread is in an execution at a time, and an event that arrives meanwhile gets it another turn.
- A synchronous step runs on a thread of the pool, so a parked function never owns a thread's database connection.
"""

import asyncio
import gc
import logging
import math
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from quorate.consensus.protocol.handler_rpc import RpcRequest, RpcResponse
from quorate.node.invocation.interruption import Interruption, find_threads, format_stack
from quorate.node.system.clock import RunningClock
from quorate.node.workers.process.attribution import wait_forever
from quorate.node.workers.process.body_threads import MAX_IDLE_THREADS, BodyThreads
from quorate.node.workers.process.turns import Turn, Wakeup
from quorate.node.workers.protocol.messages import AttemptFinished, WorkflowReport
from quorate.node.workers.protocol.shared_state import ABANDONED, ActivityKind
from quorate.node.workflows.body import Body
from quorate.node.workflows.run import create_execution
from quorate.node.workflows.step_runs import StepRun
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.journal import Suspend
from quorate.scheduling.model.task import Attempt, AttemptOutcome, TaskId

if TYPE_CHECKING:
    from quorate.node.workers.process.runner import ActiveAttempt, AttemptRunner

THREAD_BYTES = 256 * 1024
"""What the thread of a parked synchronous function counts for in the size of the cache.

Its resident memory is a tenth of this, but the higher figure keeps the default cache below common limits on threads.
"""
MIN_RAN_MS = 0.5
"""About what the runtime itself needs for each write."""
UNWIND_S = 10.0
"""An evicted function that has been unwinding for this long is interrupted, and its worker is replaced."""
CLOSE_S = 2.0
"""How long a stopping worker waits for its evicted functions. It interrupts them after half of this time."""
CLOSE_POLL_S = 0.005
THREAD_SHORTAGE_S = 60.0
"""No synchronous function is cached for this long after the host has refused a thread."""
GARBAGE_BYTES = 8 * 1024 * 1024
COLLECTION_PAUSE_FACTOR = 50
"""Garbage is collected when ended workflows have left `GARBAGE_BYTES`, with this multiple of the duration as a pause.

An execution has reference cycles. Python's own collections depend on the number of allocations and not on their size,
so they would free nothing in an idle worker, and large values too late.
"""
IDLE_COLLECTION_PAUSE_FACTOR = 5
"""The same multiple for an idle worker. Postponed garbage would make a collection under the next load twice as long."""

log = logging.getLogger("quorate.worker")


class WorkflowHosts:
    """The workflows in the memory of one worker."""

    def __init__(self, clock: RunningClock, *, may_interrupt: bool, has_greenlets: bool = False) -> None:
        self.clock = clock
        self.threads = BodyThreads(has_greenlets=has_greenlets)
        self.blocked_threads: set[int] = set()
        """The threads of the functions that wait in a synchronous call. A search for running code skips them."""
        self.parked: dict[TaskId, WorkflowHost] = {}
        self.unwinding: set[WorkflowHost] = set()
        """The evicted workflows that have not ended yet."""
        self.has_stuck_function = self.is_closed = False
        self.thread_refused_at: float | None = None
        """Set while the worker is short of threads."""
        self.garbage_bytes = 0
        self._may_interrupt = may_interrupt
        self._last_collection = 0.0, 0.0
        """The time at which the latest collection has ended, or infinity while it runs, and its duration."""

    def take(self, attempt: Attempt, handler: Handler | None) -> "WorkflowHost | None":
        """Return the parked workflow that an attempt continues. Evict one that the attempt must not continue."""
        host = self.parked.pop(attempt.task, None)
        if host is None or (host.fence == attempt.resumed_fence and host.handler is handler):
            return host
        host.evict()
        return None

    def park(self, task: TaskId, host: "WorkflowHost") -> None:
        earlier = self.parked.pop(task, None)  # An attempt that has lost its lease can overlap with the next one.
        self.parked[task] = host
        if earlier is not None:
            earlier.evict()

    def evict(self, task: TaskId, fence: int) -> None:
        host = self.parked.get(task)
        if host is not None and host.fence == fence and self.parked.pop(task, None) is host:
            host.evict()

    def close(self) -> None:
        self.is_closed = True
        for task, host in self.parked.copy().items():
            self.evict(task, host.fence)
        self.threads.limit_idle(0)

    def await_unwinding(self) -> None:
        """After `close`, wait for the functions to end, because their `finally` blocks may need the application."""
        deadline = time.monotonic() + CLOSE_S
        while self.unwinding and time.monotonic() < deadline:
            self.clock.tick(CLOSE_POLL_S)  # The monitor has stopped.
            self._stop_overdue(CLOSE_S / 2)
            time.sleep(CLOSE_POLL_S)

    def on_thread_refused(self) -> None:
        if self.thread_refused_at is None and self.parked:
            log.warning("The host has reached its limit on threads, so synchronous workflows leave the cache")
        self.thread_refused_at = time.monotonic()
        self.threads.limit_idle(0)

    def check(self, *, is_idle: bool = False) -> None:
        """Do the periodic work, without blocking."""
        now = time.monotonic()
        self._stop_overdue(UNWIND_S)
        if self.thread_refused_at is not None and now - self.thread_refused_at > THREAD_SHORTAGE_S:
            self.thread_refused_at = None
            self.threads.limit_idle(0 if self.is_closed else MAX_IDLE_THREADS)
        ended_at, duration_s = self._last_collection
        pause_s = duration_s * (IDLE_COLLECTION_PAUSE_FACTOR if is_idle else COLLECTION_PAUSE_FACTOR)
        if self.garbage_bytes >= GARBAGE_BYTES and now >= ended_at + pause_s and gc.isenabled():
            self._last_collection = math.inf, 0.0
            self.threads.put(self._collect_garbage)  # The application's finalizers may block.

    def _stop_overdue(self, limit_s: float) -> None:
        now = self.clock.now()
        for host in self.unwinding.copy():
            if host.execution.thread is None:
                continue  # In a busy worker, it can wait for its turn for longer than the limit.
            host.unwinding_since = min(host.unwinding_since, now)
            if now - host.unwinding_since > limit_s and host.stop_unwinding(may_interrupt=self._may_interrupt):
                self.has_stuck_function = True

    def _collect_garbage(self) -> None:
        self.garbage_bytes, started = 0, time.thread_time()
        gc.collect()
        self._last_collection = time.monotonic(), time.thread_time() - started


class WorkflowHost:
    """Implements `Host` for one execution."""

    def __init__(self, runner: "AttemptRunner", active: "ActiveAttempt") -> None:
        self.handler = active.handler
        self.fence = active.context.raw_fence
        """The fencing token of the latest attempt."""
        self.unwinding_since = math.inf
        """When the function was first seen running after its eviction."""
        self._runner = runner
        self._hosts = runner.workflows
        self._active = active
        self._was_cached = False
        self._interruption: Interruption | None = None
        self._turn = Turn()
        self._note = ABANDONED
        """The note of the function's thread."""
        self._unblocked = threading.Lock()
        """Held except while the function's thread is being released from `block`."""
        self._unblocked.acquire()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = math.inf
        self._busy_s = self._cpu_s = 0.0
        """The time that the steps of this attempt have taken, and the CPU time of the synchronous ones."""
        self.execution = create_execution(self.handler, active.context, self, runner.copy_variables())

    def resume(self, active: "ActiveAttempt") -> None:
        self._active, self.fence, self._was_cached = active, active.context.raw_fence, True
        self._busy_s = self._cpu_s = 0.0
        self.execution.resume()

    def evict(self) -> None:
        self._hosts.unwinding.add(self)
        self.execution.evict()

    def stop_unwinding(self, *, may_interrupt: bool) -> bool:
        """Report and interrupt an evicted function that runs the application's code. Return whether it does."""
        context, greenlet, blocked = self.execution.context, self._active.channel.greenlet, self._hosts.blocked_threads
        if self._interruption is None:
            threads = {} if self.execution.thread is None else find_threads(context, greenlet, blocked)
            if not threads:
                return False
            stack = format_stack(next(iter(threads.values())))
            log.error("Workflow %s (%s) does not end after its eviction\n%s", context.handler, context.task, stack)
            self._interruption = Interruption(context, greenlet=greenlet)
        if may_interrupt and not context.notifier.is_interrupted:
            self._interruption.try_from_outside(signals_main_thread=False, ignored=blocked)
        return True

    def find_busy_task(self) -> "asyncio.Task[Any] | None":
        """Return the task that keeps the attempt from ending: a branch that never waits, or else the oldest step."""
        body, thread = self.execution.context.workflow, self.execution.thread
        assert isinstance(body, Body)
        if body.loop is not None and thread is not None and thread not in self._hosts.blocked_threads:
            for branch in body.loop.branches.unfinished.copy():
                if getattr(branch, "_fut_waiter", None) is None:
                    return branch
        return next(iter(self._active.channel.step_tasks.copy()), body.main)

    # --- Turns ---

    def notify(self) -> None:
        self._continue(self._turn.wake())

    def _continue(self, wakeup: Wakeup) -> None:
        if wakeup is Wakeup.QUEUE:
            self._hosts.threads.put(self._take_turn)
        elif wakeup is Wakeup.UNBLOCK:
            self._unblocked.release()

    def _take_turn(self) -> None:
        self._turn.begin()
        self._note = self._runner.enter(self._active, ActivityKind.BODY)
        if self._note == ABANDONED:
            return
        wait = self.execution.run()
        self._runner.state.leave(self._note)
        if wait is None:
            was_evicted = self in self._hosts.unwinding
            self._hosts.unwinding.discard(self)
            self._hosts.garbage_bytes += self.execution.size_bytes if was_evicted else self.execution.values_bytes
            return
        if wait.timeout_s is not None and (at := time.monotonic() + wait.timeout_s) < self._timer_at:
            self._timer_at = at  # An earlier timer is left alone, because a needless turn is harmless.
            self._runner.loop.call_soon(partial(self._set_timer, wait.timeout_s))
        self._continue(self._turn.end())

    def block(self, timeout_s: float | None) -> None:
        if not self._turn.block():
            return
        self._runner.state.leave(self._note)
        self._hosts.threads.hand_over()
        self._hosts.blocked_threads.add(thread := threading.get_ident())
        if not self._unblocked.acquire(timeout=-1 if timeout_s is None else timeout_s):
            self.notify()
            self._unblocked.acquire()
        self._note = self._runner.enter(self._active, ActivityKind.BODY)
        if self._note == ABANDONED:
            wait_forever()
        self._hosts.blocked_threads.discard(thread)

    def _set_timer(self, delay_s: float | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None if delay_s is None else asyncio.get_running_loop().call_later(delay_s, self._on_timer)

    def wake_if_due(self) -> None:
        """Stand in for the timer while the event loop is blocked."""
        if time.monotonic() >= self._timer_at:
            self._timer_at = math.inf
            self.notify()

    def _on_timer(self) -> None:
        self._timer, self._timer_at = None, math.inf
        self.notify()

    # --- Requests and steps ---

    def send(self, request: RpcRequest, reply: Callable[[RpcResponse], None]) -> None:
        is_busy = self._hosts.threads.has_queued or self._runner.threads.has_queued
        self._active.channel.send(request, reply, batch=is_busy)

    def start_step(self, step: StepRun) -> None:
        active = self._active
        if step.is_async:
            self._runner.loop.call_for(active.context, partial(self._start_task, active, step))
        else:
            # A synchronous workflow has a share of the threads for its whole attempt.
            job, priority = partial(self._run_step, active, step), active.context.assignment.priority
            self._runner.threads.put(job, priority, is_extra=self.handler.is_async)

    def _start_task(self, active: "ActiveAttempt", step: StepRun) -> None:
        started_at = time.monotonic()

        def on_end(outcome: AttemptOutcome) -> None:
            del active.channel.step_tasks[task]
            self._busy_s += time.monotonic() - started_at
            self._report_step(step, outcome)

        task = step.start_task(partial(self._runner.steps.begin, active, step), on_end)
        active.channel.step_tasks[task] = None

    def _run_step(self, active: "ActiveAttempt", step: StepRun) -> None:
        if not step.take() or self._runner.enter(active, ActivityKind.CALL) == ABANDONED:
            return
        started_at, cpu_s = time.monotonic(), time.thread_time()
        self._runner.steps.begin(active, step)
        outcome = step.invoke(partial(self._runner.run_on_loop, active))
        self._runner.exit_if_forked()
        active.channel.thread, note = None, active.channel.note
        self._busy_s += time.monotonic() - started_at
        self._cpu_s += time.thread_time() - cpu_s
        self._report_step(step, outcome)
        self._runner.state.leave(note)

    def _report_step(self, step: StepRun, outcome: AttemptOutcome) -> None:
        """Report an outcome and, if possible, write it from this thread, which saves waking the function."""
        if not self._runner.steps.end(step, outcome):
            return
        has_turn = self._turn.borrow()
        step.report(outcome)
        if not has_turn:
            return
        self._turn.begin()
        is_sent = False
        try:
            is_sent = self.execution.send_outcome()
        finally:
            self._continue(self._turn.give_back(must_wake=not is_sent))

    # --- The end of an attempt ---

    @property
    def _has_thread(self) -> bool:
        """Whether the function would keep its thread if it were parked now."""
        body = self.execution.context.workflow
        return isinstance(body, Body) and body.is_blocking

    @property
    def may_cache(self) -> bool:
        runner = self._runner
        is_usable = not (runner.isolated or runner.is_draining or self._hosts.is_closed)
        has_threads = not self._has_thread or self._hosts.thread_refused_at is None
        return is_usable and has_threads and runner.settings.cached_workflows > 0

    def finish(self, outcome: AttemptOutcome) -> None:
        execution, context = self.execution, self._active.context
        if self._timer_at < math.inf:  # The timer would keep the workflow in memory.
            self._timer_at = math.inf
            self._runner.loop.call_soon(partial(self._set_timer, None))
        report = WorkflowReport(self._was_cached, None if self._was_cached else execution.replay_ms)
        # The peer estimates how long a handler occupies a thread at a stretch. A workflow has none during its writes.
        stretches = execution.driver.journal.writes + 1
        ran_ms, cpu_ms = max(MIN_RAN_MS, self._busy_s * 1000 / stretches), self._cpu_s * 1000 / stretches
        message = AttemptFinished(self._active.slot, outcome, ran_ms, cpu_ms, workflow=report)
        if isinstance(outcome, Suspend) and outcome.is_cached:
            report.has_thread = self._has_thread
            report.cached_bytes = execution.size_bytes + (THREAD_BYTES if report.has_thread else 0)
            self._hosts.park(context.task, self)
        self._runner.finish(message, batch=self._hosts.threads.has_queued)
        if self._hosts.is_closed:
            self._hosts.evict(context.task, self.fence)
