"""Connect the context of one attempt with its worker and its peer.

Invariant: a thread or asyncio task that a handler starts inherits its context, but may serve other attempts. What it
logs reaches the attempt's log only while the attempt runs, and only if the process has seen no other namespace.
"""

import asyncio
import threading
from collections.abc import Awaitable
from concurrent.futures import Future
from typing import Any, Protocol

from quorate.connections.callers import RETURN_HOOKS
from quorate.consensus.protocol.commands import Refused, SaveCheckpoint, Unknown
from quorate.consensus.protocol.handler_rpc import DefaultsReply, GetDefaults, GetValue, RpcRequest, RpcResponse
from quorate.consensus.protocol.telemetry import LineLevel, Progress
from quorate.node.handlers.context import Context, current_or_none
from quorate.node.handlers.rpc import OperationTimeoutError, to_error
from quorate.node.handlers.threads import find_submitting_context
from quorate.node.invocation.interruption import Interruption
from quorate.node.system.clock import RunningClock
from quorate.node.task_logs.files import OFFLINE, LogId, LogWriter
from quorate.node.workers.process.peer_link import PeerLink, Reply
from quorate.node.workers.protocol.messages import LogGrown, WorkerSettings
from quorate.node.workers.protocol.shared_state import ABANDONED
from quorate.node.workflows.execution import Execution
from quorate.scheduling.model.task import Attempt

DEFAULTS_MAX = 256
WITHHELD_NOTICE = (
    "Lines from other threads and asyncio tasks are omitted, because this worker has also run tasks of another "
    "namespace. They are in the peer's output."
)

_seen_namespaces: set[str] = set()
"""Up to two of the namespaces whose attempts this process has received. Embedded peers in one process share them."""


class HostedWorkflow(Protocol):
    """The workflow that an attempt runs. `WorkflowHost` implements it."""

    execution: Execution

    def find_busy_task(self) -> "asyncio.Task[Any] | None": ...

    def wake_if_due(self) -> None: ...


