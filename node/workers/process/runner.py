"""The main class of a worker, which runs the hooks and the attempts that the peer sends.

The same class runs in a worker process and, for an embedded peer, in the application's process.

Invariants:
- Every `RunAttempt` is answered by exactly one `AttemptFinished`, unless the peer abandons the attempt.
- Every attempt starts from its own copy of the context variables that the imports and the start hooks have set.
"""

import asyncio
import contextlib
import contextvars
import inspect
import logging
import os
import queue
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from quorate.connections.callers import TASK_FINDERS
from quorate.conversion.blobs import REFERENCE_MARKER, find_blobs
from quorate.conversion.plain import has_marker
from quorate.node.disk.blobs import AttemptFiles, BlobDirectory
from quorate.node.handlers.context import Context, set_current
from quorate.node.handlers.registry import HandlerModuleError, HandlerRegistry
from quorate.node.handlers.signals import LeaseSignal
from quorate.node.handlers.threads import find_submitting_context, start_worker_thread, track_handler_threads
from quorate.node.invocation.calls import (
    await_until_stopped,
    capture_variables,
    copy_variables,
    invoke_async_handler,
    invoke_handler,
    log_failure,
)
from quorate.node.system.clock import RunningClock
from quorate.node.workers.process.attempt_link import AttemptLink
from quorate.node.workers.process.attempts import ActiveAttempt, ActiveAttempts, WorkerMode
from quorate.node.workers.process.event_loop import HandlerLoop
from quorate.node.workers.process.heartbeat import Heartbeat
from quorate.node.workers.process.monitor import STOP_POLL_S, Monitor
from quorate.node.workers.process.peer_link import PeerLink, Send
from quorate.node.workers.process.process_state import ProcessState
from quorate.node.workers.process.step_watch import StepWatch
from quorate.node.workers.process.stopper import AttemptStopper
from quorate.node.workers.process.thread_pool import ThreadPool
from quorate.node.workers.process.workflow_hosts import WorkflowHost, WorkflowHosts
from quorate.node.workers.protocol.messages import (
    DELIVERIES_MAX,
    AttemptFinished,
    EvictWorkflow,
    HandlerResponse,
    JournalNews,
    LogFailure,
    RunAttempt,
    SetThreadLimit,
    SignalAttempt,
    StopWorker,
    ToWorker,
    WorkerSettings,
    WorkerStarting,
)
from quorate.node.workers.protocol.shared_state import ABANDONED, SharedState
from quorate.scheduling.model.hooks import Hook, OutboxDelivery
from quorate.scheduling.model.task import Attempt, Returned, TaskId

log = logging.getLogger("quorate.worker")


