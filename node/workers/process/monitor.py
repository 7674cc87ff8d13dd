"""The thread that sends a worker's heartbeats, watches the lease, and times and interrupts handlers.

Invariants:
- An attempt learns of an expired lease from this host's clock, without a message from the peer.
- A pause of the process counts against its lease, but against no grace period.
- The monitor sends only batched messages. It must not wait for a frozen peer, because it watches that peer's lease.
- An event loop that waits for the transfer of a large value does not count as blocked.
"""

import math
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass

from quorate.node.handlers.signals import LOST_GRACE_S
from quorate.node.invocation.interruption import format_thread_stack
from quorate.node.system.clock import RunningClock
from quorate.node.workers.process.attempts import ActiveAttempts, WorkerMode
from quorate.node.workers.process.event_loop import HandlerLoop
from quorate.node.workers.process.heartbeat import Heartbeat
from quorate.node.workers.process.peer_link import PeerLink
from quorate.node.workers.process.step_watch import StepWatch
from quorate.node.workers.process.stopper import AttemptStopper
from quorate.node.workers.process.thread_pool import ThreadPool
from quorate.node.workers.process.workflow_hosts import WorkflowHosts
from quorate.node.workers.protocol.messages import LoopStack, ProgressUpdate, RetireWorker, ThreadRefused
from quorate.node.workers.protocol.shared_state import ActivityKind, SharedState

HEARTBEAT_S = 0.2
IDLE_HEARTBEAT_S = 0.8
"""The interval without attempts. An idle peer expects a heartbeat every second."""
STOP_POLL_S = 0.02
"""Interval between tries to interrupt a handler that was asked to stop."""
LOOP_STACK_S = 0.4
"""The stack of an asyncio task is sent with each heartbeat once it has blocked the event loop for this long."""


