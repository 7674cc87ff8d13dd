"""The workers of a simulated peer, which run the user's handlers one at a time in virtual time.

Invariants:
- The outcome of each started attempt is reported to the peer exactly once, in a later simulation step.
- As on a real peer, an attempt that is stopped before it starts is requeued. A timeout is reported immediately, and a
  later result is discarded. A handler that does not stop is interrupted when its next call of the context returns.
- The handlers of a frozen peer are suspended, and those of a killed peer are stopped with `PeerDied`.
"""

import asyncio
import contextlib
import contextvars
import dataclasses
import math
import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from quorate.consensus.protocol.commands.workflows import AppendJournal
from quorate.consensus.protocol.handler_rpc import AwaitGrant, RpcRequest, RpcResponse
from quorate.netsim.world.clock import ContinuousClock
from quorate.netsim.world.cluster import SimProcess
from quorate.netsim.world.workers import SLOTS
from quorate.node.handlers.context import Context, current_or_none
from quorate.node.handlers.registry import HandlerRegistry
from quorate.node.handlers.signals import LEASE_POLL_S, LOST_GRACE_S
from quorate.node.invocation.calls import copy_variables, invoke_handler
from quorate.node.invocation.interruption import (
    CLEANUP_S,
    STEP_CHECK_S,
    Interruption,
    awaiting_frames,
    find_silence_limit_s,
    find_threads,
    format_stack,
    grace_s,
    timeout_error,
)
from quorate.node.invocation.output import capture_log_records, copy_printed_lines
from quorate.node.workers.protocol.messages import STUCK_STEP
from quorate.node.workflows.development import warn_of_changed_arguments
from quorate.node.workflows.driver import HANDOVER
from quorate.node.workflows.run import create_execution
from quorate.node.workflows.step_runs import StepRun
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.journal import AcceptCancel, Ended, JournalPage, Restart, Suspend
from quorate.scheduling.model.task import (
    Attempt,
    AttemptOutcome,
    Failed,
    Returned,
    Snoozed,
    Stopping,
    Succeeded,
    TaskError,
    TaskId,
)
from quorate.scheduling.workflows.cache import WorkflowCache
from quorate.testing.activity import ActivityLog
from quorate.testing.attempt import STEP_S, VirtualAttempt
from quorate.testing.crashes import CrashPoints
from quorate.testing.lockstep import PeerDied
from quorate.testing.workflows import WorkflowMonitor, describe_wait

START_S = (0.0001, 0.003)
"""Minimum and maximum virtual seconds between assigning an attempt to a worker and starting its handler."""
CACHED_WORKFLOWS = 200
"""The number of workflows that a simulated peer keeps in memory. Each has a thread."""
KILL_CANCELLATIONS = 100
"""How often an async step of a killed peer is cancelled before it is abandoned."""


