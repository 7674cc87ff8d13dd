"""Commands for the cluster itself: its feature level, limits, shards, peer sessions and join tokens.

Invariant: the log contains only hashes of a join token's secret and of the joining peer's secret.
"""

from typing import Annotated, Literal, Self

import msgspec

from quorate.consensus.protocol.bounds import MAX_MEMBERS, Build, Identifier, Index, PeerName, TemporaryPeerName
from quorate.consensus.protocol.commands.coordination import Text
from quorate.consensus.protocol.commands.entry import LogStruct, SessionCommand
from quorate.scheduling.cron.schedule import DeclaredSchedule
from quorate.scheduling.model.breaker import DEFAULT_PEER_RULE, BreakerRule
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.model.options import Amount
from quorate.scheduling.model.schedules import MAX_DECLARED
from quorate.scheduling.model.shards import MAX_ASSIGNED_NAMESPACES, MAX_SHARDS
from quorate.scheduling.model.task import Instant, Ms
from quorate.scheduling.model.types import FencingToken, KvVersion
from quorate.scheduling.model.ulid import KEY_BYTES
from quorate.scheduling.placement.resources import MAX_RESOURCES


class RaiseLevel(LogStruct, frozen=True, tag="level"):
    """Raise the cluster's feature level (see `protocol/levels.py`). It never decreases. Result: the new level."""

    to: Annotated[int, msgspec.Meta(ge=1, le=1_000_000)]


class StartErasure(LogStruct, frozen=True, tag="start_erasure"):
    """Ask every peer to remove from its files whatever was deleted before this command. See `admin/erasure.py`."""


class ReportErasure(LogStruct, frozen=True, tag="report_erasure"):
    """State that a peer has completed the erasure that began at log index `index`. A superseded one is ignored."""

    peer: PeerName
    disk: Identifier
    index: Index
    members: Annotated[tuple[PeerName, ...], msgspec.Meta(max_length=MAX_MEMBERS)]
    """The current members. The reports of other peers are forgotten."""


Limit = Annotated[int, msgspec.Meta(ge=0, le=1 << 46)]


class Limits(LogStruct, frozen=True):
    """The limits that the state machine enforces. They are replicated, so `apply` never reads local configuration."""

    live_tasks: Limit = 1_000_000
    live_bytes: Limit = 1 << 30
    """The maximum total size of the task arguments and results in the replicated state.

    This covers unfinished tasks and tasks that finished recently.
    """
    poison_limit: Annotated[int, msgspec.Meta(ge=1, le=1_000_000)] = 5
    history_rows: Limit = 1_000_000
    history_ms: Limit = 7 * 24 * 3600 * 1000
    attempt_grace_ms: Limit = 5_000
    """How long the cluster waits for a peer to end a timed-out attempt before it revokes the attempt itself."""
    kv_value_bytes: Limit = 256 * 1024
    """The maximum size of one value in the key-value store."""
    kv_keys: Limit = 100_000
    """The maximum number of keys per namespace."""
    kv_total_bytes: Limit = 256 << 20
    """The maximum total size of all keys and values in the key-value store."""
    checkpoint_bytes: Limit = 64 << 20
    checkpoints_per_task: Annotated[int, msgspec.Meta(ge=1, le=100)] = 3
    """The number of checkpoints retained per task."""
    checkpoint_total_bytes: Limit = 256 << 20
    """The maximum total size of all task checkpoints."""
    handler_breaker: BreakerRule | None = None
    """The circuit breaker settings for handlers that do not declare their own, or None for no default breaker."""
    peer_breaker: BreakerRule | None = DEFAULT_PEER_RULE
    history_bytes: Limit = 1 << 30
    """The maximum disk space of the task history on each peer, without the failures."""
    tombstone_bytes: Limit = 16 << 20
    """The total payload of recently finished tasks above which the oldest leave the replicated state early."""
    journal_entries: Annotated[int, msgspec.Meta(ge=1, le=1 << 46)] = 20_000
    """The length at which the journal of a workflow accepts no more calls and signals."""
    journal_bytes: Annotated[int, msgspec.Meta(ge=1, le=1 << 46)] = 16 << 20
    """The size at which the journal of a workflow accepts no more calls and signals."""
    blob_bytes: Limit = 16 << 30
    """The maximum total size of the large values, of which every voter has a copy."""
    failure_ms: Limit = 30 * 24 * 3600 * 1000
    failure_bytes: Limit = 4 << 30
    """The maximum disk space of the failed tasks, and of whatever their retries need, on each peer."""


