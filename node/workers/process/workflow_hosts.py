"""Run the workflows of a real worker: functions on `BodyThreads`, async steps on the loop, and others in the pool.

A workflow is *parked* while its function stays in memory between two attempts. The peer decides which parked workflows
to keep, and the worker checks that an attempt may continue the one that it has. An evicted function *unwinds*: an
exception passes through it, so that its `finally` blocks run.

Invariants:
- At most one thread is in an execution at a time, and an event that arrives meanwhile gets it another turn.
- A synchronous step runs on a thread of the pool, so a parked function never owns a thread's database connection.
"""

import asyncio
import contextvars
import gc
import logging
import math
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

from quorate.consensus.protocol.handler_rpc import RpcRequest, RpcResponse
from quorate.node.invocation.calls import copy_variables
from quorate.node.invocation.interruption import Interruption, find_threads, format_stack
from quorate.node.system.clock import RunningClock
from quorate.node.workers.process.attempts import ActiveAttempt, ActiveAttempts
from quorate.node.workers.process.attribution import wait_forever
from quorate.node.workers.process.body_threads import MAX_IDLE_THREADS, BodyThreads
from quorate.node.workers.process.event_loop import HandlerLoop
from quorate.node.workers.process.step_watch import StepWatch
from quorate.node.workers.process.thread_pool import ThreadPool
from quorate.node.workers.process.turns import Turn, Wakeup
from quorate.node.workers.protocol.messages import AttemptFinished, WorkflowReport
from quorate.node.workers.protocol.shared_state import ABANDONED
from quorate.node.workflows.body import Body
from quorate.node.workflows.run import create_execution
from quorate.node.workflows.step_runs import StepRun
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.journal import Suspend
from quorate.scheduling.model.task import Attempt, AttemptOutcome, TaskId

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


class _Collection(NamedTuple):
    """A run of the garbage collector. `ended_at` is infinite while it is queued or running."""

    ended_at: float
    duration_s: float


