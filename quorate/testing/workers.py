"""The workers of a simulated peer, which run the user's handlers one at a time in virtual time.

Invariants:
- The outcome of each started attempt is reported to the peer exactly once, in a later simulation step.
- As on a real peer, an attempt that is stopped before it starts is requeued. A timeout is reported immediately, and a
  later result is discarded. A handler that does not stop is interrupted when its next call of the context returns.
- The handlers of a frozen peer are suspended, and those of a killed peer are stopped with `PeerDied`.
"""

import contextvars
import dataclasses
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from msgspec.structs import replace

from quorate.consensus.protocol.commands.workflows import AppendJournal
from quorate.consensus.protocol.handler_rpc import AwaitGrant, ReadJournal, RpcRequest, RpcResponse
from quorate.netsim.world.clock import ContinuousClock
from quorate.netsim.world.cluster import SimProcess
from quorate.netsim.world.workers import SLOTS
from quorate.node.handlers.registry import HandlerRegistry
from quorate.node.workers.interruption import CLEANUP_S, find_threads, format_stack, grace_s, timeout_error
from quorate.node.workers.invocation import copy_variables, invoke_handler
from quorate.node.workers.output import capture_log_records, copy_printed_lines
from quorate.node.workers.workflows.development import warn_of_changed_arguments
from quorate.node.workers.workflows.run import invoke_workflow
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.journal import AcceptCancel, Ended, JournalPage, Restart, Suspend
from quorate.scheduling.model.task import (
    Attempt,
    AttemptOutcome,
    Failed,
    Returned,
    Stopping,
    Succeeded,
    TaskError,
    TaskId,
)
from quorate.testing.attempt import VirtualAttempt
from quorate.testing.crashes import CrashPoints
from quorate.testing.workflows import WorkflowMonitor, describe_wait

START_S = (0.0001, 0.003)
"""Minimum and maximum virtual seconds between assigning an attempt to a worker and starting its handler."""


@dataclass(eq=False)
class LockstepWorkers:
    """The worker pool of a simulated peer. A restarted peer gets a new one.

    Attributes:
        runs: Attempts whose threads may still be running, even if an outcome such as a timeout was already reported.
        pending_requests: The number of unanswered requests from handlers to the peer, other than long polls for a lock.
    """

    process: SimProcess
    registry: HandlerRegistry
    variables: contextvars.Context
    crashes: CrashPoints
    workflows: WorkflowMonitor
    runs: dict[tuple[TaskId, int], "_Run"] = field(default_factory=dict)
    pending_requests: int = 0

    def start(self, attempt: Attempt) -> None:
        if (handler := self.registry.get(attempt.handler, attempt.version)) is not None:
            self.process.on_start(attempt)
            self.runs[attempt.task, attempt.fence] = _Run(self, attempt, handler)
        else:
            error = TaskError("UnknownHandler", f"the cluster fixture has no handler {attempt.handler!r}; register it")
            self.process.world.after(0.0, self.report, attempt, Failed(error))

    def cancel(self, task: TaskId, fence: int) -> None:
        if run := self.runs.get((task, fence)):
            run.stop("cancelled")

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
            self.runs.popitem()[1].kill()

    def report(self, attempt: Attempt, outcome: AttemptOutcome) -> None:
        if self.process.is_running:
            self.process.on_finish(attempt, _describe_outcome(outcome), outcome)
            self.workflows.record(attempt, outcome)