@dataclass(eq=False)
class LockstepWorkers:
    """The worker pool of a simulated peer. A restarted peer gets a new one.

    Attributes:
        activity: Records the tasks and steps of a test. The scripted workflows of netsim have none.
        runs: Attempts whose threads may still be running, even if an outcome such as a timeout was already reported.
        pending_requests: The number of unanswered requests from handlers to the peer, other than long polls for a lock.
        cache: The workflows that are parked, each on the thread of its latest attempt.
        unwinding: The evicted workflows whose threads have not ended yet.
    """

    process: SimProcess
    registry: HandlerRegistry
    variables: contextvars.Context
    crashes: CrashPoints
    workflows: WorkflowMonitor
    activity: ActivityLog | None = None
    runs: dict[tuple[TaskId, int], "TaskRun"] = field(default_factory=dict)
    pending_requests: int = 0
    cache: WorkflowCache["WorkflowRun"] = field(init=False)
    unwinding: list["WorkflowRun"] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.cache = WorkflowCache(CACHED_WORKFLOWS, sys.maxsize, lambda _task, run: run.evict())

    def start(self, attempt: Attempt) -> None:
        handler = self.registry.get(attempt.handler, attempt.version)
        parked = self.cache.get(attempt.task)
        if parked is not None and parked.may_continue(attempt, handler):
            self.process.on_start(attempt)
            self.runs[attempt.task, attempt.fence] = self.cache.take(attempt.task)
            parked.continue_with(attempt)
            return
        self.evict(attempt.task)
        if handler is None:
            error = TaskError("UnknownHandler", f"the cluster fixture has no handler {attempt.handler!r}; register it")
            self.process.world.after(0.0, self.report, attempt, Failed(error))
            return
        self.process.on_start(attempt)
        self.runs[attempt.task, attempt.fence] = self.create_run(attempt, handler)

    def create_run(self, attempt: Attempt, handler: Handler) -> "TaskRun":
        return (WorkflowRun if handler.is_workflow else TaskRun)(self, attempt, handler)

    def deliver(self, task: TaskId, fence: int, page: JournalPage) -> None:
        if isinstance(run := self.runs.get((task, fence)), WorkflowRun):
            run.execution.post(page)

    def evict(self, task: TaskId) -> None:
        self.cache.evict(task, "stale")

    def evict_workflows(self) -> None:
        """Empty the cache, as memory pressure does."""
        self.cache.evict_all("memory")

    def cancel(self, task: TaskId, fence: int) -> None:
        if run := self.runs.get((task, fence)):
            run.stop("cancelled")

    def slots_for(self, _handler: str) -> int:
        return SLOTS

    def short_slots_for(self, _handler: str) -> int:
        return 0

    def notify_lease_lost(self) -> None:
        for run in list(self.runs.values()):
            run.on_lease_lost()

    def kill_all(self) -> None:
        """Stop every running handler with `PeerDied`. Raise `HandlerStuckError` if one does not stop."""
        self.evict_workflows()
        while self.unwinding:
            self.unwinding.pop().kill()
        while self.runs:
            self.runs.popitem()[1].kill()

    def report(self, attempt: Attempt, outcome: AttemptOutcome) -> None:
        if self.process.is_running:
            self.process.on_finish(attempt, _describe_outcome(outcome), outcome)
            self.workflows.record(attempt, outcome)


