"""The events that the driver takes, and the actions that it returns."""

from collections.abc import Sequence
from dataclasses import dataclass

from quorate.consensus.protocol.commands import Refused
from quorate.consensus.protocol.commands.workflows import AppendJournal, OutgoingSignal
from quorate.consensus.protocol.handler_rpc import ReadJournal, RpcResponse
from quorate.scheduling.model.journal import Ended, JournalPage, Record
from quorate.scheduling.model.task import AttemptOutcome, NewTask, TaskError
from quorate.scheduling.workflows.calls import Call

# --- Events ---


@dataclass(slots=True)
class Answered:
    """The peer has answered the request of a `Send` action."""

    response: RpcResponse


@dataclass(slots=True)
class ChildrenStaged:
    """The records and tasks with which to submit the first `count` calls of a `StageChildren` action."""

    count: int
    records: Sequence[Record]
    tasks: Sequence[NewTask]


@dataclass(slots=True)
class ExternalStaged:
    """The outcome to record for the call of a `StageExternal` action, or the reason why the call has to wait."""

    outcome: Ended | Refused
    signal: OutgoingSignal | None = None
    tasks: Sequence[NewTask] = ()
    """The request of a signal with start."""


@dataclass(slots=True)
class StepEnded:
    call: Call
    outcome: AttemptOutcome | None
    """None if the step was withdrawn before it started."""


@dataclass(slots=True)
class StepTimedOut:
    """A step has exceeded its timeout, and has been asked to stop. `StepEnded` follows when it has stopped."""

    call: Call
    stack: str


@dataclass(slots=True)
class StepRejected:
    """A step has changed a variable of the body."""

    call: Call
    error: TaskError


StepEvent = StepEnded | StepTimedOut | StepRejected
Event = JournalPage | Answered | ChildrenStaged | ExternalStaged | StepEvent
"""A `JournalPage` has entries that the peer has pushed."""

# --- Actions ---


class Proceed:
    """Deliver the next entry to the function. If the function has ended, nothing is left to write."""


@dataclass(slots=True)
class Send:
    """Send a request to the peer. `Answered` follows."""

    request: ReadJournal | AppendJournal


@dataclass(slots=True)
class StageChildren:
    """Build the tasks of some children, which runs the application's middleware. `ChildrenStaged` follows."""

    calls: Sequence[Call]


@dataclass(slots=True)
class StageExternal:
    """Look up the target of a `find` or `send` call. `ExternalStaged` follows."""

    call: Call


@dataclass(slots=True)
class StartSteps:
    calls: Sequence[Call]


@dataclass(slots=True)
class CancelSteps:
    """Cancel async steps, or withdraw a synchronous one if it has not started."""

    calls: Sequence[Call]


@dataclass(slots=True)
class Wait:
    """Ask again after the next event, or at the latest after the timeout."""

    timeout_s: float | None = None


@dataclass(slots=True)
class EndAttempt:
    outcome: AttemptOutcome
    may_cache: bool = False
    """Whether the function is in the state that a replay would reach, so that the next attempt could continue it."""


Action = Proceed | Send | StageChildren | StageExternal | StartSteps | CancelSteps | Wait | EndAttempt