class _Run(VirtualAttempt):
    _outcome: AttemptOutcome | None = None
    _timeout: Failed | None = None
    """The failure of an attempt that has timed out, which replaces the handler's own outcome."""
    _journal_length = 0
    """The length of a workflow's journal when the attempt first read it."""
    _has_run_step = False

    def __init__(self, pool: LockstepWorkers, attempt: Attempt, handler: Handler) -> None:
        self._pool, self._handler = pool, handler
        self._process, self._world, self._host = pool.process, pool.process.world, pool.process.host
        super().__init__(attempt, self._host.id, ContinuousClock(self._host.clock))
        self.resume_after(0.0, START_S)
        if attempt.timeout_ms:
            self._after(attempt.timeout_ms / 1000, partial(self.stop, "timeout"))

    def resume_after(self, delay_s: float, at_least_s: tuple[float, float] | None = None) -> None:
        minimum_s = 0.0 if at_least_s is None else self._process.work_rng.between(*at_least_s)
        self._after(max(delay_s, minimum_s), partial(self._continue, self.pause_count))

    def _after(self, local_s: float, action: Callable[[], None]) -> None:
        """Act after a duration on this host's drifting clock, or after a freeze, unless the attempt has ended."""
        clock = self._host.clock
        self._world.after(clock.world_time(clock.monotonic() + local_s) - self._world.now, self._when_awake, action)

    @property
    def _is_running(self) -> bool:
        return (self.attempt.task, self.attempt.fence) in self._pool.runs

    def _when_awake(self, action: Callable[[], None]) -> None:
        if self._is_running and self._host.frozen:
            self._host.held_inputs.append(lambda _peer: self._when_awake(action))
        elif self._is_running:
            action()

    def _continue(self, pause: int) -> None:
        if pause != self.pause_count or self.ended:
            return
        if not self.has_started and (reason := self.context.find_stop_reason()):
            self._finish(Returned(reason))
            return
        self.has_started = True
        self.resume()
        if self._outcome is not None:
            self._finish(self._outcome)

    def run_body(self) -> None:
        context, registry, handler = self.context, self._pool.registry, self._handler
        context.started_at, context.blob_files = self.clock.monotonic(), self._host.blobs
        context.hooks, context.find_handler = registry.hooks, registry.get
        if handler.is_workflow:  # As in a real worker, a replay must not repeat any output.
            capture_log_records()
            copy_printed_lines()
            middleware = [*registry.hooks.attempt_middleware, warn_of_changed_arguments]
            context.hooks = dataclasses.replace(registry.hooks, attempt_middleware=middleware)
        invoke = invoke_workflow if handler.is_workflow else invoke_handler
        self._outcome = copy_variables(self._pool.variables).run(invoke, handler, context)
        if isinstance(self._outcome, Succeeded) and self._has_run_step and self._pool.workflows.forces_replays:
            # The result must not depend on what a step has left in memory since the last forced replay.
            assert context.workflow is not None
            self._outcome = Suspend(context.workflow.driver.status, 0, "continuing in a new attempt")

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

    def stop(self, reason: str) -> None:
        if self.context.cancelled.reason:
            return
        stack = format_stack(next(iter(find_threads(self.context).values()), []))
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
        if isinstance(request, ReadJournal) and pool.workflows.should_replay(self._journal_length, request.start):
            request = replace(request, wait_ms=0)
        if isinstance(request, AppendJournal):
            self._has_run_step |= any(isinstance(each, Ended) and each.result is not None for each in request.records)
        is_counted = not isinstance(request, AwaitGrant)
        pool.pending_requests += is_counted
        write = pool.crashes.describe_write(request)
        where = write and f"{write} of {self.context.describe()}"

        def on_response(response: RpcResponse) -> None:
            pool.pending_requests -= is_counted
            if isinstance(response, JournalPage):
                self._journal_length = self._journal_length or response.length
                if pool.workflows.should_replay(self._journal_length, response.length):
                    response = replace(response, should_suspend=True)
            reply(response)
            if where:  # This runs within a step of the peer, which cannot crash until that step ends.
                self._world.after(0.0, self._crashes_at, f"after {where}")
            self.wake()

        def send() -> None:
            if not (where and self._crashes_at(f"before {where}")):
                self._process.call_peer(request, on_response)

        self._world.after(0.0, send)


def _describe_outcome(outcome: AttemptOutcome) -> str:
    """Summarize how a task attempt ended, for the transcript of the simulated test."""
    if isinstance(outcome, Failed):
        return f"failed: {outcome.error.type}: {outcome.error.message}"
    if isinstance(outcome, Suspend):
        return describe_wait(outcome)
    if isinstance(outcome, Returned):
        return f"requeued: {outcome.reason}"
    return {Restart: "restarted", AcceptCancel: "cancelled"}.get(type(outcome), "succeeded")