class RetentionLimits(LogStruct, frozen=True):
    """The fields of `Limits` for which a lower value deletes finished tasks."""

    history_ms: Limit
    history_rows: Limit
    history_bytes: Limit
    failure_ms: Limit
    failure_bytes: Limit
    blob_bytes: Limit

    @classmethod
    def from_limits(cls, limits: Limits) -> Self:
        return cls(*[getattr(limits, name) for name in cls.__struct_fields__])


class SetLimits(LogStruct, frozen=True, tag="set_limits"):
    limits: Limits


MAX_EPOCH = 1 << 32
MAX_OWNER_RECORDS = 2 * MAX_ASSIGNED_NAMESPACES
"""A namespace keeps its record after it has returned to the default shard, so there can be more records than names."""
MAX_GROUPS = 4 * MAX_SHARDS
"""A shard keeps its record after it has been removed from the cluster file."""

ShardName = Annotated[str, msgspec.Meta(pattern=r"^[a-z0-9][a-z0-9-]{0,30}\Z")]
NamespaceName = Annotated[str, msgspec.Meta(pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,62}\Z")]


class ShardIdentity(LogStruct, frozen=True):
    """The shard that a Raft group is, and the default shard of its cluster. Neither can change."""

    name: ShardName
    default: ShardName
    group_id: Identifier
    """The root of the group's lineage, which distinguishes it from other groups with the same shard name."""


class ShardGroup(LogStruct, frozen=True, gc=False):
    """The Raft group that serves a shard. Only a group of a higher generation replaces it."""

    shard: ShardName
    id: Identifier
    generation: Instant = 0
    """0 for a group that was never recovered or restored, and otherwise at least the Unix time (ms) of that event."""

    def replaces(self, known: "ShardGroup | None") -> bool:
        return known is None or self.generation > known.generation


class OwnerRecord(LogStruct, frozen=True, gc=False):
    """The latest known transfer of a namespace. A namespace without a record belongs to the default shard."""

    namespace: NamespaceName
    owner: ShardName
    epoch: Annotated[int, msgspec.Meta(ge=1, le=MAX_EPOCH)]
    """The number of times that the namespace has been transferred."""
    transferred_ms: Ms = 0
    """The Unix time of the transfer."""
    fence: FencingToken = 0
    """The last fencing token of the previous owner. The new owner continues above it."""
    version: KvVersion = 0
    """The last key-value version of the previous owner."""


class ActivateShard(LogStruct, frozen=True, tag="shard_activate"):
    """Let a new default shard or a recovered shard serve, after the proposer has read the other shards' records."""

    recovery_ms: Ms = 0
    """The time of the shard's latest recovery or restore, or 0. A new value makes this group replace all known ones."""


class TransferNamespace(LogStruct, frozen=True, tag="namespace_transfer"):
    """Give up an empty namespace in favor of another shard."""

    namespace: NamespaceName
    to: ShardName
    lookup_index: Index
    """The log index at which the proposer found no task of the namespace in its history."""


class RecordOwners(LogStruct, frozen=True, tag="owners"):
    """Copy records that another shard has committed. Those that are not newer than this shard's own are ignored."""

    owners: Annotated[tuple[OwnerRecord, ...], msgspec.Meta(max_length=MAX_OWNER_RECORDS)]
    groups: Annotated[tuple[ShardGroup, ...], msgspec.Meta(max_length=MAX_GROUPS)] = ()


MAX_SLOTS = 12_000
"""The maximum number of attempts per peer.

If the peer fails, one log entry must requeue all of them. This is comparable to applying the largest submission.
"""

MAX_LABELS = 64
MAX_STRATEGIES = 100
MAX_VERSIONS = 16
"""The maximum number of versions of one handler on one peer."""

Name = Annotated[str, msgspec.Meta(min_length=1, max_length=64)]
LabelText = Annotated[str, msgspec.Meta(max_length=256)]
HandlerName = Annotated[str, msgspec.Meta(min_length=1, max_length=128)]
Versions = Annotated[tuple[Name, ...], msgspec.Meta(min_length=1, max_length=MAX_VERSIONS)]
Slots = Annotated[int, msgspec.Meta(ge=0, le=MAX_SLOTS)]


class PeerDescriptor(LogStruct, frozen=True):
    """The address, handlers and capacity that a peer advertises when it opens its session."""

    http: str
    """The URL of the peer's HTTP API, or "" if it has none."""
    slots: Slots
    """The number of attempts that the peer can hold: its workers plus prefetched tasks."""
    handlers: tuple[str, ...]
    region: str = ""
    capabilities: tuple[str, ...] = ()
    version: str = ""
    declared: Annotated[tuple[Declaration, ...], msgspec.Meta(max_length=10_000)] = ()
    """The default task options that the peer's handlers declare. The cluster keeps them after the session ends."""
    resources: Annotated[dict[Name, Amount], msgspec.Meta(max_length=MAX_RESOURCES)] = {}
    """The peer's capacity for each resource, multiplied by 1,000. For example, two CPUs are stored as 2000."""
    labels: Annotated[dict[Name, LabelText], msgspec.Meta(max_length=MAX_LABELS)] = {}
    cost: Amount = 0
    """The relative cost of running a task on this peer, in thousandths."""
    strategies: Annotated[tuple[Name, ...], msgspec.Meta(max_length=MAX_STRATEGIES)] = ()
    """The placement strategy plugins installed on the peer."""
    schedules: Annotated[tuple[DeclaredSchedule, ...], msgspec.Meta(max_length=MAX_DECLARED)] = ()
    """All schedules that the peer's code declares. `Peer.describe` moves them here from `declared`."""
    versions: Annotated[dict[HandlerName, Versions], msgspec.Meta(max_length=10_000)] = {}
    """The available versions of each handler that has a non-default version."""
    threads: Slots = 0
    """The number of sync attempts that the peer can execute at once, or 0 if it prefetches none."""
    async_slots: Slots = 0
    """How many of the peer's slots are for async handlers only, or 0 if all handlers share the slots."""
    retention: RetentionLimits | None = None
    """The retention limits in the peer's cluster file. `Peer.describe` sets them."""
    has_application: bool = True
    """False if the peer has only the built-in handlers. It then has no say in the declared schedules."""
    application: str = ""
    """The name under which temporary peers with the same modules declare schedules. Other peers use their ID."""


class OpenSession(SessionCommand, frozen=True, omit_defaults=True, tag="open"):
    """Open a peer's session, or update the handlers and capacity that it advertises.

    If the peer has restarted, the tasks that it was running before the restart are requeued.
    """

    ttl_ms: Ms
    info: PeerDescriptor
    id_key: Annotated[bytes, msgspec.Meta(max_length=KEY_BYTES)] = b""
    """The secret from which IDs are derived. It is ignored if the cluster already has one."""
    shard: ShardIdentity | None = None
    """The shard that the peer's cluster file assigns it to. It is ignored if the Raft group already is a shard."""
    build: Build = ""


class UpdateSession(SessionCommand, frozen=True, tag="update"):
    """Set a peer's number of slots and record that the peer is responsive. This does not renew the session."""

    slots: Slots


class CloseSession(SessionCommand, frozen=True, tag="close"):
    """Close a peer's session gracefully. Its attempts are requeued without counting as a peer failure."""


class ForgetPeer(LogStruct, frozen=True, tag="forget_peer"):
    """Delete the records of a temporary peer that has been removed. This has no effect while it has a session."""

    peer: TemporaryPeerName


DIGEST_BYTES = 32
MAX_USES = 64
MAX_TOKEN_TTL_MS = 30 * 24 * 3_600_000

JoinRole = Literal["voter", "nonvoter", "worker"]
JoinTokenName = Annotated[str, msgspec.Meta(pattern=r"^[a-z0-9]{6,31}\Z")]
Digest = Annotated[bytes, msgspec.Meta(min_length=DIGEST_BYTES, max_length=DIGEST_BYTES)]
"""The SHA-256 hash of a random 256-bit secret."""


class CreateJoinToken(LogStruct, frozen=True, tag="create_join_token"):
    """Create a token that admits up to `uses` peers in the given role for `ttl_ms`.

    A token for workers has neither limit, and `Join` cannot redeem it.

    Result: the expiry time in Unix milliseconds. The command is rejected if the name is in use or too many tokens
    exist.
    """

    name: JoinTokenName
    secret: Digest
    uses: Annotated[int, msgspec.Meta(ge=1, le=MAX_USES)]
    ttl_ms: Annotated[int, msgspec.Meta(ge=1, le=MAX_TOKEN_TTL_MS)]
    role: JoinRole
    principal: Text = ""


class RevokeJoinToken(LogStruct, frozen=True, tag="revoke_join_token"):
    """Revoke a join token, including joins in progress. If `peer` is set, revoke it only for that peer."""

    name: JoinTokenName
    peer: Annotated[str, msgspec.Meta(pattern=r"^([a-z0-9][a-z0-9-]{0,30})?\Z")] = ""


class Join(LogStruct, frozen=True, tag="join"):
    """Redeem a join token for the peer ID `peer`. `joiner` is the hash of the joining peer's own secret.

    Result: the assigned ID and role. The same joiner always gets the same result, even after the token has expired, so
    an interrupted join can resume. The command is rejected if the token is unknown, expired or used up, or if the ID is
    in use.
    """

    name: JoinTokenName
    secret: Digest
    joiner: Digest
    peer: PeerName
