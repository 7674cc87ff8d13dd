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
from typing import TYPE_CHECKING

from quorate.node.handlers.threads import has_running_threads
from quorate.node.invocation.interruption import (
    CLEANUP_S,
    Interruption,
    awaiting_frames,
    find_child_frames,
    find_loop_owner,
    find_threads,
    format_stack,
    grace_s,
)
from quorate.node.workflows.step_runs import StepRun
from quorate.scheduling.model.task import AttemptOutcome, Succeeded

if TYPE_CHECKING:
    from quorate.node.workers.process.runner import ActiveAttempt, AttemptRunner

DUE_SOON_S = 0.25
"""The checks become frequent this long before a step is due. It exceeds their usual interval."""

log = logging.getLogger("quorate.worker")


@dataclass(eq=False, slots=True)
class _Watched:
    """A step that has started. The times are those of the worker's `RunningClock`."""

    step: StepRun
    active: "ActiveAttempt"
    due_at: float
    stopped_at: float = math.inf
    stuck_at: float = math.inf
    is_announced: bool = False
    """Whether `Interrupted` is about to be raised in it, or has been."""
    outcome: AttemptOutcome | None = None
    """Set if the step's function has ended, but one of its threads has not."""

    @property
    def needs_loop(self) -> bool:
        return self.outcome is None and (self.step.is_async or self.active.channel.task is not None)


def _has_threads(step: StepRun, outcome: AttemptOutcome) -> bool:
    return has_running_threads(step.context, has_succeeded=isinstance(outcome, Succeeded))


class StepWatch:
    """The running steps of one worker. Only the worker's monitor calls `check`."""

    def __init__(self, runner: "AttemptRunner") -> None:
        self.is_urgent = False
        """Whether a step is due soon or is stopping, so that the next check should follow quickly."""
        self.has_stuck_step = False
        self._runner = runner
        self._steps: dict[StepRun, _Watched] = {}
        self._checked_at = 0.0
        self._is_loop_blocked = False
        self._is_probing = False
        """Whether the event loop has yet to run the callback from an earlier check."""

    def begin(self, active: "ActiveAttempt", step: StepRun) -> None:
        self._steps[step] = _Watched(step, active, self._runner.clock.now() + (step.timeout_s or math.inf))

    def end(self, step: StepRun, outcome: AttemptOutcome) -> bool:
        """Note the end of a step's function. Return False if the watch reports it later, after its threads."""
        if _has_threads(step, outcome):
            if (watched := self._steps.get(step)) is not None:
                watched.outcome = outcome
            return False
        self._forget(step)
        return True

    def _forget(self, step: StepRun) -> None:
        if (watched := self._steps.pop(step, None)) is not None:
            watched.active.channel.step_interruptions.pop(step.context, None)

    def check(self) -> None:
        now, steps = self._runner.clock.now(), list(self._steps.values())
        self._discount_blocked_loop(steps, now)
        self.is_urgent = self.has_stuck_step = False
        for watched in steps:
            step = watched.step
            if self._runner.state.is_abandoned(watched.active.slot):
                self._forget(step)  # It can neither continue nor stop, and another worker repeats it.
                continue
            if watched.outcome is not None and not _has_threads(step, watched.outcome):
                self._forget(step)
                step.report(watched.outcome)
                continue
            if now >= watched.due_at and step in self._steps:
                watched.due_at = math.inf
                step.time_out(self._format_stack(watched))
            if step.context.cancelled.reason:
                self._stop(watched, now)
            is_stopping = watched.stopped_at <= now < watched.stopped_at + CLEANUP_S
            self.is_urgent |= is_stopping or watched.due_at - now < DUE_SOON_S
            self.has_stuck_step |= step.is_stuck

    def _discount_blocked_loop(self, steps: list[_Watched], now: float) -> None:
        """Postpone the timeouts of the steps that have waited for the event loop since the previous check."""
        elapsed_s, self._checked_at = now - self._checked_at, now
        waiting = [watched for watched in steps if watched.needs_loop]
        self._is_loop_blocked = self._is_probing
        if waiting and self._is_loop_blocked:
            culprit = find_loop_owner(self._runner.loop.thread)
            for watched in waiting:
                if watched.step.context is not culprit:
                    watched.due_at += elapsed_s
        elif waiting:
            self._is_probing = True
            self._runner.loop.call_soon(self._end_probe)

    def _end_probe(self) -> None:
        self._is_probing = False

    def _format_stack(self, watched: _Watched) -> str:
        step, channel, loop_thread = watched.step, watched.active.channel, self._runner.loop.thread
        threads = find_threads(step.context, None if step.is_async else channel.greenlet)
        own_thread = loop_thread if step.is_async else channel.thread
        frames = threads.get(own_thread or 0) or next(iter(threads.values()), [])
        frames = frames or find_child_frames(step.context, loop_thread)
        if (task := step.task if step.is_async else channel.task) is not None:
            awaiting = awaiting_frames(task.get_coro())
            frames = frames if set(frames) & set(awaiting) else awaiting + frames
        return format_stack(frames)

    def _stop(self, watched: _Watched, now: float) -> None:
        """Interrupt a step that was asked to stop, when it has had its time to do so by itself."""
        step, context = watched.step, watched.step.context
        watched.stopped_at = min(watched.stopped_at, now)
        if now - watched.stopped_at < grace_s(context):
            return
        if watched.outcome is not None and not watched.is_announced:
            context.notifier.is_interrupted = False  # The cancellation of its asyncio task has not reached its threads.
        if self._runner.may_interrupt and not context.notifier.is_interrupted:
            self._interrupt(watched)
        # The cleanup of a cancelled async step may use the rest of its timeout.
        if step.timeout is not None or watched.outcome is not None:
            watched.stuck_at = min(watched.stuck_at, now + CLEANUP_S)
        if now >= watched.stuck_at and not step.is_stuck:
            step.is_stuck = True
            stack = self._format_stack(watched)
            log.error("Step %s of task %s does not stop\n%s", context.handler, context.task, stack)
            self._runner.announce_interruption(watched.active)

    def _interrupt(self, watched: _Watched) -> None:
        runner, step, channel = self._runner, watched.step, watched.active.channel
        if (interruption := channel.step_interruptions.get(step.context)) is None:
            greenlet = None if step.is_async else channel.greenlet
            interruption = Interruption(step.context, partial(self._announce, watched), greenlet)
            channel.step_interruptions[step.context] = interruption
        interruption.try_from_outside(signals_main_thread=runner.isolated, ignored=runner.workflows.blocked_threads)
        if self._is_loop_blocked:
            interruption.try_child_task(runner.loop.thread)

    def _announce(self, watched: _Watched) -> None:
        watched.is_announced = True
        self._runner.announce_interruption(watched.active)
