"""The worker's side of the pool, which runs the attempts that the peer sends.

The same class runs in a worker process and, for an embedded peer, in the application's process.

Invariants:
- Every `RunAttempt` is answered by exactly one `AttemptFinished`, unless the peer abandons the attempt.
- Every attempt starts from its own copy of the context variables that the imports and the start hooks have set.
- An attempt learns of an expired lease from this host's clock, without a message from the peer.
- A thread or asyncio task that a handler starts inherits its context, but may serve other attempts. What it logs
  reaches the attempt's log only while the attempt runs, and only if the process has seen no other namespace.
- The stack of a handler is sent to the peer before the handler learns that it must stop.
- The heartbeat stops while a thread holds the GIL, or while async attempts wait for a blocked event loop. A loop
  that waits for the transfer of a large value does not count as blocked.
- A pause of the process counts against its lease, but against no grace period.
"""

import asyncio
import contextlib
import contextvars
import inspect
import itertools
import logging
import math
import operator
import os
import queue
import sys
import threading
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from quorate.connections.callers import RETURN_HOOKS, TASK_FINDERS
from quorate.consensus.protocol.commands import Refused, SaveCheckpoint, Unknown
from quorate.consensus.protocol.handler_rpc import (
    RPC_TIMEOUT_S,
    DefaultsReply,
    FetchBlob,
    GetDefaults,
    GetValue,
    RpcRequest,
    RpcResponse,
)
from quorate.consensus.protocol.telemetry import LineLevel, Progress
from quorate.conversion.blobs import REFERENCE_MARKER, find_blobs
from quorate.conversion.plain import has_marker
from quorate.node.disk.blobs import AttemptFiles, BlobDirectory
from quorate.node.handlers.context import Context, current_or_none, set_current
from quorate.node.handlers.registry import HandlerModuleError, HandlerRegistry
from quorate.node.handlers.rpc import OperationTimeoutError, to_error
from quorate.node.handlers.signals import LOST_GRACE_S, LeaseSignal
from quorate.node.handlers.threads import find_submitting_context, start_worker_thread, track_handler_threads
from quorate.node.invocation.calls import (
    await_until_stopped,
    capture_variables,
    copy_variables,
    invoke_async_handler,
    invoke_handler,
    log_failure,
)
from quorate.node.invocation.interruption import (
    Interruption,
    awaiting_frames,
    find_child_frames,
    find_threads,
    format_stack,
    format_thread_stack,
    grace_s,
)
from quorate.node.system.clock import RunningClock
from quorate.node.task_logs.files import OFFLINE, LogId, LogWriter
from quorate.node.workers.process.attribution import wait_forever
from quorate.node.workers.process.event_loop import HandlerLoop
from quorate.node.workers.process.process_state import ProcessState
from quorate.node.workers.process.step_watch import StepWatch
from quorate.node.workers.process.thread_pool import ThreadPool
from quorate.node.workers.process.workflow_hosts import WorkflowHost, WorkflowHosts
from quorate.node.workers.protocol.messages import (
    DELIVERIES_MAX,
    STUCK_STEP,
    AttemptFinished,
    AttemptInterrupted,
    AttemptStack,
    EvictWorkflow,
    FromWorker,
    HandlerRequest,
    HandlerResponse,
    JournalNews,
    LogFailure,
    LogGrown,
    LoopStack,
    ProgressUpdate,
    RetireWorker,
    RunAttempt,
    SetThreadLimit,
    SignalAttempt,
    StopWorker,
    ThreadRefused,
    ToWorker,
    WorkerSettings,
    WorkerStarting,
)
from quorate.node.workers.protocol.shared_state import ABANDONED, NO_SLOT, ActivityKind, SharedState
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.hooks import Hook, OutboxDelivery
from quorate.scheduling.model.task import Attempt, Failed, Returned, TaskError, TaskId

if TYPE_CHECKING:
    from quorate.node.workers.process.child import StopSignals

