"""The shards of a cluster, and the headers with which requests are routed between them."""

from collections.abc import Mapping, Sequence
from typing import Final, Literal

import msgspec

from quorate.api.endpoint import ANY_PERMISSION, read, read_local
from quorate.api.parameters import Query
from quorate.scheduling.model.shards import ShardMap
from quorate.scheduling.model.task import State

SHARD_HEADER: Final = "Quorate-Shard"
"""In a request, selects the shard of an operation that names no namespace. In a response, the shard that served it."""
SHARD_MAP_HEADER: Final = "Quorate-Shard-Map"
"""Response header with the version of the contacted peer's shard map. A client refreshes its map when it changes."""
LEADER_HEADER: Final = "Quorate-Leader"
"""Response header with the ID of the leader of the shard that served the request, if it is known."""
FORWARDED_HEADER: Final = "Quorate-Forwarded-By"
"""The ID of the peer that forwarded a request to another shard. It is sent with the request and with the response."""
PRINCIPAL_HEADER: Final = "Quorate-Principal"
"""The caller for which a peer sends a request, as JSON. It is accepted only from an authenticated peer."""

GROUP_HEADER: Final = "Quorate-Shard-Group"
"""In a request to `/livez`, a shard name. In the response, the Raft group that the peer has recorded for that shard.

It needs no credentials, because the peers of a group that was replaced are no longer in the other cluster files.
"""

ShardState = Literal["ok", "no_quorum", "unreachable"]


class ShardPeerInfo(msgspec.Struct):
    """A peer of a shard, as listed in the cluster file.

    Attributes:
        http: Base URL of the peer's HTTP API.
    """

    id: str
    http: str


class ShardInfo(msgspec.Struct):
    """One Raft group of a sharded cluster.

    Attributes:
        peers: The shard's peers. Empty if the shard is missing from the responding peer's cluster file.
        namespaces: The namespaces that are assigned to the shard by name and that the caller may access.
    """

    name: str
    peers: Sequence[ShardPeerInfo]
    namespaces: Sequence[str]


class ShardMapInfo(msgspec.Struct):
    """The map by which the responding peer routes requests.

    Attributes:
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


class OwnerInfo(msgspec.Struct):
    """The latest transfer of a namespace that a shard knows of.

    Attributes:
        owner: The shard that received the namespace.
        epoch: The number of times that the namespace has been transferred.
        transferred_ms: Unix time of the transfer, in milliseconds.
        fence: The last fencing token of the previous owner.
        version: The last key-value version of the previous owner.
    """

    namespace: str
    owner: str
    epoch: int
    transferred_ms: int
    fence: int
    version: int


class ShardGroupInfo(msgspec.Struct):
    """The Raft group that serves a shard.

    Attributes:
        id: The ID that the group got when it was bootstrapped. A recovery or restore keeps it.
        generation: Increases with each recovery or restore. The group with the highest generation serves the shard.
    """

    shard: str
    id: str
    generation: int


class OwnershipInfo(msgspec.Struct):
    """What a shard has recorded about the owners of namespaces.

    Attributes:
        shard: The responding shard. Empty if the cluster is not sharded.
        default: The default shard according to its log.
        owners: The namespaces that have been transferred. All others belong to the default shard.
        requested: The namespaces that the responding peer's cluster file assigns to its shard, but that it lacks.
        occupied: The namespaces that the shard cannot give up, each with a kind of data that it holds.
        group: The responding Raft group. Null if the cluster is not sharded.
        groups: The Raft group that serves each shard.
    """

    cluster: str
    shard: str
    default: str
    owners: Sequence[OwnerInfo]
    requested: Sequence[str]
    occupied: Mapping[str, str]
    group: ShardGroupInfo | None = None
    groups: Sequence[ShardGroupInfo] = ()


class ShardStatusInfo(msgspec.Struct):
    """The status of one shard, as seen by one of its peers.

    Attributes:
        state: `ok`, `no_quorum`, or `unreachable` if none of its peers responded in time.
        detail: The cause, unless the state is `ok`.
        leader: ID of the leader. Null without a quorum.
        peers: IDs of the members. For an unreachable shard, they are taken from the cluster file.
        online: The members that are connected and hold a lease. Empty without a quorum.
        namespaces: Up to 200 namespaces that are assigned to the shard or in use there.
        tasks: Number of unfinished tasks in each state. Empty if the caller is restricted to some namespaces.
        problems: The shard's ownership problems, as in `ShardMapInfo`.
    """

    name: str
    state: ShardState
    detail: str = ""
    leader: str | None = None
    peers: Sequence[str] = ()
    online: Sequence[str] = ()
    namespaces: Sequence[str] = ()
    tasks: Mapping[State, int] = {}
    problems: Sequence[str] = ()


class MergedListInfo(msgspec.Struct, kw_only=True):
    """A page of a listing that covers all shards unless the request names a namespace or selects a shard.

    Attributes:
        unreachable_shards: The shards whose items are missing from this page and all later ones, or are outdated in a
            stale read without a quorum. Only a page that covers all shards has this field.
        positions: The position of each item, from which a peer builds the cursor of a merged page. Only a page of
            tasks that covers a single shard has this field.
    """

    unreachable_shards: dict[str, ShardState] | msgspec.UnsetType = msgspec.UNSET
    positions: list[int] | msgspec.UnsetType = msgspec.UNSET


class OwnershipQuery(Query, kw_only=True):
    """The options of a request for the owners of namespaces.

    Attributes:
        newer_in: A shard with newer records, which the peer should read.
    """

    newer_in: str = ""


MAP: Final = read_local(
    "/v1/shards", "shards", "List the shards, their peers and their namespaces", ShardMapInfo, permission=ANY_PERMISSION
)
OWNERSHIP: Final = read(
    "/v1/shards/ownership",
    "shard_ownership",
    "Get the owners of namespaces as recorded in this shard's log",
    OwnershipInfo,
    OwnershipQuery,
    permission="admin",
)
