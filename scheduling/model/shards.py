"""The assignment of namespaces to shards, and the tags by which an ID names its shard.

A shard is one Raft group of a cluster. Its tag is derived from its name, so any peer or client can tell from an ID
where the task or session is stored, without asking a shard.

Invariant: the IDs of the default shard have no tag. They therefore stay valid when an unsharded cluster becomes the
default shard of a sharded one.
"""

from collections.abc import Mapping
from functools import lru_cache
from hashlib import blake2b

import msgspec

from quorate.scheduling.model import ulid

MAX_SHARDS = 256
MAX_ASSIGNED_NAMESPACES = 10_000
"""The maximum number of namespaces that are assigned to a shard by name."""


class ShardMap(msgspec.Struct, frozen=True):
    """The shards of a cluster and their namespaces.

    Attributes:
        default: The shard of every namespace that is not in `namespaces`.
        names: All shards, including the default shard.
        namespaces: The shard of each namespace that is assigned by name.
    """

    default: str
    names: tuple[str, ...]
    namespaces: Mapping[str, str] = {}

    def shard_of(self, namespace: str) -> str:
        """Return the shard of a namespace."""
        return self.namespaces.get(namespace, self.default)

    def tag_of_shard(self, name: str) -> str:
        """Return the tag in the IDs of a shard, which is empty for the default shard."""
        return "" if name == self.default else derive_tag(name)

    def shard_of_id(self, identifier: str) -> str | None:
        """Return the shard of a task or session ID, or None if this map has no shard with the ID's tag."""
        tag = tag_of(identifier)
        return _names_by_tag(self.names).get(tag) if tag else self.default


@lru_cache(maxsize=MAX_SHARDS)
def derive_tag(name: str) -> str:
    """Return the tag of a shard other than the default shard: four characters of Crockford base32."""
    digest = blake2b(name.encode(), digest_size=ulid.TAG_LENGTH, person=b"shard").digest()
    return "".join([ulid.ALPHABET[byte % len(ulid.ALPHABET)] for byte in digest])


def tag_of(identifier: str) -> str:
    """Return the shard tag of a task or session ID, or "" if it belongs to the default shard."""
    _, separator, suffix = identifier.rpartition("-")
    if separator:  # A session ID that is derived from a name ends in the tag.
        return suffix if len(suffix) == ulid.TAG_LENGTH and not suffix.strip(ulid.ALPHABET) else ""
    return ulid.tag_of(identifier)


@lru_cache(maxsize=8)
def _names_by_tag(names: tuple[str, ...]) -> dict[str, str]:
    return {derive_tag(name): name for name in names}