class AttemptRunner:
    """Builds the components of one worker, and passes the peer's messages to them."""

    def __init__(
        self,
        registry: HandlerRegistry,
        settings: WorkerSettings,
        state: SharedState,
        send: Send,
        mode: WorkerMode,
        is_signalled: Callable[[], bool] = lambda: False,
    ) -> None:
        """Create a runner. `is_signalled` returns whether the worker's own process has received a signal to stop."""
        # This wraps `Thread.start` and `ThreadPoolExecutor.submit` to record which handler a thread works for.
        track_handler_threads()
        self.startup_threads: frozenset[threading.Thread] | None = None
        """If the worker has its own process, the threads that no handler has started."""
        self._registry = registry
        self._settings = settings
        self._state = state
        self._mode = mode
        self._is_signalled = is_signalled
        self._variables = contextvars.Context()
        """The context variables that the imports and the start hooks have set."""
        self._blob_files = BlobDirectory(Path(settings.blob_directory), settings.staging.limits.free_disk_bytes)
        self._process: ProcessState | None = None
        """Set after the start hooks if the worker has its own process."""
        self._deliveries: queue.Queue[OutboxDelivery | None] = queue.Queue(maxsize=DELIVERIES_MAX + 1)
        """Outbox deliveries that wait for their hooks. None follows the last one, and always has room."""

        gevent = _find_active_gevent()
        self._clock = RunningClock()
        """Measures the grace periods. The monitor makes it tick."""
        self._threads = ThreadPool(settings.min, start_threads=not mode.isolated)
        self._loop = HandlerLoop(settings.max_threads, state, uses_greenlets=gevent is not None)
        self._workflows = WorkflowHosts(
            self._clock,
            may_interrupt=mode.may_interrupt,
            has_cache=settings.cached_workflows > 0 and not mode.isolated,
            has_greenlets=gevent is not None,
        )
        self._peer = PeerLink(send, self._loop, self._workflows.threads)
        self._attempts = ActiveAttempts(mode, state, self._peer, self._loop, is_signalled, gevent)
        self._steps = StepWatch(mode, self._clock, self._attempts, self._loop, self._workflows.blocked_threads)
        heartbeat = Heartbeat(state, self._loop)
        wake_monitor = threading.Event()
        self.stopper = AttemptStopper(
            mode=mode,
            clock=self._clock,
            state=state,
            peer=self._peer,
            attempts=self._attempts,
            loop=self._loop,
            heartbeat=heartbeat,
            blocked_threads=self._workflows.blocked_threads,
            wake_monitor=wake_monitor,
        )
        self._monitor = Monitor(
            mode=mode,
            clock=self._clock,
            state=state,
            peer=self._peer,
            attempts=self._attempts,
            loop=self._loop,
            threads=self._threads,
            workflows=self._workflows,
            steps=self._steps,
            stopper=self.stopper,
            heartbeat=heartbeat,
            wake=wake_monitor,
            find_retire_reason=self._find_retire_reason,
        )

    # --- Startup and shutdown ---

    def start(self) -> None:
        """Run the start hooks, record the context variables and process state that they leave, and start the monitor.

        The monitor is the thread that sends heartbeats, watches the lease and interrupts handlers. This method also
        lets a client in this process ask the worker which task is using it. Raise `HandlerModuleError` if a hook fails.
        """
        for hook in self._registry.hooks.on_worker_start:
            self._peer.send(WorkerStarting(os.getpid(), f"running the start hook {hook.name}"), batch=False)
            try:
                self._run_hook(hook)
            except BaseException as error:
                log.exception("The start hook %s failed", hook.name)
                self._loop.close()
                problem = f"{type(error).__name__}: {error}"
                raise HandlerModuleError(f"the start hook {hook.name} failed: {problem}") from error
        self._variables = copy_variables()
        if self._mode.has_own_process:
            self._process = ProcessState()
        TASK_FINDERS.append(self._find_calling_task)
        self._monitor.start()

    def serve(self) -> None:
        """Do the work of the worker's main thread until `StopWorker`, and then shut the worker down.

        In an isolated worker, this thread runs the synchronous handlers. In a shared one, it runs the hooks for outbox
        deliveries. Afterwards, it waits for the functions that have left the workflow cache to unwind, runs the stop
        hooks in reverse order of their registration, and closes the event loop. Finally, it unregisters the function
        with which other code in this process finds the ID of the calling task.
        """
        if self._mode.isolated:
            self._threads.serve()  # Only on the main thread can a signal end a handler's blocking call.
        while (delivery := self._deliveries.get()) is not None:
            self._try_hooks("outbox", self._registry.hooks.on_outbox_delivery, delivery)
        self._workflows.await_unwinding()
        self._try_hooks("stop", self._registry.hooks.on_worker_stop[::-1])
        self._loop.close()
        TASK_FINDERS.remove(self._find_calling_task)

    def _try_hooks(self, kind: str, hooks: list[Hook], *args: object) -> None:
        for hook in hooks:
            try:
                self._run_hook(hook, *args)
            except (Exception, SystemExit):
                log.exception("The %s hook %s failed", kind, hook.name)

    def _run_hook(self, hook: Hook, *args: object) -> None:
        """Run a hook. The context variables that an async one sets are kept, like those of a synchronous one."""
        result = hook(*args)
        if inspect.isawaitable(result):
            for variable, value in self._loop.run(capture_variables(result)).items():
                variable.set(value)

    def _find_retire_reason(self) -> str:
        """Return why the peer should replace this worker, or "" if the worker is sound."""
        if self._is_signalled():
            return "it received a signal to stop"
        if self._workflows.has_stuck_function:
            return "the function of an evicted workflow has not ended"
        if self._loop.executor.has_leaked_threads(active.context for active in self._attempts.snapshot()):
            return "many calls of asyncio.to_thread have outlived their attempts"
        if self._process is not None and self._process.has_used_up_descriptors:
            return "it has nearly reached its open-file limit; a handler may be leaking files or sockets"
        # An isolated worker needs no replacement, because `_begin` restores its directory before each attempt.
        if self._process is not None and not self._mode.isolated and self._process.has_changed_directory:
            return 'a handler changed the working directory of all its attempts; declare isolation="process" on it'
        return ""

    # --- Which tasks the threads work for ---

    def _find_calling_task(self) -> str:
        """Return the ID of a running task for which the calling thread may work, or "" if it works for none.

        A client calls this before it waits for a task's result, and refuses to wait inside a handler. Handlers that
        wait for other tasks could occupy every thread, so that those tasks would never start.
        """
        # `context.recorder` is set only while the context's attempt is running.
        if (context := find_submitting_context()) is not None and context.recorder is not None:
            return context.task
        if self.startup_threads is None or threading.current_thread() in self.startup_threads:
            # No handler has started the `startup_threads`. They are None in an embedded peer, where any thread may be
            # the application's own.
            return ""
        # A greenlet, or a thread that outlived its attempt, may work for any running task. Any of their IDs will do,
        # because the client only looks the task up to learn whether this worker belongs to the client's cluster.
        return next((active.context.task for active in self._attempts.snapshot()), "")

    def list_tasks_in_threads(self) -> set[TaskId]:
        """Return the tasks for which a thread runs a synchronous handler, a step or a call of `asyncio.to_thread`."""
        slots = {activity.slot for activity in self._state.activities() if not activity.kind.must_yield}
        return {active.context.task for slot in slots if (active := self._attempts.get(slot))}

    # --- Messages from the peer ---

    def receive(self, message: ToWorker) -> None:
        """Handle a message without blocking. Only one thread may call this method."""
        match message:
            case RunAttempt(slot, attempt):
                self._accept(slot, attempt)
            case SetThreadLimit(limit, step_limit):
                self._threads.set_limit(limit, step_limit)
            case JournalNews(slot, page) if active := self._attempts.get(slot):
                if (workflow := active.link.workflow) is not None:
                    workflow.execution.post(page)
            case EvictWorkflow(task, fence):
                self._workflows.evict(task, fence)
            case SignalAttempt(slot, cancel_reason, has_lost_lease) if active := self._attempts.get(slot):
                self._signal(active, cancel_reason, has_lost_lease=has_lost_lease)
            case HandlerResponse(number, response):
                self._peer.on_response(number, response)
            case LogFailure():
                self._log_failure(message)
            case OutboxDelivery():
                self._queue_delivery(message)
            case StopWorker():
                self._threads.close()
                self._workflows.close()
                self._monitor.stop()
                self._deliveries.put(None)  # This ends the loop that runs the outbox hooks.

    def _signal(self, active: ActiveAttempt, cancel_reason: str, *, has_lost_lease: bool) -> None:
        if has_lost_lease:
            active.context.lost.set("lost")
        if cancel_reason:
            self.stopper.stop(active, cancel_reason)

    def _queue_delivery(self, delivery: OutboxDelivery) -> None:
        if self._deliveries.qsize() < DELIVERIES_MAX:
            self._deliveries.put(delivery)
        else:
            log.warning("The outbox hooks are too slow, and were skipped for task %s", delivery.task)

    def _log_failure(self, failure: LogFailure) -> None:
        """Log a failure that the peer detected, in a context that gives the log record the task's fields."""
        context = Context(_describe_failed_attempt(failure), self._settings.staging)
        variables = contextvars.Context()
        variables.run(set_current, context)
        job = partial(variables.run, log_failure, context, failure.error)
        # The application's log handlers may block, so the job gets a thread. If the OS refuses one, it uses the pool.
        if start_worker_thread(job, "quorate-failure") is None:
            self._threads.put(job, priority=0, is_extra=True)

    def _accept(self, slot: int, attempt: Attempt) -> None:
        """Queue a new attempt for a thread, the event loop or a workflow's host.

        A workflow is *parked* if an earlier attempt has left its function in memory, which this attempt then continues.
        """
        handler = self._registry.get(attempt.handler, attempt.version)
        parked = self._workflows.take(attempt, handler) if self._workflows.parked else None
        if handler is None:
            # This worker imported other code than the worker whose handlers the peer advertises.
            reason = f"the worker has no handler {attempt.handler}"
            self._peer.send(AttemptFinished(slot, Returned(reason, has_started=False)), batch=True)
            return
        if parked is None:
            context = Context(attempt, self._settings.staging)
        else:
            context = parked.execution.context  # The parked function still refers to it.
            context.begin_attempt(attempt)
        active = ActiveAttempt(slot, handler, context, self._connect(context, attempt, slot))
        self._attempts.add(active)
        self._monitor.on_attempt_added()
        if handler.is_workflow:
            self._start_workflow(active, parked)
        elif handler.is_async:
            self._loop.spawn(partial(self._run_async, active), copy_variables(self._variables), context)
        else:
            self._threads.put(partial(self._run, active), attempt.priority)

    def _connect(self, context: Context, attempt: Attempt, slot: int) -> AttemptLink:
        """Give a context access to this worker and its peer, and return its new link."""
        link = AttemptLink(attempt, slot, self._peer, self._clock, self._settings)
        context.link = link
        context.recorder = link
        context.blob_files = AttemptFiles(self._blob_files, attempt.task)
        context.hooks = self._registry.hooks
        context.find_handler = self._registry.get
        if attempt.fence:  # An attempt without a fencing token started without a lease.
            context.lost = LeaseSignal(context.notifier, self._state.lease_remaining_s)
            context.has_lease = self._state.has_lease
        return link

    # --- Attempts ---

    def _begin(self, active: ActiveAttempt) -> bool:
        """Record that an attempt starts now and return True, or finish it as not started and return False.

        The attempt does not start if it was asked to stop while it was queued, if the worker is draining, or if the
        peer has *revoked* it, which means taken it back in order to run it elsewhere. The last two cases are both
        reported as `no_free_thread`, even if a thread is idle.
        """
        reason = active.context.peek_stop_reason()
        # `state.begin` publishes the start time to the peer, so it is evaluated last. It fails for a revoked attempt.
        if not reason and (self._attempts.is_draining or not self._state.begin(active.slot)):
            reason = "no_free_thread"
        if reason:
            self._attempts.finish(AttemptFinished(active.slot, Returned(reason, has_started=False)), batch=True)
            return False
        if self._mode.isolated and self._process is not None:
            self._process.restore_working_directory()  # The previous handler may have changed it.
        active.context.started_at = time.monotonic()
        return True

    def _start_workflow(self, active: ActiveAttempt, parked: WorkflowHost | None) -> None:
        """Start a workflow's attempt on its `parked` host, or else on a new host that replays the journal.

        If the attempt may no longer start, `_begin` reports that to the peer. A new host starts when first notified.
        """
        if not self._begin(active):
            if parked is not None:
                parked.evict()  # It has left the cache for this attempt, so nothing else would free it.
            return
        host = parked or WorkflowHost(
            active, self._variables, self._workflows, self._attempts, self._loop, self._threads, self._steps
        )
        active.link.workflow = host
        active.context.notifier.add_listener(host.notify)
        if parked is None:
            host.notify()
        else:
            parked.resume(active)

    def _run(self, active: ActiveAttempt) -> None:
        """Run a synchronous handler on this thread, and send its outcome.

        The handler does not run if `_begin` has reported the attempt as not started, or if the peer has abandoned it.
        """
        if not self._begin(active) or self._attempts.enter_call(active) == ABANDONED:
            return
        cpu_before_s = time.thread_time()
        run_on_loop = partial(self._attempts.run_on_loop, active)
        outcome = copy_variables(self._variables).run(invoke_handler, active.handler, active.context, run_on_loop)
        ran_ms = (time.monotonic() - active.context.started_at) * 1000
        cpu_ms = (time.thread_time() - cpu_before_s) * 1000
        # If other attempts are queued, `batch` leaves the message to the writer thread, which sends several together.
        self._attempts.finish(AttemptFinished(active.slot, outcome, ran_ms, cpu_ms), batch=self._threads.has_queued)
        self._attempts.leave(active.link.activity_id)  # `enter_call` has stored this ID.

    async def _run_async(self, active: ActiveAttempt) -> None:
        """Run an async handler in the current asyncio task, and send its outcome.

        The large values that the handler can read are fetched first. After a cancellation or timeout, the outcome waits
        until the handler's calls of `asyncio.to_thread` have ended, so that a retry cannot overlap with them.
        """
        slot, handler, context, link = active
        if not self._begin(active):
            return  # The attempt may not start, and `_begin` has returned it to the peer.
        link.task = asyncio.current_task()
        if _may_have_large_values(context.assignment):
            await _prefetch(context, link)
            if reason := context.peek_stop_reason():  # The attempt was stopped while it waited for its values.
                self._attempts.finish(AttemptFinished(slot, Returned(reason)), batch=True)
                return
        outcome = await invoke_async_handler(handler, context)
        # Cancelling `asyncio.to_thread` does not stop its thread, which is still a part of the attempt.
        while context.cancelled.reason and self._loop.executor.has_calls(context):
            # Cancelling the asyncio task has set `is_interrupted`, which keeps the monitor from interrupting that
            # thread. Clear the flag, but only until the monitor announces an interruption. Clearing it afterwards would
            # raise a second `Interrupted` in the thread's cleanup.
            context.notifier.is_interrupted &= link.is_interruption_announced
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.sleep(STOP_POLL_S)
        # The count includes this attempt. If there are others, the message waits briefly for theirs to join it.
        self._attempts.finish(AttemptFinished(slot, outcome), batch=self._attempts.async_count > 1)


