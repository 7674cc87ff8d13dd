"""The record that makes a Raft group a shard."""

import msgspec


class ShardRecord(msgspec.Struct, frozen=True, array_like=True, gc=False):
    name: str
    default: str
    """The name of the default shard."""
    is_active: bool
    """False while a new default shard has not yet seen that the other shards accept it as the default."""