@dataclass(eq=False, repr=False, kw_only=True)
class Monitor:
    mode: WorkerMode
    clock: RunningClock
    state: SharedState
    peer: PeerLink
    attempts: ActiveAttempts
    loop: HandlerLoop
    threads: ThreadPool
    workflows: WorkflowHosts
    steps: StepWatch
    stopper: AttemptStopper
    heartbeat: Heartbeat
    wake: threading.Event
    """Makes the next pass through the monitor's loop begin at once."""
    find_retire_reason: Callable[[], str]
    """Returns why the worker should be replaced, or ""."""

    def __post_init__(self) -> None:
        self._is_stopped = False
        self._has_asked_to_retire = False
        self._lease_lost_at = math.inf
        """The time on `clock` at which the lease was first seen to have expired, or infinity while it is valid."""
        self._has_no_arrivals = False
        """Whether no attempt has arrived since the previous pass through the monitor's loop."""
        self._is_idle = False
        """Whether the monitor waits for `IDLE_HEARTBEAT_S`, so that a new attempt must wake it."""

    def start(self) -> None:
        threading.Thread(target=self._run, name="quorate-monitor", daemon=True).start()

    def stop(self) -> None:
        self._is_stopped = True
        self.wake.set()

    def on_attempt_added(self) -> None:
        self._has_no_arrivals = False
        if self._is_idle:
            self.wake.set()

    def _run(self) -> None:
        """Run the periodic checks and send a heartbeat, and repeat that until `stop` is called."""
        while not self._is_stopped:
            self.wake.clear()
            self._retire_if_needed()
            lease_remaining_s = self.state.lease_remaining_s()
            self._send_progress(has_lease=lease_remaining_s > 0)
            self._check_lease(has_lease=lease_remaining_s > 0)
            self.stopper.interrupt_overdue()
            self._check_steps()
            self._retry_refused_threads()
            # `_is_idle` was computed before the last sleep, so it is outdated if an attempt has arrived since then.
            self.workflows.check(is_idle=self._is_idle and self._has_no_arrivals)
            self._check_loop()
            # The heartbeat passes through the event loop, so that the peer notices if async attempts are blocked. It
            # bypasses a loop that only waits for a large value from the peer, because that is not a stall.
            is_transferring = self.loop.thread in self.peer.threads_awaiting_peer
            self.heartbeat.beat(through_loop=self.attempts.async_count > 0 and not is_transferring)
            self._sleep(lease_remaining_s)

    def _retire_if_needed(self) -> None:
        if not self._has_asked_to_retire and (reason := self.find_retire_reason()):
            self._has_asked_to_retire = True
            self.peer.send(RetireWorker(reason), batch=True)

    def _send_progress(self, *, has_lease: bool) -> None:
        """Send the latest progress of each attempt. Without a lease, drop it, because the peer may not be reading."""
        for task, fence in list(self.peer.unsent_progress):
            progress = self.peer.unsent_progress.pop((task, fence))
            if has_lease:
                self.peer.send(ProgressUpdate(task, fence, progress), batch=True)

    def _check_lease(self, *, has_lease: bool) -> None:
        """Notify the attempts if the lease has expired. After `LOST_GRACE_S`, stop those that cannot run without it."""
        if has_lease:
            self._lease_lost_at = math.inf
            return
        self._lease_lost_at = min(self._lease_lost_at, self.clock.now())
        is_overdue = self.clock.now() - self._lease_lost_at >= LOST_GRACE_S
        for active in self.attempts.snapshot():
            if active.context.fence:  # An attempt without a fencing token started without a lease.
                active.context.lost.set("lost")
                if is_overdue and active.context.assignment.on_partition == "stop":
                    self.stopper.stop(active, "lost")

    def _check_steps(self) -> None:
        """Time out and interrupt the steps that are due, wake overdue workflows, and handle stuck steps.

        The event loop normally wakes a workflow whose timer is due, so the monitor does that only while the loop is
        blocked. A step is *stuck* if it still runs `CLEANUP_S` after its timeout or after the end of its function. If
        all attempts wait only for such steps and the worker has its own process, they are stopped so that the peer
        kills the worker.
        """
        self.steps.check()
        if self.heartbeat.is_loop_blocked:
            for active in self.attempts.snapshot():
                if (workflow := active.link.workflow) is not None:
                    workflow.wake_if_due()
        if self.steps.has_stuck_step and self.mode.has_own_process:
            self.stopper.give_up_stuck_steps()

    def _retry_refused_threads(self) -> None:
        """Start the threads that the OS has refused earlier.

        If the OS still refuses one, make the workflows use fewer threads, and ask the peer to evict the parked
        workflows that hold a thread.
        """
        has_threads = [self.loop.ensure_thread(), self.threads.ensure_thread(), self.workflows.threads.ensure_standby()]
        if not all(has_threads):
            self.workflows.on_thread_refused()
            self.peer.send(ThreadRefused(), batch=True)

    def _check_loop(self) -> None:
        """Tell the peer where an asyncio task is blocking the event loop, so that it can name the place.

        A task that blocks the loop only to wait for a large value from the peer is not reported. Its activity gets a
        new start time instead, which the peer takes for progress.
        """
        now = time.monotonic()
        for activity in self.state.activities():
            if activity.kind != ActivityKind.LOOP:
                continue
            if activity.thread in self.peer.threads_awaiting_peer:
                self.state.renew(activity)
            elif now - activity.since > LOOP_STACK_S and self.state.has_lease() and not self.mode.isolated:
                # A peer without a lease may be frozen, so the messages would pile up. An isolated worker needs no
                # report, because the task delays no other attempt.
                self.peer.send(LoopStack(format_thread_stack(activity.thread)), batch=True)

    def _sleep(self, lease_remaining_s: float) -> None:
        """Wait until the periodic work is due again, the lease expires or the monitor is woken."""
        interval_s = self._choose_interval_s()
        # If the next tick comes much later than this interval, the clock counts the delay as a pause of the machine.
        self.clock.tick(interval_s)
        # If `stop` was called just before `_run` cleared `wake`, that wake-up is lost, and only `_is_stopped` shows it.
        if not self._is_stopped:
            # An expired lease has no time remaining, and using that as the timeout would make the monitor spin.
            self.wake.wait(lease_remaining_s if 0 < lease_remaining_s < interval_s else interval_s)

    def _choose_interval_s(self) -> float:
        """Return the time until the next pass of the monitor's loop, and update `_is_idle`.

        The monitor is idle if the worker has no attempt, and none has arrived since the previous call. It polls quickly
        while a handler is still to be interrupted, or a step is nearly due or stopping.
        """
        # `on_attempt_added` wakes the monitor only if `_is_idle` is true. The flag is therefore set first and corrected
        # below, so that an attempt that arrives meanwhile either wakes the monitor or is found in `attempts`.
        self._is_idle = self._has_no_arrivals
        self._has_no_arrivals = True  # `on_attempt_added` clears this if an attempt arrives before the next call.
        if self.attempts or self.stopper.has_attempts_to_interrupt:
            self._is_idle = False
        if self._is_idle:
            return IDLE_HEARTBEAT_S
        is_urgent = self.stopper.has_attempts_to_interrupt or self.steps.is_urgent
        return STOP_POLL_S if is_urgent else HEARTBEAT_S
