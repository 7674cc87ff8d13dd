"""The workers of a simulated peer, which run the user's handlers one at a time in virtual time.

Invariants:
- The outcome of each started attempt is reported to the peer exactly once, in a later simulation step.
- As on a real peer, an attempt that is stopped before it starts is requeued. A timeout is reported immediately, and a
  later result is discarded. A handler that does not stop is interrupted when its next call of the context returns.
- The handlers of a frozen peer are suspended, and those of a killed peer are stopped with `PeerDied`.
"""

import contextvars
from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from quorate.consensus.protocol.handler_rpc import AwaitGrant, ReadJournal, RpcRequest, RpcResponse
from quorate.conversion.blobs import VALUE_MAX_BYTES
from quorate.netsim.world.clock import ContinuousClock
from quorate.netsim.world.cluster import AttemptCallback
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.workers import SLOTS, WorkObserver
from quorate.netsim.world.world import World
from quorate.node.handlers.registry import HandlerRegistry
from quorate.node.workers.interruption import CLEANUP_S, find_threads, format_stack, grace_s, timeout_error
from quorate.node.workers.invocation import copy_variables, invoke_handler
from quorate.node.workers.output import capture_log_records, copy_printed_lines
from quorate.node.workers.workflows.run import invoke_workflow
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.journal import AcceptCancel, JournalPage, Restart, Suspend
from quorate.scheduling.model.task import Attempt, AttemptOutcome, Failed, Returned, Stopping, TaskError, TaskId
from quorate.testing.attempt import VirtualAttempt
from quorate.testing.crashes import CrashPoints
from quorate.testing.workflows import WorkflowMonitor, describe_wait

START_S = (0.0001, 0.003)
"""Minimum and maximum virtual seconds between assigning an attempt to a worker and starting its handler."""
STEP_S = (0.00001, 0.0002)
"""Minimum and maximum virtual seconds that pass each time a handler yields to the simulation."""