class TaskRun(VirtualAttempt):
    _outcome: AttemptOutcome | None = None
    _timeout: Failed | None = None
    """The failure of an attempt that has timed out, which replaces the handler's own outcome."""

    def __init__(self, pool: LockstepWorkers, attempt: Attempt, handler: Handler) -> None:
        self._pool = pool
        self._handler = handler
        self._process = pool.process
        self._world = pool.process.world
        self._host = pool.process.host
        super().__init__(attempt, self._host.id, ContinuousClock(self._host.clock))
        context = self.context
        registry = pool.registry
        context.blob_files = self._host.blobs
        context.hooks = registry.hooks
        context.find_handler = registry.get
        context.has_lease = lambda: self._host.has_lease
        self._schedule_start()

    def _schedule_start(self) -> None:
        self.resume_after(0.0, START_S)
        if self.attempt.timeout_ms:
            self._schedule_timeout()

    def _schedule_timeout(self) -> None:
        self._after(self.attempt.timeout_ms / 1000, partial(self.stop, "timeout"))

    def _format_stack(self) -> str:
        return format_stack(next(iter(find_threads(self.context).values()), []))

    def resume_after(self, delay_s: float, at_least_s: tuple[float, float] | None = None) -> None:
        minimum_s = 0.0 if at_least_s is None else self._process.work_rng.between(*at_least_s)
        self._after(max(delay_s, minimum_s), partial(self._continue, self.pause_count))

    def _after(self, local_s: float, action: Callable[[], None]) -> None:
        """Act after a duration on this host's drifting clock, or after a freeze, unless the attempt has ended."""
        clock = self._host.clock
        delay_s = clock.world_time(clock.monotonic() + local_s) - self._world.now
        self._world.after(delay_s, self._when_awake, self.attempt, action)

    def _when_awake(self, attempt: Attempt, action: Callable[[], None]) -> None:
        is_running = (attempt.task, attempt.fence) in self._pool.runs
        if is_running and self._host.frozen:
            self._host.held_inputs.append(lambda _peer: self._when_awake(attempt, action))
        elif is_running:
            action()

    def _continue(self, pause: int) -> None:
        if pause != self.pause_count or self.ended:
            return
        if not self.has_started and (reason := self.context.peek_stop_reason()):
            self._finish(Returned(reason))
            return
        self.has_started = True
        self.resume()
        if self._outcome is not None and (self.attempt.task, self.attempt.fence) in self._pool.runs:
            self._finish(self._outcome)

    def run_body(self) -> None:
        self.context.started_at = self.clock.monotonic()
        if self._pool.activity is not None:
            self._pool.activity.note_start(self.context, self._handler)
        self._outcome = copy_variables(self._pool.variables).run(invoke_handler, self._handler, self.context)

    def _finish(self, outcome: AttemptOutcome) -> None:
        self._pool.runs.pop((self.attempt.task, self.attempt.fence), None)
        outcome = self._timeout or outcome
        where = f"the commit of the outcome [{_describe_outcome(outcome)}] of {self.context.describe()}"
        if not self._crashes_at(f"before {where}"):
            self._pool.crashes.expect_commit(self._host, self.attempt, where)
            self._pool.report(self.attempt, outcome)
            if self._pool.registry.get(self.attempt.handler, self.attempt.version) is not self._handler:
                self._pool.workflows.diverged.pop(self.attempt.task, None)  # A deploy has replaced this code.

    def _crashes_at(self, where: str) -> bool:
        """Pass a crash point, and return whether this peer process has died."""
        return not self._process.is_running or self._pool.crashes.reach(self.peer, where)

    def on_lease_lost(self) -> None:
        self.context.lost.set("lost")
        if self.attempt.fence:
            self._await_lease(LOST_GRACE_S)

    def _await_lease(self, left_s: float) -> None:
        """Stop the attempt unless the lease is renewed in time. A freeze counts as a single interval."""
        if not self.context.awaits_lease:
            return
        if left_s <= 0:
            self.stop("lost")
        else:
            self._after(LEASE_POLL_S, partial(self._await_lease, left_s - LEASE_POLL_S))

    def stop(self, reason: str) -> None:
        if self.context.cancelled.reason:
            return
        stack = self._format_stack()
        if reason == "timeout":
            self._timeout = Failed(timeout_error(self.attempt, stack), self.attempt.timeout_ms)
        self.stopped_at = self.clock.monotonic()
        self.context.cancelled.set(reason)
        self._after(0.0, partial(self._process.on_stopping, self.attempt, Stopping(stack, self._timeout)))
        self._after(grace_s(self.context) + CLEANUP_S, self._replace_worker)

    def _replace_worker(self) -> None:
        """End a stuck handler, as a real peer does."""
        self.kill()
        self._finish(Returned(self.context.cancelled.reason))

    def send_request(self, request: RpcRequest, reply: Callable[[RpcResponse], None]) -> None:
        """Deliver a handler's request to its peer in the next simulation step.

        The request waits while the peer is frozen, and is dropped if the peer has crashed.
        """
        pool = self._pool
        if not self.is_current:  # A thread of the handler cannot wait for a simulation step.
            self._process.call_peer(request, reply)
            return
        is_counted = not isinstance(request, AwaitGrant)
        pool.pending_requests += is_counted
        write = pool.crashes.describe_write(request)
        where = write and f"{write} of {self.context.describe()}"

        def on_response(response: RpcResponse) -> None:
            pool.pending_requests -= is_counted
            reply(response)
            if where:  # This runs within a step of the peer, which cannot crash until that step ends.
                self._world.after(0.0, self._crashes_at, f"after {where}")
            self.wake()

        def send() -> None:
            if not (where and self._crashes_at(f"before {where}")):
                self._process.call_peer(request, on_response)

        self._world.after(0.0, send)


@dataclass(eq=False)
class _StartedStep:
    step: StepRun
    due_at: float
    stopped_at: float = math.inf
    blocks_since: float | None = None
    """Set while an async step keeps the event loop in a blocking call, as `asyncio.to_thread` does here."""


