"""Find the failures in a test mode that the test has not noticed.

As in production, a submission does not raise the error of its task. The application may catch every exception there,
so the test fails at its end instead.
"""

import asyncio
import traceback
from collections.abc import Iterator

from quorate.netsim.world.host import SimHost
from quorate.node.handlers.context import Context
from quorate.node.invocation.errors import flatten_group
from quorate.scheduling.model.hooks import attempt_middleware
from quorate.scheduling.model.outcomes import Cancelled, Interrupted
from quorate.scheduling.model.task import State, Task
from quorate.testing.lockstep import PeerDied
from quorate.testing.workflows import WorkflowMonitor, describe_wait

DESCRIBED_MAX = 3
_OUTCOMES = (Exception, SystemExit, GeneratorExit, asyncio.CancelledError, Cancelled, Interrupted, PeerDied)
"""The exceptions that only end an attempt. Any other, such as `KeyboardInterrupt` or that of `pytest.fail`, ends the
test."""


class FailureLog:
    """Collects the failures of one cluster.

    Attributes:
        middleware: Sees the exceptions of tasks and steps, including those that a retry or a workflow hides.
        interruption: An exception of a handler that must end the test.
    """

    def __init__(self, host: SimHost, workflows: WorkflowMonitor) -> None:
        self.middleware = attempt_middleware(self._watch_attempt)
        self.interruption: BaseException | None = None
        self._host = host
        self._workflows = workflows
        self._failed_assertions: dict[str, str] = {}
        self._noticed: set[str] = set()

    def _watch_attempt(self, context: Context) -> Iterator[None]:
        try:
            yield
        except BaseException as exception:
            for leaf in flatten_group(exception):
                if isinstance(leaf, AssertionError):
                    trace = "".join(traceback.format_exception(leaf))
                    description = f"An assertion failed in {context.handler} ({context.task}):\n{trace}"
                    self._failed_assertions.setdefault(context.task, description)
                elif not isinstance(leaf, _OUTCOMES):
                    self.interruption = leaf
            raise

    def raise_interruption(self) -> None:
        interruption = self.interruption
        self.interruption = None
        if interruption is not None:
            raise interruption

    def note_seen(self, task: str) -> None:
        self._noticed.add(task)

    def take(self) -> dict[str, str]:
        """Describe the unnoticed failures by task ID, and count them as noticed."""
        found = dict(self._failed_assertions)
        for task in self._host.history.latest_rows():
            if task.state is State.FAILED and not _has_workflow_seen(task):
                found[task.id] = _describe_failure(task)
        for task_id, (name, wait) in self._workflows.waits.items():
            if wait.hold:
                found[task_id] = f"Workflow {name} ({task_id}) {describe_wait(wait)}."
        unnoticed = {task: description for task, description in found.items() if task not in self._noticed}
        self._noticed.update(unnoticed)
        return unnoticed

    def take_report(self) -> str:
        """Like `take`, but return one text, which is empty if there are no failures."""
        failures = list(self.take().values())
        if not failures:
            return ""
        count = "1 task has" if len(failures) == 1 else f"{len(failures):,} tasks have"
        advice = "if the test expects that, call `quorate.testing.take_failures()`"
        return "\n\n".join([f"{count} failed unnoticed; {advice}.", *failures[:DESCRIBED_MAX]])

    def check(self) -> None:
        __tracebackhide__ = True
        if report := self.take_report():
            raise AssertionError(report)


def _has_workflow_seen(task: Task) -> bool:
    """Return whether a workflow has received the task's error. It has then either handled it or failed too."""
    return task.runtime is not None and task.runtime.failed_while_awaited


def _describe_failure(task: Task) -> str:
    error = task.error
    details = task.reason if error is None else error.traceback or f"{error.type}: {error.text}"
    return f"Task {task.handler} ({task.id}) failed:\n{details}"