class LockstepWorkers:
    """The worker pool of a simulated peer. A restarted peer gets a new one."""

    def __init__(
        self,
        world: World,
        host: SimHost,
        registry: HandlerRegistry,
        done: AttemptCallback,
        observer: WorkObserver,
        variables: contextvars.Context,
        crashes: CrashPoints,
        workflows: WorkflowMonitor,
    ) -> None:
        self.runs: dict[tuple[TaskId, int], VirtualAttempt] = {}
        """Attempts whose threads may still be running, even if an outcome such as a timeout was already reported."""
        self.pending_requests = 0
        """The number of unanswered requests from handlers to the peer, other than long polls for a lock."""
        self._world = world
        self._host = host
        self._incarnation = host.boot_id
        self._registry = registry
        self._done = done
        self._observer = observer
        self._entropy = world.stream(f"work {host.id} {host.boot_id}")
        self._variables = variables
        self._crashes = crashes
        self._workflows = workflows

    @property
    def is_over(self) -> bool:
        """Whether the peer process has died."""
        return self._host.boot_id != self._incarnation

    def start(self, attempt: Attempt) -> None:
        handler = self._registry.get(attempt.handler, attempt.version)
        if handler is None:
            error = TaskError("UnknownHandler", f"the cluster fixture has no handler {attempt.handler!r}; register it")
            self._world.after(0.0, self._deliver, attempt, Failed(error))
            return
        clock = ContinuousClock(self._host.clock)
        run = VirtualAttempt(
            attempt,
            self._host.id,
            clock,
            partial(self._body, handler),
            self._wake_after,
            self._step_s,
            self._send_request,
        )
        self.runs[(attempt.task, attempt.fence)] = run
        self._observer.on_start(attempt)
        self._wake_after(run, self._between(START_S))
        if attempt.timeout_ms:
            self._world.after(self._world_s(attempt.timeout_ms / 1000), self._when_awake, self._stop, run)

    def cancel(self, task: TaskId, fence: int) -> None:
        run = self.runs.get((task, fence))
        if run is not None:
            self._stop(run, "cancelled")

    def slots_for(self, _handler: str) -> int:
        return SLOTS

    def short_slots_for(self, _handler: str) -> int:
        return 0

    def notify_lease_lost(self) -> None:
        for run in list(self.runs.values()):
            run.context.lost.set("lost")

    def kill_all(self) -> None:
        """Stop every running handler with `PeerDied`. Raise `HandlerStuckError` if one does not stop."""
        while self.runs:
            _, run = self.runs.popitem()
            run.thread.kill()

    def _wake_after(self, run: VirtualAttempt, delay_s: float) -> None:
        self._world.after(self._world_s(delay_s), self._resume, run, run.pause_count)

    def _world_s(self, local_s: float) -> float:
        """Convert a duration on this host's drifting clock to simulation time."""
        clock = self._host.clock
        return clock.world_time(clock.monotonic() + local_s) - self._world.now

    def _resume(self, run: VirtualAttempt, number: int) -> None:
        if run.pause_count != number or run.thread.ended:
            return
        if self.is_over:
            self.kill_all()
        elif self._host.frozen:
            self._host.held_inputs.append((lambda _peer: self._resume(run, number), self._incarnation))
        else:
            self._run(run)

    def _run(self, run: VirtualAttempt) -> None:
        if not run.has_started:
            run.has_started = True
            stop = run.context.find_stop_reason()
            if stop:
                self._finish(run, Returned(stop))
                return
        run.thread.resume()
        if run.thread.ended and run.outcome is not None:
            self._finish(run, run.outcome)

    def _body(self, handler: Handler, run: VirtualAttempt) -> None:
        run.context.started_at = run.clock.monotonic()
        run.context.blob_files = self._host.blobs
        run.context.hooks = self._registry.hooks
        run.context.find_handler = self._registry.get
        if handler.is_workflow:  # As in a real worker, a replay must not repeat any output.
            capture_log_records()
            copy_printed_lines()
        run.outcome = copy_variables(self._variables).run(
            invoke_workflow if handler.is_workflow else invoke_handler,
            handler,
            run.attempt,
            run.context,
            VALUE_MAX_BYTES,
        )

    def _finish(self, run: VirtualAttempt, outcome: AttemptOutcome) -> None:
        self.runs.pop((run.attempt.task, run.attempt.fence), None)
        outcome = run.timeout or outcome
        where = f"the commit of the outcome [{_describe_outcome(outcome)}] of {run.context.describe()}"
        if not self._crashes_at(f"before {where}"):
            self._crashes.expect_commit(self._host, run.attempt, where)
            self._deliver(run.attempt, outcome)

    def _crashes_at(self, where: str) -> bool:
        """Pass a crash point, and return whether this peer process has died."""
        return self.is_over or self._crashes.reach(self._host.id, where)

    def _is_running(self, run: VirtualAttempt) -> bool:
        return not self.is_over and (run.attempt.task, run.attempt.fence) in self.runs

    def _when_awake(self, action: Callable[[VirtualAttempt], None], run: VirtualAttempt) -> None:
        if self._is_running(run) and self._host.frozen:
            self._host.held_inputs.append((lambda _peer: self._when_awake(action, run), self._incarnation))
        elif self._is_running(run):
            action(run)

    def _stop(self, run: VirtualAttempt, reason: str = "timeout") -> None:
        if run.context.cancelled.reason:
            return
        stack = format_stack(next(iter(find_threads(run.context).values()), []))
        if reason == "timeout":
            run.timeout = Failed(timeout_error(run.attempt, stack), run.attempt.timeout_ms)
        run.stopped_at = run.clock.monotonic()
        run.context.cancelled.set(reason)
        self._world.after(0.0, self._report_stopping, run, Stopping(stack, run.timeout))
        self._world.after(self._world_s(grace_s(run.context) + CLEANUP_S), self._when_awake, self._kill, run)

    def _report_stopping(self, run: VirtualAttempt, report: Stopping) -> None:
        if self._is_running(run):
            self._done(run.attempt.task, run.attempt.fence, report)

    def _kill(self, run: VirtualAttempt) -> None:
        """End a stuck handler, as a real peer does by replacing its worker."""
        run.thread.kill()
        self._finish(run, Returned(run.context.cancelled.reason))

    def _deliver(self, attempt: Attempt, outcome: AttemptOutcome) -> None:
        if self.is_over:
            return
        self._observer.on_finish(attempt, _describe_outcome(outcome))
        self._done(attempt.task, attempt.fence, outcome)
        self._workflows.record(attempt, outcome)

    def _send_request(self, run: VirtualAttempt, request: RpcRequest, reply: Callable[[RpcResponse], None]) -> None:
        """Deliver a handler's request to its peer in the next simulation step.

        The request waits while the peer is frozen, and is dropped if the peer has crashed.
        """
        if not run.thread.is_current:  # A thread of the handler cannot wait for a simulation step.
            self._observer.call_peer(request, reply)
            return
        if isinstance(request, ReadJournal) and self._workflows.should_replay(run.journal_length, request.start):
            request = replace(request, wait_ms=0)
        is_counted = not isinstance(request, AwaitGrant)
        self.pending_requests += is_counted
        write = self._crashes.describe_write(request)
        where = write and f"{write} of {run.context.describe()}"

        def on_response(response: RpcResponse) -> None:
            self.pending_requests -= is_counted
            if isinstance(response, JournalPage):
                run.journal_length = run.journal_length or response.length
                if self._workflows.should_replay(run.journal_length, response.length):
                    response = replace(response, should_suspend=True)
            reply(response)
            if where:  # This runs within a step of the peer, which cannot crash until that step ends.
                self._world.after(0.0, self._crashes_at, f"after {where}")
            run.wake()

        def send() -> None:
            if not (self._crashes_at(f"before {where}") if where else self.is_over):
                self._observer.call_peer(request, on_response)

        self._world.after(0.0, send)

    def _step_s(self) -> float:
        return self._between(STEP_S)

    def _between(self, bounds: tuple[float, float]) -> float:
        low, high = bounds
        return low + (high - low) * self._entropy.random()


def _describe_outcome(outcome: AttemptOutcome) -> str:
    """Summarize how a task attempt ended, for the transcript of the simulated test."""
    if isinstance(outcome, Failed):
        return f"failed: {outcome.error.type}: {outcome.error.message}"
    if isinstance(outcome, Suspend):
        return describe_wait(outcome)
    if isinstance(outcome, Returned):
        return f"requeued: {outcome.reason}"
    return {Restart: "restarted", AcceptCancel: "cancelled"}.get(type(outcome), "succeeded")
