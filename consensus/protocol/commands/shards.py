"""Commands that record which shard a Raft group is, and which shard owns each namespace."""

from typing import Annotated

import msgspec

from quorate.consensus.protocol.bounds import Identifier
from quorate.scheduling.model.shards import MAX_ASSIGNED_NAMESPACES, MAX_SHARDS
from quorate.scheduling.model.task import Count, Instant
from quorate.scheduling.model.types import FencingToken, KvVersion

MAX_EPOCH = 1 << 32
MAX_OWNER_RECORDS = 2 * MAX_ASSIGNED_NAMESPACES
"""A namespace keeps its record after it has returned to the default shard, so there can be more records than names."""
MAX_GROUPS = 4 * MAX_SHARDS
"""A shard keeps its record after it has been removed from the cluster file."""

ShardName = Annotated[str, msgspec.Meta(pattern=r"^[a-z0-9][a-z0-9-]{0,30}\Z")]
NamespaceName = Annotated[str, msgspec.Meta(pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,62}\Z")]


class ShardIdentity(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The shard that a Raft group is, and the default shard of its cluster. Neither can change."""

    name: ShardName
    default: ShardName
    group_id: Identifier
    """The root of the group's lineage, which distinguishes it from other groups with the same shard name."""


class ShardGroup(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """The Raft group that serves a shard. Only a group of a higher generation replaces it."""

    shard: ShardName
    id: Identifier
    generation: Instant = 0
    """0 for a group that was never recovered or restored, and otherwise at least the Unix time (ms) of that event."""

    def replaces(self, known: "ShardGroup | None") -> bool:
        return known is None or self.generation > known.generation


class OwnerRecord(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """The latest known transfer of a namespace. A namespace without a record belongs to the default shard."""

    namespace: NamespaceName
    owner: ShardName
    epoch: Annotated[int, msgspec.Meta(ge=1, le=MAX_EPOCH)]
    """The number of times that the namespace has been transferred."""
    transferred_ms: Instant = 0
    """The Unix time of the transfer."""
    fence: FencingToken = 0
    """The last fencing token of the previous owner. The new owner continues above it."""
    version: KvVersion = 0
    """The last key-value version of the previous owner."""


class ActivateShard(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="shard_activate"):
    """Let a new default shard or a recovered shard serve, after the proposer has read the other shards' records."""

    recovery_ms: Instant = 0
    """The time of the shard's latest recovery or restore, or 0. A new value makes this group replace all known ones."""


class TransferNamespace(
    msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="namespace_transfer"
):
    """Give up an empty namespace in favor of another shard."""

    namespace: NamespaceName
    to: ShardName
    lookup_index: Count
    """The log index at which the proposer found no task of the namespace in its history."""


class RecordOwners(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="owners"):
    """Copy records that another shard has committed. Those that are not newer than this shard's own are ignored."""

    owners: Annotated[tuple[OwnerRecord, ...], msgspec.Meta(max_length=MAX_OWNER_RECORDS)]
    groups: Annotated[tuple[ShardGroup, ...], msgspec.Meta(max_length=MAX_GROUPS)] = ()
