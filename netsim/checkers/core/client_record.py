"""An append-only record of the simulated clients' requests and responses.

Duplicate responses are recorded too, so that checkers can detect them. Deadlines use the clock of the peer that
received the request.
"""

from typing import Literal, NamedTuple

from quorate.consensus.protocol.commands import Outcome, OwnerRecord
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord
from quorate.scheduling.model.task import Task, TaskId

HistoryValue = str | int | None | tuple[str | int, ...]


class ClientHistoryEntry(NamedTuple):
    """One entry of a Jepsen-style client history.

    Attributes:
        process: Number of the request.
        type: `invoke`, `ok`, `fail` (definitely not applied) or `info` (unknown outcome).
        f: The operation: `submit`, `cancel`, `retry`, `read`, `get` or `list`.
        key: Idempotency key of the submission that the operation refers to.
        value: For `submit`, the ID of the first task (the proposed ID on `invoke`). For `get`, `(id, state, fence)`,
            with an empty state if the task does not exist. For `read`, the log index. For `list`, the task IDs.
    """

    process: int
    type: Literal["invoke", "ok", "fail", "info"]
    f: str
    key: str
    value: HistoryValue
    time: float


class ObservedRequest:
    """The record of one request that a simulated client sent to one peer.

    Attributes:
        boot_id: Identifies the process that received the request.
        ids: The task IDs generated for a submission.
        outcome: The latest response. Always None for reads.
    """

    __slots__ = ("boot_id", "deadline", "do", "ids", "index", "key", "outcome", "peer", "response_count")

    def __init__(self, peer: str, boot_id: int, do: str, key: str, deadline: float) -> None:
        self.peer = peer
        self.boot_id = boot_id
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
    """The record of one linearizable read.

    `responses_before` is the number of responses that clients had received when the read began. The read must see every
    write that those responses acknowledged.
    """

    __slots__ = ("applied", "index", "peer", "responses_before")

    def __init__(self, peer: str, responses_before: int) -> None:
        self.peer = peer
        self.responses_before = responses_before
        self.index = self.applied = -1


class ObservedPurge(NamedTuple):
    """A purge (permanent deletion) of a task that the cluster has acknowledged.

    Attributes:
        entry: Log index of the purge.
        requests_before: Number of requests sent before the acknowledgement.
        history_length: Length of the client history at the acknowledgement.
    """

    entry: int
    requests_before: int
    history_length: int


EventSummary = tuple[str, str, int, str]
"""A compact form of an event, used to compare events between peers.

For a task event it is (event kind, task ID, fencing token, peer). `summarize_event` defines the fields for other
events.
"""
GAP = None
"""Marks the point in a stream at which the peer reported missing events."""


class ObservedStream:
    """The events that one subscriber read. Each is (log index, position in the entry, summary) or `GAP`."""

    __slots__ = ("events", "position")

    def __init__(self) -> None:
        self.events: list[tuple[int, int, EventSummary] | None] = []
        self.position = (0, 0)
        """The (log index, position within the log entry) of the last event that the subscriber read."""

    def add_event(self, index: int, n: int, summary: EventSummary) -> None:
        self.events.append((index, n, summary))
        self.position = (index, n)

    def add_gap(self) -> None:
        self.events.append(GAP)


class ObservedWait:
    """The record of a client that waited for a task to finish.

    `record` is the task as the peer last reported it to that client.
    """

    __slots__ = ("calls", "peer", "record", "task")

    def __init__(self, peer: str, task: TaskId) -> None:
        self.peer = peer
        self.task = task
        self.calls = 0
        self.record: Task | None = None

    def notify(self, record: Task | None) -> None:
        self.calls += 1
        self.record = record


class OutboxReceipt(NamedTuple):
    """A peer's confirmation that it stored a submission in its local outbox, to be forwarded to the cluster.

    `disk` counts the wipes of the peer's disk so far, so that a checker can tell if a later wipe destroyed the
    submission.
    """

    peer: str
    disk: int
    number: int
    key: str


