"""What clients asked and were told, in order.

Law: append-only. A request that is answered again is told again, so that it can be seen. Deadlines are in the clock of
the peer that was asked.
"""

from typing import Literal, NamedTuple

from quorate.consensus.protocol.commands import Outcome
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord
from quorate.scheduling.model.task import Task, TaskId

HistoryValue = str | int | None | tuple[str | int, ...]


class ClientHistoryEntry(NamedTuple):
    """A line of the history. `process`: one request each. `type`: invoke, ok (told so), fail (surely not done), info
    (not known). `f`: submit, cancel, retry, read, look, list. `key`: of the submission spoken of.

    `value`: of a submission the id of its first task (when asked: the id it would get); of a look `(id, state, fence)`,
    the state "" where there is no such task; of a read the log index; of a list the ids found.
    """

    process: int
    type: Literal["invoke", "ok", "fail", "info"]
    f: str
    key: str
    value: HistoryValue
    time: float


class ObservedRequest:
    """One thing asked of one peer. `life`: of the machine then. `ids`: minted for the tasks of a submission. `outcome`:
    of reads None.
    """

    __slots__ = ("boot_id", "deadline", "do", "ids", "index", "key", "outcome", "peer", "response_count")

    def __init__(self, peer: str, life: int, do: str, key: str, deadline: float) -> None:
        self.peer = peer
        self.boot_id = life
        self.do = do
        self.key = key
        self.deadline = deadline
        self.ids: tuple[TaskId, ...] = ()
        self.response_count = 0
        self.outcome: Outcome | None = None
        self.index = 0

    def __str__(self) -> str:
        return f"{self.do} {self.key}".rstrip()


class ObservedRead:
    """One linearizable read at one peer. `told_before`: how many answers anybody had been given when it began."""

    __slots__ = ("applied", "index", "peer", "responses_before")

    def __init__(self, peer: str, told_before: int) -> None:
        self.peer = peer
        self.responses_before = told_before
        self.index = self.applied = -1


class ObservedPurge(NamedTuple):
    """A task that was told to be forgotten. `entry`: that did it. `asked`, `said`: requests made, and lines of the
    history, by the time it was told.
    """

    entry: int
    requests_before: int
    history_length: int


EventSummary = tuple[str, str, int, str]
"""Of an event: kind, whom it is about, fence or incarnation, peer or what else there is to say."""
GAP = None
"""Stands among what a follower was told where it was told that events are missing."""


class ObservedStream:
    """What one follower of the event stream read, in its order: (log index, n-th of the entry, gist), or GAP."""

    __slots__ = ("events", "position")

    def __init__(self) -> None:
        self.events: list[tuple[int, int, EventSummary] | None] = []
        self.position = (0, 0)
        """Address of the last event read."""

    def add_event(self, at: int, n: int, gist: EventSummary) -> None:
        self.events.append((at, n, gist))
        self.position = (at, n)

    def add_gap(self) -> None:
        self.events.append(GAP)


class ObservedWait:
    """One waiting for the end of a task. `record`: what was told at the end, the last time."""

    __slots__ = ("calls", "peer", "record", "task")

    def __init__(self, peer: str, task: TaskId) -> None:
        self.peer = peer
        self.task = task
        self.calls = 0
        self.record: Task | None = None

    def notify(self, record: Task) -> None:
        self.calls += 1
        self.record = record


class OutboxReceipt(NamedTuple):
    """What a site was told to be kept by its peer, as its letter of that number. `disk`: how many the peer had lost."""

    peer: str
    disk: int
    number: int
    key: str


class ClientRecord:
    def __init__(self) -> None:
        self.streams: list[ObservedStream] = []
        self.waits: list[ObservedWait] = []
        self.requests: list[ObservedRequest] = []
        self.responses: list[ObservedRequest] = []
        """In the order of answers."""
        self.reads: list[ObservedRead] = []
        """In the order of answers; those without one are not here."""
        self.kv_history: list[ClientHistoryEntry] = []
        """The history of kept values, each a register: `read`, `write`, `cas`."""
        self.purge_requested: set[TaskId] = set()
        """Tasks that somebody has asked to be forgotten, done or not ..."""
        self.purged_keys: set[str] = set()
        """... and their keys, which belong to another task afterwards."""
        self.self_cancelling_keys: set[str] = set()
        """Keys of tasks that their deadlines cancel, which no client has asked for."""
        self.purged: dict[TaskId, ObservedPurge] = {}
        """Those that were forgotten, as was told."""
        self.coordination = CoordinationRecord()
        """What programs did with locks, barriers and counters."""
        self.outbox_receipts: list[OutboxReceipt] = []
        self.outbox_keys: dict[TaskId, str] = {}
        """By the ids that sites gave them, the keys of what they asked for."""
        self.history: list[ClientHistoryEntry] = []
        """All of it as clients saw it, in order."""

    def add_wait(self, peer: str, task: TaskId) -> ObservedWait:
        waited = ObservedWait(peer, task)
        self.waits.append(waited)
        return waited

    def add_request(self, peer: str, life: int, do: str, key: str, deadline: float) -> ObservedRequest:
        """`deadline`: monotonic second of the peer's clock."""
        asked = ObservedRequest(peer, life, do, key, deadline)
        self.requests.append(asked)
        return asked

    def add_response(self, asked: ObservedRequest, outcome: Outcome | None, index: int) -> None:
        """`index`: of the entry that answered it (0: none, or what it asks for was there before)."""
        asked.response_count += 1
        asked.outcome, asked.index = outcome, index
        self.responses.append(asked)

    def begin_read(self, peer: str) -> ObservedRead:
        return ObservedRead(peer, len(self.responses))

    def end_read(self, read: ObservedRead, index: int, applied: int) -> None:
        """`index`: the point given; `applied`: the last entry its state had applied then."""
        read.index, read.applied = index, applied
        self.reads.append(read)
