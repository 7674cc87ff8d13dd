"""An append-only record of the simulated clients' requests and responses.

Duplicate responses are recorded too, so that checkers can detect them. Deadlines use the clock of the peer that
received the request.
"""

from collections.abc import Callable
from typing import NamedTuple

import msgspec

from quorate.consensus.protocol.commands import Applied, Done, Outcome
from quorate.netsim.linearizability.history import EventType
from quorate.scheduling.model.limits import PrimitiveKind
from quorate.scheduling.model.task import Task, TaskId

PrimitiveKey = tuple[str, str, str]
"""The (kind, namespace, name) of a lock, semaphore or election."""


class FencedWrite(NamedTuple):
    """A client's write to an external resource that a lock protects.

    `address` identifies the lock, and `request` is the number of the request with which the client acquired it.
    """

    address: PrimitiveKey
    request: int
    fence: int
    accepted: bool


class ObservedAcquisition(msgspec.Struct, eq=False):
    """One client's use of a lock or semaphore, which it may acquire repeatedly.

    The client requests `share` permits out of a total of `limit`. A share of 0 means exclusive access.
    """

    kind: PrimitiveKind
    namespace: str
    names: tuple[str, ...]
    share: int
    limit: int
    priority: int
    session: str
    is_finished: bool = False
    fences: list[int] = []
    """The fencing tokens that the client received in its latest acquisition, one for each lock."""
    assumes_held: Callable[[], bool] = lambda: False
    """Returns whether the client currently considers itself the holder of all requested locks."""

    @property
    def weight(self) -> int:
        """The number of permits that this acquisition uses. An exclusive lock uses all of them."""
        return self.share or self.limit

    def __str__(self) -> str:
        return f"{self.kind} {' and '.join(self.names)}"


class ObservedArrival(msgspec.Struct, eq=False):
    """One arrival at a barrier.

    Attributes:
        party: Name of the arriving party. Empty if the client only waits.
        nth: How many times this party has arrived, including this time.
        generation: Identifies the use of the barrier that this arrival belongs to, or 0 before the response.
        outcome: The reported outcome of that generation.
        leaves: For a departure from a double barrier, the generation that the party entered. Otherwise 0.
    """

    name: str
    party: str
    nth: int
    leaves: int = 0
    generation: int = 0
    outcome: str = ""
    is_finished: bool = False
    is_inside: Callable[[], bool] = lambda: False
    """Returns whether the client currently considers itself inside a double barrier."""

    def __str__(self) -> str:
        return f"{self.party} at {self.name}"


class ObservedBallot(msgspec.Struct, eq=False):
    """The ballot of one simulated client in a vote, and the outcome that the client received."""

    name: str
    voter: str
    outcome: str = ""
    is_finished: bool = False

    def __str__(self) -> str:
        return f"voter {self.voter} of {self.name}"


class ObservedIncrement(msgspec.Struct, eq=False):
    """One increment of a counter, which a client may send several times with one idempotency key.

    `open` is the number of those requests that are unanswered. `numbers` holds the counter value in each response.
    """

    counter: str
    key: str
    open: int = 0
    numbers: list[int] = []


class CoordinationRecord:
    def __init__(self) -> None:
        self.acquisitions: dict[str, ObservedAcquisition] = {}
        """The record of each client's use of a lock or semaphore, by the name of the client's session."""
        self.grants: list[tuple[ObservedAcquisition, list[int]]] = []
        """Every successful acquisition that was reported to a client, with its fencing tokens."""
        self.sessions: dict[str, Callable[[], bool]] = {}
        """For each session, a function that returns whether its client currently considers it valid."""
        self.writes: list[FencedWrite] = []
        self.arrivals: list[ObservedArrival] = []
        self.ballots: list[ObservedBallot] = []
        self.increments: list[ObservedIncrement] = []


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
    type: EventType
    f: str
    key: str
    value: HistoryValue


class ObservedRequest(msgspec.Struct, eq=False):
    """The record of one request that a simulated client sent to one peer.

    Attributes:
        boot_id: Identifies the process that received the request.
        ids: The task IDs generated for a submission.
        outcome: The latest response. Always None for reads.
    """

    peer: str
    boot_id: int
    do: str
    key: str
    deadline: float
    ids: tuple[TaskId, ...] = ()
    response_count: int = 0
    outcome: Outcome | None = None
    index: int = 0

    def __str__(self) -> str:
        return f"{self.do} {self.key}".rstrip()


class ObservedRead(msgspec.Struct, eq=False):
    """The record of one linearizable read.

    `responses_before` is the number of responses that clients had received when the read began. The read must see every
    write that those responses acknowledged. `index` is its read index, and `applied` the replica's applied index.
    """

    peer: str
    responses_before: int
    index: int
    applied: int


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


class ObservedStream(msgspec.Struct, eq=False):
    """The events that one subscriber read. Each is (log index, position in the entry, summary) or `GAP`."""

    events: list[tuple[int, int, EventSummary] | None] = []
    position: tuple[int, int] = (0, 0)
    """The (log index, position within the log entry) of the last event that the subscriber read."""

    def add_event(self, index: int, n: int, summary: EventSummary) -> None:
        self.events.append((index, n, summary))
        self.position = (index, n)


class ObservedWait(msgspec.Struct, eq=False):
    """The record of a client that waited for a task to finish.

    `record` is the task as the peer last reported it to that client.
    """

    peer: str
    task: TaskId
    calls: int = 0
    record: Task | None = None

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
        self.unmodelled_keys: set[str] = set()
        """Idempotency keys of tasks that a deadline, an expiry or an operator may change, unknown to `history`."""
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
        self.retried_tasks: list[TaskId] = []
        """The workflows and calls whose manual retry was acknowledged."""
        self.start_signals: dict[tuple[str, int], TaskId] = {}
        """The workflow that first received each acknowledged signal with start, by unique key and value."""
        self.update_outcomes: dict[tuple[str, int], set[tuple[str, bytes]]] = {}
        """For those that are updates, the states and replies with which the client's waits have ended."""
        self.late_repetitions: list[tuple[str, Done, Applied]] = []
        """For each answer to a request that was repeated late: the request, its first outcome and that answer."""
        self.history: list[ClientHistoryEntry] = []
        """All task operations, in the order in which clients observed them."""

    def add_request(self, peer: str, boot_id: int, do: str, key: str, deadline: float) -> ObservedRequest:
        """Record a request. `deadline` is in seconds on the peer's monotonic clock."""
        request = ObservedRequest(peer, boot_id, do, key, deadline)
        self.requests.append(request)
        return request

    def add_response(self, request: ObservedRequest, outcome: Outcome | None, index: int) -> None:
        """Record a response. `index` is the log entry that produced it, or 0 if there is none."""
        request.response_count += 1
        request.outcome = outcome
        request.index = index
        self.responses.append(request)
