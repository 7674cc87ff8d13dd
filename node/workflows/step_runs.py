"""One try of an inline step, which a host runs on a thread or on its event loop.

Invariants:
- A step that was given to a host reports its end exactly once.
- A step has its own `cancelled` and `lost` flags, and its timeout counts from its own start.
"""

import asyncio
import threading
from collections.abc import Callable
from functools import partial

from quorate.node.handlers.context import Context
from quorate.node.invocation.calls import CoroutineRunner, invoke_async_handler, invoke_handler
from quorate.node.workflows.actions import StepEnded, StepEvent, StepTimedOut
from quorate.node.workflows.steps import StepPayload, create_timeout_error, find_timeout_ms
from quorate.node.workflows.variables import adopt_locals, isolate_variables
from quorate.scheduling.model.task import AttemptOutcome, Failed, Returned
from quorate.scheduling.workflows.calls import Call


class StepRun:
    """One try of a step. `workflow` is the context of the attempt, and `report` receives the events of the try."""

    def __init__(self, call: Call, workflow: Context, report: Callable[[StepEvent], None]) -> None:
        payload: StepPayload = call.payload
        timeout_ms = find_timeout_ms(call, workflow)
        self.is_async = payload.handler.is_async
        self.timeout_s = timeout_ms / 1000
        """The time that the host must allow the step from its start, or 0 for no limit."""
        retry = payload.handler.retry
        has_retry_left = retry is not None and call.failures < retry.max
        self.context = workflow.for_step(
            call.id, payload.handler.name, payload.args, len(call.tries) + 1, timeout_ms, has_retry_left=has_retry_left
        )
        self.context.undoes = call.record.undoes or None
        self.task: asyncio.Task[AttemptOutcome] | None = None
        """The asyncio task of an async step, while it runs."""
        self.timeout: Failed | None = None
        """The failure of a step that has timed out, which replaces its own outcome."""
        self.is_stuck = False
        """Whether the host no longer expects the step to stop."""
        self._call = call
        self.handler = payload.handler
        self._variables = isolate_variables(payload.variables)
        self._report = report
        self._reservation = threading.Lock()
        """Acquired by whichever comes first: the thread that runs a synchronous step, or its withdrawal."""

    def report(self, outcome: AttemptOutcome | None) -> None:
        """Report the end of the step, when neither it nor one of its threads is running."""
        self._report(StepEnded(self._call, self.timeout or outcome))

    # --- Stopping. Any thread may call these methods. ---

    def cancel(self) -> None:
        """Ask an async step to stop, or withdraw a synchronous one that still waits for a thread.

        A synchronous step that already has a thread is not affected.
        """
        if self.is_async:
            self.context.cancelled.set("cancelled")
        elif self.take():
            self.report(None)  # No thread can take the step any more. None reports it as withdrawn.

    def time_out(self, stack: str) -> None:
        """Fail the try, whatever it later returns, and ask it to stop. `stack` shows where it is."""
        self.timeout = Failed(create_timeout_error(self._call, self.context, stack))
        self._report(StepTimedOut(self._call, stack))
        self.context.cancelled.set("timeout")

    def follow(self, workflow: Context) -> None:
        """Pass a cancellation or a lost lease on from the context of the workflow's attempt to that of the step."""
        if reason := workflow.lost.reason:
            self.context.lost.set(reason)
        if reason := workflow.cancelled.reason:
            self.context.cancelled.set(reason)

    # --- A synchronous step ---

    def take(self) -> bool:
        """Reserve the step in order to run or withdraw it. Only the first call returns True."""
        return self._reservation.acquire(blocking=False)

    def invoke(self, run: CoroutineRunner) -> AttemptOutcome:
        self.context.start_clock()
        self._variables.run(adopt_locals)
        return self._variables.run(invoke_handler, self.handler, self.context, run)

    # --- An async step. These methods run on the event loop. ---

    def start_task(
        self, on_start: Callable[[], None], on_end: Callable[[AttemptOutcome], None]
    ) -> asyncio.Task[AttemptOutcome]:
        """Start an async step as a task on the running event loop.

        `on_start` is called when the step's timeout begins to count, which never happens if the step is cancelled
        first. `on_end` receives the step's outcome in either case, and must pass it to `report`.
        """
        self.task = asyncio.create_task(self._invoke_async(on_start), context=self._variables)
        self.task.add_done_callback(partial(self._on_task_done, on_end))
        return self.task

    async def _invoke_async(self, on_start: Callable[[], None]) -> AttemptOutcome:
        """Run the step, and call `on_start` when its timeout begins to count."""
        if reason := self.context.cancelled.reason:  # It was cancelled before the event loop reached it.
            return Returned(reason)
        self.context.start_clock()
        on_start()
        # Let the step see the inherited context variables of asgiref, such as Django's time zone.
        adopt_locals()
        return await invoke_async_handler(self.handler, self.context)

    def _on_task_done(self, on_end: Callable[[AttemptOutcome], None], task: asyncio.Task[AttemptOutcome]) -> None:
        self.task = None
        on_end(Returned("cancelled") if task.cancelled() else task.result())
