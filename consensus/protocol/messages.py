"""The messages that peers exchange.

Invariants:

- After the `Hello`, a connection carries only frames with one msgpack message, each at most `MAX_FRAME_BYTES` long.
  Unknown and invalid messages are counted and dropped.
- Every number, string and collection has a declared bound (see `bounds.py`). Rules that relate several fields or
  depend on the receiver are in `consensus/admin/validation.py`.
- A later release may append fields with defaults, which this one ignores. It may send a new message, or rely on a new
  field, only once the cluster has reached the feature level that introduced it. It must list both under that level, as
  it does commands and their fields, because peers compare the fingerprints of their messages.
"""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from quorate.consensus.protocol.bounds import (
    MAX_APPEND_ENTRIES,
    MAX_ENTRY_BYTES,
    MAX_ITEMS,
    MAX_MEMBERS,
    Address,
    Build,
    Explanation,
    Identifier,
    Index,
    Level,
    MonotonicTime,
    Name,
    PeerName,
    RequestId,
    StateHash,
    Term,
    WalPosition,
)
from quorate.consensus.protocol.commands.coordination import MAX_KEEPALIVES, SessionId
from quorate.consensus.protocol.commands.resources import BlobName
from quorate.consensus.protocol.lineage import Lineage
from quorate.consensus.protocol.members import ConfChange, ConfChangeRejection
from quorate.consensus.protocol.revocations import RevocationChange
from quorate.consensus.protocol.telemetry import MAX_PAGE_BYTES, MAX_PAGE_LINES, LogLine, LogPage, Progress
from quorate.scheduling.model.task import Count, Ms, TaskId
from quorate.scheduling.model.types import FencingToken
from quorate.scheduling.placement.score import PeerLoad

MAX_CHUNK_BYTES = 4 * 1024 * 1024
MAX_ANCHORS = 64
MAX_REPORTED_HASHES = 4_096
MAX_QUERIES = 1_024
MAX_RENEWALS = 10_000
"""The maximum number of client session renewals in one `StatusReportReply`."""

BoundedTaskId = Annotated[TaskId, Meta(max_length=64)]
Disks = Annotated[dict[PeerName, Identifier], Meta(max_length=MAX_MEMBERS)]
Peers = Annotated[tuple[Name, ...], Meta(max_length=4 * MAX_MEMBERS)]
"""Peer IDs, which can include peers that have left the cluster."""
Entry = tuple[Annotated[bytes, Meta(min_length=1, max_length=MAX_ENTRY_BYTES + 1)], Index, Term]
"""A (command, index, term) tuple, in PySyncObj's format. The command's first byte gives its type."""


class DiskMark(msgspec.Struct, frozen=True, array_like=True):
    """A state that a peer's data directory is known to have reached (see `raft/rollback.py`)."""

    disk: Identifier
    incarnation: Count
    flushed: WalPosition


class EntryId(msgspec.Struct, frozen=True, array_like=True):
    """Identifies a log entry even if a reverted disk has caused its index and term to be used twice."""

    index: Index = 0
    term: Term = 0
    checksum: Count = 0
    """See `RaftLog.checksum_at`."""


SchemaFingerprints = Annotated[dict[Level, Annotated[dict[Name, Name], Meta(max_length=256)]], Meta(max_length=16)]
"""The fingerprint of each kind of stored data, by feature level. See `compatibility/schemas.py`."""


