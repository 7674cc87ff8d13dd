"""Force the replays of simulated workflows, and explain why a workflow has not ended."""

from collections.abc import Callable

from quorate.errors import QuorateError
from quorate.scheduling.model.journal import Suspend
from quorate.scheduling.model.lifecycle import describe_hold
from quorate.scheduling.model.task import Attempt, AttemptOutcome, Returned, State, Task, TaskId

SHORT_JOURNAL = 50
"""Up to this many entries, a workflow is replayed after every step and wait."""
REPLAY_GROWTH = 1.5
"""The factor by which a longer journal grows between forced replays, which keeps their total cost linear."""
DESCRIBED_MAX = 5


class NondeterminismError(QuorateError, AssertionError):
    """One replay of a workflow diverged, and another replay of the same code did not."""


class WorkflowMonitor:
    """Follows the attempts of all workflows. `find` reads a task from the most up-to-date peer.

    `find_unregistered` returns the handlers that have unfinished tasks and are not registered. `find_held` returns the
    held descendants of a workflow.
    """

    def __init__(
        self,
        find: Callable[[TaskId], Task | None],
        find_unregistered: Callable[[], set[str]],
        find_held: Callable[[Task], list[Task]],
    ) -> None:
        self.forces_replays = True
        self.deploys = 0
        """How often the test has replaced code. A cached workflow is not continued across a deploy."""
        self.diverged: dict[TaskId, str] = {}
        """The divergences since the test last had the chance to change the code."""
        self._find = find
        self._find_unregistered = find_unregistered
        self._find_held = find_held
        self.waits: dict[TaskId, tuple[str, Suspend]] = {}
        """The name and the latest outcome of each workflow whose latest attempt has suspended it."""

    def should_replay(self, start_length: int, length: int) -> bool:
        """Return whether to suspend an attempt, given the length of the journal when it started and now."""
        return self.forces_replays and not SHORT_JOURNAL < length < REPLAY_GROWTH * start_length

    def record(self, attempt: Attempt, outcome: AttemptOutcome) -> None:
        """Record an outcome. Raise `NondeterminismError` if the workflow has stopped diverging by chance."""
        self.waits.pop(attempt.task, None)
        if isinstance(outcome, Suspend):
            self.waits[attempt.task] = attempt.handler, outcome
        if isinstance(outcome, Suspend) and outcome.hold == "diverged":
            self.diverged[attempt.task] = outcome.reason
        elif not isinstance(outcome, Returned) and (reason := self.diverged.pop(attempt.task, "")):
            raise NondeterminismError(f"workflow {attempt.handler} diverged in some of its replays: {reason}")

    def describe_waits(self) -> str:
        """Return a line for each suspended workflow, starting with those that need an operator or a signal."""
        waits = []
        for task, (name, wait) in self.waits.items():
            found = self._find(task)
            if found is None or found.state not in (State.HELD, State.BLOCKED, State.SCHEDULED):
                continue
            line = f"\nWorkflow {name} ({task}) {describe_wait(wait)}."
            descendants = self._find_held(found)
            for held in descendants[:1]:
                line += f" Its descendant {held.current_handler} ({held.id}) {describe_hold(held)}."
            waits.append((not wait.hold, not descendants, not wait.reason.startswith("signal"), line))
        hints = [f"\nNo peer has the handler {n}; pass it to `cluster.register`." for n in self._find_unregistered()]
        return "".join([line for *_, line in sorted(waits)[:DESCRIBED_MAX]] + sorted(hints))


def describe_wait(wait: Suspend) -> str:
    if wait.hold == "diverged":
        return f"has diverged: {wait.reason}"
    return f"is held: {wait.reason}" if wait.hold else f"waits for {wait.reason}"