class WorkflowHosts:
    """The workflows in the memory of one worker."""

    def __init__(
        self, clock: RunningClock, *, may_interrupt: bool, has_cache: bool = True, has_greenlets: bool = False
    ) -> None:
        self.threads = BodyThreads(has_greenlets=has_greenlets)
        self.blocked_threads: set[int] = set()
        """The threads of the functions that wait in a synchronous call. A search for running code skips them."""
        self.parked: dict[TaskId, WorkflowHost] = {}
        self.unwinding: set[WorkflowHost] = set()
        """The evicted workflows that have not ended yet."""
        self.has_stuck_function = False
        """Whether an evicted function has been unwinding for too long, so that the worker should be replaced."""
        self.is_closed = False
        self.garbage_bytes = 0
        """The estimated memory of the workflows that have ended since this class last ran the garbage collector."""
        self._clock = clock
        self._may_interrupt = may_interrupt
        """Whether a function that has been unwinding for too long is interrupted, rather than only logged."""
        self._has_cache = has_cache
        self._thread_refused_at: float | None = None
        """When the operating system last refused to start a thread, or None if it has not done so recently."""
        self._last_collection = _Collection(ended_at=0.0, duration_s=0.0)

    def may_park(self, *, needs_thread: bool) -> bool:
        """Return whether a function may stay in memory when its attempt ends."""
        is_short_of_threads = needs_thread and self._thread_refused_at is not None
        return self._has_cache and not self.is_closed and not is_short_of_threads

    def take(self, attempt: Attempt, handler: Handler | None) -> "WorkflowHost | None":
        """Remove the task's parked workflow, and return it if the attempt may continue it. Otherwise, evict it."""
        host = self.parked.pop(attempt.task, None)
        if host is None:
            return None
        # `resumed_fence` identifies the attempt that this one continues. The parked function is stale if a different
        # attempt has parked it, or if the new attempt is for a different handler.
        if host.fence == attempt.resumed_fence and host.handler is handler:
            return host
        host.evict()
        return None

    def park(self, task: TaskId, host: "WorkflowHost") -> None:
        earlier = self.parked.pop(task, None)  # An attempt that has lost its lease can overlap with the next one.
        self.parked[task] = host
        if earlier is not None:
            earlier.evict()

    def evict(self, task: TaskId, fence: int) -> None:
        """Evict the workflow that the attempt with this fencing token has parked, if it is still there."""
        host = self.parked.get(task)
        # `close` and `WorkflowHost.finish` can race at shutdown. Only the thread whose `pop` gets the host evicts it.
        if host is not None and host.fence == fence and self.parked.pop(task, None) is host:
            host.evict()

    def close(self) -> None:
        self.is_closed = True
        for task, host in self.parked.copy().items():
            self.evict(task, host.fence)
        self.threads.limit_idle(0)

    def await_unwinding(self) -> None:
        """After `close`, wait up to `CLOSE_S` for the evicted functions to end.

        This precedes the stop hooks, which may close resources that the functions' `finally` blocks need. A function
        that still runs after half of the time is interrupted, which leaves it the other half to end.
        """
        deadline = time.monotonic() + CLOSE_S
        while self.unwinding and time.monotonic() < deadline:
            # `_stop_overdue` measures time with `_clock`, which advances only while `tick` is called regularly. The
            # worker's monitor, which normally calls it, has stopped by now.
            self._clock.tick(CLOSE_POLL_S)
            self._stop_overdue(CLOSE_S / 2)
            time.sleep(CLOSE_POLL_S)

    def on_thread_refused(self) -> None:
        """Use fewer threads for the next `THREAD_SHORTAGE_S`, because the operating system has refused to start one.

        During that time, idle threads exit, and no workflow is parked if it would keep a thread. This method evicts
        nothing. The caller sends `ThreadRefused` to the peer, which evicts the parked workflows that hold a thread.
        """
        is_new_shortage = self._thread_refused_at is None
        if is_new_shortage and self.parked:
            log.warning("The host has reached its limit on threads, so synchronous workflows leave the cache")
        self._thread_refused_at = time.monotonic()
        self.threads.limit_idle(0)

    def check(self, *, is_idle: bool = False) -> None:
        """Do the periodic maintenance of the worker's workflows, without blocking.

        Interrupt the evicted functions that take too long to unwind. End a thread shortage once the operating system
        has refused no new thread for `THREAD_SHORTAGE_S`. Schedule a garbage collection if one is due, which is sooner
        if the worker `is_idle`.
        """
        now = time.monotonic()
        self._stop_overdue(UNWIND_S)
        if self._thread_refused_at is not None and now - self._thread_refused_at > THREAD_SHORTAGE_S:
            self._thread_refused_at = None
            self.threads.limit_idle(0 if self.is_closed else MAX_IDLE_THREADS)
        if self._is_collection_due(now, is_idle=is_idle):
            # The infinite end time keeps a second collection from becoming due until this one has finished.
            self._last_collection = _Collection(ended_at=math.inf, duration_s=0.0)
            self.threads.put(self._collect_garbage)  # The application's finalizers may block.

    def _stop_overdue(self, limit_s: float) -> None:
        """Try to interrupt the evicted functions that have been unwinding for over `limit_s`.

        `stop_unwinding` returns True once it has found a thread in the code of such a function, which is then stuck.
        In that case, set `has_stuck_function`, so that the worker is replaced.
        """
        now = self._clock.now()
        for host in self.unwinding.copy():
            if host.execution.thread is None:
                continue  # The function is waiting for a thread, so it has no running code to interrupt.
            # The initial value is infinite, so only the first check that finds the function running sets it.
            host.unwinding_since = min(host.unwinding_since, now)
            if now - host.unwinding_since > limit_s and host.stop_unwinding(may_interrupt=self._may_interrupt):
                self.has_stuck_function = True

    def _is_collection_due(self, now: float, *, is_idle: bool) -> bool:
        ended_at, duration_s = self._last_collection
        pause_s = duration_s * (IDLE_COLLECTION_PAUSE_FACTOR if is_idle else COLLECTION_PAUSE_FACTOR)
        return self.garbage_bytes >= GARBAGE_BYTES and now >= ended_at + pause_s and gc.isenabled()

    def _collect_garbage(self) -> None:
        self.garbage_bytes = 0
        cpu_before_s = time.thread_time()
        gc.collect()
        self._last_collection = _Collection(ended_at=time.monotonic(), duration_s=time.thread_time() - cpu_before_s)