HEARTBEAT_S = 0.2
IDLE_HEARTBEAT_S = 0.8
"""The interval without attempts. An idle peer expects a heartbeat every second."""
STOP_POLL_S = 0.02
"""Interval between tries to interrupt a handler that was asked to stop."""
BLOCKED_LOOP_S = 0.5
LOOP_STACK_S = 0.4
"""The stack of an asyncio task is sent with each heartbeat once it has blocked the event loop for this long."""
DEFAULTS_MAX = 256
RPC_GRACE_S = 2.0
"""Seconds that a handler keeps waiting after its request's timeout, so that the peer can report the timeout itself."""
WITHHELD_NOTICE = (
    "Lines from other threads and asyncio tasks are omitted, because this worker has also run tasks of another "
    "namespace. They are in the peer's output."
)

Send = Callable[[FromWorker, bool], None]
"""Sends a message to the peer from any thread. If the flag is true, the message may wait briefly to join a batch."""

log = logging.getLogger("quorate.worker")

_request_numbers = itertools.count()
_namespaces: set[str] = set()
"""Up to two of the namespaces whose attempts this process has received. Embedded peers in one process share them."""


class ActiveAttempt(NamedTuple):
    slot: int
    handler: Handler
    context: Context
    channel: "AttemptChannel"


class AttemptChannel:
    """Connects one attempt with its peer: it sends the handler's requests, and keeps its log and progress."""

    thread: int | None = None
    """The thread that runs a synchronous handler or step."""
    task: "asyncio.Task[Any] | None" = None
    """The asyncio task that runs the handler, if it is async."""
    workflow: WorkflowHost | None = None
    greenlet: Any = None
    """The greenlet that runs the handler, if gevent has replaced the threads."""
    stopped_at = 0.0
    interruption: Interruption | None = None
    """Set when the handler has had its time to stop by itself."""
    is_announced = False
    note = ABANDONED
    """The note of `thread`."""
    _writer: LogWriter | None = None
    _has_withheld = False

    def __init__(self, runner: "AttemptRunner", attempt: Attempt, slot: int) -> None:
        self.slot = slot
        """The attempt's slot, or `NO_SLOT` when it has ended."""
        self._runner = runner
        self._attempt = attempt
        self.step_tasks: dict[asyncio.Task[Any], None] = {}
        """The asyncio tasks of a workflow's running steps, oldest first."""
        self.step_interruptions: dict[Context, Interruption] = {}
        """Like `interruption`, for the steps that have had their time to stop."""

    def send(self, request: RpcRequest, reply: Callable[[RpcResponse], None], *, batch: bool = False) -> int:
        """Send a request to the peer, and return its number. `reply` must not block."""
        runner, number = self._runner, next(_request_numbers)
        runner.exit_if_forked()
        runner.requests[number] = reply
        runner.send(HandlerRequest(number, self._attempt.task, self._attempt.fence, request), batch)
        return number

    def call(self, request: RpcRequest) -> RpcResponse:
        """Send a handler's request to the peer and wait for the response."""
        if isinstance(request, GetValue | SaveCheckpoint):
            return self._call_across_pause(request)
        if self.workflow is None or not isinstance(request, GetDefaults):
            return self._call(request)
        # A workflow has an attempt for each child in a sequence, and would ask for the same defaults every time.
        known, key = self._runner.defaults, (self._attempt.defaults_index, request)
        response = known.get(key) or self._call(request)
        if isinstance(response, DefaultsReply):
            if len(known) >= DEFAULTS_MAX:
                known.clear()
            known[key] = response
        return response

    async def call_async(self, request: RpcRequest) -> RpcResponse:
        """Send a request from the event loop, and wait for the response or a cancellation."""
        response = Future[RpcResponse]()
        response.set_running_or_notify_cancel()  # The response may still arrive after a cancellation.
        self.send(request, response.set_result)
        return await asyncio.wrap_future(response)

    def _call_across_pause(self, request: GetValue | SaveCheckpoint) -> RpcResponse:
        """Send a request that is safe to repeat, and repeat it if a pause of the host has used up its timeout."""
        clock = self._runner.clock
        paused_s = clock.paused_s
        response = self._call(request)
        return self._call(request) if _is_timeout(response) and clock.paused_s > paused_s else response

    def _call(self, request: RpcRequest) -> RpcResponse:
        runner, response = self._runner, Future[RpcResponse]()
        if runner.is_forked:
            return Refused("forked", "the context cannot reach the cluster from a forked process; use it in the parent")
        number = self.send(request, response.set_result)
        runner.workflows.threads.hand_over()
        thread = threading.get_ident()
        try:
            if thread != runner.loop.thread or _is_transfer(request):
                runner.awaiting_peer.add(thread)
            return response.result(RPC_TIMEOUT_S + RPC_GRACE_S)
        except TimeoutError:
            runner.requests.pop(number, None)
            return Unknown("the peer did not respond in time to the handler's request, which may still be applied")
        finally:
            runner.awaiting_peer.discard(thread)
            self.interrupt_on_return()

    def interrupt_on_return(self) -> None:
        interruption = self.interruption
        if self.step_interruptions and (caller := find_submitting_context()) is not None:
            interruption = self.step_interruptions.get(caller, interruption)
        if interruption is not None and not self._runner.is_forked:
            interruption.raise_on_return()

    def is_attributable(self) -> bool:
        """Return whether the calling thread or asyncio task certainly works for the attempt's namespace."""
        if len(_namespaces) < 2 or threading.get_ident() == self.thread:
            return True
        host = self.workflow  # Another thread may end the attempt.
        if host is not None and threading.get_ident() == host.execution.thread:
            return True
        try:
            task = asyncio.current_task()
        except RuntimeError:  # This thread has no event loop.
            return False
        return task is not None and (task is self.task or task in self.step_tasks)

    async def adopt(self, awaitable: Awaitable[Any]) -> Any:
        """Await the coroutine that a synchronous handler has returned, as a part of that handler."""
        self.task = asyncio.current_task()
        try:
            return await awaitable
        finally:
            self.task = None

    def record_text(self, at_ms: int, level: LineLevel, source: str, text: str) -> None:
        self.interrupt_on_return()
        if not self.is_attributable():
            if self._has_withheld:
                return
            self._has_withheld, level, source, text = True, "warning", log.name, WITHHELD_NOTICE
        if self._runner.is_forked:
            return  # A child would repeat the parent's line numbers, and could inherit the writer's lock.
        attempt, settings = self._attempt, self._runner.settings
        if self._writer is None and settings.task_log_directory:
            log_id = LogId(attempt.task, *((attempt.seq, attempt.attempt) if attempt.fence else (OFFLINE, OFFLINE)))
            writer = LogWriter(settings.task_log_directory, settings.staging.limits, log_id, self._report_size)
            vars(self).setdefault("_writer", writer)  # Two threads of a handler may log their first line at once.
        if self._writer is not None:
            self._writer.write(at_ms, level, source, text)

    def _report_size(self, log_id: LogId, size_bytes: int) -> None:
        self._runner.send(LogGrown(log_id, size_bytes), False)

    def record_progress(self, progress: Progress) -> None:
        self._runner.unsent_progress[self._attempt.task, self._attempt.fence] = progress


