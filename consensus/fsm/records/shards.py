"""The record that makes a Raft group a shard."""

import msgspec

from quorate.consensus.protocol.commands.shards import ShardGroup
from quorate.scheduling.model.task import Count


class ShardRecord(msgspec.Struct, frozen=True, array_like=True, gc=False):
    name: str
    default: str
    """The name of the default shard."""
    group: ShardGroup
    """This Raft group."""
    is_active: bool
    """False while a new default shard has not yet seen that the other shards accept it as the default."""
    recovery_ms: int = 0
    """The time of the latest recovery or restore after which this shard has read the other shards' records."""
    revision: Count = 0
    """Increases whenever the owner of a namespace changes, so that peers can cache what they derive from the owners."""
    groups: dict[str, ShardGroup] = {}
    """The group that serves each shard. This shard is listed once another shard has named it, or after a recovery."""
    is_replaced: bool = False
    """Whether `groups` names another group for this shard. This group then serves nothing."""
