"""The situations that a soak must reach: each rejection, and each action of an operator with each option of a task."""

from collections.abc import Iterator

from quorate.consensus.fsm.codec import decode_command
from quorate.consensus.protocol import commands as c
from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.rules import CheckedMachine
from quorate.scheduling.messages import Message, rejections
from quorate.scheduling.model.options import DEFAULT_OPTIONS, TaskOptions, non_default_fields
from quorate.scheduling.model.task import NewTask
from quorate.scheduling.model.types import TaskId
from tests.consensus.fsm.fuzzer.fuzzer import Fuzzer

ACTIONS: dict[type, str] = {
    c.Cancel: "cancel",
    c.RetryTask: "retry",
    c.MakeReady: "release",
    c.SetPriority: "change of priority",
    c.PurgeTasks: "purge",
    c.SendSignal: "signal",
    c.RestoreCheckpoint: "choice of a checkpoint",
}
FORCED_CANCEL = "forced cancel"
PLAIN_TASK = NewTask(TaskId(""), "", b"")
OPTIONS = {*NewTask.__struct_fields__, *TaskOptions.__struct_fields__} - {"id", "handler", "args", "options"}
EXCEPTIONS = {
    "rejection acknowledged": "the state machine returns it to nobody",
    "dependency_scope": "only the proposing peer reads it",
    "supersedes": "it affects another task, at the submission",
    "choice of a checkpoint with signal": "only a workflow starts with a signal, and it has no checkpoints",
}
"""The situations, or the options in all of their pairs, that need not occur, each with the reason."""


def list_required() -> set[str]:
    pairs = {
        f"{name} with {option}" for name in (*ACTIONS.values(), FORCED_CANCEL) for option in OPTIONS - EXCEPTIONS.keys()
    }
    return (pairs | {f"rejection {code}" for code in rejections.MESSAGES}) - EXCEPTIONS.keys()


def iter_situations(fuzzer: Fuzzer) -> Iterator[str]:
    """Yield what has occurred in the log of a seed."""
    assert isinstance(fuzzer.machine, CheckedMachine)
    tasks = fuzzer.machine.model.tasks
    writes = [
        each for applied in fuzzer.applied for each in applied.entry.commands if isinstance(each, c.AppendJournal)
    ]
    # A change of priority clears `inherits_priority` in the model.
    calls = {new.id: new for write in writes if write.tasks for new in write.tasks.tasks}
    for applied in fuzzer.applied:
        messages = [outcome.message for *_, outcome in applied.result.results if isinstance(outcome, c.Refused)]
        errors = [event.record.error for event in applied.result.events if isinstance(event, TaskEvent)]
        for message in [*messages, *applied.problems, *[error.coded for error in errors if error]]:
            yield from [f"rejection {each.code}" for each in message.phrases] if isinstance(message, Message) else ()
        for command, outcome in zip(applied.entry.commands, applied.outcomes, strict=False):
            for name, task in _iter_actions(command, outcome) if isinstance(outcome, c.Done) else ():
                request, options = calls.get(task, tasks[task].request), tasks[task].options
                used = non_default_fields(request, PLAIN_TASK) | non_default_fields(options, DEFAULT_OPTIONS)
                yield from [f"{name} with {option}" for option in used]


def _iter_actions(command: c.Command, done: c.Done) -> Iterator[tuple[str, TaskId]]:
    command = decode_command(command.command) if isinstance(command, c.IdempotentCommand) else command
    if isinstance(command, c.PurgeTasks):
        yield from [
            ("purge", each.id) for each, obstacle in zip(command.tasks, done.value, strict=False) if not obstacle
        ]
    elif type(command) in ACTIONS:
        name = FORCED_CANCEL if isinstance(command, c.Cancel) and command.force else ACTIONS[type(command)]
        yield name, command.task  # type: ignore[union-attr]
