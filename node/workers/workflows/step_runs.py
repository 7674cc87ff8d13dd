"""One try of an inline step, which a host runs on a thread or on its event loop.

Invariant: a step that was given to a host reports its end exactly once.
"""

import asyncio
import threading
from collections.abc import Callable
from functools import partial

from quorate.node.handlers.context import Context
from quorate.node.workers.invocation import CoroutineRunner, invoke_async_handler, invoke_handler
from quorate.node.workers.workflows.actions import StepEnded
from quorate.node.workers.workflows.steps import StepPayload
from quorate.scheduling.model.task import AttemptOutcome, Returned
from quorate.scheduling.workflows.replay import Call


class StepRun:
    def __init__(self, call: Call, workflow: Context, report: Callable[[StepEnded], None]) -> None:
        payload: StepPayload = call.payload
        self.is_async = payload.handler.is_async
        self.context = workflow.for_step(call.id, payload.handler.name, payload.args, len(call.tries) + 1)
        self._call = call
        self._handler = payload.handler
        self._variables = payload.variables.copy()
        self._report = report
        self._unstarted = threading.Lock()
        """Acquired by whichever comes first: the thread that runs a synchronous step, or its withdrawal."""
        self._task: asyncio.Task[AttemptOutcome] | None = None
        self._is_cancelled = False

    # --- A synchronous step ---

    def take(self) -> bool:
        """Reserve the step for the calling thread. Return False if it has been withdrawn."""
        return self._unstarted.acquire(blocking=False)

    def invoke(self, run: CoroutineRunner) -> AttemptOutcome:
        return self._variables.run(invoke_handler, self._handler, self.context, run)

    def report(self, outcome: AttemptOutcome | None) -> None:
        self._report(StepEnded(self._call, outcome))

    def withdraw(self) -> None:
        """End the step if it still waits for a thread."""
        if self.take():
            self.report(None)

    # --- An async step. These methods run on the event loop. ---

    def start_task(self, on_end: Callable[[AttemptOutcome], None]) -> asyncio.Task[AttemptOutcome]:
        """Start the step. `on_end` must pass its outcome to `report`."""
        self._task = asyncio.create_task(invoke_async_handler(self._handler, self.context), context=self._variables)
        self._task.add_done_callback(partial(self._on_task_done, on_end))
        return self._task

    def cancel_task(self) -> None:
        if self._task is None or self._is_cancelled:  # A second cancellation would disturb the step's cleanup.
            return
        self._is_cancelled = True
        self._task.cancel()
        if self.context.find_stop_reason():
            self.context.notifier.is_interrupted = True

    def _on_task_done(self, on_end: Callable[[AttemptOutcome], None], task: asyncio.Task[AttemptOutcome]) -> None:
        self._task = None
        on_end(Returned("cancelled") if task.cancelled() else task.result())
