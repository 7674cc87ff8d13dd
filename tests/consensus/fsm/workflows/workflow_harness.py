"""A log harness that plays the part of the workflow runtime."""

from typing import Any

from quorate.consensus.protocol.commands import (
    AppendJournal,
    Command,
    Finish,
    OpenSession,
    OutcomeOp,
    PeerDescriptor,
    SendSignal,
    SetError,
    StageTasks,
)
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.model.journal import (
    Called,
    Hold,
    JournalEvent,
    Raised,
    Record,
    Suspend,
    WorkflowStatus,
)
from quorate.scheduling.model.retries import RetryPoint
from quorate.scheduling.model.task import NewTask, Task, TaskError
from tests.consensus.fsm.harness import LogHarness, id_of, new

DECLARED = (Declaration("flow", is_workflow=True), Declaration("h"))
SESSION_TTL_MS = 1 << 40


class WorkflowHarness(LogHarness):
    """Peer `a` provides the workflow `flow` and the task `h`, and its session does not expire."""

    def __init__(self) -> None:
        super().__init__()
        self.open()

    def open(self, peer: str = "a", incarnation: int = 1, slots: int = 10, versions: tuple[str, ...] = ("1",)) -> None:
        info = PeerDescriptor("", slots, ("flow", "h"), declared=DECLARED, versions={"flow": versions})
        self.done(OpenSession(peer, incarnation, SESSION_TTL_MS, info, id_key=b"k" * 16), peer, incarnation)

    def start(self, number: int = 1, **fields: Any) -> None:
        self.submit(new(number, handler="flow", **fields))
        self.claim(number)

    def events(self, number: int = 1) -> list[JournalEvent]:
        return [entry.event for entry in self.machine.workflows.read(id_of(number), 0, 1 << 40).entries]

    def status(self, number: int = 1, **signals_read: int) -> WorkflowStatus:
        return WorkflowStatus(self.machine.workflows.read(id_of(number), 1 << 40).length, signals_read)

    def writing(self, number: int, *records: Record, tasks: tuple[NewTask, ...] = (), **fields: Any) -> AppendJournal:
        stage, index = StageTasks(tasks, self.machine.index), self.machine.index
        return AppendJournal(
            id_of(number), self.task(number).fence, index, self.status(number), records, stage, **fields
        )

    def calling(self, number: int, *children: NewTask, again: bool = False, **fields: Any) -> AppendJournal:
        calls = [Called(child.id, "task", child.handler, round=int(again)) for child in children]
        return self.writing(number, *calls, tasks=children, **fields)

    def call(self, number: int, *children: NewTask, again: bool = False) -> None:
        self.done(self.calling(number, *children, again=again))

    def end(self, number: int, outcome: OutcomeOp) -> None:
        self.done(Finish(id_of(number), self.task(number).fence, (outcome,)))

    def suspend(self, number: int = 1, wake_at_ms: int | None = None, hold: Hold = "", is_cached: bool = False) -> None:
        self.end(number, Suspend(self.status(number), wake_at_ms, "something", hold, is_cached))

    def raise_error(self, number: int = 1, after_error: tuple[str, ...] = (), kind: str = "Broken") -> None:
        self.done(self.writing(number, Raised(point=RetryPoint(after_error=after_error), error_type=kind)))
        self.end(number, SetError(TaskError(kind, "it broke"), 0))

    def raise_error_before(self, command: Command) -> None:
        """Fail workflow 1 and apply a command in the same log entry, before housekeeping cancels the children."""
        self.done(self.writing(1, Raised(error_type="Broken")))
        failure = Finish(id_of(1), self.task(1).fence, (SetError(TaskError("Broken", "it broke"), 0),))
        self.entry([self.op(failure), self.op(command)])

    def signal(self, number: int = 1, value: bytes = b"1", name: str = "go") -> None:
        self.done(SendSignal(id_of(number), name, value))

    def ended(self, number: int) -> Task:
        record = self.machine.tombstones[id_of(number)].record
        assert record is not None
        return record
