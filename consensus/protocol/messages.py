"""The messages that peers exchange.

Invariant: after the `Hello`, a connection carries only msgpack frames of the form `[group, message]`, each at most
`MAX_FRAME_BYTES` long. Unknown messages are counted and dropped.
"""

import msgspec

from quorate.consensus.protocol.commands.reconciliation import OfflineResult
from quorate.consensus.protocol.lineage import Lineage
from quorate.consensus.protocol.members import ConfChange, ConfChangeRejection
from quorate.consensus.protocol.revocations import RevocationChange
from quorate.scheduling.model.task import NewTask, TaskId


class Hello(msgspec.Struct, frozen=True, array_like=True, tag="hello"):
    """The handshake that both sides send first. It must arrive within 5 seconds and fit in 4 KiB."""

    version: int
    cluster: str
    bootstrap_id: str
    """The ID assigned when the cluster was bootstrapped, or "" if the sender has not joined one."""
    peer: str
    disk: str
    incarnation: int
    disks: dict[str, str]
    """The disk ID of each initial voter or, before bootstrap, of each peer discovered so far."""
    wall_ms: int
    config: int = 0
    """The index of the latest configuration in the sender's log."""
    member: bool = False
    """Whether the latest configuration in the sender's log includes the sender."""
    address: str = ""
    """The sender's Raft address, as `host:port`."""
    levels: tuple[int, int] = (1, 1)
    """The lowest and highest feature level that the sender supports."""
    level: int = 0
    """The cluster's feature level, or 0 if the sender does not know it yet."""
    lineage: Lineage = Lineage()


class ClusterSuperseded(msgspec.Struct, frozen=True, array_like=True, tag="sup"):
    """Tell another peer of the sender's cluster that a recovery or a restore has replaced that cluster."""

    lineage: Lineage


# --- Raft
class PreVote(msgspec.Struct, frozen=True, array_like=True, tag="pv"):
    term: int
    last_index: int
    last_term: int
    disk: str = ""
    """The ID of the data directory with which the candidate's configuration lists the recipient as a voter.

    If the ID is its own, the recipient may vote even before it receives the log entry that made it a voter.
    """


class PreVoteReply(msgspec.Struct, frozen=True, array_like=True, tag="pvr"):
    proposed_term: int
    granted: bool
    term: int


class RequestVote(msgspec.Struct, frozen=True, array_like=True, tag="rv"):
    term: int
    last_index: int
    last_term: int
    disk: str = ""
    """The recipient's disk ID in the candidate's configuration, as in `PreVote.disk`."""


class RequestVoteReply(msgspec.Struct, frozen=True, array_like=True, tag="v"):
    term: int
    granted: bool


class AppendEntries(msgspec.Struct, frozen=True, array_like=True, tag="a"):
    """Replicate the entries after `prev_index`, or send a heartbeat if there are none.

    The follower copies two counters into its reply: `epoch`, by which the leader recognizes outdated replies, and
    `probe`, by which it confirms its leadership for linearizable reads.
    """

    term: int
    prev_index: int
    prev_term: int
    commit: int
    epoch: int
    probe: int
    entries: list[tuple[bytes, int, int]]
    """Consecutive (command, index, term) tuples, in PySyncObj's format."""


class AppendEntriesReply(msgspec.Struct, frozen=True, array_like=True, tag="ar"):
    term: int
    ok: bool
    match: int
    """If `ok`, the last index that matches the leader and is flushed. Otherwise, the index after which to resume."""
    voter: bool
    """Whether the follower is a voter in the latest configuration in its log."""
    epoch: int
    probe: int
    applied: int
    hash_index: int
    """The log index at which `state_hash` was computed, or 0 if there is none yet."""
    state_hash: bytes


class SnapshotChunk(msgspec.Struct, frozen=True, array_like=True, tag="sc"):
    """A byte range of the leader's snapshot file. It carries no commit index."""

    term: int
    index: int
    index_term: int
    offset: int
    total: int
    data: bytes
    epoch: int
    probe: int


class SnapshotReply(msgspec.Struct, frozen=True, array_like=True, tag="sr"):
    term: int
    index: int
    received: int
    """The next byte of the snapshot file that the follower needs, or -1 if it needs no more of this snapshot."""
    voter: bool
    epoch: int
    probe: int


class BootstrapStatus(msgspec.Struct, frozen=True, array_like=True, tag="h"):
    """The data directory ID of each initial peer, as far as the sender knows.

    Peers must agree on these to bootstrap.
    """

    bootstrap_id: str
    """The bootstrap ID, or "" before the sender has bootstrapped."""
    disk: str
    disks: dict[str, str]
    lineage: Lineage = Lineage()


class TimeoutNow(msgspec.Struct, frozen=True, array_like=True, tag="tn"):
    term: int


class ReadIndexRequest(msgspec.Struct, frozen=True, array_like=True, tag="ri"):
    request: int


class ReadIndexReply(msgspec.Struct, frozen=True, array_like=True, tag="rir"):
    request: int
    index: int
    """The confirmed read index, or 0 if the request must be retried."""


# --- operations and history
class Forward(msgspec.Struct, frozen=True, array_like=True, tag="f"):
    """Encoded operations that a peer forwards to the leader to append.

    `reserved` marks session renewals, task completions and lock releases, which use reserved space in the leader's
    queue. `work` holds the cost of applying each operation (see `replica/batch.py`). A missing value counts as 1.
    """

    ops: list[msgspec.Raw]
    reserved: bool
    work: tuple[int, ...] = ()


class ForwardRejected(msgspec.Struct, frozen=True, array_like=True, tag="nt"):
    """The recipient did not queue these forwarded operations. `reason` is `not_leader` or `full`."""

    numbers: list[int]
    reason: str


