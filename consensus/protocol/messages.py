"""Every message between peers.

Law: a frame is `[group, message]` in msgpack, at most `ports.MAX_FRAME_BYTES` long; nothing else crosses the wire
after the hello. Frames of a kind unknown here are counted and dropped.
"""

import msgspec

from quorate.consensus.protocol.commands.reconciliation import OfflineResult
from quorate.consensus.protocol.members import ConfChange, ConfChangeRejection
from quorate.scheduling.model.task import NewTask, TaskId


class Hello(msgspec.Struct, frozen=True, array_like=True, tag="hello"):
    """First on every connection, both ways, within 5 s and 4 KiB; anything else closes it."""

    version: int
    cluster: str
    bootstrap_id: str
    """Founding id, "" while the folder is empty."""
    peer: str
    disk: str
    incarnation: int
    disks: dict[str, str]
    """Founding map if founded, else what this peer has heard so far (peer id -> disk id of empty folders)."""
    wall_ms: int
    config: int = 0
    """Index of the newest configuration in the log of this peer, ..."""
    member: bool = False
    """... and whether that one names it."""
    address: str = ""
    """Where other peers reach it, `host:port`."""
    levels: tuple[int, int] = (1, 1)
    """The lowest and highest feature level that it knows."""
    level: int = 0
    """Of its cluster; 0: not known yet."""


# --- Raft -------------------------------------------------------------------------------------------------------------
class PreVote(msgspec.Struct, frozen=True, array_like=True, tag="pv"):
    term: int
    last_index: int
    last_term: int
    disk: str = ""
    """Of the voter that is asked, as the candidate's configuration names it: it answers also where its own log does not
    know yet that it votes."""


class PreVoteReply(msgspec.Struct, frozen=True, array_like=True, tag="pvr"):
    proposed_term: int
    granted: bool
    term: int


class RequestVote(msgspec.Struct, frozen=True, array_like=True, tag="rv"):
    term: int
    last_index: int
    last_term: int
    disk: str = ""
    """As in `PreVote`."""


class RequestVoteReply(msgspec.Struct, frozen=True, array_like=True, tag="v"):
    term: int
    granted: bool


class AppendEntries(msgspec.Struct, frozen=True, array_like=True, tag="a"):
    """Entries after `prev_index`, or none (a heartbeat). `epoch`: of the leader's flight to this follower; `probe`:
    of reads.
    """

    term: int
    prev_index: int
    prev_term: int
    commit: int
    epoch: int
    probe: int
    entries: list[tuple[bytes, int, int]]
    """(command, index, term), as PySyncObj keeps them; consecutive, the first one after `prev_index`."""


class AppendEntriesReply(msgspec.Struct, frozen=True, array_like=True, tag="ar"):
    term: int
    ok: bool
    match: int
    """ok: verified against this leader's log and flushed, up to here. Not ok: continue after this index."""
    voter: bool
    """By the newest configuration in its log; otherwise it follows without counting."""
    epoch: int
    probe: int
    applied: int
    hash_index: int
    """Last multiple of 1,000 at which `state_hash` was taken (0: none yet)."""
    state_hash: bytes


class SnapshotChunk(msgspec.Struct, frozen=True, array_like=True, tag="sc"):
    """A slice of the leader's snapshot file, byte for byte. It says nothing about what is committed."""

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
    """Next offset wanted; -1: installed (or not needed), flushed up to `index`."""
    voter: bool
    epoch: int
    probe: int


class BootstrapStatus(msgspec.Struct, frozen=True, array_like=True, tag="h"):
    """Founding, after the hello: what the sender has heard of everybody's disks so far, or the map it was founded
    with.
    """

    bootstrap_id: str
    """Founding id, "" while it is not founded."""
    disk: str
    disks: dict[str, str]


class TimeoutNow(msgspec.Struct, frozen=True, array_like=True, tag="tn"):
    term: int


class ReadIndexRequest(msgspec.Struct, frozen=True, array_like=True, tag="ri"):
    request: int


class ReadIndexReply(msgspec.Struct, frozen=True, array_like=True, tag="rir"):
    request: int
    index: int
    """0: not leader, ask again."""


# --- operations and history -------------------------------------------------------------------------------------------
class Forward(msgspec.Struct, frozen=True, array_like=True, tag="f"):
    """Encoded `Op`s for the leader's batch. `reserved`: renewals, completions and releases, never refused by
    backpressure.
    """

    ops: list[msgspec.Raw]
    reserved: bool


class ForwardRejected(msgspec.Struct, frozen=True, array_like=True, tag="nt"):
    """Surely not put into any batch by this peer on this sending. why: `not_leader`, `full`, `malformed`."""

    numbers: list[int]
    reason: str


