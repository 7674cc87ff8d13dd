"""Apply the rules of a task to the inline steps of a worker: the timeout, the interruption and the wait for threads.

Invariants:
- A step is charged neither for a pause of the process nor for time in which other code has blocked the event loop.
- A step is reported only when its threads have ended too, apart from those that it has chosen to leave running.
- A step that does not stop drains its worker. The worker is killed when nothing but such steps is left in it.
"""

import logging
import math
from dataclasses import dataclass
from functools import partial

from quorate.node.handlers.threads import has_running_threads
from quorate.node.invocation.interruption import (
    CLEANUP_S,
    Interruption,
    add_awaiting_frames,
    find_child_frames,
    find_loop_owner,
    find_threads,
    format_stack,
    grace_s,
)
from quorate.node.system.clock import RunningClock
from quorate.node.workers.process.attempts import ActiveAttempt, ActiveAttempts, WorkerMode
from quorate.node.workers.process.event_loop import HandlerLoop
from quorate.node.workflows.step_runs import StepRun
from quorate.scheduling.model.task import AttemptOutcome, Succeeded

DUE_SOON_S = 0.25
"""The checks become frequent this long before a step is due. It exceeds their usual interval."""

log = logging.getLogger("quorate.worker")


@dataclass(eq=False, slots=True)
class _Watched:
    """A step that has started. The times are those of the worker's `RunningClock`."""

    step: StepRun
    active: ActiveAttempt
    due_at: float
    """When the step times out. It is infinite afterwards, and for a step without a timeout."""
    stopped_at: float = math.inf
    """When the step was first seen to have been asked to stop."""
    stuck_deadline: float = math.inf
    """The time after which the step is no longer expected to stop."""
    is_interruption_announced: bool = False
    """Whether `Interrupted` is about to be raised in it, or has been."""
    outcome: AttemptOutcome | None = None
    """Set if the step's function has ended, but one of its threads has not."""

    @property
    def needs_loop(self) -> bool:
        """Whether the step is async, or is a synchronous one that has returned a coroutine."""
        return self.outcome is None and (self.step.is_async or self.active.link.task is not None)


def _has_threads(step: StepRun, outcome: AttemptOutcome) -> bool:
    """Return whether a step whose function has ended must still wait for other threads."""
    return has_running_threads(step.context, has_succeeded=isinstance(outcome, Succeeded))


