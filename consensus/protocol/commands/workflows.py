"""Commands that write to the journal of a workflow."""

from quorate.consensus.protocol.bounds import Index
from quorate.consensus.protocol.commands.entry import AttemptCommand, LogStruct
from quorate.consensus.protocol.commands.tasks import StageTasks
from quorate.scheduling.model.effects import Effect
from quorate.scheduling.model.journal import Record, Text, WorkflowStatus
from quorate.scheduling.model.types import Count, Ms, TaskId


class OutgoingSignal(LogStruct, frozen=True):
    """A signal from a workflow. `namespace` is that of the receiving task, for which the sender was authorized."""

    task: TaskId
    namespace: Text
    name: Text
    value: bytes


class AppendJournal(AttemptCommand, frozen=True, tag="append_journal"):
    """Append records for the running attempt, atomically with the tasks and side effects that belong to them.

    A task in `tasks` is a child if a `Called` record of the kind `task` has its ID. The others are detached, or were
    staged by an inline step, as were the `effects`. `number` increases within an attempt, so a resend changes nothing.
    """

    number: Count
    status: WorkflowStatus
    records: tuple[Record, ...]
    tasks: StageTasks | None = None
    effects: tuple[Effect, ...] = ()
    history: dict[TaskId, bytes] = {}
    """The ended tasks of the repeated calls and of `ignored`, as in `RetryTask.record`. The peer fills this in."""
    signal: OutgoingSignal | None = None
    """The signal of the `Called` record of the kind `send`. If its task rejects it, the whole command is rejected."""
    wanted_signal: Text = ""
    """If set, the command only moves the next signals of this name from the workflow's backlog to its journal.

    The function is then in the middle of its code, so the `status` is not recorded.
    """
    step_timeout_ms: Ms = 0
    """Every write restarts the timeout of its attempt, with this length if it is longer than the task's timeout."""
    ignored: tuple[TaskId, ...] = ()
    """Children whose outcome the function has not read before it returned or restarted. Their failures are open."""


class SendSignal(LogStruct, frozen=True, tag="signal"):
    """Append a signal with a JSON value to the journal of an unfinished workflow, and wake the workflow."""

    task: TaskId
    name: Text
    value: bytes
    update_key: Text = ""
    """If set, the signal is an update. The key identifies its reply, and a command that repeats it changes nothing."""
    lookup_index: Index = 0
    """For an update, the log index at which the history did not have the key. The peer fills it in."""
