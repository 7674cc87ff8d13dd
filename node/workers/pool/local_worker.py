"""The worker that runs in the peer's own process, which an embedded peer uses by default.

Invariant: the worker's threads never call the peer. Their messages reach it on its event-loop thread.
"""

import asyncio
import contextlib
import contextvars
import importlib
import os
import threading
from collections.abc import Callable

from quorate.node.handlers.registry import HandlerRegistry
from quorate.node.invocation.calls import copy_variables
from quorate.node.invocation.output import capture_log_records, copy_printed_lines, install_record_factory
from quorate.node.workers.pool.worker import Worker, WorkerListener
from quorate.node.workers.process.attempts import WorkerMode
from quorate.node.workers.process.runner import AttemptRunner
from quorate.node.workers.protocol.messages import (
    FromWorker,
    StopWorker,
    ToWorker,
    WorkerFailed,
    WorkerReady,
    WorkerSettings,
    WorkerStarting,
)
from quorate.node.workers.protocol.shared_state import SharedState
from quorate.scheduling.model.task import TaskId

RegistryLoader = Callable[[Callable[[str], None]], HandlerRegistry]
"""Imports the handlers of an in-process worker. It passes a description of each step to its argument."""


class LocalWorker(Worker):
    """A worker in threads of this process, which cannot be killed."""

    is_process = False

    def __init__(self, load: RegistryLoader, settings: WorkerSettings, listener: WorkerListener) -> None:
        """Start the thread that imports the handlers and runs the hooks. This must run on the peer's event loop.

        It also patches `logging` and wraps the standard streams of the whole process, so that the output of handlers
        reaches their task logs. These changes are not undone when the worker stops.
        """
        super().__init__(SharedState(), isolated=False)
        install_record_factory()
        capture_log_records()
        copy_printed_lines()
        self._listener = listener
        self._loop = asyncio.get_running_loop()
        self._runner: AttemptRunner | None = None
        self._inbox: list[FromWorker] = []
        """The messages that wait for the peer's event loop."""
        self._is_delivery_scheduled = False
        self._peer_variables = contextvars.copy_context()
        """The context of calls into the peer. With a handler's context, the peer would log as part of its task."""
        self._is_exit_reported = False
        arguments = (self._serve, load, settings)
        threading.Thread(target=copy_variables().run, args=arguments, name="quorate-hooks", daemon=True).start()

    def list_tasks_in_threads(self) -> set[TaskId]:
        """Return the tasks whose code a thread is running. Any thread may ask, even after the worker has stopped."""
        return set() if self._runner is None else self._runner.list_tasks_in_threads()

    def _serve(self, load: RegistryLoader, settings: WorkerSettings) -> None:
        """Do on this thread what the main thread of a worker process does: import, run the hooks and wait."""
        mode = WorkerMode(has_own_process=False, isolated=False, may_interrupt=settings.interrupt_in_process)
        try:
            importlib.invalidate_caches()  # A module that an earlier worker did not find may exist by now.
            registry = load(lambda step: self._send_to_peer(WorkerStarting(os.getpid(), step)))
            runner = AttemptRunner(registry, settings, self.state, self._send_to_peer, mode)
            runner.start()
        except BaseException as error:  # noqa: BLE001 - the peer reports it and tries again
            self._send_to_peer(WorkerFailed(str(error) or type(error).__name__))
        else:
            self._runner = runner
            if self.kill_reason:  # `_kill` was called during the start, when there was no runner to stop.
                runner.receive(StopWorker())
            self._send_to_peer(WorkerReady(os.getpid(), registry.manifest()))
            runner.serve()
        with contextlib.suppress(RuntimeError):  # The event loop may be closed.
            self._loop.call_soon_threadsafe(self._report_exit)

    def _send_to_peer(self, message: FromWorker, *, batch: bool = True) -> None:  # noqa: ARG002 - all are batched
        """Pass a message to the event loop. Several calls in quick succession wake it only once."""
        self._inbox.append(message)
        if not self._is_delivery_scheduled:
            self._is_delivery_scheduled = True
            with contextlib.suppress(RuntimeError):  # The event loop may be closed.
                self._loop.call_soon_threadsafe(self._deliver_inbox, context=self._peer_variables)

    def _deliver_inbox(self) -> None:
        """Pass the messages that the worker's threads have queued to the peer, on its event-loop thread."""
        # The flag is cleared first, so that any later message schedules another call.
        self._is_delivery_scheduled = False
        messages = self._inbox[:]
        del self._inbox[: len(messages)]  # Another thread may have appended a message since the copy.
        if not self._is_exit_reported:  # The threads of a killed worker may go on, but the pool has forgotten it.
            self._listener.on_messages(self, messages)

    def _transmit(self, messages: list[ToWorker]) -> None:
        if self._runner is not None:
            for message in messages:
                self._runner.receive(message)

    def _kill(self) -> None:
        """Stop the worker, and report its exit without waiting for its threads."""
        self._transmit([StopWorker()])
        self._loop.call_soon(self._report_exit)

    def _report_exit(self) -> None:
        if not self._is_exit_reported:
            self._is_exit_reported = True
            self._listener.on_exit(self, "stopped")
