"""The shards of a cluster, and the headers with which requests are routed between them."""

from collections.abc import Sequence
from typing import Final

import msgspec

from quorate.api.endpoint import ANY_PERMISSION, Endpoint, RetrySafety
from quorate.scheduling.model.shards import ShardMap

SHARD_HEADER: Final = "Quorate-Shard"
"""In a request, selects the shard of an operation that names no namespace. In a response, the shard that served it."""
SHARD_MAP_HEADER: Final = "Quorate-Shard-Map"
"""Response header with the version of the contacted peer's shard map. A client refreshes its map when it changes."""
FORWARDED_HEADER: Final = "Quorate-Forwarded-By"
"""The ID of the peer that forwarded a request to another shard. It is sent with the request and with the response."""


class ShardPeerInfo(msgspec.Struct):
    """A peer of a shard, as listed in the cluster file.

    Attributes:
        id: Peer ID.
        http: Base URL of the peer's HTTP API.
    """

    id: str
    http: str


class ShardInfo(msgspec.Struct):
    """One Raft group of a sharded cluster.

    Attributes:
        name: Shard name.
        peers: The shard's peers. Empty if the shard is missing from the responding peer's cluster file.
        namespaces: The namespaces that are assigned to the shard by name and that the caller may access.
    """

    name: str
    peers: Sequence[ShardPeerInfo]
    namespaces: Sequence[str]


class ShardMapInfo(msgspec.Struct):
    """The map by which the responding peer routes requests.

    Attributes:
        cluster: Cluster name.
        shard: The responding peer's shard. Empty if the cluster is not sharded.
        default: The shard of all namespaces that no shard lists. Empty if the cluster is not sharded.
        version: The value of the `Quorate-Shard-Map` header for this map.
        shards: All shards. Empty if the cluster is not sharded.
        problems: Differences between this peer's cluster file and the ownership that the shards have recorded. They
            are omitted for a caller that is restricted to some namespaces.
    """

    cluster: str
    shard: str = ""
    default: str = ""
    version: str = ""
    shards: Sequence[ShardInfo] = ()
    problems: Sequence[str] = ()

    def to_map(self) -> ShardMap | None:
        """Return the assignment of namespaces and IDs to shards, or None if the cluster is not sharded."""
        namespaces = {namespace: shard.name for shard in self.shards for namespace in shard.namespaces}
        return ShardMap(self.default, tuple(shard.name for shard in self.shards), namespaces) if self.shards else None


MAP: Final = Endpoint(
    "GET",
    "/v1/shards",
    "shards",
    "List the shards, their peers and their namespaces",
    ShardMapInfo,
    permission=ANY_PERMISSION,
    retry=RetrySafety.READ_ONLY,
    headers=(),
)