class AttemptLink:
    """Sends the requests of one attempt, keeps its log and progress, and records where its code is running."""

    # The defaults are class attributes, because most attempts change few of them.
    thread: int | None = None
    """The thread that runs a synchronous handler or step."""
    activity_id = ABANDONED
    """What `SharedState.enter` has returned to `thread`."""
    task: "asyncio.Task[Any] | None" = None
    """The asyncio task that runs the handler, if it is async."""
    greenlet: Any = None
    """The greenlet that runs the handler, if gevent has replaced the threads."""
    workflow: HostedWorkflow | None = None
    stopped_at = 0.0
    """The time on the worker's `RunningClock` at which the attempt was asked to stop, or 0."""
    interruption: Interruption | None = None
    """Set when the handler has had its time to stop by itself."""
    is_interruption_announced = False
    """Whether the worker has sent `AttemptInterrupted` for the attempt."""
    _writer: LogWriter | None = None
    _has_withheld = False
    """Whether the log has the `WITHHELD_NOTICE`."""

    def __init__(
        self, attempt: Attempt, slot: int, peer: PeerLink, clock: RunningClock, settings: WorkerSettings
    ) -> None:
        self.slot = slot
        """The attempt's place in the memory that the worker shares with its peer, or `NO_SLOT` once it has ended."""
        self.step_tasks: dict[asyncio.Task[Any], None] = {}
        """The asyncio tasks of a workflow's running steps, oldest first."""
        self.step_interruptions: dict[Context, Interruption] = {}
        """The objects that raise `Interrupted` in the steps that have not stopped in time, by the step's context."""
        self._attempt = attempt
        self._peer = peer
        self._clock = clock
        self._settings = settings
        if len(_seen_namespaces) < 2:  # `is_attributable` only needs to know whether there has been more than one.
            _seen_namespaces.add(attempt.namespace)

    # --- Requests ---

    def send(self, request: RpcRequest, reply: Reply, *, batch: bool = False) -> int:
        """Send a request to the peer, and return its number. `reply` must not block."""
        return self._peer.send_request(self._attempt, request, reply, batch=batch)

    def call(self, request: RpcRequest) -> RpcResponse:
        """Send a handler's request to the peer and wait for the response.

        A request that is safe to repeat is sent again if it has timed out while the machine was paused. Workflows get
        the task defaults from a cache.
        """
        if isinstance(request, GetValue | SaveCheckpoint):  # These are safe to repeat.
            return self._call_across_pause(request)
        if self.workflow is not None and isinstance(request, GetDefaults):
            return self._read_cached_defaults(request)
        return self._call(request)

    async def call_async(self, request: RpcRequest) -> RpcResponse:
        """Send a request from the event loop, and wait for the response or a cancellation."""
        response = Future[RpcResponse]()
        # A running future cannot be cancelled, so `set_result` does not raise if the caller is cancelled first.
        response.set_running_or_notify_cancel()
        self.send(request, response.set_result)
        return await asyncio.wrap_future(response)

    def _read_cached_defaults(self, request: GetDefaults) -> RpcResponse:
        """Return the task defaults, and ask the peer only if they have changed since an earlier attempt read them.

        A workflow has an attempt for each child in a sequence, and would ask for the same defaults every time.
        """
        cache = self._peer.defaults
        # The cluster gives attempts a new `defaults_index` whenever the defaults may have changed.
        key = (self._attempt.defaults_index, request)
        response = cache.get(key) or self._call(request)
        if isinstance(response, DefaultsReply):
            if len(cache) >= DEFAULTS_MAX:
                cache.clear()
            cache[key] = response
        return response

    def _call_across_pause(self, request: GetValue | SaveCheckpoint) -> RpcResponse:
        """Send a request that is safe to repeat, and repeat it once if it has timed out and this process was paused.

        The pause, for example of a virtual machine, may have used up the timeout before the peer could answer.
        """
        paused_before_s = self._clock.paused_s
        response = self._call(request)
        if _is_timeout(response) and self._clock.paused_s > paused_before_s:
            return self._call(request)
        return response

    def _call(self, request: RpcRequest) -> RpcResponse:
        """Send a request and wait for the peer's response.

        If the calling handler or step must be interrupted, that happens only when it returns from Quorate's code.
        """
        if self._peer.is_in_forked_child:
            return Refused("forked", "the context cannot reach the cluster from a forked process; use it in the parent")
        response = Future[RpcResponse]()
        number = self.send(request, response.set_result)
        try:
            return self._peer.await_response(number, request, response)
        finally:
            self.interrupt_on_return()

    # --- The handler's code ---

    def interrupt_on_return(self) -> None:
        """If the calling handler or step is due to be interrupted, do that when it returns from Quorate's code.

        A step's own interruption takes precedence over that of its whole attempt. A process that the handler has forked
        inherits these objects, but is not interrupted, because it cannot announce that to the peer.
        """
        interruption = self.interruption
        if self.step_interruptions and (caller := find_submitting_context()) is not None:
            interruption = self.step_interruptions.get(caller, interruption)
        if interruption is not None and not self._peer.is_in_forked_child:
            interruption.raise_on_return()

    async def adopt(self, awaitable: Awaitable[Any]) -> Any:
        """Await the coroutine that a synchronous handler has returned, as a part of that handler.

        Meanwhile, `self.task` names the current asyncio task as the handler's own. The coroutine's output therefore
        reaches the attempt's log, and a request to stop the attempt can find where the coroutine is waiting.
        """
        self.task = asyncio.current_task()
        try:
            return await awaitable
        finally:
            self.task = None

    # --- Log and progress ---

    def is_attributable(self) -> bool:
        """Return whether the output of the calling thread or asyncio task may be written to the attempt's log.

        A background thread or task inherits the context of the attempt that started it, but may later work for others,
        as that of a connection pool does. If the process has seen several namespaces, its output could reveal the data
        of another one. Only the threads and tasks that run the handler, its body or its steps are then trusted.
        """
        if len(_seen_namespaces) < 2 or threading.get_ident() == self.thread:
            return True
        workflow = self.workflow  # Another thread may end the attempt, which clears the attribute.
        if workflow is not None and threading.get_ident() == workflow.execution.thread:
            return True
        try:
            task = asyncio.current_task()
        except RuntimeError:  # This thread has no event loop.
            return False
        return task is not None and (task is self.task or task in self.step_tasks)

    def record_text(self, at_ms: int, level: LineLevel, source: str, text: str) -> None:
        """Add a line to the attempt's log. If it could belong to another namespace, drop it and log that once."""
        # Another thread can interrupt a handler only in the application's code. A handler that logs in a loop is nearly
        # always in Quorate's code, so a pending interruption is raised when the logging call returns.
        self.interrupt_on_return()
        if self.is_attributable():
            self._write_line(at_ms, level, source, text)
        elif not self._has_withheld:
            self._has_withheld = True
            self._write_line(at_ms, "warning", "quorate.worker", WITHHELD_NOTICE)

    def _write_line(self, at_ms: int, level: LineLevel, source: str, text: str) -> None:
        """Append a line to the attempt's log, which is created for the first one. Without a log directory, drop it."""
        if self._peer.is_in_forked_child:
            return  # A child would repeat the parent's line numbers, and could inherit the writer's lock.
        if self._writer is None and self._settings.task_log_directory:
            # Two threads of a handler may log their first line at once, and must then use the same writer.
            # `setdefault` assigns `self._writer` atomically, and only if the other thread has not assigned it yet.
            vars(self).setdefault("_writer", self._create_writer())
        if self._writer is not None:
            self._writer.write(at_ms, level, source, text)

    def _create_writer(self) -> LogWriter:
        attempt = self._attempt
        if attempt.fence:
            log_id = LogId(attempt.task, attempt.seq, attempt.attempt)
        else:
            log_id = LogId(attempt.task, OFFLINE, OFFLINE)  # Without a quorum, the cluster has assigned no numbers.
        return LogWriter(self._settings.task_log_directory, self._settings.staging.limits, log_id, self._report_size)

    def _report_size(self, log_id: LogId, size_bytes: int) -> None:
        self._peer.send(LogGrown(log_id, size_bytes), batch=False)

    def record_progress(self, progress: Progress) -> None:
        self._peer.unsent_progress[self._attempt.task, self._attempt.fence] = progress


def _is_timeout(response: RpcResponse) -> bool:
    return isinstance(response, Refused | Unknown) and isinstance(to_error(response), OperationTimeoutError)


def _interrupt_client_caller() -> None:
    """Reach a handler that only calls a client in a loop, and is therefore never seen in its own code."""
    if (context := current_or_none()) is not None and isinstance(context.link, AttemptLink):
        context.link.interrupt_on_return()


RETURN_HOOKS.append(_interrupt_client_caller)
