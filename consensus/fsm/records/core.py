"""Core records of the replicated state, other than `Task`.

Invariant: every field is replicated, hashed and included in snapshots. Data that can be derived from other records
belongs in an index. Field order is the storage format, so only append fields.
"""

from enum import IntEnum
from typing import Literal

import msgspec

from quorate.consensus.protocol.bounds import Index, Term
from quorate.consensus.protocol.commands import Applied, PeerDescriptor, Slots
from quorate.consensus.protocol.commands.cluster import JoinRole, ShardGroup
from quorate.consensus.protocol.commands.entry import NO_ADJUSTMENTS, ClockAdjustments
from quorate.scheduling.model.declaration import Declaration, Signature
from quorate.scheduling.model.journal import Ended
from quorate.scheduling.model.options import Amount, Throttle
from quorate.scheduling.model.task import Count, HlcTimestamp, Instant, Ms, State, Task, TaskId, UniqueKey
from quorate.scheduling.model.types import FencingToken, KvVersion


class StateCounters(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """Global counters and clocks. Only `stamp` and `adjustments` can decrease."""

    index: Index = 0
    term: Term = 0
    elapsed: Ms = 0
    stamp: HlcTimestamp = 0
    seq: Count = 0
    """Number of tasks accepted."""
    fence: FencingToken = 0
    """The most recently issued fencing token."""
    end_seq: Count = 0
    """Number of rows added to the history: ended tasks and archived records."""
    lookup_floor: Index = 0
    """The log index that a peer must have applied for its search of the task history to be up to date.

    Ended tasks are eventually removed from the replicated state and remain only in each peer's history. This is the
    highest log index at which a removed task ended, so a search made at a lower index may have missed that task.
    """
    version: KvVersion = 0
    """The most recently issued key-value version."""
    tickets: Count = 0
    """The last number given to a lock request, barrier generation, barrier arrival, vote, update or signal."""
    reconciled: Count = 0
    """The last value of the counter that numbers network partitions, conflicts and conflict resolution tasks."""
    clients_renewed: Ms = 0
    """Cluster monotonic time (ms) of the current leader's first entry, which gives responsive clients a full TTL."""
    failures: Count = 0
    """Number of peer failures recorded."""
    level: Count = 1
    """The cluster's feature level, a version number. The log contains no command that needs a higher level."""
    id_key: bytes = b""
    """The secret that makes derived IDs unpredictable. The first peer that opens a session sets it."""
    recovered_index: Index = 0
    """Client sessions opened before this log index belong to a cluster that was recovered or restored since."""
    history_expired_early: Count = 0
    """Number of tasks and named records, other than failures, that a lack of capacity has removed from the history."""
    failures_expired_early: Count = 0
    """The same for failures."""
    conflicts_expired_early: Count = 0
    """Number of settled conflicts that were deleted early to make room for others."""
    adjustments: ClockAdjustments = NO_ADJUSTMENTS
    builds: tuple[str, ...] = ()
    """The recent builds of Quorate, in the order in which the cluster first ran them."""
    peer_builds: dict[str, str] = {}
    """The build with which each peer last opened its session."""
    erasure_index: Index = 0
    """The log index of the latest `StartErasure`, or 0."""
    erased_disks: dict[str, str] = {}
    """The peers that have completed that erasure, each with the ID of its disk."""
    history_kept_from: Instant = 0
    """The lowest `ended_age` that had not expired when the limits last changed. Longer retention does not lower it."""
    failures_kept_from: Instant = 0
    """The same for failures."""


class PeerSession(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """A peer's session, which acts as the lease for all of its running attempts."""

    peer: str
    incarnation: Count
    ttl_ms: Ms
    opened_index: Index
    """The index of the log entry that last opened the session. An expiry must name it."""
    info: PeerDescriptor
    slots: Slots
    running: Count = 0
    """Number of attempts running on the peer."""
    missed_claim: bool = False
    """Whether a claim made on the peer's behalf was withdrawn since its last update. Placement then avoids it."""
    release: Count = 0
    """The `ReleaseRecord.number` of the peer's code."""


class ReleaseRecord(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """A set of declarations with which a peer has opened a session. See `tasks/releases.py`."""

    digest: bytes
    number: Count
    """Orders the releases by when the cluster first saw them."""
    has_workers: bool
    """Whether temporary peers have run the release, until its departure has been handled."""


class StoppingAttempt(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """An attempt that is no longer current, but whose handler may still be running. See `tasks/leases.py`."""

    task: TaskId
    fence: FencingToken
    peer: str
    incarnation: Count
    namespace: str
    throttle: str | None
    unique_key: UniqueKey | None
    requires: dict[str, Amount]
    needs_stack: bool
    """Whether the task's error still lacks the handler's stack, which the peer is about to report."""
    call: tuple[TaskId, Ended] | None = None
    """The workflow that waits for the ended task, and the outcome that it receives once the handler has stopped."""
    schedule: str = ""
    """The full name of the task's schedule, whose next run waits for the handler."""


class NotifyState(IntEnum):
    """Whether all dependents of an ended task have been notified."""

    PENDING = 1
    """So far, only dependent tasks with a sequence number up to `Tombstone.notified_seq` have been notified."""
    COMPLETE = 2


class Tombstone(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """The record that keeps an ended task in the replicated state until every peer has it in its task history."""

    id: TaskId
    seq: Count
    """The task's submission sequence number, or 0 if this record was rebuilt from the task history."""
    namespace: str
    key: str
    digest: bytes
    state: State
    result: bytes | None
    index: Index
    """Index of the log entry in which the task ended."""
    end_seq: Count
    until_elapsed: Instant
    """Cluster monotonic time (ms) after which this record is deleted, unless an unfinished task depends on it."""
    size: Count
    """Size of the arguments and result, which counts towards `Limits.live_bytes`."""
    packed: bytes
    """The ended task as msgpack, without the result, which is stored in `result`.

    This is empty if only the task's state and result were loaded from the task history, for a dependent task.
    """
    notify_state: NotifyState = NotifyState.COMPLETE
    notified_seq: Count = 0
    payload_bytes: Count = 0
    """Size of all large fields of the task, which counts towards `Limits.tombstone_bytes`."""
    producer: tuple[str, str] | None = None
    """The name and version of the task's handler, if `packed` is empty."""

    @property
    def record(self) -> Task | None:
        """The ended task's full record, or None if only its state and result were loaded from the task history."""
        if not self.packed:
            return None
        task = unpack_task(self.packed)
        task.result = self.result
        return task


class ProposerRecord(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """The state used to detect duplicate proposals from one peer. It is replaced when the peer restarts."""

    peer: str
    incarnation: Count
    floor: Count
    """The lowest operation number for which the proposer still awaits a result."""


class ProposalResults(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """The results of the operations that one peer proposed in one log entry, kept to answer duplicates."""

    peer: str
    incarnation: Count
    index: Index
    results: list[tuple[Count, Applied]]


class PeerLoss(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """A recent peer failure, retained until it is known whether other peers failed at the same time.

    A failure of several peers is not blamed on the tasks that they were running. See `tasks/leases.py`.
    """

    peer: str
    incarnation: Count
    counted: list[TaskId]
    """The tasks that the peer was running, which are provisionally blamed for its crash."""
    awaited: list[str]
    """Sorted IDs of the other peers that have been silent since this failure and may therefore have failed too."""


class ReplacedTypes(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """The parameter types that a handler had until a deploy changed them."""

    last_seq: Count
    """The sequence number of the last task that was submitted before that deploy."""
    digest: bytes
    signature: Signature | None


class HandlerRecord(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """A task handler that some peer has registered, with the signature and defaults that are in effect."""

    name: str
    declared: Declaration | None = None
    differing: dict[str, Declaration] = {}
    """The declaration of each live peer that differs from `declared`, as during a rolling deploy."""
    replaced_types: tuple[ReplacedTypes, ...] = ()
    """The most recent ones, oldest first."""
    throttle_changed_seq: Count = 0
    """The sequence number of the last task that was submitted before a deploy last changed the declared throttle."""

    @property
    def throttle(self) -> Throttle | None:
        """The throttle that the handler declares."""
        return None if self.declared is None or self.declared.options is None else self.declared.options.throttle

    def declaration_on(self, peer: str) -> Declaration | None:
        """Return the declaration of a live peer that provides the handler."""
        return self.differing.get(peer, self.declared)


PURGED_BLOCK_SIZE = 4_096
"""Number of bits in one block of the bitmap of purged tasks."""


class PurgedBlock(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """One block of the bitmap of purged tasks, with one bit per completion sequence number (`end_seq`).

    The block starts at `block * PURGED_BLOCK_SIZE`, least significant bit first.
    """

    block: Count
    bits: bytes
    last_seqs: tuple[tuple[bool, str, Count], ...] = ()
    """For each share of the history with a marked row, its `is_failure`, its namespace and the last such row."""


unpack_task = msgspec.msgpack.Decoder(Task).decode


PeerFailureKind = Literal["silent", "restarted"]
"""How a peer failure was detected.

- `silent`: the peer's session expired, because the peer crashed, hung or was cut off by a network partition.
- `restarted`: the peer restarted before its session expired, which aborted its running attempts.
"""
FailoverPlan = Literal["none", "elsewhere", "await"]
"""What happens to the tasks that a failed peer was running.

- `none`: no tasks need to run again.
- `elsewhere`: other peers can run them.
- `await`: some tasks must wait until a peer with their handler is available.
"""


class PeerFailure(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """A report on a peer failure: which tasks it interrupted and how far they have recovered.

    Times and estimates are 0 while they are unknown.
    """

    number: Count
    peer: str
    incarnation: Count
    kind: PeerFailureKind
    stamp: HlcTimestamp
    at_elapsed: Instant
    correlated: bool
    """Whether the peer probably failed together with another peer."""
    lost: Count
    """Number of attempts that the peer was running."""
    quarantined: Count
    """Number of the peer's running tasks that were put on hold because they may have crashed it."""
    dependents: Count
    """Number of unfinished tasks that depend on the tasks that the failed peer was running."""
    unserved: list[str]
    """Sorted names of the handlers that the interrupted tasks need and that no remaining peer provides."""
    plan: FailoverPlan
    expected_ms: Ms
    """Estimate, made at the time of failure, of how long it takes until all lost tasks run again."""
    open: list[TaskId]
    """Sorted IDs of the tasks that the failure interrupted and that are still waiting to run again."""
    recovered_elapsed: Instant = 0
    returned_elapsed: Instant = 0
    """Cluster monotonic time (ms) at which the peer opened a new session."""


class JoinTokenRecord(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    name: str
    secret: bytes
    """SHA-256 digest of the token's secret."""
    uses: Count
    """Total number of peers that may join with this token."""
    until_age: Instant
    """The age of the cluster (ms) at which the token expires, so that a clock correction cannot extend it."""
    role: JoinRole
    by: str
    joined: dict[str, bytes] = {}
    """For each peer that joined with this token, the SHA-256 digest of that peer's own secret."""

    @property
    def is_reusable(self) -> bool:
        """Whether the token admits workers, to which neither `uses` nor `until_age` applies."""
        return self.role == "worker"


class ShardRecord(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    name: str
    default: str
    """The name of the default shard."""
    group: ShardGroup
    """This Raft group."""
    is_active: bool
    """False while a new default shard has not yet seen that the other shards accept it as the default."""
    recovery_ms: Ms = 0
    """The time of the latest recovery or restore after which this shard has read the other shards' records."""
    revision: Count = 0
    """Increases whenever the owner of a namespace changes, so that peers can cache what they derive from the owners."""
    groups: dict[str, ShardGroup] = {}
    """The group that serves each shard. This shard is listed once another shard has named it, or after a recovery."""
    is_replaced: bool = False
    """Whether `groups` names another group for this shard. This group then serves nothing."""