class Hello(msgspec.Struct, frozen=True, array_like=True, tag="hello"):
    """The handshake that both sides send first. It must arrive within 5 seconds and fit in 32 KiB."""

    version: Count
    cluster: Name
    bootstrap_id: Identifier
    """The ID assigned when the cluster was bootstrapped, or "" if the sender has not joined one."""
    peer: PeerName
    disk: Identifier
    incarnation: Count
    disks: Disks
    """The disk ID of each initial voter or, before bootstrap, of each peer discovered so far."""
    wall_ms: Ms
    config: Index = 0
    """The index of the latest configuration in the sender's log."""
    address: Address = ""
    """The sender's Raft address, as `host:port`."""
    levels: tuple[Level, Level] = (1, 1)
    """The lowest and highest feature level that the sender supports."""
    level: Level = 0
    """The cluster's feature level, or 0 if the sender does not know it yet."""
    lineage: Lineage = Lineage()
    flushed: WalPosition = 0
    marks: Annotated[dict[PeerName, DiskMark], Meta(max_length=MAX_MEMBERS)] = {}
    """What the sender knows about the data directory of each other member."""
    committed: EntryId = EntryId()
    """The last entry that the sender knows to be committed."""
    anchors: Annotated[tuple[EntryId, ...], Meta(max_length=MAX_ANCHORS)] = ()
    """The first entries of the most recent terms that the sender has compacted."""
    compared: Annotated[dict[PeerName, tuple[Count, bool]], Meta(max_length=MAX_MEMBERS)] = {}
    """The incarnation in each member's last handshake, and whether that handshake conflicted with the sender's log."""
    build: Build = ""
    schemas: SchemaFingerprints = {}


class Ping(msgspec.Struct, frozen=True, array_like=True, tag="pg"):
    """Test whether a connected process is alive, because another one with the incarnation `newcomer` uses its ID."""

    newcomer: Count
    is_reply: bool


class ClusterSuperseded(msgspec.Struct, frozen=True, array_like=True, tag="sup"):
    """Tell another peer of the sender's cluster that a recovery or a restore has replaced that cluster."""

    lineage: Lineage


# --- Raft
class PreVote(msgspec.Struct, frozen=True, array_like=True, tag="pv"):
    term: Term
    last_index: Index
    last_term: Term
    disk: Identifier = ""
    """The ID of the data directory with which the candidate's configuration lists the recipient as a voter.

    If the ID is its own, the recipient may vote even before it receives the log entry that made it a voter.
    """


class PreVoteReply(msgspec.Struct, frozen=True, array_like=True, tag="pvr"):
    proposed_term: Term
    granted: bool
    term: Term


class RequestVote(msgspec.Struct, frozen=True, array_like=True, tag="rv"):
    term: Term
    last_index: Index
    last_term: Term
    disk: Identifier = ""
    """The recipient's disk ID in the candidate's configuration, as in `PreVote.disk`."""


class RequestVoteReply(msgspec.Struct, frozen=True, array_like=True, tag="v"):
    term: Term
    granted: bool


class AppendEntries(msgspec.Struct, frozen=True, array_like=True, tag="a"):
    """Replicate the entries after `prev_index`, or send a heartbeat if there are none.

    The follower copies two counters into its reply: `epoch`, by which the leader recognizes outdated replies, and
    `probe`, by which it confirms its leadership for linearizable reads.
    """

    term: Term
    prev_index: Index
    prev_term: Term
    commit: Index
    epoch: Count
    probe: Count
    entries: Annotated[list[Entry], Meta(max_length=MAX_APPEND_ENTRIES)]
    """Consecutive entries, whose terms do not decrease."""
    prev_checksum: Count = 0
    """The `RaftLog.checksum_at` of `prev_index`, or 0 once the follower has accepted an append."""
    flushed: WalPosition = 0


class AppendEntriesReply(msgspec.Struct, frozen=True, array_like=True, tag="ar"):
    term: Term
    ok: bool
    match: Index
    """If `ok`, the last index that matches the leader and is flushed. Otherwise, the index after which to resume."""
    voter: bool
    """Whether the follower is a voter in the latest configuration in its log."""
    epoch: Count
    probe: Count
    applied: Index
    is_waiting: bool = True
    """Whether the follower's clients are waiting for commits. If not, the leader may briefly defer its updates."""
    flush_ms: Count = 0
    """The duration of the follower's last disk flush, or the age of an unfinished write if that is greater."""
    flushed: WalPosition = 0


class SnapshotChunk(msgspec.Struct, frozen=True, array_like=True, tag="sc"):
    """A byte range of the leader's snapshot file. It carries no commit index."""

    term: Term
    index: Index
    index_term: Term
    offset: Count
    total: Count
    data: Annotated[bytes, Meta(max_length=MAX_CHUNK_BYTES)]
    epoch: Count
    probe: Count