def _find_active_gevent() -> Any:
    """Return the module `gevent` if the application has replaced the threads with its greenlets, or else None."""
    monkey = sys.modules.get("gevent.monkey")
    return sys.modules["gevent"] if monkey is not None and monkey.is_module_patched("threading") else None


def _describe_failed_attempt(failure: LogFailure) -> Attempt:
    """Return a placeholder attempt for logging a failure that the peer detected. Only the logged fields are set."""
    return Attempt(
        task=failure.task,
        handler=failure.handler,
        attempt=failure.attempt,
        trace=failure.trace,
        args=b"",
        fence=0,
        timeout_ms=0,
        deadline_ms=0,
        results={},
        namespace="",
        queue="",
        principal="",
        labels={},
    )


def _may_have_large_values(attempt: Attempt) -> bool:
    return has_marker(attempt.args, REFERENCE_MARKER) or bool(attempt.results or attempt.checkpoints)


async def _prefetch(context: Context, link: AttemptLink) -> None:
    """Fetch every large value that an async handler can read, before the handler starts.

    Reading a value is a synchronous call, which would block the shared event loop while the value is transferred from
    another peer. The values that cannot be fetched are recorded in `context.unreadable_blobs`.
    """
    attempt = context.assignment
    values = [attempt.args, *attempt.results.values(), *[checkpoint.state for checkpoint in attempt.checkpoints]]
    wanted = [blob for stored in values for blob in find_blobs(stored)]
    if not wanted:
        return
    # The attempt must report an outcome, so neither a cancellation nor the `RuntimeError` with which Python reports
    # that it cannot start a thread may propagate.
    with contextlib.suppress(asyncio.CancelledError, RuntimeError):
        fetching = context.open_values().prefetch(wanted, link.call_async)
        context.unreadable_blobs = await await_until_stopped(fetching, context)