@dataclass(eq=False, repr=False)
class StepWatch:
    """The running steps of one worker. Only the worker's monitor calls `check`."""

    _mode: WorkerMode
    _clock: RunningClock
    _attempts: ActiveAttempts
    _loop: HandlerLoop
    _blocked_threads: set[int]
    """The same set as `WorkflowHosts.blocked_threads`."""

    def __post_init__(self) -> None:
        self.is_urgent = False
        """Whether a step is due soon or is stopping, so that the next check should follow quickly."""
        self.has_stuck_step = False
        """Whether the latest check has found a step that does not stop. Each check recomputes both flags."""
        self._steps: dict[StepRun, _Watched] = {}
        """The steps that have begun, and whose outcomes have yet to be reported."""
        self._checked_at = 0.0
        self._is_loop_blocked = False
        self._is_probe_pending = False
        """Whether the event loop has yet to run the callback from an earlier check."""

    def begin(self, active: ActiveAttempt, step: StepRun) -> None:
        due_at = self._clock.now() + (step.timeout_s or math.inf)
        self._steps[step] = _Watched(step, active, due_at)

    def end(self, step: StepRun, outcome: AttemptOutcome) -> bool:
        """Record that a step's function has ended, and return whether the caller should report the outcome now.

        The result is False if work that the step has started is still running in another thread, such as a call of
        `asyncio.to_thread` that was cancelled. `check` then reports the outcome when that work has ended.
        """
        if _has_threads(step, outcome):
            if (watched := self._steps.get(step)) is not None:
                watched.outcome = outcome
            return False
        self._forget(step)
        return True

    def _forget(self, step: StepRun) -> None:
        if (watched := self._steps.pop(step, None)) is not None:
            watched.active.link.step_interruptions.pop(step.context, None)

    def check(self) -> None:
        """Report the steps whose last threads have ended, and time out or interrupt the others when they are due.

        The steps of abandoned attempts are forgotten without a report. Each check also recomputes `is_urgent` and
        `has_stuck_step`.
        """
        now = self._clock.now()
        steps = list(self._steps.values())
        self._discount_blocked_loop(steps, now)
        self.is_urgent = False
        self.has_stuck_step = False
        for watched in steps:
            if self._attempts.is_abandoned(watched.active):
                self._forget(watched.step)  # The step is suspended forever, and another worker repeats it.
            elif watched.outcome is not None and not _has_threads(watched.step, watched.outcome):
                self._forget(watched.step)
                watched.step.report(watched.outcome)
            else:
                self._check_running(watched, now)

    def _check_running(self, watched: _Watched, now: float) -> None:
        """Time out a step that is due, stop one that was asked to, and update `is_urgent` and `has_stuck_step`."""
        step = watched.step
        if now >= watched.due_at and step in self._steps:  # The step may have ended since `check` listed it.
            watched.due_at = math.inf  # A step times out only once.
            step.time_out(self._format_stack(watched))
        if step.context.cancelled.reason:
            self._stop(watched, now)
        # `stopped_at` is when the step was first asked to stop, or infinity if it has not been asked.
        is_stopping = watched.stopped_at <= now < watched.stopped_at + CLEANUP_S
        is_due_soon = watched.due_at - now < DUE_SOON_S
        self.is_urgent |= is_stopping or is_due_soon
        self.has_stuck_step |= step.is_stuck

    def _discount_blocked_loop(self, steps: list[_Watched], now: float) -> None:
        """Postpone the timeouts of the steps that have waited for the event loop since the previous check.

        While a step needs the loop, a check passes a callback, the *probe*, to the loop. If the probe has not run by
        the next check, the loop is blocked.
        """
        elapsed_s = now - self._checked_at
        self._checked_at = now
        waiting = [watched for watched in steps if watched.needs_loop]
        self._is_loop_blocked = self._is_probe_pending
        if not waiting:
            return
        if self._is_loop_blocked:
            culprit = find_loop_owner(self._loop.thread)
            for watched in waiting:
                if watched.step.context is not culprit:  # The step that blocks the loop must still time out.
                    watched.due_at += elapsed_s
        else:
            self._is_probe_pending = True
            self._loop.call_soon(self._end_probe)

    def _end_probe(self) -> None:
        self._is_probe_pending = False

    def _format_stack(self, watched: _Watched) -> str:
        """Return the formatted stack of the code that a step is executing.

        The search tries the step's own thread, then any other thread that runs its code, then an asyncio task that it
        has started. If the step's own asyncio task is suspended, its frames precede those that the search finds.
        """
        step = watched.step
        link = watched.active.link
        # Under gevent, a synchronous step runs in a greenlet, whose frames have the key 0 in `frames_by_thread`.
        greenlet = None if step.is_async else link.greenlet
        frames_by_thread = find_threads(step.context, greenlet)
        own_thread = self._loop.thread if step.is_async else link.thread
        frames = frames_by_thread.get(own_thread or 0) or next(iter(frames_by_thread.values()), [])
        frames = frames or find_child_frames(step.context, self._loop.thread)
        # A synchronous step has an asyncio task only if it has returned a coroutine, and the link holds that task.
        task = step.task if step.is_async else link.task
        return format_stack(add_awaiting_frames(task, frames))

    def _stop(self, watched: _Watched, now: float) -> None:
        """Interrupt a step that was asked to stop, once its grace period has passed.

        Each check calls this method until the step ends, because an interruption can fail. If the worker may not
        interrupt handlers, the method only checks whether the step is stuck.
        """
        context = watched.step.context
        watched.stopped_at = min(watched.stopped_at, now)  # This keeps the time of the first call.
        if now - watched.stopped_at < grace_s(context):
            return
        if watched.outcome is not None and not watched.is_interruption_announced:
            # The step's function has ended, but one of its threads still runs, as after a cancelled `to_thread`.
            # `Interrupted` is always announced first, so only the cancellation can have set `is_interrupted` so far.
            # Clearing the flag lets the thread be interrupted. Clearing it after the announcement too would raise
            # `Interrupted` again at every check, and break the thread's cleanup.
            context.notifier.is_interrupted = False
        if self._mode.may_interrupt and not context.notifier.is_interrupted:
            self._interrupt(watched)
        self._check_stuck(watched, now)

    def _check_stuck(self, watched: _Watched, now: float) -> None:
        """Mark a step as stuck if it still runs `CLEANUP_S` after its timeout or after the end of its function.

        The step's stack is then logged once, and `announce_interruption` tells the peer and drains the worker.
        """
        step = watched.step
        has_timed_out = step.timeout is not None
        # A step that was only cancelled is not stuck yet, because its cleanup may use the rest of its timeout.
        if has_timed_out or watched.outcome is not None:
            # The first check sets the deadline, and `min` keeps later checks from postponing it.
            watched.stuck_deadline = min(watched.stuck_deadline, now + CLEANUP_S)
        if now >= watched.stuck_deadline and not step.is_stuck:
            step.is_stuck = True
            stack = self._format_stack(watched)
            log.error("Step %s of task %s does not stop\n%s", step.context.handler, step.context.task, stack)
            self._attempts.announce_interruption(watched.active)

    def _interrupt(self, watched: _Watched) -> None:
        """Try to raise `Interrupted` in a step's threads, and in an asyncio task of it that blocks the event loop."""
        step = watched.step
        link = watched.active.link
        if (interruption := link.step_interruptions.get(step.context)) is None:
            # Under gevent, the link records the greenlet of a synchronous step. An async one runs on the event loop.
            greenlet = None if step.is_async else link.greenlet
            interruption = Interruption(step.context, partial(self._announce, watched), greenlet)
            link.step_interruptions[step.context] = interruption
        # Only an isolated worker handles SIGURG, with which its main thread is interrupted. The search for the step's
        # threads skips `_blocked_threads`, in which workflow bodies are waiting in a synchronous call.
        interruption.try_interrupt(signals_main_thread=self._mode.isolated, ignored=self._blocked_threads)
        if self._is_loop_blocked:
            interruption.try_child_task(self._loop.thread)

    def _announce(self, watched: _Watched) -> None:
        watched.is_interruption_announced = True
        self._attempts.announce_interruption(watched.active)