class SnapshotReply(msgspec.Struct, frozen=True, array_like=True, tag="sr"):
    term: Term
    index: Index
    received: Annotated[int, Meta(ge=-1, le=1 << 48)]
    """The next byte of the snapshot file that the follower needs, or -1 if it needs no more of this snapshot."""
    voter: bool
    epoch: Count
    probe: Count


class BootstrapStatus(msgspec.Struct, frozen=True, array_like=True, tag="h"):
    """The data directory ID of each initial peer, as far as the sender knows.

    Peers must agree on these to bootstrap.
    """

    bootstrap_id: Identifier
    """The bootstrap ID, or "" before the sender has bootstrapped."""
    disk: Identifier
    disks: Disks
    lineage: Lineage = Lineage()


class TimeoutNow(msgspec.Struct, frozen=True, array_like=True, tag="tn"):
    term: Term


class ReadIndexRequest(msgspec.Struct, frozen=True, array_like=True, tag="ri"):
    request: RequestId


class ReadIndexReply(msgspec.Struct, frozen=True, array_like=True, tag="rir"):
    request: RequestId
    index: Index
    """The confirmed read index, or 0 if the request must be retried."""


# --- operations and history
class Forward(msgspec.Struct, frozen=True, array_like=True, tag="f"):
    """Encoded operations that a peer forwards to the leader to append.

    `reserved` marks session commands, task completions and lock releases, which use reserved space in the leader's
    queue. `work` holds the cost of applying each operation (see `replica/batch.py`). A missing value counts as 1.
    """

    ops: Annotated[list[msgspec.Raw], Meta(max_length=MAX_ITEMS)]
    reserved: bool
    work: Annotated[tuple[Count, ...], Meta(max_length=MAX_ITEMS)] = ()


class ForwardRejected(msgspec.Struct, frozen=True, array_like=True, tag="nt"):
    """The recipient did not queue these forwarded operations. `reason` is `not_leader`, `full` or `undecodable`."""

    numbers: Annotated[list[Count], Meta(max_length=MAX_ITEMS)]
    reason: Explanation


class Keepalive(msgspec.Struct, frozen=True, array_like=True, tag="ka"):
    """Ask the leader to renew client sessions or, if `clients` is empty, the sender's own session."""

    incarnation: Count
    number: RequestId
    clients: Annotated[tuple[SessionId, ...], Meta(max_length=MAX_KEEPALIVES)] = ()


class KeepaliveReply(msgspec.Struct, frozen=True, array_like=True, tag="kar"):
    """The reply to `Keepalive`. The sessions that exist after the log is applied up to `index` have been renewed."""

    incarnation: Count
    number: RequestId
    index: Index


class HistoryRequest(msgspec.Struct, frozen=True, array_like=True, tag="ah"):
    after_end: Count
    upto_end: Count


class HistoryReply(msgspec.Struct, frozen=True, array_like=True, tag="hr"):
    """A page of finished tasks, encoded as msgpack, for a peer whose task history has gaps.

    Tasks are numbered in the order in which they finished. The page contains every task after number `after_end` and up
    to number `upto_end`, except those that were deleted or have expired, so it can be empty. If the sender cannot help
    because its own history is incomplete, both numbers are 0.
    """

    rows: Annotated[list[bytes], Meta(max_length=MAX_ITEMS)]
    after_end: Count
    upto_end: Count
    lost_to: Count = 0
    """The number up to which the sender has given up on tasks that no peer has, if the page can lack any of them."""
    index: Index = 0
    """The log index that the receiver must apply first, because the page lacks the rows deleted up to there."""


class HistoryQuery(msgspec.Struct, frozen=True, array_like=True):
    """A lookup of one row. Each kind stands for a `find` method of `HistoryPort`, and the other fields are its key."""

    kind: Literal["task", "key", "unique_key", "record", "record_at"]
    names: Annotated[tuple[Name, ...], Meta(max_length=3)]
    end_seq: Count = 0


class LookupRequest(msgspec.Struct, frozen=True, array_like=True, tag="lq"):
    """Ask for rows of the history on behalf of a peer that keeps none (see `replica/remote_history.py`)."""

    number: RequestId
    index: Index
    """The log index that the recipient must have applied."""
    queries: Annotated[list[HistoryQuery], Meta(max_length=MAX_QUERIES)]