class HistoryRequest(msgspec.Struct, frozen=True, array_like=True, tag="ah"):
    after_end: int
    upto_end: int


class HistoryReply(msgspec.Struct, frozen=True, array_like=True, tag="hr"):
    """A page of finished tasks, encoded as msgpack, for a peer whose task history has gaps.

    Tasks are numbered in the order in which they finished. The page contains every requested task up to number
    `upto_end`, except those whose retention period has ended. If the sender cannot help because its own history is
    incomplete, `upto_end` is 0.
    """

    rows: list[bytes]
    upto_end: int


class StatusReport(msgspec.Struct, frozen=True, array_like=True, tag="b"):
    """A peer's wall clock, disk latency and event-loop lag, sent to the leader once per second."""

    wall_ms: int
    flush_ms: int = 0
    loop_lag_ms: int = 0
    sent_at: float = 0.0
    """The sender's monotonic time. The reply repeats it, so that the sender can measure the round trip."""


class StatusReportReply(msgspec.Struct, frozen=True, array_like=True, tag="br"):
    """The leader's reply. `median_skew_ms` is the recipient's wall clock minus the median of the voters' clocks."""

    median_skew_ms: int
    replication_lag: dict[str, int] = {}
    """The number of entries by which each member trails the leader."""
    report_sent_at: float = 0.0


class ConfirmClaims(msgspec.Struct, frozen=True, array_like=True, tag="cc"):
    """The leader's permission to start the attempts that were claimed on the recipient's behalf."""

    fences: tuple[int, ...]


class TransferLeader(msgspec.Struct, frozen=True, array_like=True, tag="ho"):
    """Ask the leader to transfer leadership to the peer `to`, or to the best candidate if `to` is empty."""

    number: int
    to: str


class TransferLeaderReply(msgspec.Struct, frozen=True, array_like=True, tag="hor"):
    """The reply to `TransferLeader`.

    If the sender is the leader, an empty `reason` means that the transfer has begun.
    """

    number: int
    is_leader: bool
    reason: str


class ConfChangeRequest(msgspec.Struct, frozen=True, array_like=True, tag="ac"):
    """Ask the leader for a membership change or a revocation. The reply repeats `number`."""

    number: int
    change: ConfChange | RevocationChange


class ConfChangeReply(msgspec.Struct, frozen=True, array_like=True, tag="cs"):
    """The index at which a membership change was committed, or the reason why it was rejected."""

    number: int
    index: int
    rejection: ConfChangeRejection | None
    pending: tuple[str, ...] = ()
    """After a revocation or removal, the members that have not stored it yet."""


class HashVerdict(msgspec.Struct, frozen=True, array_like=True, tag="hv"):
    """The majority's state hash at `index`. An empty hash means that no majority agrees and writes must stop."""

    index: int
    state_hash: bytes


# --- islands (minority partitions)
class IslandHeartbeat(msgspec.Struct, frozen=True, array_like=True, tag="il"):
    """A heartbeat by which peers without a quorum find each other. It is sent to all peers twice per second.

    After the network partition heals, a peer keeps sending it until the tasks that it started during the partition are
    done.
    """

    incarnation: int
    without_quorum: bool
    """Whether the sender has no quorum. If it has one again, the heartbeat only reports its unfinished tasks."""
    sees: tuple[str, ...]
    free_slots: int
    """The number of additional tasks that the sender can accept."""
    handlers: tuple[str, ...]
    holds: tuple[TaskId, ...]
    """Tasks from the recipient's outbox that the sender is running or whose results are unacknowledged."""


class UnassignedTask(msgspec.Struct, frozen=True, array_like=True):
    """An outbox task that needs a peer to run it."""

    task: TaskId
    namespace: str
    key: str
    handler: str
    excluded: tuple[str, ...] = ()
    """The peers whose handler did not accept the task's arguments when the partition began."""


class AssignmentRequest(msgspec.Struct, frozen=True, array_like=True, tag="iap"):
    """Ask the leader of a minority partition to choose peers for tasks that were submitted without a quorum."""

    tasks: tuple[UnassignedTask, ...]


class AssignmentReply(msgspec.Struct, frozen=True, array_like=True, tag="ipl"):
    """The peer chosen to run each task, or "" if a task with that idempotency key has already been assigned."""

    runners: dict[TaskId, str]


class AssignTask(msgspec.Struct, frozen=True, array_like=True, tag="iln"):
    """Ask the recipient to run a task from the sender's outbox."""

    task: NewTask


class IslandResult(msgspec.Struct, frozen=True, array_like=True, tag="irn"):
    """Return a task's result to the peer that accepted the task. `result` is None if the task was not completed."""

    task: TaskId
    result: OfflineResult | None


class IslandResultAck(msgspec.Struct, frozen=True, array_like=True, tag="ith"):
    """Confirm that a task result from a minority partition is on the disk of the peer that accepted the task."""

    task: TaskId


IslandMessage = IslandHeartbeat | AssignmentRequest | AssignmentReply | AssignTask | IslandResult | IslandResultAck

RaftMessage = (
    PreVote
    | PreVoteReply
    | RequestVote
    | RequestVoteReply
    | AppendEntries
    | AppendEntriesReply
    | SnapshotChunk
    | SnapshotReply
    | TimeoutNow
    | ReadIndexRequest
    | ReadIndexReply
    | BootstrapStatus
)
Message = (
    RaftMessage
    | Forward
    | ForwardRejected
    | HistoryRequest
    | HistoryReply
    | StatusReport
    | StatusReportReply
    | ConfirmClaims
    | HashVerdict
    | ClusterSuperseded
    | TransferLeader
    | TransferLeaderReply
    | ConfChangeRequest
    | ConfChangeReply
    | IslandMessage
)