@dataclass(eq=False, repr=False)
class WorkflowHost:
    """Implements `Host` for one execution, which may span several attempts."""

    _active: ActiveAttempt
    _variables: contextvars.Context
    """The worker's context variables, of which the execution gets a copy."""
    _hosts: WorkflowHosts
    _attempts: ActiveAttempts
    _loop: HandlerLoop
    _step_threads: ThreadPool
    _steps: StepWatch

    def __post_init__(self) -> None:
        self.handler = self._active.handler
        self.fence = self._active.context.raw_fence
        """The fencing token of the latest attempt."""
        self.unwinding_since = math.inf
        """When the function was first seen running after its eviction."""
        self._was_cached = False
        """Whether the current attempt has continued a parked function."""
        self._interruption: Interruption | None = None
        """Interrupts a function that keeps running after its eviction. None until `stop_unwinding` has logged that."""
        self._turn = Turn()
        """Admits one thread at a time to the execution, and remembers whether an event has arrived meanwhile."""
        self._activity_id = ABANDONED
        """The ID of the function's latest activity. `ABANDONED` before its first turn, or if the peer requeued it."""
        self._unblocked = threading.Lock()
        """A lock that serves as a signal. It is normally held, `block` waits for it, and `_continue` releases it."""
        self._unblocked.acquire()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = math.inf
        """The monotonic time at which the function is due for another turn without an event."""
        self._steps_s = 0.0
        """The time that the steps of this attempt have taken."""
        self._steps_cpu_s = 0.0
        """The CPU time of the synchronous ones."""
        self.execution = create_execution(self.handler, self._active.context, self, copy_variables(self._variables))

    def resume(self, active: ActiveAttempt) -> None:
        """Continue the parked function in a new attempt, and reset the step times, which are reported per attempt."""
        self._active = active
        self.fence = active.context.raw_fence
        self._was_cached = True
        self._steps_s = 0.0
        self._steps_cpu_s = 0.0
        self.execution.resume()

    def evict(self) -> None:
        self._hosts.unwinding.add(self)
        self.execution.evict()

    def stop_unwinding(self, *, may_interrupt: bool) -> bool:
        """Log and try to interrupt an evicted function that has been unwinding for too long, for example in `finally`.

        Return whether the function is stuck, which means that this call or an earlier one has found a thread running
        its code. The caller repeats the call, because a thread cannot be interrupted at every point. `may_interrupt` is
        false in an embedded peer without the setting `interrupt_in_process`. The function is then only logged.
        """
        context = self.execution.context
        greenlet = self._active.link.greenlet
        blocked = self._hosts.blocked_threads
        if self._interruption is None:  # No earlier call has found the function running and logged it.
            threads = {} if self.execution.thread is None else find_threads(context, greenlet, blocked)
            if not threads:
                return False
            stack = format_stack(next(iter(threads.values())))
            log.error("Workflow %s (%s) does not end after its eviction\n%s", context.handler, context.task, stack)
            self._interruption = Interruption(context, greenlet=greenlet)
        if may_interrupt and not context.notifier.is_interrupted:
            self._interruption.try_interrupt(signals_main_thread=False, ignored=blocked)
        return True

    def find_busy_task(self) -> "asyncio.Task[Any] | None":
        """Return the asyncio task whose stack best shows why the attempt does not end, or None if there is none.

        If the function is executing, that is a branch which is not awaiting anything, as in an endless loop. Otherwise
        it is the oldest running async step, or else the main task of the body.
        """
        body = self.execution.context.workflow
        thread = self.execution.thread
        assert isinstance(body, Body)
        if body.loop is not None and thread is not None and thread not in self._hosts.blocked_threads:
            for branch in body.loop.branches.unfinished.copy():
                if getattr(branch, "_fut_waiter", None) is None:  # asyncio sets it while a task awaits a future.
                    return branch
        return next(iter(self._active.link.step_tasks.copy()), body.main)

    # --- Turns ---

    def notify(self) -> None:
        """Give the function another turn, because an event has arrived."""
        self._continue(self._turn.wake())

    def _continue(self, wakeup: Wakeup) -> None:
        if wakeup is Wakeup.QUEUE:
            self._hosts.threads.put(self._take_turn)
        elif wakeup is Wakeup.UNBLOCK:
            self._unblocked.release()

    def _take_turn(self) -> None:
        """Run the function on the calling thread until it awaits or ends.

        If the function has ended or was abandoned, this skips `_turn.end()`, so that no event can queue another turn.
        """
        self._turn.begin()
        self._activity_id = self._attempts.enter_body(self._active)
        if self._activity_id == ABANDONED:
            return  # The peer has requeued the attempt, so its code must not run in this worker.
        wait = self.execution.run()
        self._attempts.leave(self._activity_id)
        if wait is None:
            self._on_function_ended()
            return
        if wait.timeout_s is not None:
            self._wake_after(wait.timeout_s)
        self._continue(self._turn.end())  # This queues another turn if an event has arrived during this one.

    def _on_function_ended(self) -> None:
        """Add the memory of the ended execution to the estimate that triggers a garbage collection.

        An execution has reference cycles, so only a collection frees it. An evicted execution counts with its whole
        size, and one that has ended in an attempt only with the size of its arguments, stored values and result.
        """
        was_evicted = self in self._hosts.unwinding
        self._hosts.unwinding.discard(self)
        self._hosts.garbage_bytes += self.execution.size_bytes if was_evicted else self.execution.values_bytes

    def block(self, timeout_s: float | None) -> None:
        """Wait on the function's own thread for an event or for `timeout_s`, as a synchronous call must.

        Only the thread that holds `_turn` may be in the execution. This thread gives it up, and holds it again when the
        method returns. Meanwhile, the thread does not count as executing the attempt, interruptions skip it
        (`blocked_threads`), and the workflows that are queued to run go to another thread (`hand_over`).

        `_continue` releases `_unblocked`, on the thread that reports an event (`notify`) or gives back a borrowed turn.
        """
        if not self._turn.release_to_block():
            return  # An event has already arrived.
        thread = threading.get_ident()
        self._attempts.leave(self._activity_id)
        self._hosts.threads.hand_over()
        self._hosts.blocked_threads.add(thread)
        if not self._unblocked.acquire(timeout=-1 if timeout_s is None else timeout_s):
            # The wait has timed out, but this thread cannot just continue, because a step's thread may have borrowed
            # the turn. It therefore reports the timeout as an event, and waits until that gives it the turn.
            self.notify()
            self._unblocked.acquire()
        self._activity_id = self._attempts.enter_body(self._active)
        if self._activity_id == ABANDONED:
            wait_forever()  # The peer has requeued the attempt, so the function must not continue in this worker.
        self._hosts.blocked_threads.discard(thread)

    def _wake_after(self, delay_s: float) -> None:
        due_at = time.monotonic() + delay_s
        if due_at < self._timer_at:  # An earlier timer is left alone, because a needless turn is harmless.
            self._timer_at = due_at
            self._loop.call_soon(partial(self._set_timer, delay_s))

    def _set_timer(self, delay_s: float | None) -> None:
        """Replace the timer, or only cancel it if `delay_s` is None. This must run on the event loop."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None if delay_s is None else asyncio.get_running_loop().call_later(delay_s, self._on_timer)

    def wake_if_due(self) -> None:
        """Stand in for the timer while the event loop is blocked."""
        if time.monotonic() >= self._timer_at:
            self._timer_at = math.inf
            self.notify()

    def _on_timer(self) -> None:
        self._timer = None
        self._timer_at = math.inf
        self.notify()

    # --- Requests and steps ---

    def send(self, request: RpcRequest, reply: Callable[[RpcResponse], None]) -> None:
        """Send a request at once, unless other work is queued whose requests can join it in a batch."""
        is_busy = self._hosts.threads.has_queued or self._step_threads.has_queued
        self._active.link.send(request, reply, batch=is_busy)

    def start_step(self, step: StepRun) -> None:
        active = self._active
        if step.is_async:
            self._loop.call_for(active.context, partial(self._start_async_step, active, step))
        else:
            # The peer assigns a thread to a synchronous workflow for its whole attempt, and its steps use that thread.
            # An async workflow has none, so its steps are *extra* jobs, which have a separate limit in the pool.
            job = partial(self._run_step, active, step)
            self._step_threads.put(job, active.context.assignment.priority, is_extra=self.handler.is_async)

    def _start_async_step(self, active: ActiveAttempt, step: StepRun) -> None:
        """Start an async step as an asyncio task, which stays in `step_tasks` (an ordered set) until it ends."""
        started_at = time.monotonic()

        def on_end(outcome: AttemptOutcome) -> None:
            del active.link.step_tasks[task]
            self._steps_s += time.monotonic() - started_at
            self._report_step(step, outcome)

        task = step.start_task(partial(self._steps.begin, active, step), on_end)
        active.link.step_tasks[task] = None

    def _run_step(self, active: ActiveAttempt, step: StepRun) -> None:
        """Run a synchronous step on the calling thread, unless it was cancelled or abandoned while it was queued."""
        if not step.take() or self._attempts.enter_call(active) == ABANDONED:
            return
        started_at = time.monotonic()
        cpu_before_s = time.thread_time()
        self._steps.begin(active, step)
        outcome = step.invoke(partial(self._attempts.run_on_loop, active))
        # The attempt stores the thread and activity ID of only one step. `end_step` must therefore precede the report,
        # after which the next step may start on another thread and overwrite them.
        activity_id = self._attempts.end_step(active)
        self._steps_s += time.monotonic() - started_at
        self._steps_cpu_s += time.thread_time() - cpu_before_s
        self._report_step(step, outcome)
        self._attempts.leave(activity_id)

    def _report_step(self, step: StepRun, outcome: AttemptOutcome) -> None:
        """Pass a step's outcome to the execution and, if the function waits, send the journal write from this thread.

        `_turn` acts as a lock: only the thread that holds it may change the execution. The step's thread borrows it, so
        that the function need not be woken merely to send the write. If nothing is sent, the function is woken.
        """
        if not self._steps.end(step, outcome):
            return  # A thread of the step is still running, and `StepWatch` reports the outcome when it has ended.
        has_turn = self._turn.borrow()  # This comes first, because the report would otherwise wake the function.
        step.report(outcome)
        if not has_turn:
            return  # Another thread is in the execution, and will see the report.
        self._turn.begin()  # Mark the events so far, including the report, as seen, because this thread handles them.
        is_sent = False
        try:
            is_sent = self.execution.send_outcome()
        finally:
            wakeup = self._turn.give_back(must_wake=not is_sent)  # An event that has arrived since also needs a wakeup.
            self._continue(wakeup)

    # --- The end of an attempt ---

    @property
    def _has_thread(self) -> bool:
        """Whether the function would keep its thread if it were parked now."""
        body = self.execution.context.workflow
        return isinstance(body, Body) and body.is_blocking

    @property
    def may_cache(self) -> bool:
        return self._hosts.may_park(needs_thread=self._has_thread) and not self._attempts.is_draining

    def finish(self, outcome: AttemptOutcome) -> None:
        """Send the outcome of the current attempt, and park the function if the next attempt may continue it."""
        task = self._active.context.task
        if self._timer_at < math.inf:  # Cancel the pending timer, which would keep the workflow in memory.
            self._timer_at = math.inf
            self._loop.call_soon(partial(self._set_timer, None))
        report = WorkflowReport(self._was_cached, replay_ms=None if self._was_cached else self.execution.replay_ms)
        # The peer estimates how long a handler occupies a thread at a stretch. A workflow occupies none while it waits
        # for a journal write, so the time of its steps is divided among the stretches between its writes.
        stretches = self.execution.driver.journal.writes + 1
        ran_ms = max(MIN_RAN_MS, self._steps_s * 1000 / stretches)
        cpu_ms = self._steps_cpu_s * 1000 / stretches
        message = AttemptFinished(self._active.slot, outcome, ran_ms, cpu_ms, workflow=report)
        if isinstance(outcome, Suspend) and outcome.is_cached:
            report.has_thread = self._has_thread
            report.cached_bytes = self.execution.size_bytes + (THREAD_BYTES if report.has_thread else 0)
            self._hosts.park(task, self)
        # If other turns are queued, the message is left to the writer thread, which sends several outcomes together.
        self._attempts.finish(message, batch=self._hosts.threads.has_queued)
        # At shutdown, `WorkflowHosts.close` evicts the parked workflows. If it ran before `park`, it missed this one.
        if self._hosts.is_closed:
            self._hosts.evict(task, self.fence)
