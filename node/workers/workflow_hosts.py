"""Run the workflows of a real worker: functions on `BodyThreads`, async steps on the loop, and others in the pool.

The peer decides which parked workflows to keep. The worker checks that an attempt may continue the one that it has.

Invariants:
- At most one thread is in an execution at a time, and an event that arrives meanwhile gets it another turn.
- A synchronous step runs on a thread of the pool, so a parked function never owns a thread's database connection.
"""

import asyncio
import math
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from quorate.consensus.protocol.handler_rpc import RpcRequest, RpcResponse
from quorate.node.workers.body_threads import BodyThreads
from quorate.node.workers.ipc import AttemptFinished, WorkflowReport
from quorate.node.workers.workflows.run import create_execution
from quorate.node.workers.workflows.steps import StepRun
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.journal import Suspend
from quorate.scheduling.model.task import Attempt, AttemptOutcome, TaskId

if TYPE_CHECKING:
    from quorate.node.workers.runner import ActiveAttempt, AttemptRunner

THREAD_BYTES = 256 * 1024
"""What the thread of a parked synchronous function counts for in the size of the cache."""
MIN_RAN_MS = 0.5
"""About what the runtime itself needs for each write."""
UNWIND_S = 30.0
"""A worker is replaced if an evicted function has not ended after this long."""


class WorkflowHosts:
    """The workflows in the memory of one worker."""

    def __init__(self) -> None:
        self.threads = BodyThreads(self._free_thread)
        self.parked: dict[TaskId, WorkflowHost] = {}
        self.unwinding: dict[WorkflowHost, float] = {}
        """The evicted workflows that have not ended yet, each with the time of its eviction."""
        self.is_closed = False

    def take(self, attempt: Attempt, handler: Handler | None) -> "WorkflowHost | None":
        """Return the parked workflow that an attempt continues. Evict one that the attempt must not continue."""
        host = self.parked.pop(attempt.task, None)
        if host is None or (host.fence == attempt.resumed_fence and host.handler is handler):
            return host
        host.evict()
        return None

    def evict(self, task: TaskId, fence: int) -> None:
        host = self.parked.get(task)
        if host is not None and host.fence == fence and self.parked.pop(task, None) is host:
            host.evict()

    def close(self) -> None:
        self.is_closed = True
        for task, host in self.parked.copy().items():
            self.evict(task, host.fence)
        self.threads.close()

    @property
    def has_stuck_function(self) -> bool:
        return time.monotonic() - min(self.unwinding.copy().values(), default=math.inf) > UNWIND_S

    def _free_thread(self) -> None:
        """Evict the oldest workflow that has a thread, because the host has reached its limit on threads."""
        for task, host in self.parked.copy().items():
            if host.is_blocked:
                self.evict(task, host.fence)
                return


class WorkflowHost:
    """Implements `Host` for one execution."""

    def __init__(self, runner: "AttemptRunner", active: "ActiveAttempt") -> None:
        self.handler = active.handler
        self.fence = active.context.raw_fence
        """The fencing token of the latest attempt."""
        self.is_blocked = False
        self._runner = runner
        self._hosts = runner.workflows
        self._active = active
        self._was_cached = False
        self._woken = threading.Condition(threading.Lock())
        self._is_woken = False
        self._has_turn = False
        """Whether the execution has a thread, is queued for one, or has ended."""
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
        self._hosts.unwinding[self] = time.monotonic()
        self.execution.evict()

    # --- Turns ---

    def notify(self) -> None:
        with self._woken:
            self._is_woken = True
            self._woken.notify()
            had_turn, self._has_turn = self._has_turn, True
        if not had_turn:
            self._hosts.threads.put(self._take_turn)

    def _take_turn(self) -> None:
        self._is_woken = False
        self._runner.note_thread(self._active)
        wait = self.execution.run()
        if wait is None:
            self._hosts.unwinding.pop(self, None)
            return
        if wait.timeout_s is not None and (at := time.monotonic() + wait.timeout_s) < self._timer_at:
            self._timer_at = at  # An earlier timer is left alone, because a needless turn is harmless.
            self._runner.loop.call_soon(partial(self._set_timer, wait.timeout_s))
        with self._woken:
            self._has_turn = has_turn = self._is_woken
        if has_turn:
            self._hosts.threads.put(self._take_turn)

    def block(self, timeout_s: float | None) -> None:
        self._hosts.threads.hand_over()
        with self._woken:
            self.is_blocked = True
            self._woken.wait_for(lambda: self._is_woken, timeout_s)
            self._is_woken = self.is_blocked = False
        self._runner.note_thread(self._active)

    def _set_timer(self, delay_s: float | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None if delay_s is None else asyncio.get_running_loop().call_later(delay_s, self._on_timer)

    def _on_timer(self) -> None:
        self._timer, self._timer_at = None, math.inf
        self.notify()

    # --- Requests and steps ---

    def send(self, request: RpcRequest, reply: Callable[[RpcResponse], None]) -> None:
        self._active.channel.send(request, reply, batch=self._runner.attempt_count > 1)

    def start_step(self, step: StepRun) -> None:
        active = self._active
        if step.is_async:
            self._runner.loop.call_soon(partial(self._start_task, active, step))
        else:
            # A synchronous workflow has a share of the threads for its whole attempt.
            job, priority = partial(self._run_step, active, step), active.context.assignment.priority
            self._runner.threads.put(job, priority, is_extra=self.handler.is_async)

    def _start_task(self, active: "ActiveAttempt", step: StepRun) -> None:
        task, started_at = step.start_task(), time.monotonic()
        active.channel.step_tasks[task] = None

        def on_done(_task: object) -> None:
            del active.channel.step_tasks[task]
            self._busy_s += time.monotonic() - started_at

        task.add_done_callback(on_done)

    def cancel_step(self, step: StepRun) -> None:
        self._runner.loop.call_soon(step.cancel_task)

    def _run_step(self, active: "ActiveAttempt", step: StepRun) -> None:
        if not step.take():
            return
        started_at, cpu_s = time.monotonic(), time.thread_time()
        self._runner.note_thread(active, is_step=True)
        outcome = step.invoke(partial(self._runner.run_on_loop, active))
        self._runner.exit_if_forked()
        active.channel.thread = None
        self._busy_s += time.monotonic() - started_at
        self._cpu_s += time.thread_time() - cpu_s
        step.report(outcome)

    # --- The end of an attempt ---

    @property
    def may_cache(self) -> bool:
        runner = self._runner
        is_usable = not (runner.isolated or runner.is_draining or self._hosts.is_closed)
        return is_usable and runner.settings.cached_workflows > 0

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
            report.cached_bytes = execution.size_bytes + (0 if self.handler.is_async else THREAD_BYTES)
            self._hosts.parked[context.task] = self
        self._runner.finish(message, batch=self._hosts.threads.has_queued)
        if self._hosts.is_closed:
            self._hosts.evict(context.task, self.fence)