class LookupReply(msgspec.Struct, frozen=True, array_like=True, tag="lr"):
    """The answers to the first queries of a `LookupRequest`, as of log index `index`. There may be none."""

    number: RequestId
    index: Index
    rows: Annotated[list[bytes], Meta(max_length=MAX_QUERIES)]
    """Each row as msgpack, or empty bytes if the query has found nothing."""


PeerNames = Annotated[tuple[PeerName, ...], Meta(max_length=MAX_MEMBERS)]


class StatusReport(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, tag="b"):
    """A peer's wall clock, disk latency, event-loop lag and load, sent to the leader once per second."""

    wall_ms: Ms
    flush_ms: Ms = 0
    loop_lag_ms: Ms = 0
    sent_at: MonotonicTime = 0.0
    """The sender's monotonic time. The reply repeats it, so that the sender can measure the round trip."""
    unreachable: PeerNames = ()
    """The members to which the sender has no connection."""
    load: PeerLoad = PeerLoad()
    renewals_since: Ms = 0
    """The cluster monotonic time from which the sender needs `StatusReportReply.renewals`."""


class StatusReportReply(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, tag="br"):
    """The leader's reply. `median_skew_ms` is the recipient's wall clock minus the median of the voters' clocks."""

    median_skew_ms: Annotated[int, Meta(ge=-(1 << 48), le=1 << 48)]
    replication_lag: Annotated[dict[PeerName, Count], Meta(max_length=MAX_MEMBERS)] = {}
    """The number of entries by which each member trails the leader."""
    report_sent_at: MonotonicTime = 0.0
    unreachable: Annotated[dict[PeerName, PeerNames], Meta(max_length=MAX_MEMBERS)] = {}
    """The broken links of each peer that the leader can reach, if it has any."""
    loads: Annotated[dict[PeerName, PeerLoad], Meta(max_length=MAX_MEMBERS)] = {}
    """The load that each member last reported."""
    term: Term = 0
    elapsed: Ms = 0
    """The cluster monotonic time of the leader of `term`. Both are 0 until that leader has begun its term."""
    renewals: Annotated[dict[SessionId, Ms], Meta(max_length=MAX_RENEWALS)] = {}
    """The cluster monotonic time of the last keepalive of each recently renewed client session."""


class ConfirmClaims(msgspec.Struct, frozen=True, array_like=True, tag="cc"):
    """The leader's permission to start the attempts that were claimed on the recipient's behalf."""

    fences: Annotated[tuple[FencingToken, ...], Meta(max_length=MAX_ITEMS)]


class TransferLeader(msgspec.Struct, frozen=True, array_like=True, tag="ho"):
    """Ask the leader to transfer leadership to the peer `to`, or to the best candidate if `to` is empty."""

    number: RequestId
    to: Name


class TransferLeaderReply(msgspec.Struct, frozen=True, array_like=True, tag="hor"):
    """The reply to `TransferLeader`.

    If the sender is the leader, an empty `reason` means that the transfer has begun.
    """

    number: RequestId
    is_leader: bool
    reason: Explanation


class ConfChangeRequest(msgspec.Struct, frozen=True, array_like=True, tag="ac"):
    """Ask the leader for a membership change or a revocation. The reply repeats `number`."""

    number: RequestId
    change: ConfChange | RevocationChange


class ConfChangeReply(msgspec.Struct, frozen=True, array_like=True, tag="cs"):
    """The index at which a membership change was committed, or the reason why it was rejected."""

    number: RequestId
    index: Index
    rejection: ConfChangeRejection | None
    pending: Peers = ()
    """After a revocation or removal, the members that have not stored it yet."""


class StateHashReport(msgspec.Struct, frozen=True, array_like=True, tag="sh"):
    """The sender's state hashes at some log indexes, in ascending order (see `replica/divergence.py`)."""

    build: Build
    applied: Index
    """The index up to which the sender has applied the log and reported its hashes."""
    hashes: Annotated[list[tuple[Index, StateHash]], Meta(max_length=MAX_REPORTED_HASHES)]
    is_quarantined: bool


