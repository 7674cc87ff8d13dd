"""Stop the attempts of a worker: report the stack, set the cancellation signal, and later raise `Interrupted`.

`step_watch` does the same for a single step of a workflow.

Invariant: the stack of a handler is sent to the peer before the handler learns that it must stop.
"""

import asyncio
import threading
from dataclasses import dataclass, field
from functools import partial
from types import FrameType
from typing import Any

from quorate.node.handlers.context import Context
from quorate.node.invocation.interruption import (
    Interruption,
    add_awaiting_frames,
    find_child_frames,
    find_threads,
    format_stack,
    grace_s,
)
from quorate.node.system.clock import RunningClock
from quorate.node.workers.process.attempt_link import AttemptLink
from quorate.node.workers.process.attempts import ActiveAttempt, ActiveAttempts, WorkerMode
from quorate.node.workers.process.event_loop import HandlerLoop
from quorate.node.workers.process.heartbeat import Heartbeat
from quorate.node.workers.process.peer_link import PeerLink
from quorate.node.workers.protocol.messages import STUCK_STEP, AttemptStack
from quorate.node.workers.protocol.shared_state import SharedState


@dataclass(eq=False, repr=False, kw_only=True)
class AttemptStopper:
    mode: WorkerMode
    clock: RunningClock
    state: SharedState
    peer: PeerLink
    attempts: ActiveAttempts
    loop: HandlerLoop
    heartbeat: Heartbeat
    blocked_threads: set[int]
    """`WorkflowHosts.blocked_threads`."""
    wake_monitor: threading.Event
    """Makes the monitor call `interrupt_overdue`."""
    _to_interrupt: dict[int, ActiveAttempt] = field(default_factory=dict, init=False)
    """The attempts that are still to be interrupted, by slot."""

    @property
    def has_attempts_to_interrupt(self) -> bool:
        """Whether an attempt was asked to stop, and is still to be interrupted."""
        return bool(self._to_interrupt)

    def stop(self, active: ActiveAttempt, reason: str) -> None:
        """Send a handler's stack to the peer, set its cancellation signal, and let the monitor interrupt it later.

        The stack is taken first, so that it shows where the handler was and not its cleanup. The peer reports the
        attempt as stopping when it receives the stack. No stack is sent for an attempt that has not started. The
        monitor interrupts a handler only if the worker's mode permits that.
        """
        if active.link.stopped_at:
            return  # The attempt was asked to stop before, and keeps the first reason.
        active.link.stopped_at = self.clock.now()
        frames = self._find_executing_frames(active)
        # An attempt that only waits for a blocked event loop is not at fault, so no stack is sent for it.
        is_waiting_for_loop = active.handler.is_async and not frames and self.heartbeat.is_loop_blocked
        frames = add_awaiting_frames(_find_handler_task(active.link), frames)
        if self.state.started_at(active.slot) and not is_waiting_for_loop:
            self.peer.send(AttemptStack(active.slot, reason, format_stack(frames)), batch=True)
        active.context.cancelled.set(reason)
        if self.mode.may_interrupt:
            self._to_interrupt[active.slot] = active
            self.wake_monitor.set()

    def give_up_stuck_steps(self) -> None:
        """Stop all attempts if each of them is a workflow that only waits for stuck steps.

        A stuck step has ignored its timeout or cancellation, and ends only with its process. The peer kills the worker
        once all of its attempts are stopping and stuck. While any attempt can still make progress, this method does
        nothing, so that its work is not lost.
        """
        running = [
            active
            for active in self.attempts.snapshot()
            if not active.link.stopped_at and not self.attempts.is_abandoned(active)
        ]
        workflows = [active.link.workflow for active in running]
        if all(workflow is not None and workflow.execution.has_only_stuck_steps for workflow in workflows):
            for active in running:
                self.stop(active, STUCK_STEP)

    def _find_executing_frames(self, active: ActiveAttempt) -> list[FrameType]:
        """Return the frames in which a thread is executing the handler, or else one of its steps."""
        frames = self._find_frames(active.context, active.link)
        if (workflow := active.link.workflow) is not None:
            for step in workflow.execution.list_steps():
                if frames:
                    break
                frames = self._find_frames(step.context, active.link)
        return frames

    def _find_frames(self, context: Context, link: AttemptLink) -> list[FrameType]:
        """Return the stack frames of the handler or step that `context` belongs to, or [] if none are found.

        Prefer its own thread, then any other thread that runs its code, and then an asyncio task that it has created
        and that the event loop is running.
        """
        frames_by_thread = find_threads(context, link.greenlet, self.blocked_threads)
        # Only synchronous code sets `link.thread`. Async code runs in the thread of the event loop.
        # Under gevent, `find_threads` returns the frames of the greenlet with the key 0.
        own_thread = link.thread or self.loop.thread or 0
        frames = frames_by_thread.get(own_thread) or next(iter(frames_by_thread.values()), [])
        return frames or find_child_frames(context, self.loop.thread)

    # --- Interruption ---

    def interrupt_overdue(self) -> None:
        """Try to interrupt each handler that has had its time to stop by itself. A try may miss, so this is polled.

        An attempt leaves `_to_interrupt` when it has finished, or when `Interrupted` has been raised in its thread.
        Cancelling an asyncio task also sets `is_interrupted`, but without an announcement. Such an attempt stays,
        because the runner clears the flag if a call of `asyncio.to_thread` outlives the handler.
        """
        now = self.clock.now()
        for slot, active in list(self._to_interrupt.items()):
            notifier = active.context.notifier
            has_finished = active not in self.attempts
            if has_finished or (active.link.is_interruption_announced and notifier.is_interrupted):
                if self._to_interrupt.get(slot) is active:  # Another thread may have stopped the slot's next attempt.
                    del self._to_interrupt[slot]
            elif now - active.link.stopped_at >= grace_s(active.context) and not notifier.is_interrupted:
                self._interrupt(active)

    def _interrupt(self, active: ActiveAttempt) -> None:
        """Try to raise `Interrupted` in a handler's threads, and in any of its asyncio tasks that blocks the loop.

        All tries share one `Interruption`, which calls `announce` to tell the peer before it raises the exception. An
        isolated worker interrupts its main thread with SIGURG, which also ends a blocking call. `blocked_threads` are
        skipped, because they belong to waiting workflows and run no code.
        """
        link = active.link
        if link.interruption is None:
            announce = partial(self.attempts.announce_interruption, active)
            link.interruption = Interruption(active.context, announce, link.greenlet)
        link.interruption.try_interrupt(signals_main_thread=self.mode.isolated, ignored=self.blocked_threads)
        if self.heartbeat.is_loop_blocked:
            link.interruption.try_child_task(self.loop.thread)

    def on_interrupt_signal(self, frame: FrameType | None) -> None:
        """Handle SIGURG in an isolated worker, by raising `Interrupted` in the handler or step on its main thread.

        The signal does not say whom it is for, so each pending interruption is tried. `raise_in` does nothing unless
        `frame` is in the code of that interruption's own handler or step.
        """
        if self.peer.is_in_forked_child:
            return  # A handler has forked this process, and the attempts belong to the worker.
        for active in self.attempts.snapshot():
            for interruption in (active.link.interruption, *active.link.step_interruptions.copy().values()):
                if interruption is not None:
                    interruption.raise_in(frame)


def _find_handler_task(link: AttemptLink) -> "asyncio.Task[Any] | None":
    """Return the asyncio task whose `await` keeps an attempt from ending, if there is one."""
    workflow = link.workflow
    # A workflow can have several asyncio tasks, so it selects one itself. The exception is a synchronous step, during
    # which `link.thread` is set. If that step has returned a coroutine, `link.task` is the task that runs it.
    if workflow is not None and link.thread is None:
        return workflow.find_busy_task()
    return link.task
