"""A call that the code of a workflow has requested, and the triggers for which that code waits."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from quorate.scheduling.model.journal import Called, Ended, TimedOut
from quorate.scheduling.model.types import TaskId
from quorate.scheduling.workflows.arguments import NO_ARGUMENTS, CallArguments
from quorate.scheduling.workflows.origins import Origin


@dataclass(eq=False, slots=True, kw_only=True)
class Trigger:
    """Something that happens at most once. `position` orders the triggers that have fired."""

    position: int = 0
    callbacks: list[Callable[[], object]] = field(default_factory=list)

    @property
    def has_fired(self) -> bool:
        return self.position > 0

    def on_fire(self, callback: Callable[[], object]) -> None:
        """Register a callback, or call it now if the trigger has fired."""
        if self.position:  # The position is 0 until the trigger fires.
            callback()
        else:
            self.callbacks.append(callback)

    def fire(self, position: int) -> None:
        """Run the callbacks once. `position` must be positive, because 0 means that the trigger has not fired."""
        self.position = position
        callbacks = self.callbacks
        self.callbacks = []
        for callback in callbacks:
            callback()


@dataclass(eq=False, repr=False, slots=True)
class Call(Trigger):
    """A call that the code has requested. It fires when it ends."""

    record: Called
    payload: Any = None
    """What the driver needs to submit or run the call."""
    arguments: CallArguments = NO_ARGUMENTS
    """The arguments of a new call, until it is recorded. They explain a divergence."""
    cause: str = ""
    """For a compensation, the exception that ended its saga. It explains a divergence too."""
    outcome: Ended | None = None
    tries: list[Ended] = field(default_factory=list)
    """The failed or snoozed tries of a step."""
    is_cancelled: bool = False
    timeout: TimedOut | None = None
    """The timeout of the step's current try, or of an attempt in which the step was due to run."""
    number: int = 0
    """The request count that includes this call."""
    observed_at: int | None = None
    """The request count when the code first saw the outcome or cancelled the call, which made the call *observed*."""
    is_read: bool = False
    """Whether the code has asked for the result or the error, or has left a saga that undoes the call."""
    dependencies: tuple[TaskId, ...] = ()
    """The tasks whose failure would make this one fail."""
    race_callbacks: int = 0
    """How many of the callbacks belong to `quorate.as_completed`. They remain after the code has left its loop."""
    origin: Origin | None = None
    """The branch that has requested the call, in an async function."""
    handles_error: bool = False
    """Whether the code has made the call while it handled an exception, as in an `except` or `finally` block."""
    recipient: str = ""
    """For a signal to another workflow, the ID or address of that workflow."""
    must_finish: bool = False
    """Whether a saga needs the result of this task or step to undo it, so that it is not stopped once it has started.

    A payment that was cancelled while it waited for its response would otherwise never be refunded.
    """
    is_unwanted: bool = False
    """Whether the code has cancelled a call that must finish. Its saga then undoes it, even if that saga succeeds."""
    is_settled: bool = False
    """Whether a saga has decided how to undo the call, so that an enclosing saga must not undo it again."""
    compensation: "Call | None" = None
    """The compensation that this saga has requested."""
    has_not_run: bool = False
    """Whether this saga has found that the call never started, because one of its dependencies has no result."""

    @property
    def id(self) -> TaskId:
        return self.record.call

    @property
    def failures(self) -> int:
        """The number of a step's tries that have failed. A snooze does not count."""
        return sum([each.error is not None for each in self.tries])


def describe_call(record: Called) -> str:
    """Describe a call for an operator, as in `task shop.charge({"cents":5}) at shop.py:12`."""
    if record.kind == "timer":
        subject = "a timer"
    elif record.kind == "signal":
        subject = f"a wait for the signal {record.name}"
    else:
        kind = "task" if record.kind == "detached" else record.kind
        subject = f"{kind} {record.name}({record.arguments})"
    return f"{subject} at {record.line}" if record.line else subject