def _interrupt_client_caller() -> None:
    if (context := current_or_none()) is not None and isinstance(context.channel, AttemptChannel):
        context.channel.interrupt_on_return()


RETURN_HOOKS.append(_interrupt_client_caller)


def _is_transfer(request: RpcRequest) -> bool:
    """Return whether the response to a request waits for a large value to cross the network."""
    if isinstance(request, SaveCheckpoint):
        return bool(find_blobs(request.checkpoint.state))
    return isinstance(request, FetchBlob)


def _is_timeout(response: RpcResponse) -> bool:
    return isinstance(response, Refused | Unknown) and isinstance(to_error(response), OperationTimeoutError)


async def _prefetch(context: Context, channel: AttemptChannel) -> None:
    """Wait for every large value that an async handler can read, because it would block the shared loop to do so."""
    attempt = context.assignment
    values = [attempt.args, *attempt.results.values(), *[checkpoint.state for checkpoint in attempt.checkpoints]]
    wanted = [blob for stored in values for blob in find_blobs(stored)]
    if not wanted:
        return
    # The attempt must report an outcome even if it is cancelled, or if the host refuses a thread.
    with contextlib.suppress(asyncio.CancelledError, RuntimeError):
        fetching = context.open_values().prefetch(wanted, channel.call_async)
        context.unreadable_blobs = await await_until_stopped(fetching, context)