class WorkflowRun(TaskRun):
    """Implements `Host` on one thread, which takes turns between the function, its steps and their event loop."""

    def __init__(self, pool: LockstepWorkers, attempt: Attempt, handler: Handler) -> None:
        self._hangs_at = self._checks_at = math.inf
        """When the attempt times out unless it writes again, and when that is next checked."""
        super().__init__(pool, attempt, handler)
        capture_log_records()  # As in a real worker, a replay must not repeat any output.
        copy_printed_lines()
        middleware = [*pool.registry.hooks.attempt_middleware, warn_of_changed_arguments]
        self.context.hooks = dataclasses.replace(pool.registry.hooks, attempt_middleware=middleware)
        self.execution = create_execution(handler, self.context, self, copy_variables(pool.variables))
        self.context.notifier.add_listener(self.notify)
        self._deploys = pool.workflows.deploys
        self._start_length = self.execution.driver.journal.page.length
        self._has_run_step = False
        self._runner = asyncio.Runner(loop_factory=self.context.loop_factory)
        self._blocking_step: StepRun | None = None
        self._tasks: set[asyncio.Task[AttemptOutcome]] = set()
        self._loop_calls: list[Callable[[], None]] = []
        self._started: dict[Context, _StartedStep] = {}
        self._is_in_step = False
        """Whether a synchronous step has the thread. The async steps then run whenever it pauses."""
        self._woken: asyncio.Future[None] | None = None
        self._is_notified = False
        self._notified: asyncio.Future[None] | None = None

    # --- The cache ---

    @property
    def may_cache(self) -> bool:
        return not self._pool.workflows.forces_replays

    def may_continue(self, attempt: Attempt, handler: Handler | None) -> bool:
        is_same_code = handler is self._handler and self._deploys == self._pool.workflows.deploys
        return self.may_cache and is_same_code and attempt.resumed_fence == self.attempt.fence

    def continue_with(self, attempt: Attempt) -> None:
        self.attempt = attempt
        self.clock = ContinuousClock(self._host.clock)
        self._outcome = None
        self.context.begin_attempt(attempt)
        self.context.notifier.add_listener(self.notify)
        self.execution.resume()
        self._schedule_start()

    def evict(self) -> None:
        """Unwind the function in later simulation steps, because the peer may be in the middle of one."""
        self._pool.unwinding.append(self)
        self.execution.evict()

    def resume_after(self, delay_s: float, at_least_s: tuple[float, float] | None = None) -> None:
        if self in self._pool.unwinding:  # It has no attempt, but a `finally` block may still pause it.
            self._world.after(max(delay_s, STEP_S[0]), self._unwind, self.pause_count)
        else:
            super().resume_after(delay_s, at_least_s)

    def _unwind(self, pause: int) -> None:
        if pause == self.pause_count and self in self._pool.unwinding:
            self.resume()
            if self.ended:
                self._pool.unwinding.remove(self)

    def finish(self, outcome: AttemptOutcome) -> None:
        if isinstance(outcome, Succeeded) and self._has_run_step and self._pool.workflows.forces_replays:
            # The result must not depend on what a step has left in memory since the last forced replay.
            outcome = Suspend(self.execution.driver.status, 0, HANDOVER)
        self._outcome = outcome

    def _finish(self, outcome: AttemptOutcome) -> None:
        if self.has_started and not (self.ended or self.is_dead):
            self._pool.cache.add(self.attempt.task, self, 0, self._world.now)
        super()._finish(outcome)

    # --- Running and waiting ---

    def run_body(self) -> None:
        self.context.started_at = self.clock.monotonic()
        try:
            while (wait := self.execution.run()) is not None:
                self.block(wait.timeout_s)
        finally:
            self.is_dead = True  # Nothing would resume the thread if closing the loop paused it.
            self._runner.close()

    def notify(self) -> None:
        self._is_notified = True
        if self._notified is not None and not self._notified.done():
            self._notified.set_result(None)
        if not self.is_current:
            self.wake()

    def block(self, timeout_s: float | None) -> None:
        try:
            self._wait(timeout_s)
        except PeerDied:
            self.execution.evict()
            self._end_killed_steps()
            with contextlib.suppress(PeerDied):
                self._runner.close()
        self._is_notified = False
        length = self.execution.driver.journal.page.length
        self.execution.driver.forces_replay = self._pool.workflows.should_replay(self._start_length, length)

    def _end_killed_steps(self) -> None:
        """Cancel the async steps, and cancel them again whenever their cleanup waits, because no more time passes."""
        for _ in range(KILL_CANCELLATIONS):
            if not (tasks := list(self._tasks)):
                return
            for task in tasks:
                task.cancel()
            with contextlib.suppress(PeerDied):
                self._runner.run(asyncio.wait(tasks))

    def _wait(self, timeout_s: float | None) -> None:
        step = self._blocking_step
        self._blocking_step = None
        if step is not None and step.take():
            self._begin_step(step)
            self._is_in_step = True
            try:
                self._end_step(step, step.invoke(self._runner.run))
            finally:
                self._is_in_step = False
            self.check_may_act()
        elif self._tasks or self._loop_calls:
            self._runner.run(self._wait_on_loop(timeout_s))
        else:
            ends_at = math.inf if timeout_s is None else self.clock.monotonic() + timeout_s
            while not self._is_notified and (left_s := ends_at - self.clock.monotonic()) > 0:
                self.pause(None if timeout_s is None else left_s)

    async def _wait_on_loop(self, timeout_s: float | None) -> None:
        while self._loop_calls:
            self._loop_calls.pop(0)()
        if not self._is_notified:
            self._notified = asyncio.get_running_loop().create_future()
            try:
                await asyncio.wait([self._notified], timeout=timeout_s)
            finally:
                self._notified = None

    def pause(self, seconds: float | None) -> None:
        has_loop_work = (self._tasks or self._loop_calls) and not self._is_loop_running
        if self._is_in_step and has_loop_work and asyncio._get_running_loop() is None and self.is_current:
            self._runner.run(self._pause_on_loop(seconds))
            self.interrupt_if_overdue()
        elif (started := self._find_async_caller()) is not None:
            self._block_loop(started, seconds)
        else:
            super().pause(seconds)

    @property
    def _is_loop_running(self) -> bool:
        """Whether the loop of the async steps is running. A function in `asyncio.to_thread` cannot see it."""
        return not self.is_dead and self._runner.get_loop().is_running()

    def _find_async_caller(self) -> _StartedStep | None:
        caller = current_or_none()
        started = None if caller is None else self._started.get(caller)
        return started if started is not None and started.step.is_async else None

    def _block_loop(self, blocker: _StartedStep, seconds: float | None) -> None:
        """Pause inside an async step, without charging the others for that time."""
        since = blocker.blocks_since = self.clock.monotonic()
        try:
            super().pause(seconds)
        finally:
            blocker.blocks_since = None
            for started in self._started.values():
                started.due_at += 0.0 if started is blocker else self.clock.monotonic() - since

    async def _pause_on_loop(self, seconds: float | None) -> None:
        self._woken = asyncio.get_running_loop().create_future()
        try:
            while self._loop_calls:
                self._loop_calls.pop(0)()
            await asyncio.wait([self._woken], timeout=seconds)
        finally:
            self._woken = None

    def wake(self) -> None:
        if self._woken is not None and not self._woken.done():
            self._woken.set_result(None)
        super().wake()

    # --- Timeouts ---

    def _schedule_timeout(self) -> None:
        self._checks_at = math.inf
        self._restart_timeout(0)

    def _restart_timeout(self, step_timeout_ms: int) -> None:
        self._hangs_at = self.clock.monotonic() + find_silence_limit_s(self.attempt, step_timeout_ms)
        self._schedule_check()

    def _schedule_check(self) -> None:
        if self._hangs_at < self._checks_at:
            self._checks_at = self._hangs_at
            self._after(self._hangs_at - self.clock.monotonic(), partial(self._check_timeout, self._hangs_at))

    def _check_timeout(self, checks_at: float) -> None:
        if checks_at != self._checks_at:
            return
        self._checks_at = math.inf
        if self._hangs_at <= checks_at:
            self.stop("timeout")
        else:
            self._schedule_check()

    def _format_stack(self) -> str:
        return next(filter(None, [super()._format_stack(), *map(_format_step_stack, self.execution.list_steps())]), "")

    def _begin_step(self, step: StepRun) -> None:
        started = self._started[step.context] = _StartedStep(step, self.clock.monotonic() + step.timeout_s)
        step.context.notifier.add_listener(partial(self._note_stop, started))
        if self._pool.activity is not None:
            self._pool.activity.record_step_start(step.context, step.handler)
        if step.timeout_s:
            self._after(step.timeout_s, partial(self._time_out_step, started, started.due_at))

    def _end_step(self, step: StepRun, outcome: AttemptOutcome) -> None:
        has_started = self._started.pop(step.context, None) is not None
        if self._pool.activity is not None and has_started and not self.is_dead:
            self._pool.activity.record_step_end(step.context, step.timeout or outcome)
        step.report(outcome)

    def _note_stop(self, started: _StartedStep) -> None:
        if started.step.context.cancelled.reason:
            started.stopped_at = min(started.stopped_at, self.clock.monotonic())

    def _time_out_step(self, started: _StartedStep, due_at: float) -> None:
        step = started.step
        if step.context not in self._started:
            return
        if (left_s := started.due_at + self._find_delay_s(started) - due_at) > 0:
            left_s = max(left_s, STEP_CHECK_S)
            self._after(left_s, partial(self._time_out_step, started, due_at + left_s))
            return
        step.time_out(_format_step_stack(step))
        if self._is_in_step or self._find_blocker() is not None:
            self.execution.send_outcome()  # The function's thread cannot record the timeout.
        self._after(grace_s(step.context) + CLEANUP_S, partial(self._give_up_step, step))

    def _give_up_step(self, step: StepRun) -> None:
        """Replace the worker as soon as nothing but stuck steps would be lost, as a real peer does."""
        if step.context not in self._started or self.context.cancelled.reason:
            return
        step.is_stuck = True
        blocker = self._find_blocker()
        if self._is_in_step or blocker is not None:
            self.execution.send_outcome()
        if self.execution.has_only_stuck_steps or (blocker is not None and blocker.step is step):
            self.context.cancelled.set(STUCK_STEP)
            self._replace_worker()
        else:
            self._after(CLEANUP_S, partial(self._give_up_step, step))

    def _find_blocker(self) -> _StartedStep | None:
        return next((started for started in self._started.values() if started.blocks_since is not None), None)

    def _find_delay_s(self, started: _StartedStep) -> float:
        """Return for how long another step has now been keeping the event loop from a step."""
        blocker = self._find_blocker()
        since = None if blocker is None or blocker is started else blocker.blocks_since
        return 0.0 if since is None else self.clock.monotonic() - since

    def interrupt_if_overdue(self) -> None:
        caller = current_or_none()
        if caller is None or (started := self._started.get(caller)) is None:
            super().interrupt_if_overdue()
        elif self.clock.monotonic() - started.stopped_at >= grace_s(caller):
            Interruption(caller).raise_on_return()

    # --- Requests and steps ---

    def send(self, request: RpcRequest, reply: Callable[[RpcResponse], None]) -> None:
        if isinstance(request, AppendJournal):
            self._has_run_step |= any(isinstance(each, Ended) and each.result is not None for each in request.records)
            if self.attempt.timeout_ms:
                self._restart_timeout(request.step_timeout_ms)
        if not self.is_dead:
            self.send_request(request, reply)

    def start_step(self, step: StepRun) -> None:
        if step.is_async:
            self._loop_calls.append(partial(self._start_task, step))
        else:
            self._blocking_step = step

    def _start_task(self, step: StepRun) -> None:
        self._tasks.add(task := step.start_task(partial(self._begin_step, step), partial(self._end_step, step)))
        task.add_done_callback(self._tasks.discard)


def _format_step_stack(step: StepRun) -> str:
    frames = next(iter(find_threads(step.context).values()), [])
    return format_stack(frames or ([] if step.task is None else awaiting_frames(step.task.get_coro())))


def _describe_outcome(outcome: AttemptOutcome) -> str:
    """Summarize how a task attempt ended, for the transcript of the simulated test."""
    if isinstance(outcome, Failed):
        return f"failed: {outcome.error.type}: {outcome.error.message}"
    if isinstance(outcome, Suspend):
        return describe_wait(outcome)
    if isinstance(outcome, Returned):
        return f"requeued: {outcome.reason}"
    return {Restart: "restarted", AcceptCancel: "cancelled", Snoozed: "snoozed"}.get(type(outcome), "succeeded")