# --- islands (minority partitions)
class IslandHeartbeat(msgspec.Struct, frozen=True, array_like=True, tag="il"):
    """A heartbeat by which peers without a quorum find each other. It is sent to all peers twice per second."""

    sees: Peers
    """The peers whose heartbeats the sender has recently received."""


# --- blobs
class BlobRequest(msgspec.Struct, frozen=True, array_like=True, tag="bq"):
    """Ask for a byte range of a blob. A size of 0 reports that the recipient has sent a corrupt copy."""

    blob: BlobName
    offset: Count
    size_bytes: Annotated[int, Meta(ge=0, le=MAX_CHUNK_BYTES)]


class BlobChunk(msgspec.Struct, frozen=True, array_like=True, tag="bc"):
    """The reply to `BlobRequest`. `data` is empty if the sender cannot supply it."""

    blob: BlobName
    offset: Count
    data: Annotated[bytes, Meta(max_length=MAX_CHUNK_BYTES)]


# --- task logs and progress
class TaskLogRequest(msgspec.Struct, frozen=True, array_like=True, tag="tl"):
    """Ask the peer that ran an attempt for a page of its log. The reply repeats `number`."""

    number: RequestId
    task: BoundedTaskId
    seq: Count
    """The task's submission number, which tells it apart from a purged task with the same ID."""
    attempt: Count
    """The attempt number, or 0 for the attempts that started in a minority partition."""
    after: Count
    """Only lines with a higher number are returned."""
    max_lines: Annotated[int, Meta(ge=0, le=MAX_PAGE_LINES)]
    max_bytes: Annotated[int, Meta(ge=1, le=MAX_PAGE_BYTES)]
    from_end: bool
    """Whether to return the last matching lines instead of the first."""
    accepts_copy: bool = False
    """Whether a copy from a temporary peer may answer the request if the recipient has no such log of its own."""


class TaskLogReply(msgspec.Struct, frozen=True, array_like=True, tag="tlr"):
    """The reply to `TaskLogRequest`. `page` is None if the sender is too busy or cannot read its disk."""

    number: RequestId
    page: LogPage | None


class CopiedLine(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A line of the log that the other fields identify, as in `TaskLogRequest`."""

    task: BoundedTaskId
    seq: Count
    attempt: Count
    line: LogLine


class TaskLogCopy(msgspec.Struct, frozen=True, array_like=True, tag="tlc"):
    """Ask a permanent peer to keep lines from the logs of a temporary one. The reply repeats `number`."""

    number: RequestId
    lines: Annotated[list[CopiedLine], Meta(max_length=MAX_PAGE_LINES)]
    """At most one page. The lines of each log are in order."""


class TaskLogCopyReply(msgspec.Struct, frozen=True, array_like=True, tag="tlcr"):
    """The reply to `TaskLogCopy`. `is_stored` is False if the sender is too busy or cannot write to its disk."""

    number: RequestId
    is_stored: bool


class ProgressRequest(msgspec.Struct, frozen=True, array_like=True, tag="tp"):
    """Ask the peer that runs an attempt for its progress. The reply repeats `number`."""

    number: RequestId
    task: BoundedTaskId
    fence: FencingToken


class ProgressReply(msgspec.Struct, frozen=True, array_like=True, tag="tpr"):
    """The reply to `ProgressRequest`. `progress` is None if the attempt has reported none or has ended."""

    number: RequestId
    progress: Progress | None


TelemetryMessage = TaskLogRequest | TaskLogReply | TaskLogCopy | TaskLogCopyReply | ProgressRequest | ProgressReply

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
    | Keepalive
    | KeepaliveReply
    | HistoryRequest
    | HistoryReply
    | LookupRequest
    | LookupReply
    | BlobRequest
    | BlobChunk
    | StatusReport
    | StatusReportReply
    | ConfirmClaims
    | StateHashReport
    | ClusterSuperseded
    | Ping
    | TransferLeader
    | TransferLeaderReply
    | ConfChangeRequest
    | ConfChangeReply
    | IslandHeartbeat
    | TelemetryMessage
)