@dataclass(eq=False, repr=False)
class AttemptRunner:
    """Runs the attempts of one worker."""

    registry: HandlerRegistry
    settings: WorkerSettings
    state: SharedState
    send: Send
    isolated: bool = False
    """Whether synchronous handlers run on the thread that calls `serve`."""
    signals: "StopSignals | None" = None
    """The handler of the signals to stop, if the worker has a process of its own."""

    def __post_init__(self) -> None:
        track_handler_threads()
        settings = self.settings
        self.is_draining = False
        self.clock = RunningClock()
        """Measures the grace periods. The monitor makes it tick."""
        self.awaiting_peer: set[int] = set()
        """The threads that wait for a response, which a new worker would get no sooner.

        The event loop is among them only while it waits for a large value.
        """
        self._stopping: dict[int, ActiveAttempt] = {}
        """The attempts that are still to be interrupted, by slot."""
        self._wake_monitor = threading.Event()
        self._is_idle = False
        """Whether no attempt has arrived since the previous heartbeat."""
        self._monitor_is_idle = False
        self._loop_beat_at = math.inf
        """When the pending heartbeat was passed to the event loop, or infinity if none is pending."""
        monkey = sys.modules.get("gevent.monkey")
        self._gevent = sys.modules["gevent"] if monkey is not None and monkey.is_module_patched("threading") else None
        self._pid = os.getpid()
        self.workflows = WorkflowHosts(
            self.clock, may_interrupt=self.may_interrupt, has_greenlets=self._gevent is not None
        )
        self.threads = ThreadPool[Callable[[], None]](operator.call, settings.min, start_threads=not self.isolated)
        self.loop = HandlerLoop(settings.max_threads, self.state, uses_greenlets=self._gevent is not None)
        self.steps = StepWatch(self)
        self._active: dict[int, ActiveAttempt] = {}
        self._async_slots: set[int] = set()
        self.requests: dict[int, Callable[[RpcResponse], None]] = {}
        self.defaults: dict[tuple[int, GetDefaults], RpcResponse] = {}
        """The task defaults that workflows have read, by `Attempt.defaults_index`."""
        self.unsent_progress: dict[tuple[TaskId, int], Progress] = {}
        """The values for the next heartbeat, which limits the rate of messages however often a handler reports."""
        self._variables = contextvars.Context()
        self._blob_files = BlobDirectory(Path(settings.blob_directory), settings.staging.limits.free_disk_bytes)
        self.startup_threads: frozenset[threading.Thread] | None = None
        """If the worker has its own process, the threads that no handler has started."""
        self._process: ProcessState | None = None
        """Set after the start hooks if the worker has its own process."""
        self._stopped = threading.Event()
        self._deliveries: queue.Queue[OutboxDelivery | None] = queue.Queue(maxsize=DELIVERIES_MAX + 1)
        """Outbox deliveries that wait for their hooks. None follows the last one, and always has room."""

    # --- Startup and shutdown ---

    def start(self) -> None:
        """Run the start hooks and start the heartbeat. Raises HandlerModuleError if a hook fails."""
        for hook in self.registry.hooks.on_worker_start:
            self.send(WorkerStarting(self._pid, f"running the start hook {hook.name}"), False)
            try:
                self._run_hook(hook)
            except BaseException as error:
                log.exception("The start hook %s failed", hook.name)
                self.loop.close()
                problem = f"{type(error).__name__}: {error}"
                raise HandlerModuleError(f"the start hook {hook.name} failed: {problem}") from error
        self._variables = copy_variables()
        if self.signals is not None:
            self._process = ProcessState()
        TASK_FINDERS.append(self._find_calling_task)
        threading.Thread(target=self._monitor, name="quorate-monitor", daemon=True).start()

    def serve(self) -> None:
        """Run the outbox hooks until the peer sends `StopWorker`, then run the stop hooks."""
        if self.isolated:
            self.threads.serve()
        while (delivery := self._deliveries.get()) is not None:
            self._try_hooks("outbox", self.registry.hooks.on_outbox_delivery, delivery)
        self.workflows.await_unwinding()
        self._try_hooks("stop", self.registry.hooks.on_worker_stop[::-1])
        self.loop.close()
        TASK_FINDERS.remove(self._find_calling_task)

    def _try_hooks(self, kind: str, hooks: list[Hook], *args: object) -> None:
        for hook in hooks:
            try:
                self._run_hook(hook, *args)
            except (Exception, SystemExit):
                log.exception("The %s hook %s failed", kind, hook.name)

    def _run_hook(self, hook: Hook, *args: object) -> None:
        result = hook(*args)
        if inspect.isawaitable(result):
            for variable, value in self.loop.run(capture_variables(result)).items():
                variable.set(value)

    def _find_calling_task(self) -> str:
        if (context := find_submitting_context()) is not None and context.recorder is not None:
            return context.task
        if self.startup_threads is None or threading.current_thread() in self.startup_threads:
            return ""
        # A greenlet, or a thread that outlived its attempt, may work for any running task. Each identifies the cluster.
        return next((active.context.task for active in list(self._active.values())), "")

    def list_tasks_in_threads(self) -> set[TaskId]:
        """Return the tasks for which a thread runs a synchronous handler, a step or a call of `asyncio.to_thread`."""
        slots = {activity.slot for activity in self.state.activities() if not activity.kind.must_yield}
        return {active.context.task for slot in slots if (active := self._active.get(slot))}

    # --- Messages from the peer ---

    def receive(self, message: ToWorker) -> None:
        """Handle a message without blocking. Only one thread may call this method."""
        match message:
            case RunAttempt(slot, attempt):
                self._accept(slot, attempt)
            case SetThreadLimit(limit, step_limit):
                self.threads.set_limit(limit, step_limit)
            case JournalNews(slot, page) if (active := self._active.get(slot)) and (host := active.channel.workflow):
                host.execution.post(page)
            case EvictWorkflow(task, fence):
                self.workflows.evict(task, fence)
            case SignalAttempt(slot, cancelled, lost) if active := self._active.get(slot):
                if lost:
                    active.context.lost.set("lost")
                if cancelled:
                    self._stop(active, cancelled)
            case HandlerResponse(number, response) if reply := self.requests.pop(number, None):
                reply(response)
            case LogFailure():
                self._log_failure(message)
            case OutboxDelivery():
                self._queue_delivery(message)
            case StopWorker():
                self.threads.close()
                self.workflows.close()
                self._stopped.set()
                self._wake_monitor.set()
                self._deliveries.put(None)

    def _queue_delivery(self, delivery: OutboxDelivery) -> None:
        if self._deliveries.qsize() < DELIVERIES_MAX:
            self._deliveries.put(delivery)
        else:
            log.warning("The outbox hooks are too slow, and were skipped for task %s", delivery.task)

    def _log_failure(self, failure: LogFailure) -> None:
        task, handler, number = failure.task, failure.handler, failure.attempt
        attempt = Attempt(task, handler, b"", number, 0, 0, 0, {}, "", "", "", {}, failure.trace)
        context = Context(attempt, self.settings.staging)
        variables = contextvars.Context()
        variables.run(set_current, context)
        job = partial(variables.run, log_failure, context, failure.error)
        if start_worker_thread(job, "quorate-failure") is None:  # The application's log handlers may block.
            self.threads.put(job, 0, is_extra=True)

    def _accept(self, slot: int, attempt: Attempt) -> None:
        handler = self.registry.get(attempt.handler, attempt.version)
        parked = self.workflows.take(attempt, handler) if self.workflows.parked else None
        if handler is None:
            # This worker imported other code than the worker whose handlers the peer advertises.
            reason = f"the worker has no handler {attempt.handler}"
            self.send(AttemptFinished(slot, Returned(reason, has_started=False)), True)
            return
        if parked is None:
            context = Context(attempt, self.settings.staging)
        else:
            (context := parked.execution.context).begin_attempt(attempt)
        if len(_namespaces) < 2:
            _namespaces.add(attempt.namespace)
        context.channel = context.recorder = channel = AttemptChannel(self, attempt, slot)
        context.blob_files = AttemptFiles(self._blob_files, attempt.task)
        context.hooks = self.registry.hooks
        context.find_handler = self.registry.get
        if attempt.fence:  # An attempt without a fencing token started without a lease.
            context.lost = LeaseSignal(context.notifier, self.state.lease_remaining_s)
            context.has_lease = self.state.has_lease
        active = self._active[slot] = ActiveAttempt(slot, handler, context, channel)
        self._is_idle = False
        if self._monitor_is_idle:
            self._wake_monitor.set()
        if handler.is_async:
            self._async_slots.add(slot)
        if handler.is_workflow:
            self._start_workflow(active, parked)
        elif handler.is_async:
            self.loop.spawn(partial(self._run_async, active), self.copy_variables(), context)
        else:
            self.threads.put(partial(self._run, active), attempt.priority)

    # --- Attempts ---

    def _start_workflow(self, active: ActiveAttempt, parked: WorkflowHost | None) -> None:
        if not self._begin(active):
            if parked is not None:
                parked.evict()
            return
        host = active.channel.workflow = parked or WorkflowHost(self, active)
        active.context.notifier.add_listener(host.notify)
        if parked is None:
            host.notify()
        else:
            parked.resume(active)

    def _run(self, active: ActiveAttempt) -> None:
        slot, handler, context, channel = active
        if not self._begin(active):
            return
        if self.enter(active, ActivityKind.CALL) == ABANDONED:
            return
        cpu_s = time.thread_time()
        outcome = self.copy_variables().run(invoke_handler, handler, context, partial(self.run_on_loop, active))
        ran_ms, cpu_ms = (time.monotonic() - context.started_at) * 1000, (time.thread_time() - cpu_s) * 1000
        self.finish(AttemptFinished(slot, outcome, ran_ms, cpu_ms), self.threads.has_queued)
        self.state.leave(channel.note)

    def copy_variables(self) -> contextvars.Context:
        return copy_variables(self._variables)

    def run_on_loop(self, active: ActiveAttempt, awaitable: Awaitable[Any]) -> Any:
        """Await the coroutine that a synchronous handler or step has returned. Its thread is at rest meanwhile."""
        channel = active.channel
        self.state.leave(channel.note)
        try:
            return self.loop.run(channel.adopt(awaitable))
        finally:
            if self.enter(active, ActivityKind.CALL) == ABANDONED:
                wait_forever()

    def enter(self, active: ActiveAttempt, kind: ActivityKind) -> int:
        """Note that the calling thread runs an attempt's code. Return the note, or `ABANDONED` if it must not."""
        channel = active.channel
        note = self.state.enter(channel.slot, kind)
        if kind != ActivityKind.BODY:
            channel.thread, channel.note = threading.get_ident(), note
        elif channel.thread is not None or channel.slot == NO_SLOT:
            return note  # A workflow's function yields to its synchronous step.
        if self._gevent is not None:
            channel.greenlet = self._gevent.getcurrent()
        return note

    async def _run_async(self, active: ActiveAttempt) -> None:
        slot, handler, context, channel = active
        if self._begin(active):
            channel.task = asyncio.current_task()
            attempt = context.assignment
            if has_marker(attempt.args, REFERENCE_MARKER) or attempt.results or attempt.checkpoints:
                await _prefetch(context, channel)
                if reason := context.peek_stop_reason():
                    self.finish(AttemptFinished(slot, Returned(reason)), True)
                    return
            outcome = await invoke_async_handler(handler, context)
            # Cancelling `asyncio.to_thread` does not stop its thread, which is still a part of the attempt.
            while context.cancelled.reason and self.loop.executor.has_calls(context):
                context.notifier.is_interrupted &= channel.is_announced
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.sleep(STOP_POLL_S)
            self.finish(AttemptFinished(slot, outcome), len(self._async_slots) > 1)

    def _begin(self, active: ActiveAttempt) -> bool:
        """Start an attempt, or return it to the peer if it was revoked or stopped while it was queued."""
        reason = active.context.peek_stop_reason() or (
            "" if not self.is_draining and self.state.begin(active.slot) else "no_free_thread"
        )
        if reason:
            self.finish(AttemptFinished(active.slot, Returned(reason, has_started=False)), True)
            return False
        if self.isolated and self._process is not None:
            self._process.restore_working_directory()
        active.context.started_at = time.monotonic()
        return True

    def exit_if_forked(self) -> None:
        if self.is_forked:
            os._exit(0)  # The handler called `os.fork()` and returned in the child as well.

    def finish(self, message: AttemptFinished, batch: bool) -> None:
        self.exit_if_forked()
        message.signalled = self._is_signalled()
        active = self._active.pop(message.slot)
        active.channel.slot = NO_SLOT
        active.context.recorder = active.channel.task = active.channel.workflow = None
        if isinstance(files := active.context.blob_files, AttemptFiles):
            files.close()
        self._async_slots.discard(message.slot)
        try:
            self.send(message, batch)
        except (msgspec.EncodeError, OverflowError, TypeError, UnicodeError) as error:
            problem = TaskError("ResultNotSerializable", f"cannot send the attempt's outcome: {type(error).__name__}")
            self.send(AttemptFinished(message.slot, Failed(problem, retry_override="fail")), batch)

    # --- Stopping ---

    def _stop(self, active: ActiveAttempt, reason: str) -> None:
        """Report where a handler is, signal it, and let the monitor interrupt it later."""
        slot, handler, context, channel = active
        if channel.stopped_at:
            return
        channel.stopped_at = self.clock.now()
        frames = self._find_frames(context, channel)
        for step in () if channel.workflow is None else channel.workflow.execution.list_steps():
            frames = frames or self._find_frames(step.context, channel)
        is_starved = handler.is_async and not frames and self._is_loop_blocked
        host, task = channel.workflow, channel.task
        if host is not None and channel.thread is None:
            task = host.find_busy_task()
        if task is not None:
            awaiting = awaiting_frames(task.get_coro())
            frames = frames if set(frames) & set(awaiting) else awaiting + frames
        # An attempt that waits for a blocked loop is not at fault, so the peer waits for it or for the worker's end.
        if self.state.started_at(slot) and not is_starved:
            self.send(AttemptStack(slot, reason, format_stack(frames)), True)
        context.cancelled.set(reason)
        if self.may_interrupt:
            self._stopping[slot] = active
            self._wake_monitor.set()

    def _find_frames(self, context: Context, channel: AttemptChannel) -> list[FrameType]:
        threads = find_threads(context, channel.greenlet, self.workflows.blocked_threads)
        frames = threads.get(channel.thread or self.loop.thread or 0) or next(iter(threads.values()), [])
        return frames or find_child_frames(context, self.loop.thread)

    def _check_steps(self) -> None:
        self.steps.check()
        if self._is_loop_blocked:
            for active in list(self._active.values()):
                if (host := active.channel.workflow) is not None:
                    host.wake_if_due()
        if self.steps.has_stuck_step and self.signals is not None:
            self._give_up_stuck_steps()

    def _give_up_stuck_steps(self) -> None:
        """Let the peer kill this worker if nothing but stuck steps would be lost. Until then, their workflows go on."""
        running = [active for active in list(self._active.values()) if not active.channel.stopped_at]
        running = [active for active in running if not self.state.is_abandoned(active.slot)]
        hosts = [active.channel.workflow for active in running]
        if all(host is not None and host.execution.has_only_stuck_steps for host in hosts):
            for active in running:
                self._stop(active, STUCK_STEP)

    @property
    def may_interrupt(self) -> bool:
        return self.signals is not None or self.settings.interrupt_in_process

    @property
    def _is_loop_blocked(self) -> bool:
        return time.monotonic() - self._loop_beat_at > BLOCKED_LOOP_S

    def _interrupt_overdue(self) -> None:
        now = self.clock.now()
        for slot, active in list(self._stopping.items()):
            context, channel = active.context, active.channel
            if self._active.get(slot) is not active or (channel.is_announced and context.notifier.is_interrupted):
                if self._stopping.get(slot) is active:
                    del self._stopping[slot]
            elif now - channel.stopped_at >= grace_s(context) and not context.notifier.is_interrupted:
                if channel.interruption is None:
                    channel.interruption = Interruption(
                        context, partial(self.announce_interruption, active), channel.greenlet
                    )
                blocked = self.workflows.blocked_threads
                channel.interruption.try_from_outside(signals_main_thread=self.isolated, ignored=blocked)
                if self._is_loop_blocked:
                    channel.interruption.try_child_task(self.loop.thread)

    def announce_interruption(self, active: ActiveAttempt) -> None:
        if not active.channel.is_announced and self._active.get(active.slot) is active:
            active.channel.is_announced = True
            self.send(AttemptInterrupted(active.slot), True)
            self.is_draining = self.signals is not None

    def on_interrupt_signal(self, frame: FrameType | None) -> None:
        """Raise `Interrupted` on the main thread of an isolated worker, if it is due."""
        for active in list(self._active.values()):
            for interruption in (active.channel.interruption, *active.channel.step_interruptions.copy().values()):
                if interruption is not None and not self.is_forked:
                    interruption.raise_in(frame)

    @property
    def is_forked(self) -> bool:
        return os.getpid() != self._pid

    def _is_signalled(self) -> bool:
        return self.signals is not None and self.signals.received

    # --- Heartbeat and lease ---

    def _monitor(self) -> None:
        retire_reason, lost_at = "", math.inf
        while not self._stopped.is_set():
            self._wake_monitor.clear()
            if not retire_reason and (retire_reason := self._find_retire_reason()):
                # This thread watches the lease, so it must not wait for a frozen peer.
                self.send(RetireWorker(retire_reason), True)
            remaining_s = self.state.lease_remaining_s()
            progress = {key: self.unsent_progress.pop(key) for key in list(self.unsent_progress)}
            if remaining_s > 0:
                lost_at = math.inf
                for key, value in progress.items():  # Without a lease, the peer may be frozen and not read them.
                    self.send(ProgressUpdate(*key, value), True)
            else:
                lost_at = min(lost_at, self.clock.now())
                self._signal_lost_lease(is_overdue=self.clock.now() - lost_at >= LOST_GRACE_S)
            self._interrupt_overdue()
            self._check_steps()
            self._retry_refused_threads()
            self.workflows.check(is_idle=self._monitor_is_idle and self._is_idle)  # An attempt may have just arrived.
            self._check_loop()
            self.state.beat_from_thread()
            if not self._async_slots or self.loop.thread in self.awaiting_peer:
                self.state.beat()
            elif self._loop_beat_at == math.inf:
                self._loop_beat_at = time.monotonic()
                self.loop.call_soon(self._beat_on_loop)
            wait_s = self._next_heartbeat_s()
            self.clock.tick(wait_s)
            if not self._stopped.is_set():
                self._wake_monitor.wait(remaining_s if 0 < remaining_s < wait_s else wait_s)

    def _check_loop(self) -> None:
        """Tell the peer where an asyncio task is blocking the event loop, so that it can name the place."""
        now = time.monotonic()
        for activity in self.state.activities():
            if activity.kind != ActivityKind.LOOP:
                continue
            if activity.thread in self.awaiting_peer:
                self.state.renew(activity)
            elif now - activity.since > LOOP_STACK_S and self.state.has_lease() and not self.isolated:
                self.send(LoopStack(format_thread_stack(activity.thread)), True)

    def _signal_lost_lease(self, *, is_overdue: bool) -> None:
        for active in list(self._active.values()):
            if active.context.fence:
                active.context.lost.set("lost")
                if is_overdue and active.context.assignment.on_partition == "stop":
                    self._stop(active, "lost")

    def _retry_refused_threads(self) -> None:
        has_threads = [self.loop.ensure_thread(), self.threads.ensure_thread(), self.workflows.threads.ensure_standby()]
        if not all(has_threads):
            self.workflows.on_thread_refused()
            self.send(ThreadRefused(), True)

    def _next_heartbeat_s(self) -> float:
        # The flag is set before the attempts are read, so `_accept` either sees the flag or its attempt is seen here.
        self._monitor_is_idle, self._is_idle = self._is_idle, True
        if self._active or self._stopping:
            self._monitor_is_idle = False
        if self._monitor_is_idle:
            return IDLE_HEARTBEAT_S
        return STOP_POLL_S if self._stopping or self.steps.is_urgent else HEARTBEAT_S

    def _find_retire_reason(self) -> str:
        if self._is_signalled():
            return "it received a signal to stop"
        if self.workflows.has_stuck_function:
            return "the function of an evicted workflow has not ended"
        if self.loop.executor.has_leaked_threads(active.context for active in list(self._active.values())):
            return "many calls of asyncio.to_thread have outlived their attempts"
        if self._process is not None and self._process.has_used_up_descriptors:
            return "it has nearly reached its open-file limit; a handler may be leaking files or sockets"
        if self._process is not None and not self.isolated and self._process.has_changed_directory:
            return 'a handler changed the working directory of all its attempts; declare isolation="process" on it'
        return ""

    def _beat_on_loop(self) -> None:
        self._loop_beat_at = math.inf
        self.state.beat()