class HistoryRequest(msgspec.Struct, frozen=True, array_like=True, tag="ah"):
    after_end: int
    upto_end: int


class HistoryReply(msgspec.Struct, frozen=True, array_like=True, tag="hr"):
    """Rows as msgpack Tasks; `upto_end`: every row up to here is included or was pruned by retention (0: the sender
    has a gap of its own)."""

    rows: list[bytes]
    upto_end: int


class StatusReport(msgspec.Struct, frozen=True, array_like=True, tag="b"):
    """Once a second from every peer to the leader: its wall clock, for the skew of the cluster, and how fit it is to
    lead (`fitness.py`).
    """

    wall_ms: int
    flush_ms: int = 0
    loop_lag_ms: int = 0


class StatusReportReply(msgspec.Struct, frozen=True, array_like=True, tag="br"):
    """The leader's answer. `median_skew_ms`: the receiver's wall clock minus the median of the voters' as the leader
    sees them.
    """

    median_skew_ms: int
    replication_lag: dict[str, int] = {}
    """How many entries of the leader's log each member lacks."""


class TransferLeader(msgspec.Struct, frozen=True, array_like=True, tag="ho"):
    """To the leader: somebody wants `to` to lead, "" for whoever is fittest."""

    number: int
    to: str


class TransferLeaderReply(msgspec.Struct, frozen=True, array_like=True, tag="hor"):
    """The answer. `why`: it does not, though it `leads`; "": it has begun."""

    number: int
    is_leader: bool
    reason: str


class ConfChangeRequest(msgspec.Struct, frozen=True, array_like=True, tag="ac"):
    """To the leader: somebody wants this. `number`: of the asking, by whom it is answered."""

    number: int
    change: ConfChange


class ConfChangeReply(msgspec.Struct, frozen=True, array_like=True, tag="cs"):
    """It is so, by the committed entry `index`; or why not."""

    number: int
    index: int
    rejection: ConfChangeRejection | None


class HashVerdict(msgspec.Struct, frozen=True, array_like=True, tag="hv"):
    """What a majority's state hash at `index` was; b"": no majority of equals, nobody may write."""

    index: int
    state_hash: bytes


# --- islands: peers that see each other and reach no majority ---------------------------------------------------------
class IslandHeartbeat(msgspec.Struct, frozen=True, array_like=True, tag="il"):
    """Twice a second, to everybody that might hear it."""

    incarnation: int
    """The sender's incarnation."""
    without_quorum: bool
    """It reaches no majority; otherwise it only speaks of what it runs for the receiver."""
    sees: tuple[str, ...]
    free_slots: int
    """How many more tasks it would take from others."""
    handlers: tuple[str, ...]
    holds: tuple[TaskId, ...]
    """Tasks of the receiver's outbox that it runs, or has run and was not yet thanked for."""


class UnassignedTask(msgspec.Struct, frozen=True, array_like=True):
    """A task that an outbox would have run."""

    task: TaskId
    namespace: str
    key: str
    handler: str


class AssignmentRequest(msgspec.Struct, frozen=True, array_like=True, tag="iap"):
    """To the leader of the island."""

    tasks: tuple[UnassignedTask, ...]


class AssignmentReply(msgspec.Struct, frozen=True, array_like=True, tag="ipl"):
    """Its answer: who is to run what. "": another outbox has the same key, and has it run."""

    runners: dict[TaskId, str]


class AssignTask(msgspec.Struct, frozen=True, array_like=True, tag="iln"):
    """From the outbox that accepted the task to the peer that is to run it."""

    task: NewTask


class IslandResult(msgspec.Struct, frozen=True, array_like=True, tag="irn"):
    """The other way. `deed`: None: it was not done."""

    task: TaskId
    result: OfflineResult | None


class IslandResultAck(msgspec.Struct, frozen=True, array_like=True, tag="ith"):
    """The deed is on the disk of the outbox."""

    task: TaskId


IslandMessage = IslandHeartbeat | AssignmentRequest | AssignmentReply | AssignTask | IslandResult | IslandResultAck

RaftMessage = (
    PreVote | PreVoteReply | RequestVote | RequestVoteReply | AppendEntries | AppendEntriesReply | SnapshotChunk | SnapshotReply | TimeoutNow
    | ReadIndexRequest | ReadIndexReply | BootstrapStatus
)  # fmt: skip
Message = (
    RaftMessage | Forward | ForwardRejected | HistoryRequest | HistoryReply | StatusReport | StatusReportReply | HashVerdict
    | TransferLeader | TransferLeaderReply | ConfChangeRequest | ConfChangeReply | IslandMessage
)  # fmt: skip