class UniqueResponse(NamedTuple):
    """The task that a submission with a unique key returned.

    `key` is the idempotency key, and `sent_at` is a log index that was applied before that key was first sent.
    The submission took effect no later than the log index `answered_at`.
    """

    key: str
    task: TaskId
    sent_at: int
    answered_at: int
    args: bytes


class NamespaceWrite(NamedTuple):
    """An acknowledged write to a namespace that moves between shards.

    `at_request` and `at_response` are the other shards' records of the namespace at those two times.
    """

    namespace: str
    kind: str
    at_request: OwnerRecord | None
    at_response: OwnerRecord | None = None


class LeaseGrant(NamedTuple):
    """A confirmation that a session lasts until the simulation time `until`.

    `applied` and `term` are the applied index and the term of the peer that gave the confirmation.
    """

    is_peer: bool
    session: str
    until: float
    applied: int
    term: int


class ClientRecord:
    def __init__(self) -> None:
        self.streams: list[ObservedStream] = []
        self.waits: list[ObservedWait] = []
        self.requests: list[ObservedRequest] = []
        self.responses: list[ObservedRequest] = []
        """Answered requests, in response order."""
        self.reads: list[ObservedRead] = []
        """Completed reads, in response order."""
        self.kv_history: list[ClientHistoryEntry] = []
        """The history of key-value operations: `read`, `write` and `cas`."""
        self.purge_requested: set[TaskId] = set()
        """Tasks that a client tried to purge, whether or not it succeeded."""
        self.purged_keys: set[str] = set()
        """The idempotency keys of the tasks that a client tried to purge. A purge frees the key for a new task."""
        self.self_cancelling_keys: set[str] = set()
        """Idempotency keys of tasks that a deadline or expiry may cancel without a client request."""
        self.purged: dict[TaskId, ObservedPurge] = {}
        """Tasks whose purge was acknowledged."""
        self.lease_grants: list[LeaseGrant] = []
        self.coordination = CoordinationRecord()
        self.outbox_receipts: list[OutboxReceipt] = []
        self.outbox_keys: dict[TaskId, str] = {}
        """The idempotency key of each task in a peer's outbox, by the task ID under which it was stored there."""
        self.outbox_owners: dict[TaskId, str] = {}
        """The peer in whose outbox each of those tasks was stored."""
        self.unique_responses: list[UniqueResponse] = []
        self.signals: dict[TaskId, tuple[int, int]] = {}
        """For each workflow, how many signals were acknowledged, and how many may have been committed."""
        self.namespace_writes: list[NamespaceWrite] = []
        self.remote_owners: dict[str, OwnerRecord] = {}
        """The latest record of each namespace that the other shards have."""
        self.remote_tokens: list[tuple[str, str, int, int]] = []
        """The tokens that the other shards issued, as (namespace, kind of token, first, last)."""
        self.delays_ms: dict[TaskId, int] = {}
        """The requested delay of each task, by the ID under which it was submitted."""
        self.history: list[ClientHistoryEntry] = []
        """All task operations, in the order in which clients observed them."""

    def add_wait(self, peer: str, task: TaskId) -> ObservedWait:
        wait = ObservedWait(peer, task)
        self.waits.append(wait)
        return wait

    def add_request(self, peer: str, boot_id: int, do: str, key: str, deadline: float) -> ObservedRequest:
        """Record a request. `deadline` is in seconds on the peer's monotonic clock."""
        request = ObservedRequest(peer, boot_id, do, key, deadline)
        self.requests.append(request)
        return request

    def add_response(self, request: ObservedRequest, outcome: Outcome | None, index: int) -> None:
        """Record a response. `index` is the log entry that produced it, or 0 if there is none."""
        request.response_count += 1
        request.outcome, request.index = outcome, index
        self.responses.append(request)

    def begin_read(self, peer: str) -> ObservedRead:
        return ObservedRead(peer, len(self.responses))

    def end_read(self, read: ObservedRead, index: int, applied: int) -> None:
        """Record a completed read with its read index and the replica's applied index."""
        read.index, read.applied = index, applied
        self.reads.append(read)
